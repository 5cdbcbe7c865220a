"""The former place of `paxos_twisted.lab.local`."""
