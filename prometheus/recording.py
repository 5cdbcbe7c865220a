"""Recording rules for shared expressions and for state that must persist between evaluations.

The `cluster` and `node` target labels identify a node; see prometheus_sd.py. Slot numbers and leader IDs are aggregated
with `max`, never summed.

The rules diagnose a cluster in steps, each of which uses the results of the earlier ones:

1. `ABSENCE`: which nodes are down, or stay out of the cluster for a reason of their own.
2. `LINK_CUT` and `ISOLATED`: a link that is down although neither end is absent shows a fault of the network.
3. `IMPAIRMENT` and `STATUS`: what hampers each node, and its most fundamental problem.
4. `WRITE_REFUSAL`, `CAUSE` and `HEALTH`: the consequences for the cluster.
"""

from collections.abc import Mapping
from typing import Final

from prometheus.rules import RecordingRule
from prometheus.status import NOT_READY, Status
from prometheus.thresholds import (
    BACKUP_AGE_S,
    BACKUP_GRACE_LIMITS_S,
    BACKUP_GRACE_SHARE,
    EVALUATION_INTERVAL_S,
    HOST_JOB,
    JOB,
    LINK_BUSY_BYTES_PER_S,
    LINK_DELAY_S,
    SCRAPE_TIMEOUT_S,
    UNREADY_S,
)

SEEN_BY_PEERS: Final = 'label_replace(max by (cluster, peer) (paxos_peer_up), "node", "$1", "peer", "(.+)")'
"""1 if any peer is connected to the node, otherwise 0. It includes nodes missing from service discovery."""

LINK_UP: Final = "link:paxos_peer_up:min"
LINK_CUT: Final = "link:paxos_cut:bool"
LINK_DELAY: Final = "link:paxos_round_trip_seconds:mean15s"
ABSENCE: Final = "node:paxos_absence:code"
ISOLATED: Final = "node:paxos_isolated:bool"
IMPAIRMENT: Final = "node:paxos_impairment:code"
STATUS: Final = "node:paxos_status:code"
READY: Final = "node:paxos_ready:bool"
NODE_UP: Final = "node:paxos_up:min"
LAG: Final = "node:paxos_applied_slot:lag"
FSYNC_P99: Final = "node:paxos_wal_fsync_duration_seconds:p99_1m"
REACTOR_P99: Final = "node:paxos_reactor_lag_seconds:p99_1m"
BACKUP_TIME: Final = "node:paxos_backup_timestamp_seconds:last"
BACKUP_DEADLINE: Final = "node:paxos_backup_deadline_timestamp_seconds:last"
VERIFICATION_TIME: Final = "node:paxos_backup_verified_timestamp_seconds:last"
MEMBERS: Final = "cluster:paxos_members:count"
NODES_UP: Final = "cluster:paxos_up:sum"
LEADER: Final = "cluster:paxos_known_leader_id:leader"
LEADER_SINCE: Final = "cluster:paxos_known_leader_id:changed_timestamp_seconds"
WRITE_REFUSAL: Final = "cluster:paxos_write_refusal:code"
CAUSE: Final = "cluster:paxos_cause:code"
HEALTH: Final = "cluster:paxos_health:state"
HEALTH_SINCE: Final = "cluster:paxos_health:changed_timestamp_seconds"
DECIDED: Final = "cluster:paxos_decided_slot:max"
PROPOSALS: Final = "cluster:paxos_proposals_pending:sum"
LEADER_CHANGES: Final = "cluster:paxos_leader_changes:increase10m_max"
LATENCY_P99: Final = "cluster:paxos_client_request_duration_seconds:p99_1m"

DOWN, NO_WRITES, DEGRADED, HEALTHY = 0, 0.5, 1, 2
"""Values of `HEALTH`: no leader or no quorum, writes are refused or stalled, any other problem, and no problem.

`NO_WRITES` is a fraction so that the others keep the values in existing recordings.
"""


def _last_change_time(series: str) -> str:
    """Return an expression for the time at which `series` last changed.

    The rule reads its own previous value, so it survives Prometheus downtime of up to five minutes. Initially it yields
    the time of the first sample.
    """
    return f"""
(timestamp({series}) and {series} != {series} offset {EVALUATION_INTERVAL_S}s)
or {series.rpartition(":")[0]}:changed_timestamp_seconds
or timestamp({series})"""


