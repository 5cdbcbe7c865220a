"""The service that maintains a node's metrics, event log and flight recording."""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

import time
from typing import Any, Final

from twisted.application.service import Service
from twisted.internet.interfaces import IReactorTime

from paxos_twisted import __version__
from paxos_twisted.common.memory_limit import find_memory_limit
from paxos_twisted.common.nonblocking_output import count_dropped_lines
from paxos_twisted.common.types import NO_NODE, NO_ROUND, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.base.readiness import NotReadyCause
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.observability.events import EventReporter
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.metric_types import NodeLabels
from paxos_twisted.observability.metrics.registry import new_registry
from paxos_twisted.observability.recording.recording_segment import NodeHealth
from paxos_twisted.security.identity import Identity
from paxos_twisted.server.epoch.assemble import NodeComponents, peer_message_type
from paxos_twisted.server.lifecycle import Lifecycle
from paxos_twisted.server.memory import MemoryCheck
from paxos_twisted.server.readiness import diagnose
from paxos_twisted.server.recording.flight_recorder import FlightRecorder
from paxos_twisted.server.subservices.health import HealthMonitor
from paxos_twisted.server.subservices.storage_service import StorageService
from paxos_twisted.server.web.live_ui import LiveUi
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.storage.sqlite_store import SqliteStore

STALL_MIN_S: Final = 1.0
"""The shortest gap between ticks that is recorded as an event."""


class MonitorService(Service):
    """Service that samples the current epoch's components on each tick and before each scrape."""

    name = "monitor"

    def __init__(
        self,
        config: Config,
        node: NodeId,
        clock: IReactorTime,
        application: StateMachine,
        lifecycle: Lifecycle,
        storage: StorageService,
        identity: Identity | None,
    ) -> None:
        self.registry = new_registry()
        self.metrics = _make_metrics(config, node, self.registry, application.op_names)
        self.metrics.collector.before_scrape.append(self.refresh_metrics)
        self.events = EventReporter(node, self.metrics, time.monotonic, time.time_ns)
        self.live_ui = LiveUi(config, clock, self._get_node_health)
        self.memory = MemoryCheck(find_memory_limit())
        self.memory.note_initial_quota(config.shared.state_quota_mib)
        self._health = HealthMonitor(self.metrics, time.monotonic())
        self._lifecycle = lifecycle
        self._storage = storage
        self._identity = identity
        self._components: NodeComponents | None = None
        self._last_tick_s: float | None = None

    def startService(self) -> None:
        """Record that the node has started."""
        super().startService()
        self.events.on_started()

    def on_epoch_started(self, components: NodeComponents) -> None:
        self._components = components
        self.live_ui.config = components.config
        self.live_ui.recorder = FlightRecorder(
            components, self.events.event_log, has_left=lambda: bool(self._lifecycle.files_lost)
        )
        self._last_tick_s = None  # There are no ticks between two epochs.

    def on_tick(self, components: NodeComponents) -> None:
        now_s = time.monotonic()
        self._record_stall(now_s)
        self._health.on_tick(now_s, components)
        self.memory.update(components.driver.state.settings.state_quota_bytes)
        self.events.on_tick()
        self.live_ui.on_tick()

    def _record_stall(self, now_s: float) -> None:
        """Record a long gap between ticks. If all nodes were paused, nothing else would show it afterwards."""
        if self._last_tick_s is not None and (gap_s := now_s - self._last_tick_s) >= STALL_MIN_S:
            self.events.event_log.record("resumed", cause=f"{gap_s:.1f} s", duration_ms=round(gap_s * 1000))
        self._last_tick_s = now_s

    def _get_node_health(self) -> NodeHealth | None:
        if self._components is None:
            return None
        status = self._components.driver.status
        store = self._storage.store.metrics
        is_full = status.disk_state is DiskState.FULL or not status.has_free_space
        return NodeHealth(
            __version__,
            is_full,
            store.size_bytes + store.wal_bytes,
            store.free_bytes,
            self._components.driver.state.incarnation,
        )

    def refresh_metrics(self) -> None:
        """Update the metrics that are polled instead of maintained incrementally."""
        self.metrics.log_lines_dropped = count_dropped_lines()
        if self._identity is not None:
            self.metrics.certificate_expiry = self._identity.credentials.expires_s
        not_ready = diagnose(self._lifecycle, self._components)
        for cause in NotReadyCause:
            self.metrics.not_ready[cause] = int(not_ready is not None and not_ready.cause is cause)
        _refresh_disk(self.metrics, self._storage.store)
        if self._components is not None:
            self._health.bind_driver(self._components.driver)
            _refresh_components(self.metrics, self._components)
            if self._lifecycle.files_lost:
                _hide_frozen_view(self.metrics, self._components)


