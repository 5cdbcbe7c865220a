title: Losing stable storage
text:
  - >-
    Paxos assumes that acceptors keep their promises and votes in stable storage. After a disk replacement, a node
    restarts with its old ID but no state. Why can it not simply rejoin?
actions: [request, kill, wipe, admit]
terms:
  stable storage: Storage that survives a crash. An acceptor writes to it before it replies.
  reconfiguration: A change to the set of acceptors, which is itself decided in the log.
  epoch: The period between two reconfigurations.
references:
  - Lamport, Paxos Made Simple (2001), section 2.5.
  - Chandra, Griesemer and Redstone, Paxos Made Live (2007), section 5.1.
tasks:
  - instruction: Send a request to the leader. Then wipe a follower's disk and restart that node.
    goal: {event: fenced}
    explanation: >-
      Its peers fence the node, because it has lost its votes. If it were the only node shared by two quorums, a new
      leader could miss an acknowledged deposit.
    solution: [request leader, wipe follower, restart down]
  - instruction: Kill the leader, then send a request to a remaining node.
    goal: {down: 1, waiting: 1}
    explanation: >-
      Two nodes are running, but only one may vote, so there is no quorum. The cluster gives up availability to preserve
      safety.
    solution: [kill leader, request follower]
  - instruction: Restart the old leader.
    goal: {down: 0, waiting: 0}
    explanation: Two nodes with intact storage form a quorum again.
    solution: [restart down]
  - instruction: Readmit the node whose disk was wiped.
    goal: {event: new-epoch}
    explanation: >-
      A quorum decided a reconfiguration that adds the node as a new member. It receives the state through a snapshot
      and votes in the new epoch.
    solution: [admit]
