"""The mutants, by engine. Importing this package registers them all. How they are run:
`paxos_twisted_lab.simulator.mutation`."""

from paxos_twisted_lab.simulator.mutants import (
    epaxos,
    join_guard,
    members,
    multipaxos,
    permissions,
    primary_backup,
    reads,
)
from paxos_twisted_lab.simulator.mutation import MUTANTS, hunt

__all__ = ["MUTANTS", "epaxos", "hunt", "join_guard", "members", "multipaxos", "permissions", "primary_backup", "reads"]
