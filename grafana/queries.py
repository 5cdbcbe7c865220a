"""PromQL queries for the dashboards.

`$cluster` and `$node` are dashboard variables, and `$__rate_interval` spans at least four scrapes. Slot gauges are per
node and must never be summed. Missing data must never look healthy, so no query substitutes a good value for it.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, PHASES
from paxos_twisted.statemachine.state_machine import MetricSpec
from prometheus import hosts
from prometheus.alerts import ALERTS
from prometheus.recording import (
    BACKUP_TIME,
    CAUSE,
    DOWN,
    FSYNC_P99,
    HEALTH,
    HEALTH_SINCE,
    LAG,
    LATENCY_P99,
    LEADER,
    LEADER_CHANGES,
    LEADER_SINCE,
    LINK_DELAY,
    REACTOR_P99,
    STATUS,
)
from prometheus.rules import SEVERITIES, compact
from prometheus.status import Status
from prometheus.thresholds import ETCD_SHORT_CALLS, FSYNC_S, HOST_JOB, JOB

CLUSTER: Final = 'cluster="$cluster"'
NODES: Final = 'cluster="$cluster", node=~"$node"'
RATE: Final = "$__rate_interval"
NODE_LEGEND: Final = "node {{node}}"
NO_DATA: Final = "no data"

_IF_ANY_SCRAPED: Final = f'and on () up{{{CLUSTER}, job="{JOB}"}} == 1'
"""A filter for values that outlive the nodes, such as a rate over minutes."""
_IF_SCRAPED: Final = f'and on (node) up{{{NODES}, job="{JOB}"}} == 1'
"""The same filter for each node."""
_AVAILABLE: Final = f"max({HEALTH}{{{CLUSTER}}} > {DOWN})"
"""Evidence that the rules are evaluated and the cluster serves. Without it, a lack of failures means nothing.

A dead cluster reports no errors, so a panel that only counted them would be green. Requiring evidence means that one
failed scrape can blank a panel briefly, which is the lesser harm.
"""


class Query(msgspec.Struct, frozen=True):
    """A PromQL expression with its legend and display options."""

    expr: str
    legend: str
    is_instant: bool = False
    """Whether to evaluate the expression only at the end of the time range."""
    empty_when: str = ""
    """The condition under which an empty result is expected. Tests require data from all other queries."""
    is_table: bool = False
    """Whether to format the result as a table with one column per label."""


def instant(expr: str, legend: str, empty_when: str = "") -> Query:
    """Build an instant query."""
    return Query(expr, legend, is_instant=True, empty_when=empty_when)


def table_query(expr: str, empty_when: str = "") -> Query:
    """Build an instant query in table format."""
    return Query(compact(expr), "{{node}}", is_instant=True, empty_when=empty_when, is_table=True)


def interval_minimum(selector: str, legend: str, by: str = "cluster") -> Query:
    """Build a query for the minimum in each step, so that brief outages stay visible in long ranges."""
    return Query(f"min by ({by}) (min_over_time({selector}[$__interval]) or {selector})", legend)


def rate(counter: str, by: str, legend: str, *, matchers: str = "", hide_zero: bool = False) -> Query:
    """Build a query for a counter's per-second rate, summed by the given labels."""
    selector = ", ".join(filter(None, (NODES, matchers)))
    return Query(f"sum by ({by}) (rate({counter}{{{selector}}}[{RATE}]))" + (" > 0" if hide_zero else ""), legend)


def quantile(fraction: float, histogram: str, by: str, legend: str, matchers: str = NODES) -> Query:
    """Build a query for a histogram quantile over the rate interval."""
    labels = f"{by}, le" if by else "le"
    return Query(
        f"histogram_quantile({fraction:g}, sum by ({labels}) (rate({histogram}_bucket{{{matchers}}}[{RATE}])))", legend
    )


def gauge(metric: str, legend: str = NODE_LEGEND) -> Query:
    """Build a query for a gauge on each selected node."""
    return Query(f"max by (node) ({metric}{{{NODES}}})", legend)


