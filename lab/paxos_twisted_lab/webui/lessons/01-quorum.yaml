title: Why a quorum?
text:
  - >-
    Three nodes, drawn as circles, each keep a replica of a bank account. Any node may crash at any time, and no
    acknowledged deposit may be lost.
  - >-
    One node is the leader. It acts as the proposer: it receives deposits from clients and sends them to all nodes,
    which act as acceptors. When is a deposit safe?
actions: [request, kill]
terms:
  proposer: The role that asks the acceptors to vote for a value.
  acceptor: The role that votes for values and remembers its votes.
  quorum: A set of acceptors that is large enough to choose a value, here a majority. Any two quorums intersect.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.1 and 2.2.
tasks:
  - instruction: Send a deposit to the leader by pressing Send request next to it.
    goal: {actions: [request leader], replies: 1}
    explanation: >-
      The small square is your client. It received a reply once two of the three acceptors had the deposit on disk. Such
      a majority is called a quorum.
  - instruction: Kill a follower, then send the leader another request.
    goal: {actions: [kill follower, request leader], down: 1, replies: 1}
    explanation: >-
      The two remaining nodes still form a quorum, so the request succeeds. A cluster of 2f + 1 nodes tolerates f
      failures.
  - instruction: Kill the other follower, then send the leader another request.
    goal: {actions: [kill follower, request running], down: 2, waiting: 1}
    explanation: >-
      There is no reply. A single node cannot distinguish crashed peers from a network partition in which they keep
      accepting deposits. If it continued alone, the replicas could diverge.
  - instruction: Restart one of the nodes.
    goal: {actions: [restart down], down: 1, waiting: 0, replies: 1}
    explanation: >-
      The quorum is restored, and the pending request completes. Any two majorities share at least one node. This quorum
      intersection prevents two groups from deciding independently, and ensures that a new leader finds every
      acknowledged deposit.
