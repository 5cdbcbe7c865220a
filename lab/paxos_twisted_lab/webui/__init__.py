"""The web UI server, for observing a local cluster, injecting faults and working through lessons."""
