"""Deliberate protocol bugs that the simulator must catch.

Importing this package registers them, and `paxos_twisted_lab.simulator.mutation` runs them.
"""

from paxos_twisted_lab.simulator.mutants import (
    epaxos,
    forwarding,
    idempotency,
    join_guard,
    members,
    multipaxos,
    permissions,
    primary_backup,
    reads,
    snapshots,
)
from paxos_twisted_lab.simulator.mutation import MUTANTS, find_failing_run

__all__ = [
    "MUTANTS",
    "epaxos",
    "find_failing_run",
    "forwarding",
    "idempotency",
    "join_guard",
    "members",
    "multipaxos",
    "permissions",
    "primary_backup",
    "reads",
    "snapshots",
]
