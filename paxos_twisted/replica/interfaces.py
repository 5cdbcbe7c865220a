"""The world, as the driver sees it: what a node is given besides its engine and its state.

The Twisted node (`paxos_twisted.server.service`) and the simulator (`paxos_twisted_lab.simulator.node`) each bring
their own.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.records import Record
from paxos_twisted.protocol.client import Reply
from paxos_twisted.protocol.command import Command, Seal, Series


class Disk(Protocol):
    """The node's log and snapshots."""

    @property
    def room_bytes(self) -> int:
        """Space that is left."""
        ...

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        """Write, in order; `Driver.on_persisted(n)` follows, for this or a later write."""
        ...

    def read_piece(self, slot: Slot, index: int, then: Callable[[bytes | None], None]) -> None:
        """Read a piece of the durable snapshot; None when it is gone."""
        ...


class Network(Protocol):
    """The links to the other nodes. May lose messages, never alters them."""

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send to each of `receivers`."""
        ...


class Clients(Protocol):
    """The clients that are connected to this node."""

    def answer(self, commands: Sequence[Command[Any] | Series[Any] | None], results: Sequence[Any]) -> None:
        """Tell the results of commands that were applied (see `ReplicatedState.apply`) to those that asked here."""
        ...

    def reply(self, client: int, reply: Reply) -> None:
        """Send over the connection on which `client` last sent a request; ignored when there is none."""
        ...


class Feeds(Protocol):
    """The clients that follow topics of the application here, see `Application.read_feed`."""

    @property
    def is_followed(self) -> bool:
        """Somebody follows something."""
        ...

    def on_applied(self, commands: Sequence[Command[Any] | Series[Any] | None], results: Sequence[Any]) -> None:
        """These commands were applied, with these results."""
        ...

    def on_installed(self) -> None:
        """The whole state was replaced by a snapshot."""
        ...

    def push(self) -> None:
        """Send what is new. Never raises."""
        ...


class Meter(Protocol):
    """Where durations are counted, in seconds."""

    def on_commit(self, seconds: float) -> None:
        """From the arrival of commands here to their decision; once a run."""
        ...

    def on_apply(self, seconds: float) -> None:
        """To apply one run."""
        ...

    def on_snapshot(self, seconds: float) -> None:
        """From the beginning of a snapshot until it is durable."""
        ...


class Shell(Protocol):
    """Whoever runs the driver."""

    def flush_soon(self) -> None:
        """Call `Driver.flush` once, at the end of this turn."""
        ...

    def hurry(self, *, is_write_awaited: bool) -> None:
        """Send now what was sent, before the rest of the turn; and begin to write, if others wait for that."""
        ...

    def stop(self, reason: str) -> None:
        """Something that must never happen happened: the node must stop at once."""
        ...

    def on_event(self, event: Event) -> None:
        """A past fact, for logs and metrics."""
        ...

    def on_sealed(self, seal: Seal) -> None:
        """The members have changed. This driver applies nothing more: go on with one for the next epoch."""
        ...
