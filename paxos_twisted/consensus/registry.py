"""The engines by the name that the cluster configuration gives them: for the node, and for the simulator."""

from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.epaxos.restore import as_decided
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.records import LogRecord, Reached
from paxos_twisted.statemachine.application import Application


class EngineKind(NamedTuple):
    """How an engine is made, and what must be known of it before there is one."""

    make: Callable[..., Engine]
    """Restores an engine: called with the node, all members, the engine's settings, a source of randomness, the records
    that could be read, what is known of those that could not, the slot of the durable snapshot, and the last slot
    whose effect is in the replicated state; then, by keyword, the `application` and the `part` of the engine in the
    snapshot (`ReplicatedState.engine_part`), and the members in the order in which the last seal has `named` them."""
    message_type: Any
    """Union of its messages, for the codec."""
    is_ordered: bool = True
    """All replicas apply all commands in one order, so a position means the same everywhere. Otherwise only commands
    that interfere have the same order, and sessions are counted in generations."""
    as_decided: Callable[[Sequence[LogRecord]], LogRecord] = lambda records: Reached(Slot(2**60))
    """The record that, behind these, lets a replica take all that it has voted for as decided. Only for a rescue, when
    those that might know better are gone: an answered command may have got its majority unnoticed by this replica."""


def _multipaxos(*arguments: Any, **_: Any) -> Engine:
    """It looks at no command, and has nothing of its own in a snapshot."""
    return MultiPaxos(*arguments)


def _epaxos(*arguments: Any, application: Application, part: bytes = b"", **_: Any) -> Engine:
    return EPaxos(*arguments, application=application, part=part)


def _primary_backup(*arguments: Any, named: Sequence[NodeId] = (), **_: Any) -> Engine:
    return PrimaryBackup(*arguments, named=named)  # type: ignore[misc]


ENGINES: Final = {
    "multipaxos": EngineKind(_multipaxos, MultiPaxos.message_type),
    "epaxos": EngineKind(_epaxos, EPaxos.message_type, is_ordered=False, as_decided=as_decided),
    "primary-backup": EngineKind(_primary_backup, PrimaryBackup.message_type),
}
