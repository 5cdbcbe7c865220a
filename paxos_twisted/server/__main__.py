"""`python -m paxos_twisted.server` is `paxosnode`."""

from paxos_twisted.server.options import main

main()
