"""Simulator adapters for the engines, by configuration name."""

from typing import Any, Final

from paxos_twisted_lab.simulator.adapters.base import EngineAdapter
from paxos_twisted_lab.simulator.adapters.epaxos import EPaxosAdapter
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosAdapter
from paxos_twisted_lab.simulator.adapters.primary_backup import PrimaryBackupAdapter

ADAPTERS: Final[dict[str, EngineAdapter[Any, Any]]] = {
    adapter.name: adapter for adapter in (MultiPaxosAdapter(), EPaxosAdapter(), PrimaryBackupAdapter())
}

__all__ = ["ADAPTERS", "EngineAdapter"]
