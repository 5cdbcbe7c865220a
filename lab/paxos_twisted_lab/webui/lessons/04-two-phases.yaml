title: Why two phases?
text:
  - >-
    A leader may crash in the middle of a deposit. How does the next one find out? The answer is the Paxos algorithm.
  - >-
    You control the network: the messages of both phases wait until you deliver or drop them.
cluster: {manual_delivery: true}
actions: [request, kill]
terms:
  proposer, acceptor, learner: The roles that propose a value (a command), vote for it and find out the result. Every node has all three.
  phase 1, Prepare, promise: >-
    A candidate sends Prepare. Each acceptor promises not to vote in a lower round, and reports its earlier votes.
  phase 2: The exchange of Accept and Learn, which you have already seen.
  chosen: A value is chosen once a quorum has voted for it in one round, even if nobody knows that yet.
  crnd, rnd: The round that a proposer uses, and the highest that an acceptor has promised.
  vrnd, vval: The round and the value of an acceptor's last vote in a slot.
  adu: All decided up to. A learner knows every decision up to this slot.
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
    explanation: >-
      Only one of the two remaining acceptors knows the chosen value. The next leader must find it. A candidate has won
      the pre-vote, and has started phase 1.
  - instruction: Deliver the Prepare, then the Promise.
    goal: {actions: [deliver Prepare, deliver Promise], event: elected}
    explanation: >-
      Both acceptors promised the new round, and one reported its vote (vrnd and vval). Because quorums intersect, a
      proposer sees every value that may be chosen. The new leader has therefore proposed the same deposit again.
  - instruction: Deliver the Accept and the resulting Learn.
    goal: {actions: [deliver Accept, deliver Learn], replies: 1}
    explanation: >-
      Phase 2 is complete, and the client has its reply. Slot 0 was proposed in two rounds, but with one value. Without
      phase 1, the new leader could have proposed a different one.
