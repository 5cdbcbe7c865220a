"""The named scenarios, grouped by fault type. Importing this package registers them all.

Numbers 39 and 40 (leases and quorum reads) are unused because no engine has those features. Number 37 (nodes with
different values of alpha) is unused because the swarm varies the tuning values of each node.
"""

from paxos_twisted_lab.simulator.scenario import SCENARIOS
from paxos_twisted_lab.simulator.scenarios import (
    clocks,
    crashes,
    disks,
    epaxos,
    epaxos_storage,
    forwarding,
    idempotency,
    latency,
    members,
    messages,
    multipaxos,
    partitions,
    permissions,
    primary_backup,
    quorums,
    reads,
    rejoin,
    snapshots,
    state_loss,
)

__all__ = [
    "SCENARIOS",
    "clocks",
    "crashes",
    "disks",
    "epaxos",
    "epaxos_storage",
    "forwarding",
    "idempotency",
    "latency",
    "members",
    "messages",
    "multipaxos",
    "partitions",
    "permissions",
    "primary_backup",
    "quorums",
    "reads",
    "rejoin",
    "snapshots",
    "state_loss",
]
