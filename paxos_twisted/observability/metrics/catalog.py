"""The catalog of node metrics. Running this module prints their reference documentation.

Dashboards and alerts depend on these names. Metrics use base units, only counters end in `_total`, and no label
has unbounded cardinality (such as a client, sequence number, slot, key or round).
"""

import platform
import sys
from typing import Final

import twisted
from prometheus_client import (
    CollectorRegistry,
)

import paxos_twisted
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.consensus.base.readiness import NotReadyCause
from paxos_twisted.consensus.events import LeaderChangeCause
from paxos_twisted.observability.metrics.application_metrics import make_application_group
from paxos_twisted.observability.metrics.buckets import COMMIT_BOUNDS, GAP_BOUNDS
from paxos_twisted.observability.metrics.engine_metrics import EPaxosMetrics, PrimaryBackupMetrics, ThriftyMetrics
from paxos_twisted.observability.metrics.etcd_metrics import EtcdPortMetrics
from paxos_twisted.observability.metrics.metric_types import (
    APP,
    ENGINE,
    MESSAGES,
    OPS,
    PEERS,
    Collector,
    Histogram,
    MetricFamily,
    MetricGroup,
    NodeLabels,
    counter,
    format_labels,
    gauge,
    histogram,
    info,
)
from paxos_twisted.storage.metrics import COMMIT_BUCKETS_S

FSYNC_BOUNDS: Final = COMMIT_BUCKETS_S
"""Bucket bounds for fsync latency, in seconds."""
LAG_BOUNDS: Final = (0.001, 0.002, 0.004, 0.01, 0.016, 0.032, 0.064, 0.1, 0.256, 0.512, 1.0, 2.0, 4.0)
"""Bucket bounds for reactor scheduling lag, in seconds."""

ALERT_THRESHOLDS_S: Final = (0.01, 0.1, 1.0)
"""The latency thresholds that alerts use, in seconds."""

OUTCOMES: Final = (
    "ok", "rejected", "duplicate", "redirected", "no_leader", "overloaded", "disk_full", "failed", "unknown", "error",
)  # fmt: skip
LEADER_CAUSES: Final = tuple(
    cause for cause in LeaderChangeCause if cause not in (LeaderChangeCause.DISK_FULL, LeaderChangeCause.DISK_SLOW)
)
"""The causes with which a node follows a new leader. The others only make it lose one."""
REJECTION_REASONS: Final = (
    "version", "cluster", "application", "node", "settings", "full", "timeout", "frame",
    "slow", "memory", "certificate",
)  # fmt: skip


class InfoMetrics(MetricGroup):
    """Static information about the node."""

    build: dict[str, str] = info(
        "paxos_build_info", "Software versions that this node runs.", "version", "revision", "python", "twisted"
    )
    node: dict[str, str] = info(
        "paxos_node_info", "Identity and configuration of this node.", "node", "engine", "app", "durability", "policy"
    )


class SecurityMetrics(MetricGroup):
    """The node's TLS certificate."""

    certificate_expiry: float = gauge(
        "paxos_certificate_expiry_timestamp_seconds",
        "Unix time at which the node's certificate expires, or 0 if TLS is disabled.",
    )


class ReadinessMetrics(MetricGroup):
    """Whether the node can serve requests, as `/readyz` reports it."""

    not_ready: dict[str, int] = gauge(
        "paxos_not_ready",
        "1 for the most fundamental cause for which this node is not ready, and 0 for the others. All are 0 if the "
        "node is ready.",
        cause=tuple(NotReadyCause),
    )


