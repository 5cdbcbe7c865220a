title: Catching up
text:
  - A node may be down for a second or a week while the others continue. What happens to its replica?
  - From now on, the messages are labeled with their names.
actions: [request, kill]
terms:
  command: Something that a client asks the nodes to do. Here, every command is a deposit.
  slot: A position in the log, counted from 0. Each box is a slot, and holds one command.
  Accept: The message in which the leader proposes a command for a slot.
  Learn: The reply in which a node reports its vote. Some texts call it Accepted.
  Decided: The message in which the leader announces that slots are decided.
  CatchUpRequest, CatchUpReply: The messages with which a node fetches the decisions that it has missed.
  election: The way in which the remaining nodes replace a leader.
references:
  - Lamport, Paxos Made Simple (2001), sections 2.3 and 3.
tasks:
  - instruction: Kill a follower, then send two requests.
    goal: {actions: [kill follower, request running, request running], down: 1, replies: 2}
    explanation: >-
      A quorum voted for both deposits, so slots 0 and 1 are decided. The crashed node missed both, and its log is empty.
  - instruction: Restart the follower.
    goal: {actions: [restart down], down: 0, delivered: CatchUpReply}
    explanation: >-
      The node sent a CatchUpRequest to another node, and received both decisions. It did not have to vote, because a
      decision is final.
  - instruction: Kill the leader, then send a request to a remaining node.
    goal: {actions: [kill leader, request running], down: 1, replies: 1}
    explanation: >-
      The other two nodes held an election, and form a quorum again. The balance is 60, so none of the deposits of 10, 20
      and 30 was lost.
