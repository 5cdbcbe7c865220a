"""Inputs to the failover breakdown. All times are in nanoseconds on the clock of the client's history."""

from dataclasses import dataclass, field

NO_LEADER = -1
"""Sentinel leader ID for a node that knows of no leader."""


@dataclass(frozen=True)
class Step:
    """A step in a client's search for an available node. See `docs/linearizability.md`."""

    time_ns: int
    action: str
    address: str = ""
    cause: str = ""


@dataclass(frozen=True)
class ClientOutage:
    """An interval during which a client was waiting for a reply and received none."""

    client: str
    start_ns: int
    """Time of the previous reply, or of the request if the client was idle before it."""
    end_ns: int
    """Time of the reply that ended the outage."""
    sent_ns: int
    """Time at which the successful attempt was sent."""
    steps: tuple[Step, ...] = ()

    @property
    def duration_ns(self) -> int:
        """The length of the outage."""
        return self.end_ns - self.start_ns


@dataclass(frozen=True)
class Event:
    """A node event, as reported by the `/events` endpoint."""

    time_ns: int
    node: int
    event: str
    peer: int | None = None
    rnd: int | None = None
    cause: str = ""

    @property
    def is_election_win(self) -> bool:
        """Whether the node reports that it has become the leader."""
        return self.event == "leader" and self.peer == self.node


@dataclass(frozen=True)
class Fault:
    """An injected fault, which took effect at some point between `start_ns` and `done_ns`."""

    start_ns: int
    done_ns: int
    nodes: frozenset[int] = frozenset()
    """IDs of the affected nodes."""


@dataclass(frozen=True)
class OutageContext:
    """A client outage and the data needed to explain it."""

    outage: ClientOutage
    events: tuple[Event, ...]
    """Events from all nodes, in time order."""
    fault: Fault | None = None
    uncertainty_ns: int = 0
    """Maximum error of node clocks relative to the client's clock, after offset correction."""
    addresses: dict[str, int] = field(default_factory=dict)
    """Node IDs by address, for use in descriptions."""
    election_ns: int | None = None
    """Time of the election to which the outage is attributed, if known. An idle client starts to wait only after it."""
