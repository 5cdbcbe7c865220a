"""Dashboard definitions. Widths and heights are in Grafana grid units."""

from typing import Final

from grafana import panels as p
from grafana.layout import DashboardSpec, Section, collapsed_section, panel_row, section
from grafana.panel_types import Panel
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.statemachine.optional import get_topics
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS

SCENARIO_TABLE_HEIGHT: Final = len(SCENARIOS) + 3
"""A table row is almost one grid unit high. The title and the header take the rest."""

SCRAPE_HEALTH: Final = section("Scrape health", panel_row(6, (12, p.SCRAPES), (12, p.SCRAPE_TIME)))
"""The last section of every dashboard."""

HOSTS: Final = section("Hosts", panel_row(7, (8, p.HOST_CPU), (8, p.HOST_PRESSURE), (8, p.HOST_DISK_LATENCY)))

OVERVIEW: Final = DashboardSpec(
    uid="paxos-overview",
    title="Paxos: Overview",
    description="Cluster health and its cause, leadership, client throughput and latency, and per-node status.",
    sections=(
        section(
            "Current status",
            panel_row(3, (6, p.HEALTH), (9, p.CAUSE), (6, p.HEALTH_SINCE), (3, p.ALERTS)),
            panel_row(
                3,
                (3, p.NODES_DOWN),
                (3, p.NODES_ISOLATED),
                (3, p.LEADER),
                (6, p.LEADER_SINCE),
                (5, p.THROUGHPUT_NOW),
                (4, p.LATENCY_NOW),
            ),
            panel_row(3, (15, p.HEALTH_OVER_TIME), (4, p.BACKUP_AGE), (5, p.CERTIFICATE_VALIDITY)),
            panel_row(9, (11, p.NODE_STATUS), (13, p.ALERTS_FIRING)),
            panel_row(5, (12, p.LINK_ROUND_TRIP), (12, p.FSYNC)),
        ),
        section("Throughput and latency", panel_row(8, (12, p.REPLIES), (12, p.LATENCY))),
        section(
            "Node status",
            panel_row(6, (12, p.STATUS_OVER_TIME), (12, p.KNOWN_LEADER)),
            panel_row(7, (24, p.NODES)),
            panel_row(8, (12, p.APPLIED), (12, p.REPLICA_LAG)),
        ),
        HOSTS,
        SCRAPE_HEALTH,
    ),
)

FAILOVER: Final = DashboardSpec(
    uid="paxos-failover",
    title="Paxos: Failover",
    description=(
        "Failover phases, leadership changes and client impact. Each scenario of a failover test is a shaded region, "
        "and has the same figures as in its report."
    ),
    all_phases=True,
    client_phases=True,
    sections=(
        section(
            "Last failover",
            panel_row(4, (6, p.LEADER), (6, p.LAST_ELECTION), (6, p.FAILOVER_DURATION), (6, p.CHANGES_NOW)),
            panel_row(9, (10, p.PHASES), (14, p.EVENTS)),
        ),
        section(
            "Timeline",
            panel_row(10, (24, p.SCENARIO_TIMELINE)),
            panel_row(5, (24, p.KNOWN_LEADER)),
            panel_row(7, (24, p.BENCH_WAITING)),
            panel_row(7, (24, p.REQUESTS_BY_NODE)),
            panel_row(11, (24, p.LINKS)),
            label_width=190,
        ),
        collapsed_section(
            "Failover test results",
            panel_row(SCENARIO_TABLE_HEIGHT, (24, p.SCENARIOS)),
            panel_row(SCENARIO_TABLE_HEIGHT, (24, p.SCENARIO_PHASES)),
        ),
        HOSTS,
        collapsed_section(
            "Election and catch-up",
            panel_row(8, (12, p.CHANGES_BY_CAUSE), (12, p.PHASES_OVER_TIME)),
            panel_row(8, (12, p.REQUESTS_UNSERVED), (12, p.REPLICA_LAG)),
        ),
        SCRAPE_HEALTH,
    ),
)

