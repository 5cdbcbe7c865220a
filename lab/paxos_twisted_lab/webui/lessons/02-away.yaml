title: A node that was away
text:
  - A node may be down for a second or for a week. Meanwhile the others go on. What happens to its copy of the account?
  - Each node keeps a list of all deposits, its log. You see it as a row of boxes. A box is called a slot. To write a deposit into a slot is to vote for it.
orders: [ask, kill]
tasks:
  - do: Kill a node that does not lead. Then ask for two deposits.
    done: {down: 1, answered: 2}
    then: A majority has voted for both deposits, so their slots are decided, for ever. The dead node has missed both. Its row of boxes is empty.
    by: [kill follower, ask leader, ask leader]
  - do: Start it again.
    done: {down: 0, came: CatchUpReply}
    then: It asked another node for what it had missed, and wrote that down.
    by: [start dead]
  - do: Now kill the leader, and ask a node that is left.
    done: {down: 1, answered: 1}
    then: >-
      No deposit is missing. The new leader took a higher number than the old one, its round. It asked a majority what they had voted for,
      and they promised to ignore lower rounds. The node that was away is one of those two.
    by: [kill leader, ask leader]
