title: Leaderless consensus with EPaxos
text:
  - >-
    A single leader is a bottleneck, and clients must wait during elections. Egalitarian Paxos (EPaxos) has no
    distinguished leader. It orders only commands that interfere, by agreeing on each command's dependencies.
cluster: {engine: epaxos, nodes: 5}
actions: [request, kill, request independent, request interfering, request all]
terms:
  instance: >-
    A slot that belongs to one replica, the command leader. Instance 3.0 is slot 0 of node 3. Outside the lessons,
    replicas count from 0, so the same instance is named 2.0.
  interference: Two commands interfere if their order affects the state or a result.
  dependency: An instance with an interfering command, which must commit before this one can execute.
  fast path: A commit after one round trip, when a fast quorum reports the same dependencies.
  slow path: A commit after an additional Accept round trip to a majority.
references:
  - Moraru, Andersen and Kaminsky, There Is More Consensus in Egalitarian Parliaments (2013), section 4.
tasks:
  - instruction: Send two deposits to different accounts.
    goal: {actions: [request independent], replies: 2}
    explanation: >-
      Nodes 1 and 5 acted as command leaders, concurrently, in instances 1.0 and 5.0. The deposits do not interfere, so
      a fast quorum (three of five) left their dependencies (deps) and sequence numbers (seq) unchanged. Each committed
      in one round trip: the fast path.
  - instruction: Send two deposits to the same account.
    goal: {actions: [request interfering], replies: 2, delivered: Accept}
    explanation: >-
      These deposits interfere, because each returns the balance. A node that had already seen one reported it as a
      dependency of the other, whose command leader then needed an extra Accept round trip: the slow path. Click an
      instance marked "slow" to see which node added the dependency.
  - instruction: Send requests to all five nodes at once.
    goal: {actions: [request all], replies: 5, delivered: Accept}
    explanation: >-
      All five deposits interfere, and the nodes saw them in different orders. Every node still derives the same
      execution order from the dependency graph: dependencies execute first, and seq orders the instances of a cycle.
  - instruction: Kill a node, then send a request to another one.
    goal: {actions: [kill running, request running], down: 1, replies: 1}
    explanation: >-
      No election was needed. The remaining replicas keep serving, and the crashed node's clients fail over to them.
