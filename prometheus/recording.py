"""Recording rules for shared expressions and for state that must persist between evaluations.

The `cluster` and `node` target labels identify a node; see prometheus_sd.py. Slot numbers and leader IDs are aggregated
with `max`, never summed.
"""

from typing import Final

from prometheus.rules import RecordingRule
from prometheus.thresholds import EVALUATION_INTERVAL_S, JOB

SEEN_BY_PEERS: Final = 'label_replace(max by (cluster, peer) (paxos_peer_up), "node", "$1", "peer", "(.+)")'
"""1 if any peer is connected to the node, otherwise 0. It includes nodes missing from service discovery."""

NODE_UP: Final = "node:paxos_up:min"
LAG: Final = "node:paxos_applied_slot:lag"
FSYNC_P99: Final = "node:paxos_wal_fsync_duration_seconds:p99_1m"
REACTOR_P99: Final = "node:paxos_reactor_lag_seconds:p99_1m"
MEMBERS: Final = "cluster:paxos_members:count"
NODES_UP: Final = "cluster:paxos_up:sum"
LEADER: Final = "cluster:paxos_known_leader_id:leader"
LEADER_SINCE: Final = "cluster:paxos_known_leader_id:changed_timestamp_seconds"
HEALTH: Final = "cluster:paxos_health:state"
HEALTH_SINCE: Final = "cluster:paxos_health:changed_timestamp_seconds"
DECIDED: Final = "cluster:paxos_decided_slot:max"
PROPOSALS: Final = "cluster:paxos_proposals_pending:sum"
LEADER_CHANGES: Final = "cluster:paxos_leader_changes:increase10m_max"
LATENCY_P99: Final = "cluster:paxos_client_request_duration_seconds:p99_1m"

DOWN, DEGRADED, HEALTHY = 0, 1, 2
"""Values of `HEALTH`: unavailable, available despite a node that is down or an alert, and free of both."""


def _last_change_time(series: str) -> str:
    """Return an expression for the time at which `series` last changed.

    The rule reads its own previous value, so it survives Prometheus downtime of up to five minutes. Initially it yields
    the time of the first sample.
    """
    return f"""
(timestamp({series}) and {series} != {series} offset {EVALUATION_INTERVAL_S}s)
or {series.rpartition(":")[0]}:changed_timestamp_seconds
or timestamp({series})"""


def _p99(histogram: str, labels: str) -> str:
    return f"histogram_quantile(0.99, sum by ({labels}, le) (rate({histogram}_bucket[1m])))"


_LEADER_ROUNDS: Final = "(paxos_round and on (cluster, node) paxos_is_leader == 1)"
"""The rounds of nodes that claim leadership. A paused leader briefly does so after being replaced."""

_PROBLEM_ALERTS: Final = 'ALERTS{alertname=~"Paxos.+", alertstate="firing", severity!="info"}'

NODE_RULES: Final = (
    RecordingRule(
        name=NODE_UP,
        labels=("cluster", "node"),
        expr=f"""
min by (cluster, node) (
  up{{job="{JOB}"}}
  or
  {SEEN_BY_PEERS}
)""",
        description="1 if the node can be scraped and a peer is connected to it, otherwise 0.",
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
        name=MEMBERS,
        labels=("cluster",),
        expr=f"""
(1 + max by (cluster) (count by (cluster, node) (paxos_peer_up)))
or
count by (cluster) (up{{job="{JOB}"}})""",
        description="Cluster size as reported by the nodes, or the number of targets if none is reachable.",
    ),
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
max by (cluster) (up{{job="{JOB}"}}) * 0 - 1""",
        description="ID of the node that claims leadership in the highest round, or -1 if there is none.",
    ),
    RecordingRule(
        name=HEALTH,
        labels=("cluster",),
        expr=f"""
({LEADER} >= bool 0)
* ({NODES_UP} > bool {MEMBERS} / 2)
* (1 + ({NODES_UP} >= bool {MEMBERS}) * (
  0 * count by (cluster) ({_PROBLEM_ALERTS})
  or
  {MEMBERS} > bool 0
))""",
        description="2: healthy; 1: degraded (a node is down or an alert is firing); 0: down (no leader or no quorum).",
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
        name=DECIDED,
        labels=("cluster",),
        expr="max by (cluster) (paxos_decided_slot)",
        description="Highest decided slot.",
    ),
    RecordingRule(
        name=PROPOSALS,
        labels=("cluster",),
        expr="sum by (cluster) (paxos_proposals_pending)",
        description="Number of client commands awaiting a decision.",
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

RECORDING_RULES: Final = NODE_RULES + CLUSTER_RULES
