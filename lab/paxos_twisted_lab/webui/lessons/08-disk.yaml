title: The lost disk
text:
  - A disk breaks, and somebody puts in a new one. The node starts again with its old name and without its memory. Why can it not simply go on?
orders: [ask, kill, wipe, admit]
tasks:
  - do: Ask the leader for a deposit. Then give a new disk to a node that does not lead, and start that node.
    done: {told: has forgotten something}
    then: >-
      The others refuse to speak with it. It no longer knows what it has voted for. If it could vote again, a new majority might
      overlook a deposit that was answered.
    by: [ask leader, wipe follower, start dead]
  - do: Kill the leader. Then ask a node that is left.
    done: {down: 1, waiting: 1}
    then: Two nodes run, but only one of them has its memory. That is no majority. To wait is better than to lose money.
    by: [kill leader, ask follower]
  - do: Start the dead node.
    done: {down: 0, waiting: 0}
    then: Two nodes with their memory are a majority again.
    by: [start dead]
  - do: Let the node with the new disk in.
    done: {told: learns that the change is decided}
    then: The majority has decided that this is a new member. It got a copy of everything, and its votes count from now on.
    by: [admit]