class LeadershipMetrics(MetricGroup):
    """Leader election, failure detection and failover timing."""

    is_leader: int = gauge("paxos_is_leader", "1 if this node is the leader, otherwise 0.", engine=ENGINE)
    known_leader_id: int = gauge(
        "paxos_known_leader_id", "ID of the leader known to this node, or -1 if there is none.", engine=ENGINE
    )
    round: int = gauge("paxos_round", "Highest round that this node has promised.", engine=ENGINE)
    leader_changes: dict[str, int] = counter(
        "paxos_leader_changes_total", "Total leader changes seen by this node.", cause=LEADER_CAUSES
    )
    suspicions: dict[str, int] = counter(
        "paxos_suspicions_total", "Total times the failure detector suspected the peer.", peer=PEERS
    )
    suspicions_cleared: dict[str, int] = counter(
        "paxos_suspicions_cleared_total", "Total times a suspected peer became responsive again.", peer=PEERS
    )
    phase1_attempts: dict[str, int] = counter(
        "paxos_phase1_attempts_total",
        "Total phase 1 attempts by this node, by outcome.",
        outcome=("quorum", "timeout", "preempted"),
    )
    phase1_duration: Histogram = histogram(
        "paxos_phase1_duration_seconds", "Time from the first Prepare to the end of phase 1.", COMMIT_BOUNDS
    )
    failover_phase: dict[str, float] = gauge(
        "paxos_failover_phase_seconds",
        "Duration of each phase of the last failover on this node, excluding client-side phases.",
        phase=("detect", "elect", "phase1", "fill", "first_commit"),
    )
    failover_phase_start: dict[str, float] = gauge(
        "paxos_failover_phase_start_timestamp_seconds",
        "Unix time at which each phase of the last failover started on this node, or 0 if it did not occur.",
        phase=("detect", "elect", "phase1", "fill", "first_commit"),
    )


class LogMetrics(MetricGroup):
    """Progress of the replicated log and the state machine."""

    decided_slot: int = gauge("paxos_decided_slot", "Highest slot up to which all slots are decided, or -1 if none is.")
    applied_slot: int = gauge("paxos_applied_slot", "Highest applied slot, or -1 if none is applied.")
    buffered_decisions: int = gauge(
        "paxos_buffered_decisions", "Decided slots that are waiting for an earlier gap to be filled."
    )
    first_slot: int = gauge("paxos_log_first_slot", "First slot that has not been compacted.")
    slots_decided: dict[str, int] = counter(
        "paxos_slots_decided_total", "Total slots applied, by kind of content.", kind=("command", "noop", "internal")
    )
    commit_duration: Histogram = histogram(
        "paxos_commit_duration_seconds",
        "Time from proposing a batch of commands to its decision.",
        COMMIT_BOUNDS,
        app=APP,
    )
    apply_duration: Histogram = histogram(
        "paxos_apply_duration_seconds", "Time to apply one run of commands.", COMMIT_BOUNDS, app=APP
    )
    proposals_pending: int = gauge(
        "paxos_proposals_pending",
        "Commands that are queued or proposed but not yet decided. The node stops reading requests at 50,000.",
    )
    sessions: int = gauge("paxos_sessions", "Client sessions in the replicated state.")
    idempotency_keys: int = gauge("paxos_idempotency_keys", "Number of stored idempotency keys.")
    idempotency_size: int = gauge(
        "paxos_idempotency_size_bytes", "Size that counts against the capacity for idempotency keys."
    )
    session_ttl: int = gauge("paxos_session_ttl_slots", "Number of slots after which an idle session expires.")
    state_size: float = gauge("paxos_state_size_bytes", "Size of the application state, as counted against the quota.")
    state_quota: int = gauge("paxos_state_quota_bytes", "State size above which writes that grow it are rejected.")
    state_hash_comparisons: int = counter(
        "paxos_state_hash_comparisons_total",
        "Total comparisons of a peer's state hash with this node's since the last reconfiguration.",
    )
    state_hash_mismatches: int = counter(
        "paxos_state_hash_mismatches_total",
        "Total times a peer's state hash differed from this node's at the same slot.",
    )
    application_failures: dict[str, int] = counter(
        "paxos_application_failures_total",
        "Total exceptions raised by the application, by activity. An exception during apply rejects the "
        "operation on all replicas and logs it. One in a timer drops the timer, and one in an upgrade undoes the hook.",
        kind=("apply", "timer", "upgrade", "propose", "read", "subscription", "log", "reply", "metrics"),
    )


