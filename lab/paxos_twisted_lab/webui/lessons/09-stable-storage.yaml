title: Losing stable storage
text:
  - >-
    Paxos assumes that acceptors keep their promises and votes in stable storage. After a disk replacement, a node
    restarts with its old ID but no state. Why can it not simply rejoin?
actions: [request, kill, wipe, admit]
terms:
  stable storage, durable: Data is durable once it is in storage that survives a crash. An acceptor waits for that before it replies.
  data directory: >-
    The place where a node keeps its durable data. It has a random ID, which the other nodes remember. Nodes that
    disagree about these IDs reject each other.
  fence: To bar a node from voting.
  membership, reconfiguration: The set of acceptors, and a change to it, which is itself decided in the log.
  epoch: The period between two reconfigurations. Rounds start over in each.
  snapshot: A copy of a replica's state, which stands in for the slots that produced it.
references:
  - Lamport, Paxos Made Simple (2001), section 2.5.
  - Chandra, Griesemer and Redstone, Paxos Made Live (2007), section 5.1.
tasks:
  - instruction: Send a request to the leader. Then wipe a follower's disk and restart that node.
    goal: {actions: [request leader, wipe follower, restart down], event: fenced}
    explanation: >-
      The other nodes rejected it, because it has lost its votes, and it is now fenced. If it were the only node shared by two quorums, a new
      leader could miss a decided deposit.
  - instruction: Kill the leader, then send a request to a remaining node.
    goal: {actions: [kill leader, request running], down: 1, waiting: 1}
    explanation: >-
      Two nodes are running, but only one may vote, so there is no quorum. The request waits, because a late reply is
      better than a lost deposit.
  - instruction: Restart the old leader.
    goal: {actions: [restart down], down: 0, waiting: 0}
    explanation: Two nodes with intact storage form a quorum again, and the request completes.
  - instruction: Readmit the node whose disk was wiped.
    goal: {actions: [admit], event: new-epoch}
    explanation: >-
      The node loaded a snapshot, and a quorum decided a reconfiguration that admits it as a new member. It may vote
      again in the new epoch, whose first leader needed no phase 1.
