"""Recording I/O for testing the replica's components without a driver."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.records import Record, SnapshotChunkRecord
from paxos_twisted.protocol.client import Reply
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.interfaces import ReplicaIO

ONE, TWO, THREE = MEMBERS = (NodeId(1), NodeId(2), NodeId(3))


def make_config(node: NodeId = ONE, limits: Limits = LIMITS) -> ReplicaConfig:
    return ReplicaConfig(node, {member: f"host{member}:1" for member in MEMBERS}, 10**9, limits)


def make_deposit(seq: int) -> tuple[bytes, Command[BankOp]]:
    command = Command(ClientId(77), 0, seq, 1, BankOp(DEPOSIT, 1, 10))
    return msgspec.msgpack.encode(command), command


class RecordingIO:
    """A disk, network, reply sink and host that record their input."""

    def __init__(self) -> None:
        self.free_bytes = 1 << 40
        self.records: list[Record] = []
        self.sent: list[Any] = []
        self.replies: list[Reply] = []
        self.events: list[Event] = []
        self.io = ReplicaIO(self, self, self, self)

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.records += records

    def read_chunk(self, slot: int, index: int, callback: Callable[[bytes | None], None]) -> None:
        chunks = {(r.slot, r.index): r.data for r in self.records if isinstance(r, SnapshotChunkRecord)}
        callback(chunks.get((slot, index)))

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        self.sent.append(message)

    def reply(self, client: int, reply: Reply) -> None:
        self.replies.append(reply)

    def on_event(self, event: Event) -> None:
        self.events.append(event)

    def flush_soon(self) -> None:
        pass

    def stop(self, reason: str) -> None:
        raise AssertionError(reason)