def event_count(counter: str, by: str, legend: str) -> Query:
    """Build a query for a counter's increase over the rate interval, rounded to an integer."""
    return Query(f"sum by ({by}) (round(increase({counter}{{{NODES}}}[{RATE}])))", legend)


def error_total(counter: str, legend: str) -> Query:
    """Build a query for a counter's sum, which is zero only if every selected node says so."""
    total = f"sum({counter}{{{NODES}}})"
    return instant(f'{total} > 0 or ({total} unless on () up{{{NODES}, job="{JOB}"}} == 0)', legend)


def or_message(query: Query, label: str, text: str, condition: str = "vector(1)") -> Query:
    """Give an empty table one row with `text` in the column `label`, if `condition` has a result.

    Grafana's own text for an empty panel is unconditional, and does not appear in a table of several queries.
    """
    row = f'label_replace({condition} * NaN, "{label}", "{text}", "", "")'
    return msgspec.structs.replace(query, expr=f"{query.expr} or on () {row}")


def rank_alerts(expr: str) -> str:
    """Label alerts with a `rank` that sorts causes first, and then by severity."""
    for rank, severity in enumerate(SEVERITIES, 1):
        expr = f'label_replace({expr}, "rank", "{rank}", "severity", "{severity}")'
    causes = "|".join(alert.name for alert in ALERTS if alert.is_cause)
    return f'label_replace({expr}, "rank", "0", "alertname", "{causes}")'


# Current status

HEALTH_NOW: Final = instant(f"{HEALTH}{{{CLUSTER}}}", "health")
HEALTH_OVER_TIME: Final = interval_minimum(f"{HEALTH}{{{CLUSTER}}}", "health")
HEALTH_SINCE_NOW: Final = instant(f"{HEALTH_SINCE}{{{CLUSTER}}} * 1000", "since")
LEADER_NOW: Final = instant(f"{LEADER}{{{CLUSTER}}} {_IF_ANY_SCRAPED}", "leader")
LEADER_SINCE_NOW: Final = instant(f"{LEADER_SINCE}{{{CLUSTER}}} * 1000 {_IF_ANY_SCRAPED}", "since")
CAUSE_NOW: Final = instant(f"{CAUSE}{{{CLUSTER}}}", "cause")
NODES_DOWN: Final = instant(f"sum({STATUS}{{{CLUSTER}}} <= bool {Status.UNREACHABLE})", "down")
NODES_ISOLATED: Final = instant(f"sum({STATUS}{{{CLUSTER}}} == bool {Status.ISOLATED}) {_IF_ANY_SCRAPED}", "isolated")
STATUS_OVER_TIME: Final = interval_minimum(f"{STATUS}{{{NODES}}}", NODE_LEGEND, "node")
ALERTS_FIRING: Final = instant(f'count(ALERTS{{{CLUSTER}, alertstate="firing"}}) or 0 * {_AVAILABLE}', "alerts")
ALERTS_SINCE: Final = or_message(
    table_query(
        rank_alerts(
            f"max by (alertname, node, peer, severity) (ALERTS_FOR_STATE{{{CLUSTER}}} and ignoring (alertstate) "
            f'ALERTS{{{CLUSTER}, alertstate="firing"}}) * 1000'
        ),
        empty_when="no alert is firing",
    ),
    "alertname",
    "no firing alerts",
    _AVAILABLE,
)
NO_BACKUP: Final = "no host reports a backup"
BACKUP_AGE: Final = instant(f"time() - max({BACKUP_TIME}{{{CLUSTER}}})", "age", empty_when=NO_BACKUP)
CERTIFICATE_VALIDITY: Final = instant(
    f"min(paxos_certificate_expiry_timestamp_seconds{{{CLUSTER}}} > 0) - time()", "validity", empty_when="TLS is off"
)
CHANGES_NOW: Final = instant(f"{LEADER_CHANGES}{{{CLUSTER}}} {_IF_ANY_SCRAPED}", "changes")
KNOWN_LEADER: Final = gauge("paxos_known_leader_id")

