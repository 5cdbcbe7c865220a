title: Why a backup may not simply take over
text:
  - Here is a simple plan. One node is the primary, and the others are backups. When the primary is silent, the first backup takes over. No majority is asked.
cluster: {engine: primary-backup, settings: {mode: no-partitions}}
orders: [ask, cut]
tasks:
  - do: Cut the leader off from the others. Clients still reach it.
    done: {told: "leads, in round"}
    then: The backup heard nothing, and took over. But the old primary is alive. It believes that the others are dead. Now there are two.
    by: [cut leader]
  - do: Ask both of them for a deposit.
    done: {answered: 2}
    then: Both clients have an answer. But one node says that the account holds 10, and the other one says 20. It should hold 30.
    by: [ask first, ask leader]
  - do: Connect the old primary again. Then ask the leader.
    done: {answered: 1}
    then: >-
      Add up the deposits: one is missing, although the bank had confirmed it. A backup cannot know whether the primary is dead or only out of reach.
      So it has to ask a majority before it takes over. Of two halves, only one can have a majority. All engines here do that, unless you switch it
      off as in this lesson.
    by: [mend first, ask leader]
