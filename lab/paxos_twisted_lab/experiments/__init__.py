"""What can be seen on a cluster of this machine: the demo, failovers, the soak, the experiments of our sources."""