# Clients

REQUESTS_BY_OUTCOME: Final = rate("paxos_client_requests_total", "outcome", "{{outcome}}", hide_zero=True)
REQUESTS_BY_OP: Final = rate("paxos_client_requests_total", "op", "{{op}}", hide_zero=True)
REQUESTS_BY_NODE: Final = rate("paxos_client_requests_total", "node", NODE_LEGEND)
SERVED: Final = 'outcome=~"ok|rejected|duplicate"'
"""The outcomes that count as completed, including application rejections such as insufficient funds."""
REQUESTS_UNSERVED: Final = rate(
    "paxos_client_requests_total", "outcome", "{{outcome}}", matchers='outcome!~"ok|rejected|duplicate"'
)
THROUGHPUT_NOW: Final = instant(f"sum(rate(paxos_client_requests_total{{{CLUSTER}, {SERVED}}}[{RATE}]))", "throughput")
SUCCESS_RATIO: Final = instant(
    f"sum(increase(paxos_client_requests_total{{{CLUSTER}, {SERVED}}}[5m])) / "
    f"sum(increase(paxos_client_requests_total{{{CLUSTER}}}[5m])) and on () {_AVAILABLE}",
    "success rate",
)
LATENCY: Final = tuple(
    quantile(fraction, "paxos_client_request_duration_seconds", "", f"p{fraction * 100:g}")
    for fraction in (0.5, 0.9, 0.99)
)
LATENCY_P99_NOW: Final = instant(f"{LATENCY_P99}{{{CLUSTER}}} and on () {_AVAILABLE}", "p99")
LATENCY_BY_OP: Final = quantile(0.99, "paxos_client_request_duration_seconds", "op", "{{op}}")
LATENCY_BUCKETS: Final = Query(
    f"sum by (le) (increase(paxos_client_request_duration_seconds_bucket{{{NODES}}}[{RATE}]))", "{{le}}"
)
REDIRECTS: Final = rate("paxos_client_redirects_total", "when", "on {{when}}")
FORWARDED: Final = rate("paxos_forwarded_requests_total", "outcome", "forwarded, {{outcome}}")
CONNECTIONS: Final = gauge("paxos_client_connections")
REJECTED: Final = rate("paxos_connections_rejected_total", "reason", "{{reason}}")
PENDING_PROPOSALS: Final = gauge("paxos_proposals_pending")
SESSIONS: Final = gauge("paxos_sessions")

# Client-side metrics

BENCH_RTT: Final = tuple(
    quantile(fraction, "bankclient_request_duration_seconds", "", f"p{fraction * 100:g}", matchers=CLUSTER)
    for fraction in (0.5, 0.9, 0.99)
)
BENCH_OUTCOMES: Final = Query(
    f"sum by (outcome) (rate(bankclient_requests_total{{{CLUSTER}}}[{RATE}])) > 0", "{{outcome}}"
)
BENCH_WAITING: Final = (
    Query(f"max(bankclient_waiting_seconds{{{CLUSTER}}}) > 0", "current wait"),
    Query(f"max(bankclient_longest_gap_seconds{{{CLUSTER}}}) > 0", "max gap so far"),
)
BENCH_LONGEST_WAIT: Final = instant(
    f"max(max_over_time(bankclient_longest_gap_seconds{{{CLUSTER}}}[$__range])) > 0", "longest wait"
)
BENCH_RECONNECTS: Final = Query(
    f"sum by (cause) (round(increase(bankclient_reconnects_total{{{CLUSTER}}}[{RATE}])))", "{{cause}}"
)

# Replicated log

