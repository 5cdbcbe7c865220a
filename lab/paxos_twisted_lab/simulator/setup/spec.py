"""The static description of a simulated cluster."""

from dataclasses import dataclass
from functools import cached_property
from typing import Any

import msgspec

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.adapters import ADAPTERS, EngineAdapter
from paxos_twisted_lab.simulator.devices.wan import Wan
from paxos_twisted_lab.simulator.setup.applications import Workload


@dataclass(frozen=True, kw_only=True)
class ClusterSpec:
    """The configuration and hardware of a simulated cluster."""

    name: str = "simulated"
    nodes: int = 3
    engine: str = "multipaxos"
    application: str | Workload = "bank"
    settings: Any = None
    """The engine's settings, or None for the adapter's defaults."""
    snapshot_interval_slots: int = 100_000
    session_ttl_slots: int = 10_000_000
    reads_use_log: bool = False
    has_mixed_tuning: bool = False
    limits: Limits = LIMITS
    latency_ms: tuple[int, int] = (1, 3)
    wan: Wan | None = None
    """The bandwidth and further delay of the peer links, or None for a local network. Clients are always local."""
    disk_ms: tuple[int, int] = (1, 3)
    replays_elsewhere: bool = True
    """Whether another process finally repeats the commands of a custom application. See `replay`."""
    self_check_interval: int = 1
    """The number of reactor turns between calls of an engine's `check_invariants`, which scans the whole log.

    The simulator's external invariants are checked at every event regardless.
    """

    @cached_property
    def ids(self) -> tuple[NodeId, ...]:
        """The IDs of all hosts, whether or not they are currently members."""
        return tuple(NodeId(node) for node in range(1, self.nodes + 1))

    @cached_property
    def addresses(self) -> dict[NodeId, str]:
        """The client address of each host."""
        return {node: f"127.0.0.1:{7100 + node}" for node in self.ids}

    @cached_property
    def adapter(self) -> EngineAdapter[Any, Any]:
        """The engine's simulator adapter."""
        return ADAPTERS[self.engine]

    @cached_property
    def workload(self) -> Workload:
        """The application and its operation generator."""
        return Workload(self.application) if isinstance(self.application, str) else self.application

    @cached_property
    def engine_settings(self) -> Any:
        """The effective engine settings, including the limits."""
        return msgspec.structs.replace(self.settings or self.adapter.settings, limits=self.limits)

    @property
    def uses_read_index(self) -> bool:
        """Whether reads bypass the log."""
        return self.adapter.has_leader and not self.reads_use_log

    def make_empty_state(self, format_version: int) -> ReplicatedState:
        """Create an empty replicated state that does not report to the invariant checker."""
        application = self.workload.make_application(format_version)
        application.format = format_version
        is_ordered = ENGINES[self.engine].is_totally_ordered
        return ReplicatedState(application, self.session_ttl_slots, is_ordered=is_ordered, limits=self.limits)
