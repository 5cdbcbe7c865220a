"""A cluster somewhere that a story can load, break and ask: processes of this machine, machines, or a simulated one.

Stories are written for a `World`, with the help of `paxos_twisted_lab.experiment.Play`; so the same one runs in each
world, as far as that world can do what is asked.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Protocol, TypeVar

from paxos_twisted.admin.consistency_check import Statuses
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.trace_types import Line
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.interfaces import Clock, Endpoint
from paxos_twisted_lab.faults import Blow, Fault

Value = TypeVar("Value")


class ClusterError(Exception):
    """The cluster did not do what was asked. The text is a sentence for people."""


class Cannot(ClusterError):
    """A story asks for a fault that its world does not have. That says nothing about the cluster."""


class World(Protocol):
    """One cluster. What takes time is awaited, and raises `ClusterError` when it does not come true."""

    config: Config
    identity: Identity | None
    """What clients prove who they are with; None: connections are in clear text."""
    uncertainty_ns: int
    """By how much the times of nodes may be wrong."""

    @property
    def clock(self) -> Clock:
        """What the client library takes as its reactor."""
        ...

    def now_ns(self) -> int:
        """The clock of every time in a record."""
        ...

    def crowd(self) -> float:
        """How many times longer things may take than on an idle machine."""
        ...

    def dial(self, address: Address) -> Endpoint:
        """How clients reach a node."""
        ...

    async def up(self, *nodes: NodeId) -> None:
        """Start nodes (all, if none is named), and wait until they serve."""
        ...

    async def status(self) -> Statuses:
        """What every node says of itself, or why it does not."""
        ...

    async def events(self) -> tuple[Event, ...]:
        """What the running nodes remember of links and leaders, by `now_ns`."""
        ...

    async def lines(self) -> Sequence[Line]:
        """What the running nodes have said to each other and gone through since this was asked last, by `now_ns`."""
        ...

    async def film(self) -> str:
        """What has just happened, as a page that plays it; "": this world does not remember."""
        ...

    def cannot(self, fault: Fault) -> str:
        """Why this world cannot do it, as a sentence; empty when it can."""
        ...

    async def strike(self, fault: Fault) -> Blow:
        """Break it now, and say when."""
        ...

    async def mend(self, blow: Blow) -> None:
        """Undo it, and wait until all nodes serve again."""
        ...

    async def restored(self) -> tuple[str, str] | None:
        """The digest of a backup that is taken now, and that of a second cluster that is made of it; None: this world
        makes no backups."""
        ...

    def facts(self) -> Mapping[str, str]:
        """Versions and machines, for reports."""
        ...

    @property
    def folder(self) -> Path:
        """Where the record is kept."""
        ...

    def play(self, story: Callable[[], Awaitable[Value]]) -> Value:
        """Let time pass until the story has ended."""
        ...