COMMIT_LATENCY: Final = quantile(0.99, "paxos_commit_duration_seconds", "node", NODE_LEGEND)
APPLY_LATENCY: Final = quantile(0.99, "paxos_apply_duration_seconds", "node", NODE_LEGEND)
BUFFERED: Final = gauge("paxos_buffered_decisions")
MISMATCHES: Final = error_total("paxos_state_hash_mismatches_total", "mismatches")
APPLIED: Final = rate("paxos_slots_decided_total", "node", NODE_LEGEND)
REPLICA_LAG: Final = Query(f"{LAG}{{{NODES}}}", NODE_LEGEND)
RETAINED_SLOTS: Final = Query(
    f"max by (node) (paxos_applied_slot{{{NODES}}}) - max by (node) (paxos_log_first_slot{{{NODES}}})", NODE_LEGEND
)
SINCE_SNAPSHOT: Final = Query(
    f"max by (node) (paxos_applied_slot{{{NODES}}}) - max by (node) (paxos_snapshot_slot{{{NODES}}})", NODE_LEGEND
)

# Failover tests. They publish the figures of their report; see `paxos_twisted_lab.machines.metrics`.

NO_TEST: Final = "no data from a failover test"
_SCENARIO: Final = "run, number, scenario"


def _result(name: str, matchers: str = CLUSTER) -> str:
    """Return an expression for a result of each scenario, which is exported only until the test ends."""
    return f"max by ({_SCENARIO}) (last_over_time(paxos_scenario_{name}{{{matchers}}}[$__range]))"


def _phase_matchers(phase: str) -> str:
    return f'{CLUSTER}, phase="{phase}"'


_ENDED: Final = f"({_result('end_timestamp_seconds')} >= time() - $__range_s)"
"""The end times of the scenarios that ended in the time range. A test also exports its earlier results."""


def _result_column(expr: str) -> Query:
    return table_query(f"{expr} and {_ENDED}", empty_when=NO_TEST)


SCENARIO_STATE: Final = Query(
    f"max by (number, scenario) (paxos_scenario_state{{{CLUSTER}}})", "{{scenario}}", empty_when=NO_TEST
)
SCENARIO_REGIONS: Final = Query(
    f"max by (scenario) (paxos_scenario_state{{{CLUSTER}}})", "{{scenario}}", empty_when=NO_TEST
)
SCENARIO_COLUMNS: Final = {
    "started": or_message(_result_column(f"{_result('start_timestamp_seconds')} * 1000"), "scenario", NO_TEST),
    "safety": _result_column(_result("safety_verdict")),
    "timing": _result_column(_result("timing_verdict")),
    "longest outage": _result_column(f"{_result('outage_seconds')} * 1000"),
    "limit": _result_column(f"{_result('outage_limit_seconds')} * 1000"),
    "leader changes": _result_column(_result("leader_changes")),
    "host CPU": _result_column(_result("host_cpu_ratio")),
}
SCENARIO_PHASE_COLUMNS: Final = {
    "longest outage": or_message(
        _result_column(f"{_result('outage_seconds')} * 1000 and {_result('phase_seconds')}"), "scenario", NO_DATA
    ),
    **{
        PHASE_LABELS[phase]: _result_column(f"{_result('phase_seconds', _phase_matchers(phase))} * 1000")
        for phase in PHASES
    },
}

# Failover

LEADER_PHASES: Final = ("detect", "elect", "phase1", "fill", "first_commit")
"""The phases that a new leader times itself. They are consecutive, but exclude the clients' timeouts."""

_LEADER_ONLY: Final = f"and on (cluster, node) paxos_is_leader{{{CLUSTER}}} == 1"
_PHASE1_START: Final = f"max(paxos_failover_phase_start_timestamp_seconds{{{_phase_matchers('phase1')}}})"
_LAST_SCENARIO: Final = f"(topk(1, {_ENDED} and {_result('phase_seconds')}) >= scalar({_PHASE1_START} or vector(0)))"
"""The latest scenario with a failover, unless there has been another election since."""


