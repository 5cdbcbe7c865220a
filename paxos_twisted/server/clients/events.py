"""The interface between client connections and a source of events, such as topics or the watches of etcd."""

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.interfaces import EventPublisher
from paxos_twisted.statemachine.replicated_state import ReplicatedState


class Subscriber(Protocol):
    """A client connection that can receive events."""

    user_id: int

    @property
    def is_blocked(self) -> bool:
        """Whether the connection is backpressured. It calls `EventSource.on_writable` when it drains."""
        ...

    @property
    def buffer_space_bytes(self) -> int:
        """The number of event bytes that can still be sent in this turn. It may be negative."""
        ...

    def send_events(self, payload: bytes) -> None:
        """Queue a frame for the end of this turn. This must not raise."""
        ...

    def write_pending(self) -> None:
        """Write the queued frames now, so that `is_blocked` accounts for them."""
        ...

    def on_no_leader(self) -> None:
        """Notify the client that this node has lost its leader, so that it can fail over."""
        ...


class EventSource(EventPublisher, Protocol):
    """The subscriptions of all connections to an application's events. The driver calls the inherited methods."""

    def attach(self, may_deliver: Callable[[], bool]) -> None:
        """Start to serve an epoch. `may_deliver` returns whether its state may leave the node as events."""
        ...

    def is_permitted(self, user_id: int, message: Any) -> bool:
        """Return False if a request must close its connection, because the user lacks a permission."""
        ...

    def handle_request(self, subscriber: Subscriber, message: Any) -> str | None:
        """Start, probe or end a subscription, and return the message of a protocol error or None."""
        ...

    def is_authorized(self, subscriber: Subscriber) -> bool:
        """Return whether a connection's user still has permission for all of its subscriptions."""
        ...

    def measure(self, subscriber: Subscriber) -> int:
        """Return the memory that a connection's subscriptions use, in bytes."""
        ...

    def on_writable(self, subscriber: Subscriber) -> None:
        """Resume delivery to a connection that has drained."""
        ...

    def remove_subscriber(self, subscriber: Subscriber) -> None:
        """Remove all subscriptions of a closed connection."""
        ...


class EventContext(NamedTuple):
    """What an extension gets to create its `EventSource`."""

    state: ReplicatedState
    clock: IReactorTime
    node: NodeId
    get_leader: Callable[[], NodeId]
    """Returns the known leader, or `NO_NODE`."""


EventSourceFactory = Callable[[EventContext], EventSource]
