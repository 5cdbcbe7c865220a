title: A hole in the log
text:
  - The log is a list of numbered slots. Every node applies them in order. A leader may work on several slots at the same time. What if it dies, and nobody else has heard of the first one?
cluster: {network: true, settings: {alpha: 4}}
orders: [ask, kill]
tasks:
  - do: Ask the leader for a deposit, and lose both Accepts. Then ask for another one, and deliver one of its Accepts.
    done: {waiting: 2, came: Accept}
    then: The first deposit is in slot 0, and only the leader knows of it. The second one is in slot 1, and two nodes have voted for it.
    by: [ask leader, lose Accept, lose Accept, ask leader, deliver Accept]
  - do: Kill the leader. Deliver the Prepare and the Promise of the others.
    done: {down: 1, told: "leads, in round"}
    then: The new leader knows of slot 1, but not of slot 0. Nobody could ever apply slot 1 behind a hole. So it fills slot 0 with the command "do nothing".
    by: [kill leader, deliver Prepare, deliver Promise]
  - do: Deliver all messages until both clients have their answers.
    done: {waiting: 0, answered: 2}
    then: >-
      Client 2 was answered first. Client 1 had asked again, and came later. That is fair. Nobody had told it that its deposit was safe.
      Client 2 had asked again, too. So its deposit stands in the log twice, but it counts once.
    by: [deliver Accept, deliver Learn, deliver Accept, deliver Learn]