def phase_duration(phase: str) -> Query:
    """Build a query for a phase of the last failover in ms, from its scenario or else from the leader."""
    matchers = _phase_matchers(phase)
    reported = f"max({_result('phase_seconds', matchers)} and {_LAST_SCENARIO})"
    if phase not in LEADER_PHASES:
        return instant(f"{reported} * 1000", PHASE_LABELS[phase], empty_when=NO_TEST)
    timed = f"max(paxos_failover_phase_seconds{{{matchers}}} {_LEADER_ONLY})"
    return instant(f"({reported} or {timed}) * 1000", PHASE_LABELS[phase])


PHASES_NOW: Final = tuple(phase_duration(phase) for phase in PHASES)
PHASES_TOTAL: Final = instant(
    compact(f"""1000 * (
      label_replace(
        {_result("outage_seconds")} and {_LAST_SCENARIO},
        "source", "longest outage in $1", "scenario", "(.+)"
      )
      or on ()
      label_replace(
        sum by (node) (paxos_failover_phase_seconds{{{CLUSTER}}} {_LEADER_ONLY}),
        "source", "takeover by node $1", "node", "(.+)"
      )
    )"""),
    "{{source}}",
)
PHASES_OVER_TIME: Final = tuple(
    Query(f'max(paxos_failover_phase_seconds{{{NODES}, phase="{phase}"}} {_LEADER_ONLY})', PHASE_LABELS[phase])
    for phase in LEADER_PHASES
)
LAST_ELECTION: Final = instant(f"{_PHASE1_START} * 1000", "last phase 1")
PHASE_STARTS: Final = f"paxos_failover_phase_start_timestamp_seconds{{{CLUSTER}}} * 1000 > 0"
"""Phase start times in milliseconds, the unit that Grafana annotations require."""
EVENTS: Final = table_query(
    f"max by (node, phase) (paxos_failover_phase_start_timestamp_seconds{{{CLUSTER}}}) * 1000 > 0"
)
ELECTION_STARTS: Final = f'paxos_failover_phase_start_timestamp_seconds{{{CLUSTER}, phase="phase1"}} * 1000 > 0'
CLIENT_STARTS: Final = f"bankclient_failover_phase_start_timestamp_seconds{{{CLUSTER}}} * 1000 > 0"
CHANGES_BY_CAUSE: Final = event_count("paxos_leader_changes_total", "cause", "{{cause}}")

# Peers

LINKS: Final = interval_minimum(f"paxos_peer_up{{{NODES}}}", "{{node}} to {{peer}}", "node, peer")
PEER_RTT: Final = quantile(0.99, "paxos_peer_rtt_seconds", "node, peer", "{{node}} to {{peer}}")
LINK_ROUND_TRIP: Final = Query(f"{LINK_DELAY}{{{NODES}}}", "{{node}} to {{peer}}")
LINK_QUEUES: Final = Query(f"max by (node, peer) (paxos_peer_queued_bytes{{{NODES}}})", "{{node}} to {{peer}}")
RETRANSMISSIONS: Final = rate(
    "paxos_peer_retransmitted_bytes_total", "node, peer, layer", "{{node}} to {{peer}}, {{layer}}"
)
BYTES: Final = rate("paxos_network_bytes_total", "node, direction", "node {{node}} {{direction}}")
MESSAGES: Final = rate("paxos_messages_sent_total", "type", "{{type}}", hide_zero=True)
DROPPED: Final = rate("paxos_messages_dropped_total", "reason", "{{reason}}")

# Node internals

