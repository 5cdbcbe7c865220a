title: Why a majority?
text:
  - Three computers hold the same bank account. We call them nodes, and draw them as circles. Each may fail at any moment, and no money may get lost.
  - One node leads. Clients ask it for deposits, and the other nodes write them down, too. When is a deposit safe?
orders: [ask, kill]
tasks:
  - do: Ask the leader for a deposit. Press Ask, beside the node that leads.
    done: {answered: 1}
    then: >-
      The small square is your client. It got its answer as soon as two of the three nodes had the deposit on disk. Two of three are a
      majority: more than half.
    by: [ask leader]
  - do: Kill a node that does not lead. Then ask the leader again.
    done: {down: 1, answered: 1}
    then: Two nodes are left. They are still a majority, so the client is answered.
    by: [kill follower, ask leader]
  - do: Kill the other node that does not lead. Then ask the leader again.
    done: {down: 2, waiting: 1}
    then: >-
      No answer. That is right: one node cannot know whether the others are dead, or only out of reach and busy with other deposits.
      If it went on alone, there could be two different accounts.
    by: [kill follower, ask leader]
  - do: Start one of the dead nodes.
    done: {down: 1, waiting: 0, answered: 1}
    then: >-
      Two nodes are a majority again, and the waiting client got its answer. Why a majority? Any two majorities have a node in common.
      So two groups never go on apart, and a new leader always meets a node that knows of each answered deposit.
    by: [start dead]
