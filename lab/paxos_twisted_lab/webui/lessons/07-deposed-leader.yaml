title: A deposed leader
text:
  - >-
    A process can pause for a long time, for example while its virtual machine is moved. A leader that resumes may not know that
    it has been replaced. Can its proposals violate safety?
cluster: {manual_delivery: true}
actions: [request, pause]
terms:
  ballot: Another name for a round. The Raft algorithm calls it a term.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.2 and 2.4.
tasks:
  - instruction: Send a request to the leader, deliver nothing, and pause the leader.
    goal: {actions: [request leader, pause leader], waiting: 1, event: paused}
    explanation: >-
      Its two Accepts are still in flight. The followers stopped receiving heartbeats, and one of them has started phase 1.
  - instruction: Deliver the Prepare to the running node, then deliver its Promise.
    goal: {actions: [deliver Prepare any>running, deliver Promise], event: elected}
    explanation: >-
      A new leader is elected in a higher round (ballot). A quorum of acceptors has promised to reject all lower rounds.
  - instruction: Deliver one of the old Accepts.
    goal: {actions: [deliver Accept first>any], delivered: Accept}
    explanation: The acceptor rejected the proposal, because its round is lower than the promised round, rnd.
  - instruction: Resume the old leader, then deliver messages until the client receives its reply.
    goal: {actions: [resume first], free_delivery: true, replies: 1}
    explanation: >-
      The old leader saw the higher round and stepped down. Safety does not depend on having only one leader: a stale
      leader needs a quorum of votes, and every quorum includes an acceptor that has promised to reject it.