REACTOR_LAG: Final = Query(f"{REACTOR_P99}{{{NODES}}} {_IF_SCRAPED}", NODE_LEGEND)
REACTOR_BUCKETS: Final = Query(f"sum by (le) (increase(paxos_reactor_lag_seconds_bucket{{{NODES}}}[{RATE}]))", "{{le}}")
HEARTBEATS: Final = quantile(0.99, "paxos_heartbeat_lateness_seconds", "node", NODE_LEGEND)
SNAPSHOTS: Final = Query(
    f"sum by (node) (increase(paxos_snapshot_duration_seconds_sum{{{NODES}}}[5m])) / "
    f"sum by (node) (increase(paxos_snapshot_duration_seconds_count{{{NODES}}}[5m]) > 0) {_IF_SCRAPED}",
    NODE_LEGEND,
    empty_when="no snapshot was taken in five minutes",
)
FSYNC: Final = Query(f"{FSYNC_P99}{{{NODES}}} {_IF_SCRAPED}", NODE_LEGEND)
FSYNC_PENDING: Final = Query(
    f"max by (node) (paxos_wal_write_wait_seconds{{{NODES}}} > {FSYNC_S:g})",
    f"{NODE_LEGEND}, still waiting",
    empty_when="no disk hangs",
)
"""A write that hangs never reaches the histogram, whose percentile stays low and then disappears."""
COMMITS: Final = rate("paxos_wal_fsync_duration_seconds_count", "node", NODE_LEGEND)
WRITE_QUEUE: Final = gauge("paxos_write_queue_bytes")
WAL_SIZE: Final = gauge("paxos_wal_size_bytes")
DISK_FREE: Final = gauge("paxos_disk_free_bytes")
WAL_ERRORS: Final = error_total("paxos_wal_errors_total", "errors")
CPU: Final = Query(f'rate(process_cpu_seconds_total{{{NODES}, job="{JOB}"}}[{RATE}])', NODE_LEGEND)
MEMORY: Final = Query(f'process_resident_memory_bytes{{{NODES}, job="{JOB}"}}', NODE_LEGEND)
OPEN_FILES: Final = Query(f'process_open_fds{{{NODES}, job="{JOB}"}}', NODE_LEGEND)
GC_RATE: Final = Query(
    f'sum by (node) (rate(python_gc_collections_total{{{NODES}, job="{JOB}"}}[{RATE}]))', NODE_LEGEND
)

NODE_COLUMNS: Final[Sequence[tuple[str, str, Query]]] = (
    ("status", "name", or_message(table_query(f"max by (node) ({STATUS}{{{NODES}}})"), "node", NO_DATA)),
    ("role", "name", table_query(f"max by (node) (paxos_is_leader{{{NODES}}})")),
    ("leader ID", "none", table_query(f"max by (node) (paxos_known_leader_id{{{NODES}}})")),
    ("applied slot", "none", table_query(f"max by (node) (paxos_applied_slot{{{NODES}}})")),
    ("lag (slots)", "none", table_query(f"max by (node) ({LAG}{{{NODES}}})")),
    ("clients", "none", table_query(f"max by (node) (paxos_client_connections{{{NODES}}})")),
    ("free space", "bytes", table_query(f"max by (node) (paxos_disk_free_bytes{{{NODES}}})")),
    (
        "started",
        "dateTimeFromNow",
        table_query(f'max by (node) (process_start_time_seconds{{{NODES}, job="{JOB}"}}) * 1000'),
    ),
)
"""The (title, unit, query) of each column in the node table."""

STATUS_COLUMNS: Final = tuple(column for column in NODE_COLUMNS if column[0] in ("status", "role", "free space"))
"""The columns of the short node table."""

# Hosts

NO_EXPORTER: Final = "no data from node-exporter"
_HOSTS: Final = f'{NODES}, job="{HOST_JOB}"'

HOST_CPU: Final = Query(hosts.cpu_share(_HOSTS), NODE_LEGEND, empty_when=NO_EXPORTER)
HOST_PRESSURE: Final = tuple(
    Query(f"max({hosts.pressure_share(resource, _HOSTS)})", resource, empty_when=NO_EXPORTER)
    for resource in hosts.PRESSURE_RESOURCES
)
HOST_DISK_LATENCY: Final = Query(hosts.write_latency(_HOSTS), NODE_LEGEND, empty_when=NO_EXPORTER)

# Engine comparison. These queries cover all monitored clusters.

_ENGINE: Final = "* on (cluster, node) group_left (engine) paxos_node_info"
_ENGINE_LEGEND: Final = "{{engine}} ({{cluster}})"
_OTHER_ENGINE: Final = "no cluster runs this engine"
_THROUGHPUT: Final = f"sum by (cluster, engine) (rate(paxos_client_requests_total{{{SERVED}}}[{RATE}]) {_ENGINE})"


