"""Registry of engines by configuration name, used by the node and the simulator."""

from collections.abc import Callable, Sequence
from random import Random
from typing import Any, Final, NamedTuple

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import Engine, StoredState
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.epaxos.restore import force_commit_record
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.records import AduRecord, LogRecord
from paxos_twisted.statemachine.state_machine import StateMachine


class EngineSpec(NamedTuple):
    """An engine's factory and static properties."""

    factory: Callable[[NodeId, Sequence[NodeId], Any, Random, StoredState, StateMachine], Engine]
    """A callable that creates an engine from `(node, members, settings, rng, stored, application)`."""
    message_type: Any
    """The union of the engine's message types, for the codec."""
    is_totally_ordered: bool = True
    """Whether all replicas apply commands in the same order, so that positions are comparable across nodes.

    Otherwise, only interfering commands are ordered, and sessions expire by generation.
    """
    repairs_damage: bool = False
    """Whether the engine can start without a corrupt record or snapshot. Otherwise, the node must be readmitted."""
    force_commit_record: Callable[[Sequence[LogRecord]], LogRecord] = lambda records: AduRecord(Slot(2**60))
    """A callable that builds a record which, appended to a log, marks all of its votes as decided.

    It is only for forced recovery after quorum loss, when an acknowledged command may have been decided without this
    replica's knowledge.
    """


def _make_multipaxos(
    node: NodeId, members: Sequence[NodeId], settings: Any, rng: Random, stored: StoredState, application: StateMachine
) -> Engine:
    return MultiPaxos(node, members, settings, rng, stored)


def _make_epaxos(
    node: NodeId, members: Sequence[NodeId], settings: Any, rng: Random, stored: StoredState, application: StateMachine
) -> Engine:
    return EPaxos(node, members, settings, rng, stored, application=application)


def _make_primary_backup(
    node: NodeId, members: Sequence[NodeId], settings: Any, rng: Random, stored: StoredState, application: StateMachine
) -> Engine:
    return PrimaryBackup(node, members, settings, rng, stored)


ENGINES: Final = {
    "multipaxos": EngineSpec(_make_multipaxos, MultiPaxos.message_type, repairs_damage=True),
    "epaxos": EngineSpec(
        _make_epaxos, EPaxos.message_type, is_totally_ordered=False, force_commit_record=force_commit_record
    ),
    "primary-backup": EngineSpec(_make_primary_backup, PrimaryBackup.message_type),
}
