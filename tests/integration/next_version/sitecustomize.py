"""Each Python program that finds this folder in PYTHONPATH pretends to be the next version."""

from paxos_twisted_lab.next_version import pretend

pretend()