def engine_quantile(fraction: float, histogram: str) -> Query:
    """Build a query for a histogram quantile by cluster and engine."""
    rates = f"sum by (cluster, engine, le) (rate({histogram}_bucket[{RATE}]) {_ENGINE})"
    return Query(f"histogram_quantile({fraction:g}, {rates})", _ENGINE_LEGEND)


def cost_per_request(counter: str, matchers: str = "") -> Query:
    """Build a query for a counter's cluster-wide increase per completed request."""
    total = f"sum by (cluster, engine) (rate({counter}{matchers}[{RATE}]) {_ENGINE})"
    return Query(f"{total} / ({_THROUGHPUT} >= 3)", _ENGINE_LEGEND)  # At lower request rates, heartbeats dominate.


ENGINE_THROUGHPUT: Final = Query(_THROUGHPUT, _ENGINE_LEGEND)
ENGINE_P50: Final = engine_quantile(0.5, "paxos_client_request_duration_seconds")
ENGINE_P99: Final = engine_quantile(0.99, "paxos_client_request_duration_seconds")
ENGINE_COMMIT_P99: Final = engine_quantile(0.99, "paxos_commit_duration_seconds")
ENGINE_MESSAGES: Final = cost_per_request("paxos_messages_sent_total")
ENGINE_BYTES: Final = cost_per_request("paxos_network_bytes_total", '{direction="sent"}')
ENGINE_CPU: Final = cost_per_request("process_cpu_seconds_total", f'{{job="{JOB}"}}')
ENGINE_FSYNCS: Final = cost_per_request("paxos_wal_fsync_duration_seconds_count")
ENGINE_LOAD_SKEW: Final = Query(
    f"max by (cluster, engine) (sum by (cluster, node, engine) (rate(paxos_client_requests_total[{RATE}]) {_ENGINE})) "
    f"/ (sum by (cluster, engine) (rate(paxos_client_requests_total[{RATE}]) {_ENGINE}) > 0)",
    _ENGINE_LEGEND,
)


def engine_query(expr: str, legend: str) -> Query:
    """Build a query that returns data for only one engine."""
    return Query(expr, legend, empty_when=_OTHER_ENGINE)


EPAXOS_COMMITS: Final = engine_query(f"sum by (path) (rate(paxos_epaxos_commits_total{{{NODES}}}[{RATE}]))", "{{path}}")
EPAXOS_FAST: Final = engine_query(
    f'sum(rate(paxos_epaxos_commits_total{{{NODES}, path="fast"}}[{RATE}])) '
    f"/ (sum(rate(paxos_epaxos_commits_total{{{NODES}}}[{RATE}])) > 0)",
    "fast",
)
EPAXOS_BATCHES: Final = engine_query(
    f'sum(rate(paxos_slots_decided_total{{{NODES}, kind="command"}}[{RATE}])) '
    f"/ (sum(rate(paxos_epaxos_instances_executed_total{{{NODES}}}[{RATE}])) > 0)",
    "commands",
)
EPAXOS_GRAPH: Final = engine_query(f"max by (state) (paxos_epaxos_instances{{{NODES}}})", "{{state}}")
EPAXOS_COMPONENTS: Final = engine_query(
    f"histogram_quantile(0.99, sum by (le) (rate(paxos_epaxos_component_size_bucket{{{NODES}}}[{RATE}])))", "p99"
)
EPAXOS_LAG: Final = engine_query(
    f"histogram_quantile(0.99, sum by (node, le) (rate(paxos_epaxos_execution_lag_seconds_bucket{{{NODES}}}[{RATE}])))",
    NODE_LEGEND,
)
EPAXOS_RECOVERIES: Final = (
    engine_query(f"sum(rate(paxos_epaxos_recoveries_total{{{NODES}}}[{RATE}]))", "recoveries"),
    engine_query(f"sum(rate(paxos_epaxos_thrifty_fallbacks_total{{{NODES}}}[{RATE}]))", "thrifty fallbacks"),
    engine_query(f"sum(rate(paxos_epaxos_reproposals_total{{{NODES}}}[{RATE}]))", "reproposals"),
)
VIEW_NUMBER: Final = engine_query(f"max by (node) (paxos_view_number{{{NODES}}})", NODE_LEGEND)
VIEW_BACKUPS: Final = engine_query(f"max(paxos_view_backups{{{CLUSTER}}})", "backups")
REPLICATION_LAG: Final = engine_query(f"max by (peer) (paxos_replication_lag_slots{{{CLUSTER}}})", "backup {{peer}}")

