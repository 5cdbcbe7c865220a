title: A gap in the log
text:
  - >-
    Replicas apply slots in order, but a leader need not wait for one slot before it proposes the next. What if it
    crashes when only a later slot has reached another acceptor?
cluster: {manual_delivery: true, settings: {alpha: 4}}
actions: [request, kill]
terms:
  Multi-Paxos: Paxos for a sequence of slots, in which one phase 1 covers all future slots.
  alpha: The number of slots that a leader may have undecided at once. Here it is 4.
  no-op: A command that leaves the state unchanged.
  linearizable: Each request appears to take effect at one instant between being sent and being answered.
references:
  - Lamport, Paxos Made Simple (2001), section 3.
  - "Herlihy and Wing, Linearizability: A Correctness Condition for Concurrent Objects (1990)."
tasks:
  - instruction: >-
      Send a request to the leader and drop both Accepts. Then send it another request, and deliver one of its Accepts.
    goal:
      actions: [request leader, drop Accept, drop Accept, request leader, deliver Accept]
      waiting: 2
      delivered: Accept
    explanation: Only the leader has voted in slot 0. A quorum has voted in slot 1, so the second deposit is chosen.
  - instruction: Kill the leader, then deliver the Prepare and the Promise.
    goal: {actions: [kill leader, deliver Prepare, deliver Promise], down: 1, event: elected}
    explanation: >-
      Phase 1 found a vote for slot 1 but none for slot 0. Slot 1 cannot be applied until slot 0 is decided, so the new
      leader has proposed a no-op for the gap. The menu in the phase 1 panel selects the slot.
  - instruction: Deliver messages until both clients receive their replies.
    goal: {free_delivery: true, waiting: 0, replies: 2}
    explanation: >-
      Client 2's deposit was applied first, and client 1's retry took slot 2. This is linearizable, because neither
      request was answered before the other was sent. Slot 1 appears once for each round in which it was proposed, but
      it is one slot, and its deposit was applied once.
