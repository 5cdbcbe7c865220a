"""The interface through which the simulator configures, inspects and checks an engine."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar, Generic, TypeVar

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.statemachine.application import Application
from paxos_twisted_lab.simulator.invariants import Invariants
from paxos_twisted_lab.simulator.model import Model

Its = TypeVar("Its", bound=Engine)
ItsSettings = TypeVar("ItsSettings")


class Subject(ABC, Generic[Its, ItsSettings]):
    """The engine-specific part of the simulator."""

    name: ClassVar[str]
    """The engine's name in the cluster configuration."""
    settings: ClassVar[Any]
    """Default simulation settings, with proportionally shorter timeouts than in production."""
    message_kinds: ClassVar[tuple[tuple[str, ...], ...]]
    """Groups of message types that a fault can target, to reorder them relative to other messages."""
    proposals: ClassVar[tuple[str, ...]]
    """The message types that carry new commands, which partial-broadcast faults target."""
    has_leader: ClassVar[bool] = True

    @abstractmethod
    def invariants(
        self, nodes: Sequence[NodeId], model: Model, application: Application, settings: ItsSettings
    ) -> Invariants:
        """Create the invariant checker for a cluster, given a fresh instance of its `application`."""

    @abstractmethod
    def leader(self, engines: Mapping[NodeId, Its]) -> NodeId | None:
        """Return the leader among the running engines, or None if there is none."""

    def term(self, engine: Its) -> int:
        """Return a number that increases with each leader change."""
        return 0

    @abstractmethod
    def describe(self, engine: Its) -> str:
        """Summarize an engine's state in one line."""

    @abstractmethod
    def kept_bytes(self, engine: Its) -> tuple[int, int]:
        """Return the sizes of the unapplied and the applied commands that an engine holds in memory."""

    @abstractmethod
    def election_ms(self, settings: ItsSettings) -> int:
        """Return the maximum time from the last fault until the cluster accepts commands again."""

    @abstractmethod
    def draw_settings(self, rand: Callable[[], float]) -> ItsSettings:
        """Generate random settings for a swarm run."""

    def window(self, settings: ItsSettings) -> int:
        """Return the maximum number of in-flight commands."""
        return 64

    def survives_rot(self, settings: ItsSettings) -> bool:
        """Return whether the cluster stays available while one node abstains because of log corruption."""
        return True