# Applications

OTHER_APPLICATION: Final = "the cluster runs another application"


def application_query(metric: MetricSpec) -> Query:
    """Build the query for an application metric: a counter's rate, a timestamp or a gauge's value."""
    name, reason = metric.name, OTHER_APPLICATION
    if name.endswith("_timestamp_seconds"):
        return instant(f"max({name}{{{CLUSTER}}} > 0) * 1000", "timestamp", empty_when=reason)
    is_counter, label = name.endswith("_total"), metric.label or "node"
    value = f"rate({name}{{{NODES}}}[{RATE}])" if is_counter else f"{name}{{{NODES}}}"
    return Query(f"max by ({label}) ({value})", f"{{{{{label}}}}}" if metric.label else NODE_LEGEND, empty_when=reason)


APPLICATION_QUERIES: Final = tuple(
    application_query(metric) for app in APPLICATIONS.values() for metric in app.state_machine().metrics
)
"""The application metric queries, listed so that tests can look up their `empty_when` conditions."""
SUBSCRIPTIONS: Final = gauge("paxos_subscriptions")
SUBSCRIPTION_EVENTS: Final = rate("paxos_subscription_events_total", "node", NODE_LEGEND)

STATE_QUOTA_USED: Final = Query(f"max(paxos_state_size_bytes{{{NODES}}} / paxos_state_quota_bytes{{{NODES}}})", "used")

# The etcd API


def etcd_query(query: Query) -> Query:
    """Mark a query as one that has data only for the etcd application."""
    return msgspec.structs.replace(query, empty_when=OTHER_APPLICATION)


_STREAMS: Final = f'{NODES}, grpc_type="bidi_stream"'

ETCD_CALLS: Final = etcd_query(rate("grpc_server_started_total", "grpc_method", "{{grpc_method}}", hide_zero=True))
ETCD_ERRORS: Final = etcd_query(
    rate("grpc_server_handled_total", "grpc_code", "{{grpc_code}}", matchers='grpc_code!~"OK|Canceled"')
)
ETCD_LATENCY: Final = etcd_query(
    Query(
        quantile(0.99, "grpc_server_handling_seconds", "grpc_method", "", f"{NODES}, {ETCD_SHORT_CALLS}").expr + " > 0",
        "{{grpc_method}}",
    )
)
ETCD_CONNECTIONS: Final = etcd_query(gauge("etcd_network_client_connections"))
ETCD_STREAMS: Final = etcd_query(
    Query(
        f"sum by (grpc_method) (grpc_server_started_total{{{_STREAMS}}}) - "
        f"sum by (grpc_method) (grpc_server_handled_total{{{_STREAMS}}})",
        "{{grpc_method}}",
    )
)
ETCD_TRAFFIC: Final = tuple(
    etcd_query(rate(f"etcd_network_client_grpc_{direction}_bytes_total", "cluster", direction))
    for direction in ("received", "sent")
)

# Scrapes

UP: Final = interval_minimum(f'up{{{NODES}, job="{JOB}"}}', NODE_LEGEND, "node")
SCRAPE_S: Final = Query(f'max by (node) (scrape_duration_seconds{{{NODES}, job="{JOB}"}}) {_IF_SCRAPED}', NODE_LEGEND)