def _kept_while_down(name: str, expr: str) -> str:
    """Return the expression of a rule `name` that keeps a host's value while its node exporter is down.

    The value ends when the host stops being a target or stops exporting it, so a retired backup host raises no alert.
    """
    return f"""
max by (cluster, node) ({expr})
or ({name} and on (cluster, node) up{{job="{HOST_JOB}"}} == 0)"""


def _p99(histogram: str, labels: str) -> str:
    return f"histogram_quantile(0.99, sum by ({labels}, le) (rate({histogram}_bucket[1m])))"


_LEADER_ROUNDS: Final = "(paxos_round and on (cluster, node) paxos_is_leader == 1)"
"""The rounds of nodes that claim leadership. A paused leader briefly does so after being replaced."""

_PROBLEM_ALERTS: Final = 'ALERTS{alertname=~"Paxos.+", alertstate="firing", severity!="info"}'

_NODE: Final = "cluster, node"
_LINK: Final = "cluster, node, peer"

_LAST_BACKUP: Final = f'paxos_backup_timestamp_seconds{{job="{HOST_JOB}"}}'
_BACKUP_GRACE: Final = "clamp(paxos_backup_interval_seconds * {}, {}, {})".format(
    BACKUP_GRACE_SHARE, *BACKUP_GRACE_LIMITS_S
)


def _first_match(labels: str, conditions: Mapping[float, str]) -> str:
    """Return an expression for the first value whose condition has a series, for each combination of `labels`."""
    return "\nor\n".join(f"{value:g} * group by ({labels}) ({condition})" for value, condition in conditions.items())


def _as_peer(nodes: str) -> str:
    """Return `nodes` with a `peer` label, to match the links that lead to them."""
    return f'label_replace({nodes}, "peer", "$1", "node", "(.+)")'


def _reversed(links: str) -> str:
    """Return `links` with `node` and `peer` exchanged, to match what the other end reports."""
    saved = f'label_replace({links}, "far_end", "$1", "peer", "(.+)")'
    return f'label_replace({_as_peer(saved)}, "node", "$1", "far_end", "(.+)")'


# Absent nodes

_UNSCRAPED: Final = f'(up{{job="{JOB}"}} or {SEEN_BY_PEERS}) unless on ({_NODE}) paxos_node_info'
_SILENT: Final = f"{_UNSCRAPED} unless on ({_NODE}) {SEEN_BY_PEERS} == 1"
"""The nodes that are down. A failed scrape alone does not show that, because the fault may be Prometheus's own."""

_CONFIRMED_DOWN: Final = f"""
  up{{job="{JOB}"}} == 0 and on ({_NODE}) ({SEEN_BY_PEERS} or on ({_NODE}) 1 - up{{job="{HOST_JOB}"}}) == 0
"""
"""The nodes whose failed scrape has a witness: the peers have lost the node or, if none is scraped, its host answers.

Without a witness, Prometheus may be cut off from nodes that are all running.
"""

_TIMED_OUT: Final = f'scrape_duration_seconds{{job="{JOB}"}} > {0.9 * SCRAPE_TIMEOUT_S:g}'
"""A host refuses connections to a stopped process at once, but accepts those to a paused one."""

_DOWN_CONDITIONS: Final[Mapping[float, str]] = {
    Status.HOST_UNREACHABLE: f'{_SILENT} and on ({_NODE}) up{{job="{HOST_JOB}"}} == 0',
    Status.STOPPED: f"{_CONFIRMED_DOWN} unless on ({_NODE}) {_TIMED_OUT}",
    Status.UNRESPONSIVE: _CONFIRMED_DOWN,
    Status.UNREACHABLE: _SILENT,
}

# Nodes that are not ready

_LACKS_QUORUM: Final = f"1 + sum by ({_NODE}) ({LINK_UP}) <= on (cluster) group_left () {MEMBERS} / 2"


