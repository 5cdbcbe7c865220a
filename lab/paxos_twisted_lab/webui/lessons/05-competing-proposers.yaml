title: Two proposers, one value
text:
  - >-
    Elections usually leave one leader, but Paxos must be safe without them. In this lesson, there are no heartbeats and
    no pre-votes, and you decide who starts phase 1.
  - >-
    Nodes 3 and 1 will compete for slot 0. They cannot reach each other, so both need the vote of node 2. Node 3 has
    already completed phase 1.
cluster: {manual_delivery: true, manual_elections: true, broken_links: [[1, 3]], client_failover: false}
actions: [request, prepare]
terms:
  single-decree Paxos: Paxos for one value. A log uses it once for each slot.
  Reject: An acceptor's reply to a round that is lower than its promise. It is delivered automatically here.
  stale leader: A leader that has been replaced without knowing it.
  agreement, safety: At most one value is ever chosen in a slot, however messages are delayed.
  liveness: Some value is eventually chosen.
  livelock: The nodes keep working, but never get anywhere.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.2 and 2.4.
  - Fischer, Lynch and Paterson, Impossibility of Distributed Consensus with One Faulty Process (1985).
tasks:
  - instruction: Send a request to node 3. Then start phase 1 on node 1, and deliver its Prepare and the Promise.
    goal: {actions: [request 3, prepare 1, deliver Prepare 1>2, deliver Promise], event: elected}
    explanation: >-
      Both nodes now believe that they lead. Node 3 has voted for the deposit of 10. Node 1 has not heard of that vote,
      so it may propose anything.
  - instruction: Send a request to node 1. Then deliver the Accept that node 3 sent earlier.
    goal: {actions: [request 1, deliver Accept 3>2], waiting: 2}
    explanation: >-
      Node 1 has voted for the deposit of 20, so two values have one vote each. Node 2 rejected the Accept, because it has
      promised a higher round to node 1.
  - instruction: >-
      Start phase 1 on node 3, and deliver its Prepare and the Promise. Then deliver the Accept that node 1
      sent earlier.
    goal: {actions: [prepare 3, deliver Prepare 3>2, deliver Promise, deliver Accept 1>2], event: elected}
    explanation: >-
      Now node 1 was rejected, and still nothing is chosen. The two could take turns like this forever, which is a
      livelock. Paxos therefore needs a single leader for liveness.
  - instruction: Deliver the new Accept of node 3.
    goal: {actions: [deliver Accept 3>2], delivered: Accept}
    explanation: >-
      Nodes 2 and 3 have voted for the deposit of 10 in the same round, so it is chosen. Node 1 still holds its vote for
      the deposit of 20.
  - instruction: Start phase 1 on node 1 again, and deliver its Prepare and the Promise.
    goal: {actions: [prepare 1, deliver Prepare 1>2, deliver Promise], event: elected}
    explanation: >-
      Node 1 saw two votes: its own for 20, and a later one for 10. A proposer must adopt the value with the highest
      vrnd, so it has proposed the deposit of 10. Every later round will do the same, which preserves agreement.
