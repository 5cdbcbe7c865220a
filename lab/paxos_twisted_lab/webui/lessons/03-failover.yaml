title: Noticing that the leader is gone
text:
  - >-
    Three clients send deposits continuously. Each bar above the messages is a request that waits for its reply, and
    turns red if it is unusually slow.
  - The timeline at the bottom shows the rate of replies. A gap in it is an outage.
cluster: {clients: 3}
actions: [kill, pause]
terms:
  heartbeat: A message that only shows that its sender is alive. The nodes exchange them all the time, and they are not drawn.
  failure detector: >-
    A timer for each other node, which every heartbeat restarts. The ring around a node shows the one that will run out
    first.
  timeout, suspect: When a timer reaches its timeout, here 300 ms, the node suspects the other of having crashed. It may be wrong.
  candidate: A node that is trying to become the leader.
  pre-vote, PreVote, PreVoteReply: A candidate's first step, which asks whether the others have lost the leader too.
  round: Each attempt to lead has a round number, which is higher than all that the candidate has seen. It ends in the node's ID.
references:
  - Lamport, Paxos Made Simple (2001), section 2.4.
  - Chandra and Toueg, Unreliable Failure Detectors for Reliable Distributed Systems (1996).
tasks:
  - instruction: Kill the leader.
    goal: {actions: [kill leader], down: 1, event: elected}
    explanation: >-
      The outage lasted less than 100 ms. The operating system closes the connections of a crashed process, so the
      followers did not wait for a timeout. One of them now leads in a higher round.
  - instruction: Restart the node, then pause the new leader and watch the rings. A paused node does nothing, but its connections stay open.
    goal: {actions: [restart down, pause leader], down: 0, event: elected}
    explanation: >-
      This outage was much longer. Nobody can tell a paused node from a slow one, so the followers suspected the leader
      only after about 300 ms without a heartbeat.
  - instruction: Resume the paused node.
    goal: {actions: [resume paused], event: resumed}
    explanation: >-
      It saw the higher round and became a follower. A shorter timeout would shorten the outage. But it would also depose
      leaders that are merely slow, and each needless election is an outage too.