def _not_ready(status: Status) -> str:
    """Return an expression for the nodes that are not ready because of `status`."""
    return f'paxos_not_ready{{cause="{NOT_READY[status]}"}} == 1'


# Links

_RECENTLY_ABSENT: Final = f"min_over_time({ABSENCE}[5s]) < {Status.OK}"
_CUT: Final = f"""
  {LINK_UP} == 0
  unless max_over_time({LINK_UP}[3s]) == 1
  unless on ({_NODE}) {_RECENTLY_ABSENT}
  unless on (cluster, peer) {_as_peer(_RECENTLY_ABSENT)}
"""
"""The links that are down between two running nodes.

Nodes are scraped at different instants. Without the two ranges, each stop or start of a node would look like a
partition for a second: its peers report the lost link before its own scrape fails, or the new one after that succeeds.
"""

BROKEN_LINKS: Final = (
    f"{LINK_CUT} == 1 unless on ({_NODE}) {ISOLATED} == 1 unless on (cluster, peer) {_as_peer(ISOLATED)} == 1"
)
"""The cut links between nodes that each still reach a majority."""

_TCP_ROUND_TRIP: Final = (
    f"max by ({_LINK}) (rate(paxos_peer_rtt_seconds_sum[15s]) / (rate(paxos_peer_rtt_seconds_count[15s]) > 0))"
)

SLOW_LINKS: Final = f"""
  {LINK_DELAY} > {LINK_DELAY_S:g}
  unless (
    sum by ({_LINK}) (rate(paxos_network_bytes_total[15s])) > {LINK_BUSY_BYTES_PER_S}
    and {_TCP_ROUND_TRIP} <= {LINK_DELAY_S:g}
  )
"""
"""The links that delay messages. The send queue of a busy link does not count, because a catch-up fills any queue."""

TIMED_OUT_LINKS: Final = f"""
  {_TCP_ROUND_TRIP} > {LINK_DELAY_S:g}
  and on ({_LINK}) {LINK_CUT} == 1
  and on ({_LINK}) max_over_time({LINK_UP}[2m]) == 1
"""
"""The links that are down because they are too slow for heartbeats and handshakes, and not because of a partition.

A node repeats the last round trip of a link that is down. A partition leaves that short, because TCP measures only
packets that arrive. A slow link reconnects now and then, so one that has not for two minutes counts as partitioned.
"""

_ABSENCE_CONDITIONS: Final[Mapping[float, str]] = {
    **_DOWN_CONDITIONS,
    **{status: _not_ready(status) for status in sorted(NOT_READY) if status < Status.ISOLATED},
    Status.OK: f'up{{job="{JOB}"}} or {SEEN_BY_PEERS}',
}

_IMPAIRMENT_CONDITIONS: Final[Mapping[float, str]] = {
    Status.OUT_OF_SPACE: "paxos_disk_space_low == 1",
    Status.LINK_DOWN: BROKEN_LINKS,
    Status.LINK_SLOW: SLOW_LINKS,
    Status.OK: ABSENCE,
}

_UNREADY_CONDITIONS: Final[Mapping[float, str]] = {
    Status.ISOLATED: f"{ISOLATED} == 1",
    **{status: _not_ready(status) for status in NOT_READY if status > Status.ISOLATED},
    # The connections to paused peers stay open. A node then reports only that it cannot confirm having caught up.
    Status.NO_QUORUM: f"{_not_ready(Status.NO_QUORUM)} or ({_LACKS_QUORUM} and on ({_NODE}) paxos_not_ready == 1)",
    Status.NOT_SCRAPED: _UNSCRAPED,
}

LONG_UNREADY: Final = f"max_over_time({READY}[{UNREADY_S}s]) == 0 and {READY} offset {UNREADY_S}s == 0"
"""The nodes that have not been ready for `UNREADY_S`, for whatever reasons.

A node in a crash loop is down and recovering in turn. An alert that timed only its own statuses, with `for`, would
restart at each change and never fire. The offset excludes nodes that Prometheus has not known for that long.
"""

# Clusters

