title: Leaderless consensus with EPaxos
text:
  - >-
    A single leader is a bottleneck, and clients must wait during elections. Egalitarian Paxos (EPaxos) has no
    distinguished leader. It orders only commands that interfere, by agreeing on each command's dependencies.
cluster: {engine: epaxos, nodes: 5}
actions: [request, kill, request all]
terms:
  instance: >-
    A slot that belongs to one replica, the command leader. Replicas and slots count from 0, so instance 0.2 is the
    third slot of node 1.
  interference: Two commands interfere if their order affects the state or a result.
  dependency: An instance with an interfering command, which must commit before this one can execute.
  fast path: A commit after one round trip, when a fast quorum reports the same dependencies.
  slow path: A commit after an additional Accept round trip to a majority.
references:
  - Moraru, Andersen and Kaminsky, There Is More Consensus in Egalitarian Parliaments (2013), section 4.
tasks:
  - instruction: Send a request to any node.
    goal: {actions: [request running], replies: 1}
    explanation: >-
      That replica became the command leader and proposed the command in an instance, a slot in its own row of the grid.
      A fast quorum (three of five, including itself) left the dependencies (deps) and sequence number (seq) unchanged,
      so the command committed in one round trip. This is the fast path.
  - instruction: Send requests to all five nodes at once.
    goal: {actions: [request all], replies: 5, delivered: Accept}
    explanation: >-
      The deposits interfere because they use the same account, and replicas saw them in different orders. Where the
      reported dependencies differed, the command leader needed an extra Accept round trip: the slow path. Each replica
      then derives the same execution order from the dependency graph. Click an instance marked "slow" to see which
      replica changed its dependencies.
  - instruction: Kill a node, then send a request to another one.
    goal: {actions: [kill running, request running], down: 1, replies: 1}
    explanation: >-
      No election was needed. The remaining replicas keep serving, and the crashed node's clients fail over to them.
