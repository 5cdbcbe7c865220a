title: Catching up
text:
  - A node may be down for a second or a week while the others continue. What happens to its replica?
  - >-
    Each node stores the deposits in a replicated log, drawn as a row of boxes. Each box is a slot. An acceptor votes
    for a deposit by writing it to a slot.
actions: [request, kill]
terms:
  slot: A position in the log. Each slot is a separate instance of consensus.
  chosen: A value is chosen once a quorum has voted for it in the same round.
  learner: The role that finds out which values are chosen.
  adu: All decided up to. The last slot of the decided prefix of the log, which Raft calls the commit index.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.3 and 3.
tasks:
  - instruction: Kill a follower, then send two requests.
    goal: {actions: [kill follower, request running, request running], down: 1, replies: 2}
    explanation: >-
      A quorum voted for both deposits, so their slots are decided (the papers say that the values are chosen). The
      crashed node missed both, and its log is empty.
  - instruction: Restart the follower.
    goal: {actions: [restart down], down: 0, delivered: CatchUpReply}
    explanation: >-
      In its role as a learner, the node requested the missing decisions from a peer. This is called catch-up.
  - instruction: Kill the leader, then send a request to a remaining node.
    goal: {actions: [kill leader, request running], down: 1, replies: 1}
    explanation: >-
      No deposit was lost. The new leader chose a higher round number, also called a ballot. A quorum, including the
      restarted node, reported its votes and promised to reject lower rounds.