_HAS_QUORUM: Final = f"{NODES_UP} > {MEMBERS} / 2"
_VOTERS: Final = f"sum by (cluster) ({STATUS} > bool {Status.DISK_STALLED})"
_FULL_DISKS: Final = f"count by (cluster) ({STATUS} == {Status.DISK_FULL} or {IMPAIRMENT} == {Status.OUT_OF_SPACE})"
_UNLESS_LEADER_SCRAPED: Final = "unless on (cluster) paxos_is_leader == 1"

UNMONITORED: Final = f"""
count by (cluster) ({STATUS} == {Status.NOT_SCRAPED})
and
({MEMBERS} {_UNLESS_LEADER_SCRAPED} or count by (cluster) (paxos_node_info) <= {MEMBERS} / 2)"""
"""The clusters with running nodes that are not scraped, so that Prometheus sees no leader or no majority."""

_REFUSAL_CONDITIONS: Final[Mapping[float, str]] = {
    # The replies also count, because nodes remember that a peer was full after it has stopped. The range exceeds the
    # alert's `for` duration, which clients that seldom write would otherwise never fill.
    Status.DISKS_FULL: f"""
  {_FULL_DISKS} >= {MEMBERS} / 2
  or increase(paxos_client_requests_total{{outcome="disk_full"}}[30s]) > 0
""",
    # A node that is behind may not have applied a larger quota yet, so only the leader counts. If that is not
    # scraped, the nodes that are ready stand in for it.
    Status.QUOTA_EXHAUSTED: f"""
  paxos_state_size_bytes > paxos_state_quota_bytes
  and on ({_NODE}) (paxos_is_leader == 1 or {READY} == 1 {_UNLESS_LEADER_SCRAPED})
""",
    **{
        status: f"{_VOTERS} <= {MEMBERS} / 2 and {_HAS_QUORUM} and on (cluster) {STATUS} == {status}"
        for status in (Status.DISK_FULL, Status.DISK_STALLED)
    },
    # A node that is not scraped may be ready. A missing leader or quorum has its own alert.
    Status.NONE_READY: f"""
  max by (cluster) ({READY}) == 0 and {_HAS_QUORUM} and {LEADER} >= 0
  unless on (cluster) {STATUS} == {Status.NOT_SCRAPED}
""",
    Status.OK: MEMBERS,
}

_NODE_CAUSE: Final = f"min by (cluster) ({IMPAIRMENT} < {STATUS} or {STATUS})"
"""The most fundamental problem of any node."""

_OTHER_CAUSES: Final[Mapping[float, str]] = {
    Status.NO_LEADER: f"{LEADER} < 0",
    Status.ALERT_FIRING: f"{_PROBLEM_ALERTS} and on (cluster) {MEMBERS}",
    Status.OK: MEMBERS,
}

_HEALTH_CONDITIONS: Final[Mapping[float, str]] = {
    DOWN: f"{LEADER} < 0 or {NODES_UP} <= {MEMBERS} / 2",
    NO_WRITES: f'{WRITE_REFUSAL} < {Status.OK} or ALERTS{{alertname="PaxosCommitStalled", alertstate="firing"}}',
    DEGRADED: f"{CAUSE} < {Status.OK}",
    HEALTHY: CAUSE,
}

