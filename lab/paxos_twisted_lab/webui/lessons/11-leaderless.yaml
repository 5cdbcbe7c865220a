title: Leaderless consensus with EPaxos
text:
  - >-
    A single leader is a bottleneck, and clients must wait during elections. Egalitarian Paxos (EPaxos) has no
    distinguished leader. It orders only commands that interfere, by agreeing on each command's dependencies.
cluster: {engine: epaxos, nodes: 5}
actions: [request, kill, request independent, request interfering, request all]
terms:
  instance, command leader: >-
    Each node has its own row of slots, called instances, and leads the commands in it. Instance 3.0 is the first of node
    3.
  interfere: Two commands interfere if their order affects the state or a result.
  dependency, dependencies, deps: The instances with interfering commands, which must commit before this one can execute.
  seq: A number that orders instances which depend on each other.
  PreAccept, PreAcceptReply, pre-accept: The command leader proposes a command, and each node adds the dependencies that it knows.
  fast path, fast quorum: If a fast quorum, here three of five, adds nothing, the command commits at once.
  slow path, AcceptReply: Otherwise, a quorum must first vote for the combined dependencies.
references:
  - Moraru, Andersen and Kaminsky, There Is More Consensus in Egalitarian Parliaments (2013), section 4.
tasks:
  - instruction: Send two deposits to different accounts.
    goal: {actions: [request independent], replies: 2}
    explanation: >-
      Nodes 1 and 5 acted as command leaders, concurrently, in instances 1.0 and 5.0. The deposits do not interfere, so
      a fast quorum left their deps and seq unchanged. Each committed after one exchange of messages: the fast path.
  - instruction: Send two deposits to the same account.
    goal: {actions: [request interfering], replies: 2, delivered: Accept}
    explanation: >-
      These deposits interfere, because each returns the balance. A node that had already seen one reported it as a
      dependency of the other, whose command leader then needed a second exchange: the slow path. Click an
      instance marked "slow" to see which node added the dependency.
  - instruction: Send requests to all five nodes at once.
    goal: {actions: [request all], replies: 5, delivered: Accept}
    explanation: >-
      All five deposits interfere, and the nodes saw them in different orders. Every node still derives the same
      execution order from the dependency graph: dependencies execute first, and seq orders the instances of a cycle.
  - instruction: Kill a node, then send a request to another one.
    goal: {actions: [kill running, request running], down: 1, replies: 1}
    explanation: >-
      No election was needed. The remaining replicas keep serving, and any of them can lead a client's command.
