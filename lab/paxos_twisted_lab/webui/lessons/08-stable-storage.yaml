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
    goal: {actions: [request leader, wipe follower, restart down], event: fenced}
    explanation: >-
      Its peers fence the node, because it has lost its votes. If it were the only node shared by two quorums, a new
      leader could miss an acknowledged deposit.
  - instruction: Kill the leader, then send a request to a remaining node.
    goal: {actions: [kill leader, request running], down: 1, waiting: 1}
    explanation: >-
      Two nodes are running, but only one may vote, so there is no quorum. The cluster gives up availability to preserve
      safety.
  - instruction: Restart the old leader.
    goal: {actions: [restart down], down: 0, waiting: 0}
    explanation: Two nodes with intact storage form a quorum again.
  - instruction: Readmit the node whose disk was wiped.
    goal: {actions: [admit], event: new-epoch}
    explanation: >-
      A quorum decided a reconfiguration that adds the node as a new member. It receives the state through a snapshot
      and votes in the new epoch.