DIAGNOSIS_RULES: Final = (
    RecordingRule(
        name=MEMBERS,
        labels=("cluster",),
        expr=f"""
(1 + max by (cluster) (count by (cluster, node) (paxos_peer_up)))
or
count by (cluster) (up{{job="{JOB}"}})""",
        description="Cluster size as reported by the nodes, or the number of targets if none is reachable.",
    ),
    RecordingRule(
        name=LINK_UP,
        labels=("cluster", "node", "peer"),
        expr=f"""
min by ({_LINK}) (paxos_peer_up or {_reversed("paxos_peer_up")})
and on ({_LINK}) paxos_peer_up""",
        description="1 if each end that is scraped reports the link as up. After a one-way cut, one end still may.",
    ),
    RecordingRule(
        name=ABSENCE,
        labels=("cluster", "node"),
        expr=_first_match(_NODE, _ABSENCE_CONDITIONS),
        description=f"Why the node is down or stays out of the cluster, or {Status.OK}. See prometheus/status.py.",
    ),
    RecordingRule(
        name=LINK_CUT,
        labels=("cluster", "node", "peer"),
        expr=_first_match(_LINK, {1: _CUT, 0: LINK_UP}),
        description="1 if the link is down although both of its nodes are running, otherwise 0.",
    ),
    # Where the bottleneck drops packets instead of queuing them, TCP's round trips stay short, and messages wait in
    # the sender instead. By Little's law, they wait for the queue's mean size divided by the throughput. A node repeats
    # the last measurement of a link that is down, which would look healthy.
    RecordingRule(
        name=LINK_DELAY,
        labels=("cluster", "node", "peer"),
        expr=f"""
(
  {_TCP_ROUND_TRIP}
  +
  max by ({_LINK}) (avg_over_time(paxos_peer_queued_bytes[15s]))
  / max by ({_LINK}) (rate(paxos_network_bytes_total{{direction="sent"}}[15s]) > 0)
)
and on ({_LINK}) (paxos_peer_up and max_over_time(paxos_peer_up[5s]) == 1)""",
        description="Mean TCP round-trip time to a connected peer, plus the time that messages wait to be sent.",
    ),
    RecordingRule(
        name=ISOLATED,
        labels=("cluster", "node"),
        expr=_first_match(_NODE, {1: f"{_LACKS_QUORUM} and on ({_NODE}) {LINK_CUT} == 1", 0: ABSENCE}),
        description="1 if the node reaches no majority and has lost its link to a running peer, otherwise 0.",
    ),
    RecordingRule(
        name=IMPAIRMENT,
        labels=("cluster", "node"),
        expr=_first_match(_NODE, _IMPAIRMENT_CONDITIONS),
        description=f"What hampers the node, whether or not it is ready, or {Status.OK}. See prometheus/status.py.",
    ),
    RecordingRule(
        name=STATUS,
        labels=("cluster", "node"),
        expr=f"""
{ABSENCE} < {Status.OK}
or
{_first_match(_NODE, dict(sorted(_UNREADY_CONDITIONS.items())))}
or
{IMPAIRMENT}""",
        description=f"The node's most fundamental problem, or {Status.OK} if it has none. See prometheus/status.py.",
    ),
)

NODE_RULES: Final = (
    RecordingRule(
        name=READY,
        labels=("cluster", "node"),
        expr=f"{STATUS} == bool {IMPAIRMENT}",
        description="1 if the node is known to be ready, so that its status is at worst an impairment, otherwise 0.",
    ),
    RecordingRule(
        name=NODE_UP,
        labels=("cluster", "node"),
        expr=f"{STATUS} > bool {Status.ISOLATED}",
        description="1 if the node runs, takes part in the cluster and is not isolated, otherwise 0.",
    ),
    RecordingRule(
        name=LAG,
        labels=("cluster", "node"),
        expr="""
clamp_min(
  max by (cluster) (paxos_decided_slot) - on (cluster) group_right () max by (cluster, node) (paxos_applied_slot),
  0
)""",
        description="Slots decided by the most advanced node but not yet applied by this node.",
    ),
    RecordingRule(
        name=FSYNC_P99,
        labels=("cluster", "node"),
        expr=_p99("paxos_wal_fsync_duration_seconds", "cluster, node"),
        description="99th percentile of group commit duration over the last minute.",
    ),
    RecordingRule(
        name=REACTOR_P99,
        labels=("cluster", "node"),
        expr=_p99("paxos_reactor_lag_seconds", "cluster, node"),
        description="99th percentile of reactor lag over the last minute.",
    ),
)

