title: A gap in the log
text:
  - >-
    Replicas apply slots in order, but a Multi-Paxos leader pipelines proposals for up to alpha slots at once. What if
    it crashes when only a later slot has reached another acceptor?
cluster: {manual_delivery: true, settings: {alpha: 4}}
actions: [request, kill]
terms:
  Multi-Paxos: Paxos for a sequence of slots, in which one phase 1 covers all future slots.
  alpha: The number of slots by which a leader may run ahead of the decided prefix.
  no-op: A command that leaves the state unchanged.
  linearizability: Each request appears to take effect at one instant between its invocation and its reply.
references:
  - Lamport, Paxos Made Simple (2001), section 3.
  - "Herlihy and Wing, Linearizability: A Correctness Condition for Concurrent Objects (1990)."
tasks:
  - instruction: >-
      Send a request to the leader and drop both Accepts. Then send another request and deliver one of its Accepts.
    goal:
      actions: [request leader, drop Accept, drop Accept, request leader, deliver Accept]
      waiting: 2
      delivered: Accept
    explanation: Only the leader has voted in slot 0. A quorum has voted in slot 1, so the second deposit is chosen.
  - instruction: Kill the leader, then deliver the Prepare and the Promise.
    goal: {actions: [kill leader, deliver Prepare, deliver Promise], down: 1, event: elected}
    explanation: >-
      Phase 1 finds a vote for slot 1 but none for slot 0. Slot 1 cannot be applied until slot 0 is decided, so the new
      leader fills the gap with a no-op.
  - instruction: Deliver messages until both clients receive their replies.
    goal: {free_delivery: true, waiting: 0, replies: 2}
    explanation: >-
      Client 2's deposit was applied first, and client 1's retry took a later slot. This is linearizable, because the
      two requests were concurrent. Client 2 also retried, so its deposit is in the log twice but is applied once.
