"""What an application can add to the server, beyond its state machine. `extension_registry` lists those that do."""

from collections.abc import Callable
from typing import Any, NamedTuple

from paxos_twisted.admin.schemas import ContenderPage
from paxos_twisted.server.clients.events import EventSourceFactory
from paxos_twisted.statemachine.replicated_state import ReplicatedState

ListContenders = Callable[[ReplicatedState, int | None], ContenderPage]


class Extension(NamedTuple):
    """The additions of one application. Each is optional."""

    make_event_source: EventSourceFactory | None = None
    """Creates what serves subscriptions on the native port, instead of topics."""
    make_front_end: Callable[..., Any] | None = None
    """Creates the service for a further port, given its address, the network, the lifecycle and the metrics registry.

    That service must also be an `EpochObserver`.
    """
    list_contenders: ListContenders | None = None
    """Returns a page for `paxosctl locks`, given the state and the start of the page."""
