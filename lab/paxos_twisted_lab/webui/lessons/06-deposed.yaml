title: A leader that was replaced
text:
  - A computer may stand still for a while. When it wakes up, it believes that no time has passed. If it was the leader, it still gives orders. Can that do harm?
cluster: {network: true}
orders: [ask, freeze]
tasks:
  - do: Ask the leader for a deposit, but deliver nothing. Then freeze the leader.
    done: {waiting: 1, told: "is frozen"}
    then: Its two Accepts are still on their way. The other nodes hear nothing from it any more, and one of them wants to lead.
    by: [ask leader, freeze leader]
  - do: Deliver the Prepare to the node that is awake, and then its Promise.
    done: {told: "leads, in round"}
    then: There is a new leader, in a higher round. The other node has promised to ignore all lower rounds.
    by: [deliver Prepare, deliver Promise]
  - do: Now deliver an old Accept.
    done: {came: Accept}
    then: Nobody votes for it. It comes from a lower round, and the node keeps its promise.
    by: [deliver Accept]
  - do: Wake the old leader up. Then deliver all messages until the client has its answer.
    done: {answered: 1}
    then: >-
      The old leader heard of the higher round, and follows now. An old leader may believe what it likes. To decide anything it needs the votes of
      a majority, and those have promised to ignore it.
    by: [thaw first, deliver Accept, deliver Accept, deliver Learn]
