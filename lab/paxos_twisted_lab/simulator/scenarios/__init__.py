"""The named scenarios, by what breaks. Importing this package registers them all.

Not here: 39 and 40 (leases and quorum reads), which no engine has. 37 (nodes with different alpha) is refused by the
handshake and is tested there, in tests/server.
"""

from paxos_twisted_lab.simulator.scenario import SCENARIOS
from paxos_twisted_lab.simulator.scenarios import (
    clocks,
    crashes,
    disks,
    epaxos,
    latency,
    members,
    messages,
    partitions,
    permissions,
    primary_backup,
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
    "latency",
    "members",
    "messages",
    "partitions",
    "permissions",
    "primary_backup",
    "rejoin",
    "snapshots",
    "state_loss",
]