CLUSTER_RULES: Final = (
    RecordingRule(
        name=NODES_UP,
        labels=("cluster",),
        expr=f"sum by (cluster) ({NODE_UP})",
        description="Number of nodes that are up.",
    ),
    RecordingRule(
        name=LEADER,
        labels=("cluster",),
        expr=f"""
max by (cluster) (
  paxos_known_leader_id and on (cluster, node)
  {_LEADER_ROUNDS}
  == on (cluster) group_left ()
  max by (cluster) {_LEADER_ROUNDS}
)
or
max by (cluster) (paxos_known_leader_id >= 0 and on (cluster) {STATUS} == {Status.NOT_SCRAPED})
or
max by (cluster) (up{{job="{JOB}"}}) * 0 - 1""",
        description=(
            "ID of the node that claims leadership in the highest round, or -1 if there is none. While a running node "
            "is not scraped, the others' word counts."
        ),
    ),
    RecordingRule(
        name=WRITE_REFUSAL,
        labels=("cluster",),
        expr=_first_match("cluster", _REFUSAL_CONDITIONS),
        description=f"Why the cluster cannot accept writes even with a quorum, or {Status.OK} if it can.",
    ),
    # That no node is ready is only a symptom. The nodes' own problems say why. Lost links are a symptom too if they
    # have timed out. Calling that a partition would send the operator to the firewall instead of to the bottleneck.
    RecordingRule(
        name=CAUSE,
        labels=("cluster",),
        expr=f"""
{WRITE_REFUSAL} < {Status.NONE_READY} and {_HAS_QUORUM}
or
{_first_match("cluster", {Status.LINK_SLOW: TIMED_OUT_LINKS})}
and ({_NODE_CAUSE} == {Status.ISOLATED} or {_NODE_CAUSE} == {Status.LINK_DOWN})
or
{_NODE_CAUSE} < {Status.OK}
or
{_first_match("cluster", _OTHER_CAUSES)}""",
        description=f"The cluster's most fundamental problem, or {Status.OK} if it has none. See prometheus/status.py.",
    ),
    RecordingRule(
        name=HEALTH,
        labels=("cluster",),
        expr=_first_match("cluster", _HEALTH_CONDITIONS),
        description="2: healthy; 1: degraded; 0.5: writes are refused or stalled; 0: down (no leader or no quorum).",
    ),
    RecordingRule(
        name=HEALTH_SINCE,
        labels=("cluster",),
        expr=_last_change_time(HEALTH),
        description="Time of the last change in cluster health.",
    ),
    RecordingRule(
        name=LEADER_SINCE,
        labels=("cluster",),
        expr=_last_change_time(LEADER),
        description="Time at which the leader last changed or was lost.",
    ),
    RecordingRule(
        name=BACKUP_TIME,
        labels=("cluster", "node"),
        expr=_kept_while_down(BACKUP_TIME, _LAST_BACKUP),
        description="Time of the host's latest backup.",
    ),
    RecordingRule(
        name=BACKUP_DEADLINE,
        labels=("cluster", "node"),
        expr=_kept_while_down(
            BACKUP_DEADLINE, f"paxos_backup_due_timestamp_seconds + {_BACKUP_GRACE} or {_LAST_BACKUP} + {BACKUP_AGE_S}"
        ),
        description="Time after which the host's next backup is late.",
    ),
    RecordingRule(
        name=VERIFICATION_TIME,
        labels=("cluster", "node"),
        expr=_kept_while_down(VERIFICATION_TIME, f'paxos_backup_verified_timestamp_seconds{{job="{HOST_JOB}"}}'),
        description="Time of the host's latest successful test restore.",
    ),
    RecordingRule(
        name=DECIDED,
        labels=("cluster",),
        expr="max by (cluster) (paxos_decided_slot)",
        description="Highest decided slot.",
    ),
    RecordingRule(
        name=PROPOSALS,
        labels=("cluster",),
        expr=f"sum by (cluster) (paxos_proposals_pending and on ({_NODE}) {STATUS} > {Status.DISK_STALLED})",
        description=(
            "Number of client commands awaiting a decision on nodes that can vote. Those of other nodes stay pending "
            "even if the cluster works."
        ),
    ),
    RecordingRule(
        name=LEADER_CHANGES,
        labels=("cluster",),
        expr="max by (cluster) (sum by (cluster, node) (round(increase(paxos_leader_changes_total[10m]))))",
        description="Highest number of leader changes seen by any node in the last ten minutes.",
    ),
    RecordingRule(
        name=LATENCY_P99,
        labels=("cluster",),
        expr=_p99("paxos_client_request_duration_seconds", "cluster"),
        description="99th percentile of server-side request latency over the last minute.",
    ),
)

RECORDING_RULES: Final = DIAGNOSIS_RULES + NODE_RULES + CLUSTER_RULES
