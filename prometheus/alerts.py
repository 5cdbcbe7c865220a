"""Alerting rules. Problems that affect clients are critical; those that may soon do so are warnings."""

from collections.abc import Iterable, Mapping
from typing import Final

from prometheus.hosts import PRESSURE_RESOURCES, cpu_share, pressure_share
from prometheus.recording import (
    BACKUP_DEADLINE,
    BACKUP_TIME,
    BROKEN_LINKS,
    DECIDED,
    FSYNC_P99,
    LAG,
    LATENCY_P99,
    LEADER,
    LEADER_CHANGES,
    LONG_UNREADY,
    MEMBERS,
    NODES_UP,
    PROPOSALS,
    REACTOR_P99,
    SEEN_BY_PEERS,
    SLOW_LINKS,
    STATUS,
    TIMED_OUT_LINKS,
    UNMONITORED,
    VERIFICATION_TIME,
    WRITE_REFUSAL,
)
from prometheus.rules import AlertRule
from prometheus.status import CAUSE_TEXTS, NODE_TEXTS, NOT_READY, Status
from prometheus.thresholds import (
    CERTIFICATE_WARNING_S,
    CLOCK_SKEW_S,
    DISK_FREE_BYTES,
    ETCD_FAILURE_SHARE,
    ETCD_SHORT_CALLS,
    FIRST_BACKUP_S,
    FSYNC_S,
    HOST_CPU_SHARE,
    HOST_JOB,
    HOST_PRESSURE_SHARE,
    JOB,
    LAG_SLOTS,
    LATENCY_S,
    LEADER_CHANGES_MARGIN,
    LINK_DELAY_S,
    LINK_QUEUE_BYTES,
    REACTOR_LAG_S,
    STATE_QUOTA_SHARE,
    VERIFICATION_AGE_S,
)

RUNBOOK_URL: Final = "docs/runbooks.md"
"""Location of the page with a section for each alert. The Ansible role replaces it with `prometheus_runbook_url`."""

CLUSTER: Final = "Cluster {{ $labels.cluster }}"
NODE: Final = "Node {{ $labels.node }} of cluster {{ $labels.cluster }}"
HOST: Final = (
    '{{ if match "^[0-9]+$" $labels.node }}the host of node {{ end }}'
    "{{ $labels.node }} in cluster {{ $labels.cluster }}"
)
"""A host's `node` label is the ID of its node, or its name if it has none."""
SECONDS: Final = "{{ $value | humanizeDuration }}"

_TIME: Final = f'node_time_seconds{{job="{HOST_JOB}"}}'
_OFFSET: Final = f"max by (cluster, node) ({_TIME} - timestamp({_TIME}))"
_HOSTS: Final = f'job="{HOST_JOB}"'
_SATURATION: Final = "\n  or\n  ".join(
    [
        f"{cpu_share(_HOSTS)} > {HOST_CPU_SHARE:g}",
        *(f"{pressure_share(resource, _HOSTS)} > {HOST_PRESSURE_SHARE:g}" for resource in PRESSURE_RESOURCES),
    ]
)
_ETCD_CALLS: Final = f'job="{JOB}", {ETCD_SHORT_CALLS}'
_ETCD_FAILURES: Final = 'grpc_code=~"Unavailable|DeadlineExceeded|ResourceExhausted|Internal"'
_DOWN: Final = [status for status in Status if status <= Status.UNREACHABLE]
_UNREADY: Final = [status for status in NOT_READY if status is not Status.FILES_LOST]  # That has its own alert.
_REFUSALS: Final = (Status.DISKS_FULL, Status.QUOTA_EXHAUSTED, Status.DISK_FULL, Status.DISK_STALLED, Status.NONE_READY)


def _long_unready(statuses: Iterable[Status]) -> str:
    """Return an expression for the nodes that have long been unready, and now have one of `statuses`."""
    has_status = "\n  or ".join(f"{STATUS} == {status}" for status in statuses)
    return f"(\n  {has_status}\n)\nand {LONG_UNREADY}"


def _name_value(statuses: Iterable[Status], texts: Mapping[Status, str]) -> str:
    """Return a template that names the alert's value as the overview does.

    The status is not a label, because each change of a label would restart the alert's `for` duration.
    """
    return "".join(f"{{{{ if eq $value {status}.0 }}}}{texts[status]}{{{{ end }}}}" for status in statuses)


