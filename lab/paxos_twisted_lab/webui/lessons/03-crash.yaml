title: What does a crash cost?
text:
  - Three clients ask for one deposit after the other. In the diagram each bar on top is a client that waits. It turns red when that takes longer than usual.
  - The line at the bottom has a stroke for each answer. A gap there is a time in which nobody is served.
cluster: {clients: 3}
orders: [kill, freeze]
tasks:
  - do: Kill the leader.
    done: {down: 1, told: "leads, in round"}
    then: >-
      The gap is short, less than 100 ms. When a process dies, its connections are closed. So the others noticed at once, and chose
      a new leader.
    by: [kill leader]
  - do: Start the dead node. Then freeze the new leader. A frozen node does nothing, but its connections stay open.
    done: {down: 0, told: "leads, in round"}
    then: >-
      This gap is many times longer. Nobody can tell a frozen node from a slow one. So the others waited 300 ms before they gave it
      up. Most of the gap is this timeout.
    by: [start dead, freeze leader]
  - do: Wake the frozen node up.
    done: {told: "thaws"}
    then: >-
      It learns that others have gone on without it, and follows. Would a shorter timeout be better? The gap would be shorter. But
      then a leader that is slow for a moment loses its place, and each change costs time, too.
    by: [thaw frozen]