class ClientMetrics(MetricGroup):
    """Client requests and connections."""

    client_requests: dict[tuple[str, str], int] = counter(
        "paxos_client_requests_total",
        "Total client requests, by outcome on this node.",
        app=APP,
        op=OPS,
        outcome=OUTCOMES,
    )
    client_request_duration: dict[str, Histogram] = histogram(
        "paxos_client_request_duration_seconds",
        "Time from a request's arrival to its reply, measured on the replying node.",
        COMMIT_BOUNDS,
        app=APP,
        op=OPS,
    )
    client_redirects: dict[str, int] = counter(
        "paxos_client_redirects_total", "Total client redirects to the leader.", when=("connect", "request")
    )
    forwarded_requests: dict[str, int] = counter(
        "paxos_forwarded_requests_total",
        "Total client requests that this node forwarded to the leader.",
        outcome=("applied", "rejected", "unknown"),
    )
    client_connections: int = gauge("paxos_client_connections", "Number of open client connections.")
    connections_rejected: dict[tuple[str, str], int] = counter(
        "paxos_connections_rejected_total",
        "Total connections closed for a protocol error, timeout or resource limit.",
        side=("client", "peer", "http"),
        reason=REJECTION_REASONS,
    )


class SubscriptionMetrics(MetricGroup):
    """Client subscriptions to topics such as chat rooms and auctions."""

    subscriptions: int = gauge("paxos_subscriptions", "Active subscriptions on this node, one per client and topic.")
    subscription_events: int = counter("paxos_subscription_events_total", "Total events sent to subscribers.")


class PeerMetrics(MetricGroup):
    """Peer connections and traffic, as seen by this node."""

    messages_sent: dict[tuple[str, str], int] = counter(
        "paxos_messages_sent_total", "Total messages sent to the peer.", peer=PEERS, type=MESSAGES
    )
    messages_received: dict[tuple[str, str], int] = counter(
        "paxos_messages_received_total", "Total messages received from the peer.", peer=PEERS, type=MESSAGES
    )
    network_bytes: dict[tuple[str, str], int] = counter(
        "paxos_network_bytes_total",
        "Total bytes of messages exchanged with the peer.",
        peer=PEERS,
        direction=("sent", "received"),
    )
    peer_queued: dict[str, int] = gauge(
        "paxos_peer_queued_bytes", "Bytes waiting to be transmitted to the peer, in the node or the kernel.", peer=PEERS
    )
    peer_retransmitted: dict[tuple[str, str], int] = counter(
        "paxos_peer_retransmitted_bytes_total",
        "Total bytes sent to the peer again: commands and snapshots that the protocol repeated in messages of at least "
        "1 KiB, or segments that TCP repeated (Linux only).",
        peer=PEERS,
        layer=("protocol", "tcp"),
    )
    messages_dropped: dict[str, int] = counter(
        "paxos_messages_dropped_total",
        "Total peer messages dropped: by fault injection, on send buffer overflow, while disconnected, "
        "or for a version mismatch.",
        reason=("injected", "overflow", "unconnected", "version"),
    )
    peer_up: dict[str, int] = gauge(
        "paxos_peer_up", "1 if this node is connected to the peer and does not suspect it, otherwise 0.", peer=PEERS
    )
    peer_reconnects: dict[str, int] = counter(
        "paxos_peer_reconnects_total", "Total times the link to the peer was reestablished.", peer=PEERS
    )
    peer_rtt: dict[str, Histogram] = histogram(
        "paxos_peer_rtt_seconds", "Smoothed TCP round-trip time to the peer.", COMMIT_BOUNDS, peer=PEERS
    )


class DiskMetrics(MetricGroup):
    """The write-ahead log and snapshots."""

    fsync_duration: Histogram = histogram(
        "paxos_wal_fsync_duration_seconds", "Duration of each group commit to the write-ahead log.", FSYNC_BOUNDS
    )
    write_wait: float = gauge(
        "paxos_wal_write_wait_seconds",
        "Time for which the disk has completed no write although one is pending. Unlike the histogram of group "
        "commits, it shows a disk that hangs.",
    )
    wal_size: int = gauge("paxos_wal_size_bytes", "Size of the log and its snapshots on disk.")
    write_queue: int = gauge("paxos_write_queue_bytes", "Size of the records that are waiting to be written to SQLite.")
    wal_errors: int = counter("paxos_wal_errors_total", "Total failed log writes. A failed write stops the node.")
    snapshot_duration: Histogram = histogram(
        "paxos_snapshot_duration_seconds", "Time from the start of a snapshot until it is durable.", GAP_BOUNDS
    )
    snapshot_slot: int = gauge("paxos_snapshot_slot", "Slot of the latest durable snapshot, or -1 if there is none.")
    disk_free: int | None = gauge(
        "paxos_disk_free_bytes", "Free space on the file system of the data directory, absent until it is measured."
    )
    disk_space_low: int = gauge(
        "paxos_disk_space_low",
        "1 if the disk has no free space beyond the node's reserves, otherwise 0. Unless a majority of the nodes has "
        "space, writes that grow the state are rejected.",
    )