ALERTS: Final = (
    AlertRule(
        name="PaxosNoLeader",
        severity="critical",
        expr=f"{LEADER} < 0",
        for_duration="5s",
        summary=f"{CLUSTER} has no leader",
        description="Client commands cannot be committed without a leader. A normal failover takes less than a second.",
    ),
    AlertRule(
        name="PaxosQuorumLost",
        severity="critical",
        expr=f"{NODES_UP} <= {MEMBERS} / 2",
        for_duration="5s",
        summary=f"{CLUSTER} has lost its quorum",
        description=(
            "Too many nodes are down, isolated or unable to take part. The cluster is unavailable, unless no node "
            "is scraped and the fault is Prometheus's own. If PaxosDataFilesLost is firing too, restart no node."
        ),
    ),
    AlertRule(
        name="PaxosWritesRefused",
        severity="critical",
        expr=f"{WRITE_REFUSAL} < {Status.OK}",
        for_duration="10s",
        summary=f"{CLUSTER} refuses writes: {_name_value(_REFUSALS, CAUSE_TEXTS)}",
        description="Writes that grow the state are rejected or time out. Acknowledged writes are not lost.",
    ),
    AlertRule(
        name="PaxosNodeDown",
        severity="warning",
        expr=_long_unready(_DOWN),
        for_duration="0s",
        summary=f"{NODE} is down: {_name_value(_DOWN, NODE_TEXTS)}",
        description=(
            "The node cannot be scraped, and no peer reports a link to it. The cluster stays available while it "
            "has a quorum, but tolerates fewer additional failures."
        ),
        is_cause=True,
    ),
    AlertRule(
        name="PaxosNodeIsolated",
        severity="warning",
        expr=_long_unready([Status.ISOLATED]),
        for_duration="0s",
        summary=f"{NODE} is running, but cut off from the majority",
        description=(
            "The node has lost its links to peers that are running too, which indicates a network partition or a "
            "firewall. The cluster stays available if a majority of the nodes still reach each other."
        ),
        is_cause=True,
    ),
    AlertRule(
        name="PaxosNodeNotReady",
        severity="warning",
        expr=_long_unready(_UNREADY),
        for_duration="0s",
        summary=f"{NODE} is not ready: {_name_value(_UNREADY, NODE_TEXTS)}",
        description="The node is running, but serves no clients. The cluster may tolerate fewer additional failures.",
        is_cause=True,
    ),
    AlertRule(
        name="PaxosDataFilesLost",
        severity="critical",
        expr=f"{STATUS} == {Status.FILES_LOST}",
        for_duration="0s",
        summary=f"{NODE} has lost its data files; take a backup before you stop it",
        description=(
            "A file of the node's database was deleted or replaced, so the node has left the cluster. If that has "
            "happened to other nodes too, their memory may be the last copy of the data."
        ),
        is_cause=True,
    ),
    AlertRule(
        name="PaxosLeaderFlapping",
        severity="warning",
        expr=f"{LEADER_CHANGES} > {MEMBERS} + {LEADER_CHANGES_MARGIN}",
        for_duration="0s",
        summary=f"{CLUSTER} has changed its leader {{{{ $value }}}} times in ten minutes",
        description=(
            "The leader has changed more often than a rolling restart would explain. Each change briefly "
            "stalls clients."
        ),
    ),
    AlertRule(
        name="PaxosCommitStalled",
        severity="critical",
        expr=f"min_over_time({PROPOSALS}[10s]) > 0 unless on (cluster) changes({DECIDED}[10s]) > 0",
        for_duration="5s",
        summary=f"{CLUSTER} is stalled with {{{{ $value }}}} pending command(s)",
        description="Client commands are pending, but no slot has been decided for ten seconds.",
    ),
    AlertRule(
        name="PaxosClientLatencyHigh",
        severity="critical",
        expr=f"{LATENCY_P99} > {LATENCY_S:g}",
        for_duration="1m",
        summary=f"{CLUSTER} has a p99 request latency of {SECONDS}",
        description=f"More than 1% of requests take longer than {LATENCY_S:g} s, excluding network time to the client.",
    ),
    AlertRule(
        name="PaxosFsyncSlow",
        severity="warning",
        expr=f"{FSYNC_P99} > {FSYNC_S:g}",
        for_duration="1m",
        summary=f"{NODE} has a p99 fsync latency of {SECONDS}",
        description=(
            f"More than 1% of group commits take longer than {FSYNC_S:g} s. This delays commands if the node "
            "is the leader or is needed for a quorum."
        ),
    ),
    AlertRule(
        name="PaxosReactorBlocked",
        severity="warning",
        expr=f"{REACTOR_P99} > {REACTOR_LAG_S:g}",
        for_duration="30s",
        summary=f"{NODE} has a p99 reactor lag of {SECONDS}",
        description=(
            f"The event loop lags by more than {REACTOR_LAG_S:g} s. All work on the node is delayed, and late "
            "heartbeats may cause peers to suspect it."
        ),
    ),
    AlertRule(
        name="PaxosHostSaturated",
        severity="warning",
        expr=f"""
(
  {_SATURATION}
)
and on (cluster, node) up{{job="{JOB}"}}""",
        for_duration="30s",
        summary=f"{NODE} runs on a saturated host",
        description=(
            "Processes on the host wait for a CPU, for memory or for I/O. Requests and failovers are slower, and the "
            "node may be suspected although it has not failed. This alert requires node-exporter."
        ),
    ),
    AlertRule(
        name="PaxosPeerLinkDown",
        severity="warning",
        expr=BROKEN_LINKS,
        for_duration="30s",
        summary=f"{NODE} has no link to node {{{{ $labels.peer }}}}",
        description="Both nodes run and reach a majority, but not each other. Another failure may cost the quorum.",
        is_cause=True,
    ),
    AlertRule(
        name="PaxosPeerLinkSlow",
        severity="warning",
        # Without the links that have timed out, each timeout would restart the 30 seconds.
        expr=f"{SLOW_LINKS}or{TIMED_OUT_LINKS}",
        for_duration="30s",
        summary=f"{NODE} has round trips of {SECONDS} to node {{{{ $labels.peer }}}}",
        description=(
            f"Round trips take more than {LINK_DELAY_S:g} s. The send queue counts unless the link is busy. "
            "Commits that need this link take at least as long."
        ),
    ),
    AlertRule(
        name="PaxosPeerLinkSaturated",
        severity="warning",
        expr=f"max by (cluster, node, peer) (avg_over_time(paxos_peer_queued_bytes[20s])) > {LINK_QUEUE_BYTES}",
        for_duration="1m",
        summary=f"{NODE} has a saturated link to node {{{{ $labels.peer }}}}",
        description=(
            "The link cannot carry the writes or a catch-up. Votes wait behind the queue, so commits are slow if "
            "they need this peer."
        ),
    ),
    AlertRule(
        name="PaxosReplicaLagging",
        severity="warning",
        expr=f"{LAG} > {LAG_SLOTS}",
        for_duration="30s",
        summary=f"{NODE} is {{{{ $value }}}} slots behind",
        description=(
            f"The node is up but remains more than {LAG_SLOTS} slots behind the most advanced node. It cannot "
            "take over quickly and may soon need a snapshot transfer."
        ),
    ),
    AlertRule(
        name="PaxosStateDiverged",
        severity="critical",
        expr="max by (cluster, node) (paxos_state_hash_mismatches_total) > 0",
        for_duration="0s",
        summary=f"{NODE} has diverged from a peer",
        description=(
            "Two nodes had different states after the same slot. Consistency is violated, and replies may "
            "depend on which node serves them. The alert fires until the node restarts."
        ),
        is_cause=True,
    ),
    AlertRule(
        name="PaxosTimerDropped",
        severity="warning",
        expr='max by (cluster) (increase(paxos_application_failures_total{kind="timer"}[15m])) > 0',
        for_duration="0s",
        summary=f"{CLUSTER} has dropped a timer",
        description=(
            "A timer of the application raised an exception in the last 15 minutes. Its writes were undone, it will "
            "not run again, and no client was told. The nodes' logs have the call and the traceback."
        ),
    ),
    AlertRule(
        name="PaxosUpgradeHookFailed",
        severity="critical",
        expr='max by (cluster) (paxos_application_failures_total{kind="upgrade"}) > 0',
        for_duration="0s",
        summary=f"{CLUSTER} runs a version whose upgrade hook has failed",
        description=(
            "The application's on_upgrade raised an exception, so the new version runs without the rows that it was "
            "to write. The nodes' logs have the traceback. The alert fires until the nodes restart."
        ),
        is_cause=True,
    ),
    AlertRule(
        name="PaxosDiskNearlyFull",
        severity="warning",
        expr=f"""
max by (cluster, node) (
  paxos_disk_free_bytes < {DISK_FREE_BYTES} or paxos_disk_free_bytes and paxos_disk_space_low == 1
)""",
        for_duration="30s",
        summary=f"{NODE} has {{{{ $value | humanize1024 }}}}B left for its log",
        description="A node stops voting when its disk is full. If a majority of the disks fill up, "
        "writes are rejected.",
        is_cause=True,
    ),
    AlertRule(
        name="PaxosStateNearlyFull",
        severity="warning",
        expr=f"max by (cluster) (paxos_state_size_bytes / paxos_state_quota_bytes) > {STATE_QUOTA_SHARE}",
        for_duration="30s",
        summary=f"{CLUSTER} uses {{{{ $value | humanizePercentage }}}} of its state quota",
        description="Once the state exceeds its quota, writes that would grow it are rejected.",
        is_cause=True,
    ),
    AlertRule(
        name="PaxosEtcdCallsFailing",
        severity="critical",
        expr=f"""
sum by (cluster, node) (rate(grpc_server_handled_total{{{_ETCD_CALLS}, {_ETCD_FAILURES}}}[30s]))
/
sum by (cluster, node) (rate(grpc_server_handled_total{{{_ETCD_CALLS}}}[30s]))
> {ETCD_FAILURE_SHARE}""",
        for_duration="1m",
        summary=f"{NODE} fails {{{{ $value | humanizePercentage }}}} of its etcd calls",
        description="Calls time out, exceed a limit or find no leader. Invalid and unauthorized calls are not counted.",
    ),
    AlertRule(
        name="PaxosCertificateExpiring",
        severity="warning",
        expr=f"max by (cluster, node) (paxos_certificate_expiry_timestamp_seconds > 0) - time() < "
        f"{CERTIFICATE_WARNING_S}",
        for_duration="30s",
        summary=f"{NODE} has a certificate that expires in {SECONDS}",
        description=(
            "Peers and clients reject a node certificate 30 days after it expires. User certificates usually "
            "expire at about the same time and have no grace period."
        ),
    ),
    AlertRule(
        name="PaxosBackupMissing",
        severity="warning",
        # Backups report through node exporters. Without any, as in Compose or a local cluster, nothing is known.
        expr=f"group by (cluster) (up{{{_HOSTS}}}) unless on (cluster) {BACKUP_TIME}",
        for_duration=f"{FIRST_BACKUP_S}s",
        summary=f"{CLUSTER} has no backups",
        description="No host reports a backup. If a majority of the nodes lose their data, it may be lost for good.",
    ),
    AlertRule(
        name="PaxosBackupOld",
        severity="warning",
        expr=f"time() - {BACKUP_TIME} and {BACKUP_DEADLINE} < time()",
        for_duration="0s",
        summary=f"A backup is overdue on {HOST}; the latest is {SECONDS} old",
        description="The host has missed a scheduled backup. Its job is failing, its timer is stopped, or it is down.",
    ),
    AlertRule(
        name="PaxosBackupUnverified",
        severity="warning",
        expr=f"time() - {VERIFICATION_TIME} > {VERIFICATION_AGE_S}",
        for_duration="0s",
        summary=f"No backup on {HOST} has been verified for {SECONDS}",
        description="The weekly test restore of the host's latest backup is failing or has not run.",
    ),
    AlertRule(
        name="PaxosExporterDown",
        severity="warning",
        # If the host's node is down too, PaxosNodeDown says that the host is unreachable.
        expr=f"max by (cluster, node) (up{{{_HOSTS}}}) == 0 unless {STATUS} <= {Status.UNREACHABLE}",
        for_duration="1m",
        summary=f"The node exporter on {HOST} is down",
        description="The host's load and clock are not monitored, and its new backups are not reported.",
    ),
    AlertRule(
        name="PaxosClockSkew",
        severity="info",
        expr=f"""
abs(
  {_OFFSET}
  - on (cluster) group_left ()
  quantile by (cluster) (0.5, {_OFFSET})
) > {CLOCK_SKEW_S:g}""",
        for_duration="1m",
        summary=f"The clock of node {{{{ $labels.node }}}} of cluster {{{{ $labels.cluster }}}} is off by {SECONDS}",
        description=(
            "The host's clock differs from the cluster median. Timers and deadlines are correct only while the "
            "clocks of a majority are, and timestamps in logs, reports and annotations are not comparable. "
            "This alert requires node-exporter."
        ),
    ),
    AlertRule(
        name="PaxosClusterUnmonitored",
        severity="critical",
        expr=UNMONITORED,
        for_duration="30s",
        summary=f"{CLUSTER} is not monitored",
        description=(
            "The leader or a majority of the nodes cannot be scraped, although peers reach them. The cluster may be "
            "serving, but an outage could go unnoticed."
        ),
    ),
    AlertRule(
        name="PaxosMetricsMissing",
        severity="warning",
        expr=f"""
max by (cluster, node) ({SEEN_BY_PEERS}) unless on (cluster, node) up{{job="{JOB}"}}
or
max by (cluster, node) (up{{job="{JOB}"}} == 1) unless on (cluster, node) paxos_node_info
or
{STATUS} == {Status.NOT_SCRAPED}
or
absent(up{{job="{JOB}"}})""",
        for_duration="30s",
        summary="{{ if $labels.node }}" + NODE + " is not monitored{{ else }}No node is monitored{{ end }}",
        description=(
            "A cluster member is not a Prometheus target, cannot be scraped although its peers reach it, or exports "
            "no node metrics. Other alerts do not cover that node."
        ),
    ),
)
