title: Once, not twice
text:
  - A client has asked for a deposit, and no answer comes. Was the deposit lost, or only the answer? The client cannot know. So it asks again. Does it pay twice?
  - You are the network again.
cluster: {network: true}
orders: [ask, kill]
tasks:
  - do: Ask the leader for a deposit, and deliver one Accept. Then kill the leader.
    done: {down: 1, waiting: 1}
    then: The deposit is safe on two disks, and nobody has told the client. It now asks the other nodes for the same deposit.
    by: [ask leader, deliver Accept, kill leader]
  - do: Deliver all messages until the client has its answer.
    done: {answered: 1}
    then: The new leader had found the deposit on a disk. And then the client asked it for the same one. So it is proposed twice, in slots 0 and 1.
    by: [deliver Prepare, deliver Promise, deliver Accept, deliver Learn]
  - do: Ask for another deposit, and deliver all messages until that is answered.
    done: {answered: 1}
    then: >-
      The account holds 30. That is 10 and 20, and not 10 twice. Each request has a number, and the nodes remember what they have answered.
      A request that comes again gets its first answer, and changes nothing.
    by: [deliver Accept, deliver Learn, ask leader, deliver Accept, deliver Learn]