def _make_metrics(config: Config, node: NodeId, registry: Any, operations: tuple[str, ...]) -> Metrics:
    shared = config.shared
    labels = NodeLabels(
        peers=tuple(str(member) for member in config.members if member != node),
        engine=shared.engine,
        app=shared.application,
        ops=operations,
        messages=tuple(message_type.__name__ for message_type in peer_message_type(config).__args__),
    )
    metrics = Metrics(registry, labels)
    metrics.node.update(
        node=str(node), engine=shared.engine, app=shared.application, durability="fsync", policy=shared.settings.policy
    )
    return metrics


def _refresh_components(metrics: Metrics, components: NodeComponents) -> None:
    driver = components.driver
    links = components.links
    clients = components.clients
    node = driver.node
    engine: Any = driver.engine
    state = driver.state
    engine_status = engine.status()
    metrics.is_leader = int(driver.leader == node)
    metrics.known_leader_id = driver.leader
    metrics.round = _promised_round(engine)
    metrics.decided_slot = engine.adu
    metrics.applied_slot = state.applied
    metrics.first_slot = getattr(engine, "first_log_slot", 0)
    metrics.slots_decided["command"] = state.commands_applied + state.duplicates
    metrics.slots_decided["noop"] = state.noops
    metrics.proposals_pending = engine.pending_count
    metrics.buffered_decisions = engine_status["log"].get("buffered_slots", 0)
    metrics.state_hash_comparisons = driver.divergence.comparisons
    if not state.is_discarded:  # Otherwise, the tables are empty, and the metrics keep their last values.
        metrics.sessions = state.session_count
        metrics.idempotency_keys, metrics.idempotency_size = state.idempotency_usage
    metrics.session_ttl = state.settings.session_ttl_slots
    size = state.measure_size()
    metrics.state_size = float("nan") if size is None else size  # With 0, test load would take the cluster for empty.
    metrics.state_quota = state.settings.state_quota_bytes
    metrics.snapshot_slot = driver.status.snapshot_slot
    metrics.write_wait = driver.writes.timer.waited_ms / 1000
    metrics.disk_space_low = int(not driver.has_free_space)
    metrics.client_connections = len(clients.streams)
    for reason, count in links.drop_counts().items():
        metrics.messages_dropped[reason] = count
    for peer, link in links.links.items():
        name = str(peer)
        # A partition can leave the connection open.
        is_suspected = engine_status.get("peers", {}).get(name, {}).get("suspected", False)
        metrics.peer_up[name] = int(peer in driver.status.established_peers and not is_suspected)
        metrics.peer_reconnects[name] = max(0, link.connect_count - 1)
        sample = link.sample()
        metrics.peer_queued[name] = sample.queued_bytes
        metrics.peer_retransmitted[name, "protocol"] = link.repeats.total_bytes
        metrics.peer_retransmitted[name, "tcp"] = sample.tcp_retransmitted_bytes
        metrics.network_bytes[name, "sent"] = link.bytes_sent
        metrics.network_bytes[name, "received"] = links.bytes_received(peer)
        for message_type, count in link.sent.items():
            metrics.messages_sent[name, message_type.__name__] = count
        for message_type, count in links.received[peer].items():
            metrics.messages_received[name, message_type.__name__] = count


def _hide_frozen_view(metrics: Metrics, components: NodeComponents) -> None:
    """Report no leader, links or pending work for a node that has left the cluster. Its engine no longer runs."""
    metrics.is_leader = 0
    metrics.known_leader_id = NO_NODE
    metrics.proposals_pending = 0
    metrics.write_wait = 0
    for peer in components.links.links:
        metrics.peer_up[str(peer)] = 0


def _refresh_disk(metrics: Metrics, store: SqliteStore) -> None:
    """Copy the statistics that the store maintains in its own thread."""
    store_metrics = store.metrics
    metrics.wal_size = store_metrics.size_bytes + store_metrics.wal_bytes
    metrics.disk_free = store_metrics.free_bytes if store_metrics.size_bytes else None  # Both are sampled together.
    metrics.wal_errors = store_metrics.errors
    metrics.write_queue = store.queued_bytes
    durations = metrics.fsync_duration
    if len(durations.counts) == len(store_metrics.commit_seconds):
        durations.counts[:] = store_metrics.commit_seconds
        durations.sum = store_metrics.commit_seconds_sum


def _promised_round(engine: Any) -> int:
    rnd: int = getattr(engine, "round", NO_ROUND)
    return getattr(getattr(engine, "acceptor", None), "rnd", rnd)
