title: Failure detection and failover
text:
  - >-
    Three clients send deposits continuously. Each bar at the top of the sequence diagram is a pending request, which
    turns red if it is unusually slow.
  - The timeline at the bottom shows the rate of replies. A gap in it is an outage.
cluster: {clients: 3}
actions: [kill, pause]
terms:
  leader: The distinguished proposer. Paxos needs one for liveness, but not for safety.
  failure detector: The component that suspects nodes of having crashed. It can be wrong.
  liveness: The property that a value is eventually chosen.
references:
  - Lamport, Paxos Made Simple (2001), section 2.4.
  - Chandra and Toueg, Unreliable Failure Detectors for Reliable Distributed Systems (1996).
tasks:
  - instruction: Kill the leader.
    goal: {actions: [kill leader], down: 1, event: elected}
    explanation: >-
      The outage lasts less than 100 ms. The operating system closes a crashed process's connections, so the followers
      detected the failure immediately and elected a new leader.
  - instruction: Restart the node, then pause the new leader. A paused node does nothing, but its connections stay open.
    goal: {actions: [restart down, pause leader], down: 0, event: elected}
    explanation: >-
      This outage is much longer. A failure detector cannot distinguish a paused node from a slow one, so the followers
      suspected the leader only after 300 ms without a heartbeat.
  - instruction: Resume the paused node.
    goal: {actions: [resume paused], event: resumed}
    explanation: >-
      It sees the higher round and becomes a follower. A shorter timeout would shorten the outage, but would cause more
      false suspicions, and each needless election is an outage too.