class ProcessMetrics(MetricGroup):
    """Event loop health. Nodes also export the standard `process_*`, `python_gc_*` and `python_info` metrics."""

    reactor_lag: Histogram = histogram(
        "paxos_reactor_lag_seconds", "Delay between the scheduled and actual time of a reactor call.", LAG_BOUNDS
    )
    heartbeat_lateness: Histogram = histogram(
        "paxos_heartbeat_lateness_seconds", "Delay between the scheduled and actual time of a heartbeat.", LAG_BOUNDS
    )
    log_lines_dropped: int = counter(
        "paxos_log_lines_dropped_total", "Total log lines dropped because the output was blocked."
    )


_applications = [app.state_machine() for app in APPLICATIONS.values()]

GROUPS: tuple[type[MetricGroup], ...] = (
    InfoMetrics,
    SecurityMetrics,
    ReadinessMetrics,
    LeadershipMetrics,
    LogMetrics,
    ClientMetrics,
    SubscriptionMetrics,
    PeerMetrics,
    DiskMetrics,
    ProcessMetrics,
    ThriftyMetrics,
    PrimaryBackupMetrics,
    EPaxosMetrics,
    EtcdPortMetrics,
    *(make_application_group(application) for application in _applications if application.metrics),
)
"""All groups in the metrics reference, including those of engines and applications."""


class Metrics(
    InfoMetrics,
    SecurityMetrics,
    ReadinessMetrics,
    LeadershipMetrics,
    LogMetrics,
    ClientMetrics,
    SubscriptionMetrics,
    PeerMetrics,
    DiskMetrics,
    ProcessMetrics,
):
    """The metrics that every node exports, whatever its engine and application.

    Creating an instance registers it. Its attributes are plain numbers, dicts and `Histogram` objects.
    """

    def __init__(self, registry: CollectorRegistry, labels: NodeLabels, *, revision: str = "") -> None:
        super().__init__(labels)
        self.known_leader_id = self.decided_slot = self.applied_slot = self.snapshot_slot = self.round = -1
        self.build.update(
            version=paxos_twisted.__version__,
            revision=revision,
            python=platform.python_version(),
            twisted=twisted.__version__,
        )
        self.collector = Collector(self)
        """The registered collector, to which components add their own groups and pre-scrape callbacks."""
        registry.register(self.collector)


def list_families() -> list[MetricFamily]:
    """Return every metric family, in documentation order."""
    return [family for group in GROUPS for family in group.families]


def render_reference() -> str:
    """Render the metrics reference as Markdown."""
    lines = [
        "# Metrics",
        "",
        "Every node serves `GET /metrics` on its HTTP port. This page is generated by `make generate`; do not edit it.",
        "",
        "Durations are in seconds and sizes in bytes. Every label combination is initialized to 0. Slot gauges",
        "describe a single node: aggregate them with `max` or `min`, never with `sum`.",
    ]
    for group in GROUPS:
        title = group.__name__.removesuffix("Metrics")
        lines += ["", f"## {title}", "", group.__doc__ or "", "", "| Metric | Type | Labels | Description |"]
        lines += ["| --- | --- | --- | --- |"]
        for family in group.families:
            kind = "gauge, always 1" if family.type == "info" else family.type
            lines.append(f"| `{family.name}` | {kind} | {format_labels(family.labels)} | {family.help} |")
    lines += ["", "## Buckets", ""]
    lines += ["The alert thresholds (10 ms, 100 ms, 1 s) are bucket bounds, so comparisons with them are exact.", ""]
    lines += ["| Histogram | Upper bounds |", "| --- | --- |"]
    for family in list_families():
        if family.bounds:
            lines.append(f"| `{family.name}` | {', '.join(f'{bound:g}' for bound in family.bounds)} |")
    return "\n".join([*lines, ""])


if __name__ == "__main__":
    sys.stdout.write(render_reference())
