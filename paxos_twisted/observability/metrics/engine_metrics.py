"""Metrics that are specific to some consensus engines."""

from typing import Any, Final

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.rtt import RttEstimator
from paxos_twisted.observability.metrics.metric_types import (
    PEERS,
    Histogram,
    MetricGroup,
    NodeLabels,
    counter,
    gauge,
    histogram,
)

COMPONENT_BOUNDS: Final = (1, 2, 3, 4, 6, 8, 12, 16, 24, 32, 64, 128)
"""Bucket bounds for the number of instances in a strongly connected component."""

LAG_BOUNDS_S: Final = (0.001, 0.004, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0)
"""Bucket bounds for execution lag, in seconds. The engine's clock has a resolution of 20 ms."""


class EngineMetrics(MetricGroup):
    """Base class for engine-specific metric groups."""

    def __init__(self, labels: NodeLabels, engine: Any) -> None:
        super().__init__(labels)
        self.engine = engine

    def refresh(self) -> None:
        """Read the current values from the engine before a scrape."""
        raise NotImplementedError


class ThriftyMetrics(EngineMetrics):
    """The ranking from which thrifty quorums are chosen. Multi-Paxos updates it only while the node proposes."""

    rtt: dict[str, float] = gauge(
        "paxos_thrifty_peer_rtt_seconds",
        "Median time until the peer answers an Accept (Multi-Paxos) or a heartbeat (EPaxos). 0 if unknown.",
        peer=PEERS,
    )
    rank: dict[str, int] = gauge(
        "paxos_thrifty_peer_rank", "Position of the peer in the ranking by round-trip time, starting at 1.", peer=PEERS
    )
    changes: int = counter("paxos_thrifty_ranking_changes_total", "Total changes of the ranking by round-trip time.")

    def refresh(self) -> None:
        estimator: RttEstimator = self.engine.rtt
        self.changes = estimator.ranking_changes
        for rank, peer in enumerate(estimator.ranking, 1):
            self.rank[str(peer)] = rank
            self.rtt[str(peer)] = estimator.estimate_ms(peer) / 1000


class PrimaryBackupMetrics(EngineMetrics):
    """View and replication state. Exported only by nodes that run the primary-backup engine."""

    changes: int = counter("paxos_view_changes_total", "Total view changes since this node started.")
    view_number: int = gauge("paxos_view_number", "Number of the latest view known to this node.")
    backups: int = gauge("paxos_view_backups", "Number of backups in the latest view.")
    member: int = gauge(
        "paxos_view_member", "1 if this node is the primary or a backup in the latest view, otherwise 0."
    )
    lag: dict[str, int] = gauge(
        "paxos_replication_lag_slots",
        "Slots assigned by the primary that the backup has not acknowledged. 0 on other nodes.",
        peer=PEERS,
    )

    def refresh(self) -> None:
        engine: PrimaryBackup = self.engine
        self.changes = engine.view_changes
        self.view_number = engine.view.number
        self.backups = len(engine.view.backups)
        self.member = int(engine.node in engine.view.members)
        for peer in self.lag:
            self.lag[peer] = 0 if engine.primary is None else engine.primary.replication_lag(NodeId(int(peer)))


class EPaxosMetrics(EngineMetrics):
    """Instance and recovery statistics. Exported only by nodes that run the EPaxos engine."""

    commits: dict[str, int] = counter(
        "paxos_epaxos_commits_total",
        "Total instances committed by this node: on the fast path, on the slow path, or by recovery "
        "(with the original commands or as a no-op).",
        path=("fast", "slow", "recovered", "recovered_noop"),
    )
    reproposals: int = counter(
        "paxos_epaxos_reproposals_total",
        "Total local instances that were committed as no-ops and whose commands were proposed again.",
    )
    recoveries: int = counter("paxos_epaxos_recoveries_total", "Total EPaxos recoveries started by this node.")
    recoveries_failed: int = counter(
        "paxos_epaxos_recoveries_failed_total",
        "Total EPaxos recoveries started by this node that were preempted by another ballot or timed out.",
    )
    thrifty_fallbacks: int = counter(
        "paxos_epaxos_thrifty_fallbacks_total",
        "Total times a thrifty quorum member was unresponsive and the request was sent to all replicas.",
    )
    executed: int = counter(
        "paxos_epaxos_instances_executed_total", "Total instances executed, including those led by other replicas."
    )
    messages: int = counter(
        "paxos_epaxos_messages_total",
        "Total messages sent by the EPaxos engine, including heartbeats.",
    )
    instances: dict[str, int] = gauge(
        "paxos_epaxos_instances",
        "Instances in memory: uncommitted (open), committed but blocked on dependencies (waiting), or "
        "executed and retained for peers (executed).",
        state=("open", "waiting", "executed"),
    )
    local_instances_pending: int = gauge(
        "paxos_epaxos_local_instances_pending", "Instances led by this node that are not yet executed."
    )
    throttled_commands: int = gauge(
        "paxos_epaxos_throttled_commands", "Commands delayed because their keys have too many pending instances."
    )
    keys: int = gauge("paxos_epaxos_conflict_keys", "Number of keys in the conflict index.")
    components: Histogram = histogram(
        "paxos_epaxos_component_size",
        "Number of instances in each executed strongly connected component.",
        COMPONENT_BOUNDS,
    )
    lag: Histogram = histogram(
        "paxos_epaxos_execution_lag_seconds", "Time from the commit of a local instance to its execution.", LAG_BOUNDS_S
    )

    def refresh(self) -> None:
        engine: EPaxos = self.engine
        counters = engine.counters
        for path in self.commits:
            self.commits[path] = counters[path]
        self.reproposals = counters["reproposals"]
        self.recoveries, self.recoveries_failed = counters["recoveries"], counters["recoveries_failed"]
        self.thrifty_fallbacks, self.executed = counters["thrifty_fallbacks"], counters["executed"]
        self.messages = counters["messages"]
        instance_space = engine.instances
        waiting = engine.executor.backlog_size
        total = len(instance_space)
        executed = instance_space.retained_executed_count
        self.instances["open"] = total - waiting - executed
        self.instances["waiting"] = waiting
        self.instances["executed"] = executed
        self.local_instances_pending = engine.local_instances_pending
        self.throttled_commands = engine.command_leader.queue.parked_count
        self.keys = len(engine.index)
        for size in engine.component_sizes:
            self.components.observe(size)
        for lag_ms in engine.execution_lags_ms:
            self.lag.observe(lag_ms / 1000)
        engine.component_sizes.clear()
        engine.execution_lags_ms.clear()


ENGINE_GROUPS: dict[type[Any], tuple[type[EngineMetrics], ...]] = {
    MultiPaxos: (ThriftyMetrics,),
    PrimaryBackup: (PrimaryBackupMetrics,),
    EPaxos: (ThriftyMetrics, EPaxosMetrics),
}
"""The metric group classes for each engine class."""


def make_engine_metrics(engine: Engine, labels: NodeLabels) -> list[EngineMetrics]:
    """Create the engine's metric groups."""
    return [group_class(labels, engine) for group_class in ENGINE_GROUPS.get(type(engine), ())]
