title: Why a quorum?
text:
  - >-
    Three servers, called nodes and drawn as circles, each keep a copy of a bank account. Any node may crash at any time,
    but a deposit that a client was told about must never be lost. When is it safe to reply?
  - Beside the circles, you will see each message as a line between two nodes, with time running to the right.
actions: [request, kill]
terms:
  replica: A node's copy of the account. The word is also used for the node itself.
  leader, follower: One node leads. It receives the deposits, and sends them to the others, its followers.
  log: A node's list of deposits, drawn as a row of boxes.
  vote: A node votes for a deposit by writing it to its log on disk.
  quorum: A set of nodes that is large enough to act for all, here a majority.
  decided: A deposit is decided, and final, once a quorum has voted for it.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.1 and 2.2.
tasks:
  - instruction: Send a deposit to the leader by pressing Send request next to it.
    goal: {actions: [request leader], replies: 1}
    explanation: >-
      The small square is your client. It received its reply only after a quorum, at least two of the three nodes, had
      voted for the deposit.
  - instruction: Kill a follower, then send the leader another request.
    goal: {actions: [kill follower, request leader], down: 1, replies: 1}
    explanation: >-
      The two remaining nodes still form a quorum, so the request succeeds. In general, 2f + 1 nodes tolerate f crashes.
  - instruction: Kill the other follower, then send the leader another request.
    goal: {actions: [kill follower, request running], down: 2, waiting: 1}
    explanation: >-
      There is no reply, and the last node has stopped leading. For all it knows, only the network is broken, and the
      other two are still taking deposits. If it continued alone, the replicas could end up with different balances.
  - instruction: Restart one of the nodes.
    goal: {actions: [restart down], down: 1, waiting: 0, replies: 1}
    explanation: >-
      There is a quorum again, and the waiting request completes. Any two majorities share at least one node. Two groups
      can therefore never decide independently, and every quorum has a node that knows of each decided deposit.
