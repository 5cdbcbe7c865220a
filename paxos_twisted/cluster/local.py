"""For scripts that use the former name of `paxos_twisted.lab.local.cluster`."""

from paxos_twisted.lab.local.cluster import LocalCluster
from paxos_twisted.lab.local.processes import GONE

__all__ = ["GONE", "LocalCluster"]
