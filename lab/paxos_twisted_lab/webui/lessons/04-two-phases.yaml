title: Why two phases?
text:
  - >-
    In phase 2 of Paxos, the proposer sends a value in an Accept message. Each acceptor persists its vote and confirms
    it with a Learn message (called Accepted in some texts).
  - Before that, a proposer must complete phase 1 to become leader. Why is phase 1 needed?
  - >-
    You control the network: each message waits until you deliver or drop it.
cluster: {manual_delivery: true}
actions: [request, kill]
terms:
  round: A numbered attempt by one proposer, also called a ballot or proposal number.
  crnd: The current round of a proposer.
  rnd: The highest round that an acceptor has promised.
  vrnd, vval: The round and value of the last vote that an acceptor cast in a slot.
  pre-vote: A poll for support before phase 1. It is not part of Paxos, and is delivered automatically here.
references:
  - Lamport, Paxos Made Simple (2001), section 2.2.
  - Lamport, Fast Paxos (2006), section 2.2, for the variable names.
tasks:
  - instruction: Send a request to the leader, and deliver one of its two Accepts.
    goal: {actions: [request leader, deliver Accept], waiting: 1, delivered: Accept}
    explanation: >-
      The leader and one other acceptor have voted. That is a quorum, so the value is chosen. The leader does not know
      this yet, because the Learn has not arrived.
  - instruction: Kill the leader before the Learn is delivered.
    goal: {actions: [kill leader], down: 1, waiting: 1}
    explanation: Only one of the two remaining acceptors knows the chosen value. The next leader must find it.
  - instruction: A node has won the pre-vote and starts phase 1. Deliver its Prepare, then the Promise.
    goal: {actions: [deliver Prepare, deliver Promise], event: elected}
    explanation: >-
      In phase 1, each acceptor promises the new round (rnd) and reports the round and value of its last vote (vrnd and
      vval). Because quorums intersect, the proposer sees every value that may be chosen. It must repropose the one with
      the highest vrnd.
  - instruction: Deliver the next Accept and the resulting Learn.
    goal: {actions: [deliver Accept, deliver Learn], replies: 1}
    explanation: >-
      Phase 2 is complete, and the client has its reply. Without phase 1, the new leader could have proposed a different
      value for the same slot. Another Accept is pending because the client retried, which is the topic of the next
      lesson.
