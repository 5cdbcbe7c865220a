"""Entry point for `python -m paxos_twisted.server`, which is equivalent to `paxosnode`."""

from paxos_twisted.server.options import main

main()