NODE: Final = DashboardSpec(
    uid="paxos-node",
    title="Paxos: Node internals",
    description="CPU, memory, disk and network usage per node. Use the Node filter to select or compare nodes.",
    sections=(
        section("Node status", panel_row(7, (24, p.NODES)), panel_row(3, (12, p.WAL_ERRORS), (12, p.MISMATCHES))),
        section(
            "Resource usage",
            panel_row(8, (8, p.CPU), (8, p.REACTOR_LAG), (8, p.FSYNC)),
            panel_row(8, (8, p.MEMORY), (8, p.PENDING_PROPOSALS), (8, p.DISK_FREE)),
        ),
        HOSTS,
        collapsed_section(
            "Command pipeline", panel_row(8, (8, p.COMMIT_LATENCY), (8, p.APPLY_LATENCY), (8, p.BUFFERED))
        ),
        collapsed_section("Event loop", panel_row(8, (12, p.REACTOR_HEATMAP), (12, p.HEARTBEATS))),
        collapsed_section(
            "Storage",
            panel_row(8, (8, p.COMMITS), (8, p.WRITE_QUEUE), (8, p.WAL_SIZE)),
            panel_row(8, (8, p.SINCE_SNAPSHOT), (8, p.SNAPSHOTS), (8, p.RETAINED_SLOTS)),
        ),
        collapsed_section(
            "Peer network",
            panel_row(8, (8, p.PEER_RTT), (8, p.TRAFFIC), (8, p.MESSAGES)),
            panel_row(8, (12, p.LINK_QUEUES), (12, p.RETRANSMISSIONS)),
            panel_row(8, (12, p.DROPPED), (12, p.REJECTED)),
        ),
        collapsed_section("Python runtime", panel_row(8, (12, p.GC_RATE), (12, p.OPEN_FILES))),
        SCRAPE_HEALTH,
    ),
)

CLIENTS: Final = DashboardSpec(
    uid="paxos-clients",
    title="Paxos: Clients and benchmarks",
    description=(
        "Request rates, outcomes and latency, as measured by the nodes and by benchmarks run with --metrics-port."
    ),
    client_phases=True,
    sections=(
        section(
            "Current status",
            panel_row(3, (6, p.THROUGHPUT_NOW), (6, p.SUCCESS_RATIO), (6, p.LATENCY_NOW), (6, p.BENCH_LONGEST_WAIT)),
        ),
        section(
            "Benchmark clients",
            panel_row(8, (8, p.BENCH_RTT), (8, p.BENCH_WAITING), (8, p.BENCH_RECONNECTS)),
        ),
        section(
            "Outcomes and latency",
            panel_row(9, (8, p.REPLIES), (8, p.LATENCY), (8, p.BENCH_OUTCOMES)),
            panel_row(9, (12, p.LATENCY_HEATMAP), (12, p.LATENCY_BY_OP)),
        ),
        section(
            "Request distribution",
            panel_row(8, (8, p.REQUESTS_BY_OP), (8, p.REQUESTS_BY_NODE), (8, p.REQUESTS_UNSERVED)),
        ),
        collapsed_section(
            "Node load",
            panel_row(8, (12, p.CONNECTIONS), (12, p.REDIRECTS)),
            panel_row(8, (12, p.PENDING_PROPOSALS), (12, p.SESSIONS)),
        ),
        SCRAPE_HEALTH,
    ),
)

ENGINES: Final = DashboardSpec(
    uid="paxos-engines",
    title="Paxos: Engine comparison",
    description=(
        "Performance and resource usage of all monitored clusters, followed by engine-specific metrics. To "
        "compare engines, run one cluster per engine under the same load."
    ),
    sections=(
        section("Throughput and latency", panel_row(8, (8, p.ENGINE_THROUGHPUT), (8, p.ENGINE_P50), (8, p.ENGINE_P99))),
        section(
            "Cost per request",
            panel_row(8, (8, p.ENGINE_CPU), (8, p.ENGINE_MESSAGES), (8, p.ENGINE_BYTES)),
            panel_row(8, (8, p.ENGINE_COMMIT_P99), (8, p.ENGINE_FSYNCS), (8, p.ENGINE_LOAD_SKEW)),
        ),
        collapsed_section(
            "EPaxos (selected cluster)",
            panel_row(8, (8, p.EPAXOS_COMMITS), (8, p.EPAXOS_FAST), (8, p.EPAXOS_RECOVERIES)),
            panel_row(8, (6, p.EPAXOS_BATCHES), (6, p.EPAXOS_LAG), (6, p.EPAXOS_GRAPH), (6, p.EPAXOS_COMPONENTS)),
        ),
        collapsed_section(
            "Primary-backup (selected cluster)",
            panel_row(8, (8, p.VIEW_NUMBER), (8, p.VIEW_BACKUPS), (8, p.REPLICATION_LAG)),
        ),
        SCRAPE_HEALTH,
    ),
)


