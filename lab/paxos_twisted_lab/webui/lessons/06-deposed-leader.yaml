title: A deposed leader
text:
  - >-
    A process can pause for a long time, for example during garbage collection. A leader that resumes may not know that
    it has been replaced. Can its proposals violate safety?
cluster: {manual_delivery: true}
actions: [request, pause]
terms:
  ballot: Another name for a round. Raft calls it a term.
  promise: The commitment of an acceptor not to vote in any lower round.
  safety: The property that at most one value is chosen in a slot, however messages are delayed.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.2 and 2.4.
tasks:
  - instruction: Send a request to the leader, deliver nothing, and pause the leader.
    goal: {waiting: 1, event: paused}
    explanation: >-
      Its two Accepts are still in flight. The followers stop receiving heartbeats, and one of them starts an election.
    solution: [request leader, pause leader]
  - instruction: Deliver the Prepare to the running node, then deliver its Promise.
    goal: {event: elected}
    explanation: >-
      A new leader is elected in a higher round (ballot). A quorum of acceptors has promised to reject all lower rounds.
    solution: [deliver Prepare 2>1, deliver Promise]
  - instruction: Deliver one of the old Accepts.
    goal: {delivered: Accept}
    explanation: The acceptor rejects the proposal, because its round is lower than the promised round, rnd.
    solution: [deliver Accept]
  - instruction: Resume the old leader, then deliver messages until the client receives its reply.
    goal: {replies: 1}
    explanation: >-
      The old leader saw the higher round and stepped down. Safety does not depend on having only one leader: a stale
      leader needs a quorum of votes, and every quorum includes an acceptor that has promised to reject it.
    solution: [resume first, deliver Accept, deliver Accept, deliver Learn]
