"""The Twisted services that `paxos_twisted.server.service` arranges in a tree, and the parts that only they use."""