def grid_section(title: str, panels: list[Panel]) -> Section:
    """Arrange panels in rows of three."""
    rows = [panels[start : start + 3] for start in range(0, len(panels), 3)]
    return section(title, *(panel_row(8, *((24 // len(row), panel) for panel in row)) for row in rows))


def application_dashboard(application: StateMachine) -> DashboardSpec:
    """Build a dashboard from an application's metrics and the standard request panels."""
    name = application.name
    metric_panels = [p.application_metric_panel(name, metric) for metric in application.metrics]
    subscriptions = section(
        "Subscriptions", panel_row(8, (8, p.SUBSCRIPTIONS), (8, p.SUBSCRIPTION_EVENTS), (8, p.CONNECTIONS))
    )
    return DashboardSpec(
        uid=f"paxos-{name}",
        title=f"Paxos: {name.capitalize()}",
        description="Application requests and state, and the effect of failovers on both.",
        sections=(
            section("Current status", panel_row(3, (8, p.HEALTH), (8, p.LEADER), (8, p.LATENCY_NOW))),
            section("Requests", panel_row(8, (12, p.REQUESTS_BY_OP), (12, p.LATENCY_BY_OP))),
            *([grid_section("Application state", metric_panels)] if metric_panels else []),
            *([subscriptions] if get_topics(application) is not None else []),
            section("Failovers", panel_row(7, (12, p.KNOWN_LEADER), (12, p.REQUESTS_UNSERVED))),
            SCRAPE_HEALTH,
        ),
    )


def etcd_dashboard(application: StateMachine) -> DashboardSpec:
    """Build the dashboard of the etcd application, whose clients use the etcd port or the native one."""
    store = [p.STATE_QUOTA_USED, *(p.application_metric_panel("etcd", metric) for metric in application.metrics)]
    return DashboardSpec(
        uid="paxos-etcd",
        title="Paxos: etcd API",
        description="Calls, streams, keys and leases of the etcd application, and the effect of failovers on them.",
        sections=(
            section("Current status", panel_row(3, (6, p.HEALTH), (6, p.LEADER), (6, p.THROUGHPUT_NOW), (6, p.ALERTS))),
            section(
                "Clients of the etcd port",
                panel_row(8, (8, p.ETCD_CALLS), (8, p.ETCD_LATENCY), (8, p.ETCD_ERRORS)),
                panel_row(8, (8, p.ETCD_CONNECTIONS), (8, p.ETCD_STREAMS), (8, p.ETCD_TRAFFIC)),
            ),
            section(
                "Requests on both ports, including the Python client",
                panel_row(8, (8, p.REQUESTS_BY_OP), (8, p.LATENCY_BY_OP), (8, p.CONNECTIONS)),
            ),
            grid_section("Store", store),
            section("Failovers", panel_row(7, (12, p.KNOWN_LEADER), (12, p.REPLICA_LAG))),
            SCRAPE_HEALTH,
        ),
    )


APPLICATION_DASHBOARDS: Final = tuple(
    etcd_dashboard(application) if application.name == "etcd" else application_dashboard(application)
    for application in (app.state_machine() for app in APPLICATIONS.values())
    if application.metrics
)

DASHBOARDS: Final = (OVERVIEW, FAILOVER, NODE, CLIENTS, ENGINES, *APPLICATION_DASHBOARDS)
