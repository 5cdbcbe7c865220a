"""paxoscluster: the commands about clusters of this machine."""
