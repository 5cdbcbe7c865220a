"""The I/O interfaces that the driver depends on.

They are implemented by the Twisted node (`paxos_twisted.server`) and by the simulator
(`paxos_twisted_lab.simulator.world.node`).
"""

import secrets
from collections.abc import Callable, Sequence
from typing import Any, Protocol

import msgspec

from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.records import Record
from paxos_twisted.protocol.client import Reply
from paxos_twisted.protocol.command import Command, Reconfiguration
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.replica.clocks.proposer_time import ProposerTimeSource


class Disk(Protocol):
    """Asynchronous durable storage for the log and snapshots."""

    @property
    def free_bytes(self) -> int:
        """The remaining disk space."""
        ...

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        """Queue a write without blocking.

        Writes become durable in order. `Driver.on_persisted` is then called with this or a later write number.

        Args:
            write_no: The number of this write, counting up from 1.
            records: The records to write, in order.
        """
        ...

    def read_chunk(self, slot: Slot, index: int, callback: Callable[[bytes | None], None]) -> None:
        """Read a chunk of the durable snapshot asynchronously. The caller limits its outstanding reads.

        Args:
            slot: The last slot that the snapshot includes.
            index: The zero-based chunk index.
            callback: Receives the chunk, or None if it is unavailable or corrupt. A busy disk only delays it.
        """
        ...


class Network(Protocol):
    """Transport to the other nodes. It may lose messages but never corrupts them."""

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Send `message` to each of `receivers`.

        Args:
            receivers: The IDs of the destination nodes.
            message: The peer message, not yet encoded.
        """
        ...


class ReplySink(Protocol):
    """Destination for replies to the clients connected to this node."""

    def send_results(self, commands: Sequence[Command[Any] | None], results: Sequence[Any]) -> None:
        """Send results from `ReplicatedState.apply` to the clients that submitted the commands to this node.

        Args:
            commands: The applied commands, in order. Entries that are None are skipped.
            results: The result of each entry in `commands`.
        """
        ...

    def reply(self, client: int, reply: Reply) -> None:
        """Send a reply on the connection that `client` last used, or drop it if there is none.

        Args:
            client: The client ID of the session.
            reply: The reply, not yet encoded.
        """
        ...

    def abort_all(self, detail: str) -> None:
        """Reply `OutcomeUnknown` to every command that has had no reply.

        Args:
            detail: The explanation for the clients.
        """
        ...


class EventPublisher(Protocol):
    """Publisher of application events to this node's subscribers."""

    @property
    def has_subscribers(self) -> bool:
        """Whether there is at least one subscription."""
        ...

    def on_installed(self) -> None:
        """Mark all topics as changed after a snapshot has replaced the state."""
        ...

    def redirect_all(self) -> None:
        """End all subscriptions, and tell the subscribers to try another node."""
        ...

    def push(self) -> None:
        """Send new events to subscribers. This method must not raise."""
        ...


class LatencyRecorder(Protocol):
    """Recorder of the driver's latency measurements."""

    def on_commit(self, seconds: float) -> None:
        """Record the time from proposing a run to its decision.

        Args:
            seconds: The duration in seconds.
        """
        ...

    def on_apply(self, seconds: float) -> None:
        """Record the time taken to apply a run.

        Args:
            seconds: The duration in seconds.
        """
        ...

    def on_snapshot(self, seconds: float) -> None:
        """Record the time from starting a snapshot until it is durable.

        Args:
            seconds: The duration in seconds.
        """
        ...


class DriverHost(Protocol):
    """The runtime that schedules a driver and handles its lifecycle events."""

    def flush_soon(self) -> None:
        """Schedule one call to `Driver.flush` for the end of this reactor turn."""
        ...

    def flush_io(self, *, is_write_awaited: bool) -> None:
        """Transmit buffered messages now.

        Args:
            is_write_awaited: Whether a peer is waiting for the pending disk write, which must then start as well.
        """
        ...

    def stop(self, reason: str) -> None:
        """Stop the node immediately after a fatal error.

        Args:
            reason: A description of the error for the operator.
        """
        ...

    def on_event(self, event: Event) -> None:
        """Record an event in logs and metrics.

        Args:
            event: The event that the engine or the driver reported.
        """
        ...

    def on_reconfigured(self, reconfiguration: Reconfiguration) -> None:
        """Replace this driver, which applies no further commands, with one for the next epoch.

        Args:
            reconfiguration: The applied command that ends this epoch.
        """
        ...


class ReplicaIO(msgspec.Struct, frozen=True):
    """A replica's access to the outside world, including all sources of nondeterminism."""

    disk: Disk
    network: Network
    clients: ReplySink
    host: DriverHost
    clock: Callable[[], float] = lambda: 0.0
    """Returns monotonic time in seconds."""
    time: ProposerTimeSource | None = None
    """Source of wall-clock time for proposals. Required if the application uses timestamps or deadlines."""
    make_nonce: Callable[[], str] = lambda: secrets.token_hex(4)
    """Returns a random hex string."""
    bootstrap_blocker: Callable[[], str] = lambda: ""
    """Returns the reason the network does not allow a new cluster to bootstrap yet, or "" if it does."""
    bytes_received: Callable[[NodeId], int] = lambda _: 0
    """Returns the total bytes received from a peer, including incomplete messages."""
    work_clock: Callable[[], float] | None = None
    """Returns the time in seconds by which work is budgeted, if `clock` stands still during a turn."""
    boot_clock_ms: Callable[[], int] | None = None
    """Returns monotonic time in milliseconds including suspends, if `clock` stops while the host is suspended."""
    enqueue_forwarded: Callable[[ForwardedRun], None] = lambda _: None
    """Hands a follower's run to admission control, which later passes it to `Driver.on_forwarded`."""


class ReplicaObservers(msgspec.Struct, frozen=True):
    """Optional receivers of a replica's activity. They do not influence its decisions."""

    metrics: LatencyRecorder | None = None
    subscriptions: EventPublisher | None = None
    on_applied: Callable[[Slot, Sequence[Command[Any] | None]], None] | None = None
    """Called with the first slot and the commands of each applied run."""
    forwarded_requests: dict[str, int] | None = None
    """Counters of the requests that this node has forwarded, with the keys "applied", "rejected" and "unknown"."""


NO_OBSERVERS = ReplicaObservers()
