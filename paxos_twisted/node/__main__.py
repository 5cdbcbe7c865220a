"""`python -m paxos_twisted.node` is `paxosnode`."""

from paxos_twisted.programs import paxosnode

paxosnode()
