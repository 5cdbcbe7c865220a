"""Firing and non-firing cases for every alert."""

from collections.abc import Callable, Sequence
from functools import partial
from operator import mul
from pathlib import Path
from typing import Any

import pytest

from prometheus.alerts import ALERTS
from prometheus.thresholds import BACKUP_AGE_S, FIRST_BACKUP_S, HOST_JOB, JOB, LAG_SLOTS, VERIFICATION_AGE_S
from tests.monitoring.promtool_lab import SyntheticCluster, check_alerts, check_queries, firing

NODE_2 = {"cluster": "lab", "node": "2"}
MONITOR = {"cluster": "lab", "node": "monitor"}
NODE_3 = {"cluster": "lab", "node": "3"}

NODE_2_DOWN = firing("PaxosNodeDown", "Node 2 of cluster lab is down: stopped", **NODE_2)
QUORUM_LOST = firing("PaxosQuorumLost", "Cluster lab has lost its quorum", cluster="lab")
UNMONITORED = firing("PaxosClusterUnmonitored", "Cluster lab is not monitored", cluster="lab")
NODE_2_SATURATED = firing("PaxosHostSaturated", "Node 2 of cluster lab runs on a saturated host", **NODE_2)


def no_leader(cluster: SyntheticCluster) -> None:
    cluster.set_leader(0, 60)


def brief_failover(cluster: SyntheticCluster) -> None:
    cluster.set_leader(0, 60)
    cluster.set_leader(2, 64)


def majority_down(cluster: SyntheticCluster) -> None:
    cluster.take_down(1, 60)
    cluster.take_down(2, 60)
    cluster.set_leader(0, 61)
    for node in (1, 2):
        cluster.take_down(node, 60)


def all_partitioned(cluster: SyntheticCluster) -> None:
    """Disconnect all nodes from each other while their scrapes succeed."""
    cluster.cut_links(cluster.nodes, cluster.nodes, 60)


def node_down(cluster: SyntheticCluster) -> None:
    cluster.take_down(2, 60)


def node_unscraped(cluster: SyntheticCluster) -> None:
    cluster.take_down(2, 60, stays_connected=True)


def node_partitioned(cluster: SyntheticCluster) -> None:
    cluster.cut_links([2], [1, 3], 60)


def crash_loop(cluster: SyntheticCluster) -> None:
    """Keep node 2 down for three seconds and recovering for nine, in turn."""
    cluster.cut_links([2], [1, 3], 10)
    cluster.set_not_ready(2, "recovering", 10)
    for start in range(10, cluster.seconds, 12):
        cluster.take_down(2, start, min(start + 3, cluster.seconds))


def isolated_with_failing_scrapes(cluster: SyntheticCluster) -> None:
    cluster.cut_links([2], [1, 3], 10)
    cluster.set_not_ready(2, "no_quorum", 10)
    cluster.take_down(2, 25, 26)


def unscraped(*nodes: int) -> Callable[[SyntheticCluster], None]:
    def change(cluster: SyntheticCluster) -> None:
        for node in nodes:
            cluster.take_down(node, 10, stays_connected=True)

    return change


def metrics_missing(node: int) -> dict[str, Any]:
    summary = f"Node {node} of cluster lab is not monitored"
    return firing("PaxosMetricsMissing", summary, cluster="lab", node=str(node))


def rare_refusals(cluster: SyntheticCluster) -> None:
    cluster.set("paxos_client_requests_total", lambda second: second // 10, node=1, outcome="disk_full")


def none_ready(cluster: SyntheticCluster) -> None:
    for node in cluster.nodes:
        cluster.set_not_ready(node, "no_cluster_time", 10)


def behind_and_low_on_space(cluster: SyntheticCluster) -> None:
    cluster.set_not_ready(2, "behind", 10)
    cluster.set("paxos_disk_space_low", 1, 10, node=2)
    cluster.set("paxos_disk_free_bytes", 1.5 * 2**30, node=2)


def link(round_trip_s: float, bytes_per_s: int, queued_bytes: int = 0) -> Callable[[SyntheticCluster], None]:
    return lambda cluster: cluster.set_link(2, 3, round_trip_s, bytes_per_s, queued_bytes)


def slow_link_then_node_down(cluster: SyntheticCluster) -> None:
    """Leave a link with a long round trip as its last measurement, which the node repeats."""
    cluster.set_link(2, 3, 8, 500)
    cluster.take_down(3, 20)


def out_of_space(*nodes: int) -> Callable[[SyntheticCluster], None]:
    def change(cluster: SyntheticCluster) -> None:
        for node in nodes:
            cluster.set("paxos_disk_space_low", 1, 60, node=node)

    return change


def brief_catch_up(cluster: SyntheticCluster) -> None:
    cluster.set("paxos_not_ready", 1, 60, 85, node=2, cause="behind")


def node_unmonitored_and_down(cluster: SyntheticCluster) -> None:
    cluster.take_down(2, 60)
    cluster.remove_target(2)


def node_unmonitored(cluster: SyntheticCluster) -> None:
    cluster.remove_target(2)


def five_changes(cluster: SyntheticCluster) -> None:
    for index, start in enumerate(range(20, 70, 10)):
        cluster.set_leader(2 + index % 2, start)


def four_changes(cluster: SyntheticCluster) -> None:
    for index, start in enumerate(range(20, 60, 10)):
        cluster.set_leader(2 + index % 2, start)


def etcd_errors(code: str, method: str = "Put", stop: int = 1000) -> Callable[[SyntheticCluster], None]:
    """Return a scenario in which half of node 2's etcd calls end with `code` from second 20 until `stop`."""

    def scenario(cluster: SyntheticCluster) -> None:
        metric = "grpc_server_handled_total"
        labels = {"job": JOB, "node": 2, "grpc_type": "unary", "grpc_method": method}
        cluster.set(metric, lambda second: second, grpc_code="OK", **labels)
        cluster.set(metric, lambda second: max(20, min(second, stop)), grpc_code=code, **labels)

    return scenario


def stalled(cluster: SyntheticCluster) -> None:
    for node in cluster.nodes:
        for metric in ("paxos_decided_slot", "paxos_applied_slot"):
            cluster.set(metric, 60_000, 60, node=node)


def idle(cluster: SyntheticCluster) -> None:
    stalled(cluster)
    cluster.set("paxos_proposals_pending", 0, 58, node=1)


def slow(histogram: str, fraction: float) -> Callable[[SyntheticCluster], None]:
    """Make `fraction` of node 2's observations exceed 0.1 s from second 30."""
    return lambda cluster: cluster.set_slow_fraction(histogram, 2, fraction, 30)


def slow_everywhere(fraction: float) -> Callable[[SyntheticCluster], None]:
    def change(cluster: SyntheticCluster) -> None:
        for node in cluster.nodes:
            cluster.set_slow_fraction("paxos_client_request_duration_seconds", node, fraction, 30)

    return change


def lag(slots: int) -> Callable[[SyntheticCluster], None]:
    return lambda cluster: cluster.set("paxos_applied_slot", lambda second: 1000 * second - slots, 60, node=2)


def queue(stop: int | None = None) -> Callable[[SyntheticCluster], None]:
    """Return a queue that is empty for a moment between two messages."""
    return lambda cluster: cluster.set(
        "paxos_peer_queued_bytes", lambda second: 2**20 * bool(second % 4), 60, stop, node=2, peer=3
    )


def transient_lag(cluster: SyntheticCluster) -> None:
    cluster.set("paxos_applied_slot", lambda second: 1000 * second - 2 * LAG_SLOTS, 60, 85, node=2)


def diverged(cluster: SyntheticCluster) -> None:
    cluster.set("paxos_state_hash_mismatches_total", 1, 60, node=2)


def application_failure(kind: str) -> Callable[[SyntheticCluster], None]:
    return lambda cluster: cluster.set(
        "paxos_application_failures_total", lambda second: int(second >= 60), node=2, kind=kind
    )


def disk(free: float) -> Callable[[SyntheticCluster], None]:
    return lambda cluster: cluster.set("paxos_disk_free_bytes", free, 60, node=2)


def certificate(expiry: float) -> Callable[[SyntheticCluster], None]:
    """Set node 2's certificate expiry. Test time starts at the Unix epoch."""
    return lambda cluster: cluster.set("paxos_certificate_expiry_timestamp_seconds", expiry, 0, node=2)


def skew(seconds: float) -> Callable[[SyntheticCluster], None]:
    return lambda cluster: cluster.set("node_time_seconds", lambda second: second + seconds, 30, node=2, job=HOST_JOB)


def backup(
    age_s: int, infix: str = "", interval_s: int = 0, is_retired: bool = False
) -> Callable[[SyntheticCluster], None]:
    """Report a backup `age_s` old on the monitor, and a new one on node 1. `infix` selects the metric.

    The monitor is not scraped from second 50 to 100. If it `is_retired`, it answers, but no longer has the job.
    """

    def change(cluster: SyntheticCluster) -> None:
        values = {f"{infix}timestamp": -age_s}
        if interval_s:
            values |= {"due_timestamp": interval_s - age_s, "interval": interval_s}
        for name, value in values.items():
            samples = [
                None if second >= 50 and (second < 100 or is_retired) else value for second in range(cluster.seconds)
            ]
            cluster.set(f"paxos_backup_{name}_seconds", samples.__getitem__, node="monitor", job=HOST_JOB)
        cluster.set("up", lambda second: int(is_retired or not 50 <= second < 100), node="monitor", job=HOST_JOB)
        cluster.set(f"paxos_backup_{infix}timestamp_seconds", 0, node=1, job=HOST_JOB)

    return change


def overdue(age: str) -> list[dict[str, Any]]:
    return [
        firing("PaxosBackupOld", f"A backup is overdue on monitor in cluster lab; the latest is {age} old", **MONITOR)
    ]


def exporter_down(cluster: SyntheticCluster) -> None:
    cluster.set("up", lambda second: int(second < 10), node=2, job=HOST_JOB)


def host_down(cluster: SyntheticCluster) -> None:
    exporter_down(cluster)
    cluster.take_down(2, 10)


def only_an_exporter(cluster: SyntheticCluster) -> None:
    """Leave out the nodes, whose rules need an evaluation every second."""
    cluster.series.clear()
    cluster.set("up", 1, node="monitor", job=HOST_JOB)


def busy_host(share: float, node: object = 2) -> Callable[[SyntheticCluster], None]:
    def change(cluster: SyntheticCluster) -> None:
        for mode, rate in ("user", share), ("iowait", 1 - share):
            cluster.set("node_cpu_seconds_total", partial(mul, rate), node=node, job=HOST_JOB, mode=mode)

    return change


def io_pressure(share: float) -> Callable[[SyntheticCluster], None]:
    metric = "node_pressure_io_waiting_seconds_total"
    return lambda cluster: cluster.set(metric, partial(mul, share), node=2, job=HOST_JOB)


def nothing_scraped(cluster: SyntheticCluster) -> None:
    cluster.series.clear()


def wrong_exporter(cluster: SyntheticCluster) -> None:
    """Simulate an unrelated exporter on node 2's port."""
    cluster.series = {key: row for key, row in cluster.series.items() if 'node="2"' not in key or key.startswith("up{")}


def healthy(cluster: SyntheticCluster) -> None:
    pass


FIRING_CASES: Sequence[tuple[str, Callable[[SyntheticCluster], None], int, list[dict[str, Any]]]] = [
    (
        "no leader for more than five seconds",
        no_leader,
        67,
        [firing("PaxosNoLeader", "Cluster lab has no leader", cluster="lab")],
    ),
    (
        "two of three nodes down",
        majority_down,
        70,
        [
            firing("PaxosNoLeader", "Cluster lab has no leader", cluster="lab"),
            QUORUM_LOST,
        ],
    ),
    (
        "full partition",
        all_partitioned,
        70,
        [QUORUM_LOST],
    ),
    ("a node down for more than half a minute", node_down, 95, [NODE_2_DOWN]),
    (
        "a node that only Prometheus cannot reach",
        node_unscraped,
        95,
        [firing("PaxosMetricsMissing", "Node 2 of cluster lab is not monitored", **NODE_2)],
    ),
    (
        "partitioned node",
        node_partitioned,
        95,
        [firing("PaxosNodeIsolated", "Node 2 of cluster lab is running, but cut off from the majority", **NODE_2)],
    ),
    ("crash loop, while the node is down", crash_loop, 48, [NODE_2_DOWN]),
    (
        "crash loop, while the node recovers",
        crash_loop,
        45,
        [firing("PaxosNodeNotReady", "Node 2 of cluster lab is not ready: recovering", **NODE_2)],
    ),
    (
        "isolated node with a failed scrape",
        isolated_with_failing_scrapes,
        45,
        [firing("PaxosNodeIsolated", "Node 2 of cluster lab is running, but cut off from the majority", **NODE_2)],
    ),
    ("the leader is not scraped", unscraped(1), 45, [UNMONITORED, metrics_missing(1)]),
    ("a majority is not scraped", unscraped(2, 3), 45, [UNMONITORED, metrics_missing(2), metrics_missing(3)]),
    (
        "one refused write in ten seconds",
        rare_refusals,
        38,
        [firing("PaxosWritesRefused", "Cluster lab refuses writes: too many disks are full", cluster="lab")],
    ),
    (
        "no node is ready",
        none_ready,
        25,
        [firing("PaxosWritesRefused", "Cluster lab refuses writes: no node is ready", cluster="lab")],
    ),
    (
        "behind, and too little space for a snapshot",
        behind_and_low_on_space,
        45,
        [
            firing("PaxosNodeNotReady", "Node 2 of cluster lab is not ready: catching up", **NODE_2),
            firing("PaxosDiskNearlyFull", "Node 2 of cluster lab has 1.5GiB left for its log", **NODE_2),
        ],
    ),
    (
        "busy link with round trips of 5 s",
        link(5, 400_000),
        40,
        [firing("PaxosPeerLinkSlow", "Node 2 of cluster lab has round trips of 5s to node 3", peer="3", **NODE_2)],
    ),
    (
        "one link cut",
        lambda cluster: cluster.cut_links([2], [3], 60),
        95,
        [
            firing("PaxosPeerLinkDown", "Node 2 of cluster lab has no link to node 3", peer="3", **NODE_2),
            firing("PaxosPeerLinkDown", "Node 3 of cluster lab has no link to node 2", peer="2", **NODE_3),
        ],
    ),
    (
        "128 kbit/s with round trips of 8 s",
        link(8, 16_000),
        40,
        [firing("PaxosPeerLinkSlow", "Node 2 of cluster lab has round trips of 8s to node 3", peer="3", **NODE_2)],
    ),
    (
        "128 kbit/s with the queue in the sender",
        link(0.25, 16_000, 44_000),
        40,
        [firing("PaxosPeerLinkSlow", "Node 2 of cluster lab has round trips of 3s to node 3", peer="3", **NODE_2)],
    ),
    (
        "hung disk",
        lambda cluster: cluster.set_not_ready(2, "disk_stalled", 60),
        95,
        [firing("PaxosNodeNotReady", "Node 2 of cluster lab is not ready: disk hung", **NODE_2)],
    ),
    (
        "deleted database",
        lambda cluster: cluster.set_not_ready(2, "files_lost", 60),
        63,
        [
            firing(
                "PaxosDataFilesLost",
                "Node 2 of cluster lab has lost its data files; take a backup before you stop it",
                **NODE_2,
            )
        ],
    ),
    (
        "two full disks",
        out_of_space(2, 3),
        75,
        [firing("PaxosWritesRefused", "Cluster lab refuses writes: too many disks are full", cluster="lab")],
    ),
    (
        "exhausted quota",
        lambda cluster: cluster.set("paxos_state_size_bytes", 1.1e9, 60, node=1),
        75,
        [firing("PaxosWritesRefused", "Cluster lab refuses writes: state quota exhausted", cluster="lab")],
    ),
    (
        "dead node removed from targets",
        node_unmonitored_and_down,
        95,
        [
            firing("PaxosNodeDown", "Node 2 of cluster lab is down: unreachable", **NODE_2),
            firing("PaxosMetricsMissing", "Node 2 of cluster lab is not monitored", **NODE_2),
        ],
    ),
    (
        "five leader changes in ten minutes",
        five_changes,
        75,
        [firing("PaxosLeaderFlapping", "Cluster lab has changed its leader 5 times in ten minutes", cluster="lab")],
    ),
    (
        "stalled commits",
        stalled,
        77,
        [firing("PaxosCommitStalled", "Cluster lab is stalled with 10 pending command(s)", cluster="lab")],
    ),
    (
        "2% slow requests",
        slow_everywhere(0.02),
        170,
        [
            firing(
                "PaxosClientLatencyHigh",
                "Cluster lab has a p99 request latency of 550ms",
                cluster="lab",
            )
        ],
    ),
    (
        "2% slow fsyncs",
        slow("paxos_wal_fsync_duration_seconds", 0.02),
        170,
        [firing("PaxosFsyncSlow", "Node 2 of cluster lab has a p99 fsync latency of 550ms", **NODE_2)],
    ),
    (
        "2% late timers",
        slow("paxos_reactor_lag_seconds", 0.02),
        170,
        [firing("PaxosReactorBlocked", "Node 2 of cluster lab has a p99 reactor lag of 550ms", **NODE_2)],
    ),
    (
        "persistent lag",
        lag(LAG_SLOTS + 1),
        95,
        [firing("PaxosReplicaLagging", f"Node 2 of cluster lab is {LAG_SLOTS + 1} slots behind", **NODE_2)],
    ),
    (
        "saturated link",
        queue(),
        160,
        [firing("PaxosPeerLinkSaturated", "Node 2 of cluster lab has a saturated link to node 3", peer="3", **NODE_2)],
    ),
    (
        "diverged state",
        diverged,
        62,
        [firing("PaxosStateDiverged", "Node 2 of cluster lab has diverged from a peer", **NODE_2)],
    ),
    (
        "dropped timer",
        application_failure("timer"),
        70,
        [firing("PaxosTimerDropped", "Cluster lab has dropped a timer", cluster="lab")],
    ),
    (
        "failed upgrade hook",
        application_failure("upgrade"),
        70,
        [firing("PaxosUpgradeHookFailed", "Cluster lab runs a version whose upgrade hook has failed", cluster="lab")],
    ),
    (
        "nine tenths of the state quota used",
        lambda cluster: cluster.set("paxos_state_size_bytes", 9e8, 60, node=2),
        95,
        [firing("PaxosStateNearlyFull", "Cluster lab uses 90% of its state quota", cluster="lab")],
    ),
    (
        "etcd calls find no leader",
        etcd_errors("Unavailable"),
        100,
        [firing("PaxosEtcdCallsFailing", "Node 2 of cluster lab fails 50% of its etcd calls", **NODE_2)],
    ),
    (
        "half a gibibyte left",
        disk(2.0**29),
        95,
        [firing("PaxosDiskNearlyFull", "Node 2 of cluster lab has 512MiB left for its log", **NODE_2)],
    ),
    (
        "a certificate that expires in three weeks",
        certificate(21 * 86400 + 40),
        40,
        [
            firing(
                "PaxosCertificateExpiring",
                "Node 2 of cluster lab has a certificate that expires in 21d 0h 0m 0s",
                **NODE_2,
            )
        ],
    ),
    (
        "one clock ahead of two others",
        skew(0.75),
        100,
        [firing("PaxosClockSkew", "The clock of node 2 of cluster lab is off by 750ms", **NODE_2)],
    ),
    ("a host without idle CPUs", busy_host(0.95), 60, [NODE_2_SATURATED]),
    ("a host that waits for its disk", io_pressure(0.6), 60, [NODE_2_SATURATED]),
    ("no backup for two days without a schedule", backup(BACKUP_AGE_S), 60, overdue("2d 0h 1m 0s")),
    ("an hourly backup is a quarter of an hour late", backup(4500, interval_s=3600), 10, overdue("1h 15m 10s")),
    ("a backup becomes late while its host is down", backup(60, interval_s=60), 70, overdue("2m 10s")),
    (
        "no backup after an hour",
        only_an_exporter,
        FIRST_BACKUP_S + 1,
        [
            firing("PaxosBackupMissing", "Cluster lab has no backups", cluster="lab"),
            firing("PaxosMetricsMissing", "No node is monitored", job=JOB),
        ],
    ),
    (
        "an exporter is down",
        exporter_down,
        75,
        [firing("PaxosExporterDown", "The node exporter on the host of node 2 in cluster lab is down", **NODE_2)],
    ),
    (
        "a host is down together with its exporter",
        host_down,
        75,
        [firing("PaxosNodeDown", "Node 2 of cluster lab is down: host unreachable", **NODE_2)],
    ),
    (
        "no backup was restored for eight days",
        backup(VERIFICATION_AGE_S, "verified_"),
        60,
        [
            firing(
                "PaxosBackupUnverified",
                "No backup on monitor in cluster lab has been verified for 8d 0h 1m 0s",
                **MONITOR,
            )
        ],
    ),
    (
        "live node missing from targets",
        node_unmonitored,
        40,
        [firing("PaxosMetricsMissing", "Node 2 of cluster lab is not monitored", **NODE_2)],
    ),
    (
        "a target without metrics of a node",
        wrong_exporter,
        40,
        [firing("PaxosMetricsMissing", "Node 2 of cluster lab is not monitored", **NODE_2)],
    ),
    (
        "no target at all",
        nothing_scraped,
        40,
        [firing("PaxosMetricsMissing", "No node is monitored", job="paxosnode")],
    ),
]

NON_FIRING_CASES: Sequence[tuple[str, tuple[str, ...], Callable[[SyntheticCluster], None], Sequence[int]]] = [
    ("a healthy cluster", (), healthy, range(0, 180, 20)),
    ("a failover of four seconds", ("PaxosNoLeader",), brief_failover, range(58, 100, 2)),
    ("one of three nodes down", ("PaxosQuorumLost",), node_down, range(60, 90, 5)),
    (
        "a node down for less than half a minute",
        ("PaxosNodeDown",),
        lambda cluster: cluster.take_down(2, 60, 85),
        range(60, 120, 5),
    ),
    (
        "a partition of less than half a minute",
        ("PaxosNodeIsolated", "PaxosPeerLinkDown"),
        lambda cluster: cluster.cut_links([2], [1, 3], 60, 85),
        range(60, 120, 5),
    ),
    ("a node is briefly not ready", ("PaxosNodeNotReady", "PaxosDataFilesLost"), brief_catch_up, range(60, 120, 5)),
    ("one full disk", ("PaxosWritesRefused",), out_of_space(2), (85,)),
    ("a follower is not scraped", ("PaxosClusterUnmonitored",), unscraped(2), (35,)),
    ("a node is down when Prometheus starts", ("PaxosNodeDown",), lambda cluster: cluster.take_down(2, 0), (5, 25)),
    ("an idle link with round trips of 600 ms", ("PaxosPeerLinkSlow",), link(0.6, 500), (100,)),
    ("a loaded link with round trips of 600 ms", ("PaxosPeerLinkSlow",), link(0.7, 200_000, 20_000), (100,)),
    ("a catch-up of 30 MB at 5 Mbit/s and 600 ms", ("PaxosPeerLinkSlow",), link(0.9, 600_000, 2**20), (50,)),
    ("the last round trip to a stopped node", ("PaxosPeerLinkSlow",), slow_link_then_node_down, (45,)),
    ("four leader changes in ten minutes", ("PaxosLeaderFlapping",), four_changes, range(20, 180, 20)),
    ("idle cluster", ("PaxosCommitStalled",), idle, range(60, 120, 10)),
    ("0.5% slow requests", ("PaxosClientLatencyHigh",), slow_everywhere(0.005), (100, 170)),
    (
        "0.5% slow fsyncs",
        ("PaxosFsyncSlow",),
        slow("paxos_wal_fsync_duration_seconds", 0.005),
        (100, 170),
    ),
    (
        "0.5% late timers",
        ("PaxosReactorBlocked",),
        slow("paxos_reactor_lag_seconds", 0.005),
        (100, 170),
    ),
    ("lag at the threshold", ("PaxosReplicaLagging",), lag(LAG_SLOTS), range(60, 180, 20)),
    ("a node catches up within half a minute", ("PaxosReplicaLagging",), transient_lag, range(60, 180, 5)),
    ("a link is busy for half a minute", ("PaxosPeerLinkSaturated",), queue(stop=90), range(60, 180, 5)),
    ("states were compared and equal", ("PaxosStateDiverged",), healthy, (170,)),
    ("a query fails", ("PaxosTimerDropped", "PaxosUpgradeHookFailed"), application_failure("read"), (70, 170)),
    ("etcd calls fail briefly", ("PaxosEtcdCallsFailing",), etcd_errors("Unavailable", stop=30), (50, 100)),
    ("etcd locks are contended", ("PaxosEtcdCallsFailing",), etcd_errors("DeadlineExceeded", "Lock"), (100,)),
    ("seven tenths of the state quota used", ("PaxosStateNearlyFull",), healthy, (170,)),
    ("two gibibytes left", ("PaxosDiskNearlyFull",), disk(2.0**31), (95, 170)),
    ("a certificate that expires in five weeks", ("PaxosCertificateExpiring",), certificate(35 * 86400), (40, 170)),
    ("TLS disabled", ("PaxosCertificateExpiring",), certificate(0), (40, 170)),
    ("clocks a tenth of a second apart", ("PaxosClockSkew",), skew(0.1), (100, 170)),
    ("a host with idle CPUs", ("PaxosHostSaturated",), busy_host(0.8), (60,)),
    ("a busy host without a node", ("PaxosHostSaturated",), busy_host(0.95, "monitor"), (60,)),
    ("day-old backup", ("PaxosBackupOld",), backup(BACKUP_AGE_S // 2), (20, 170)),
    ("an hourly backup is ten minutes late", ("PaxosBackupOld",), backup(4200, interval_s=3600), (20,)),
    ("a weekly backup is six days old", ("PaxosBackupOld",), backup(6 * 86400, interval_s=7 * 86400), (20,)),
    ("a backup host is retired", ("PaxosBackupOld",), backup(60, interval_s=60, is_retired=True), (70,)),
    ("a backup host reboots", ("PaxosBackupMissing", "PaxosExporterDown"), backup(0), (99, 120)),
    ("a backup was restored a week ago", ("PaxosBackupUnverified",), backup(7 * 86400, "verified_"), (20, 170)),
    ("monitored node is down", ("PaxosMetricsMissing",), node_down, (70, 89)),
]


@pytest.mark.parametrize(
    ("change", "second", "expected"), [case[1:] for case in FIRING_CASES], ids=[case[0] for case in FIRING_CASES]
)
@pytest.mark.requires("promtool")
def test_alert_fires(
    tmp_path: Path, change: Callable[[SyntheticCluster], None], second: int, expected: list[dict[str, Any]]
) -> None:
    cluster = SyntheticCluster(second + 1)
    change(cluster)
    check_alerts(tmp_path, cluster, [second], expected)


@pytest.mark.parametrize(
    ("change", "seconds"), [case[2:] for case in NON_FIRING_CASES], ids=[case[0] for case in NON_FIRING_CASES]
)
@pytest.mark.requires("promtool")
def test_no_alert_fires(tmp_path: Path, change: Callable[[SyntheticCluster], None], seconds: Sequence[int]) -> None:
    cluster = SyntheticCluster(max(seconds) + 1)
    change(cluster)
    check_alerts(tmp_path, cluster, seconds, [])


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.requires("promtool")
def test_rolling_restart_fires_no_alert(tmp_path: Path, nodes: int) -> None:
    """Each node is down for twelve seconds, with a leader change at every restart (the worst case)."""
    cluster = SyntheticCluster(60 + 30 * nodes + 60, nodes=nodes)
    for node in cluster.nodes:
        start = 30 + 30 * node
        cluster.set_leader(node % nodes + 1, start - 1)
        cluster.take_down(node, start, start + 12)
        changes = cluster.series[cluster.key("paxos_leader_changes_total", node=node, cause="round")]
        for second in range(start + 12, cluster.seconds):  # The counter resets, then counts discovering the leader.
            changes[second] = 1.0
    check_alerts(tmp_path, cluster, range(30, cluster.seconds, 3), [])


@pytest.mark.requires("promtool")
def test_brief_leader_crash_fires_no_alert(tmp_path: Path) -> None:
    cluster = SyntheticCluster(100)
    cluster.set_leader(0, 50)
    cluster.set_leader(2, 51)
    cluster.take_down(1, 50, 75)
    check_alerts(tmp_path, cluster, range(40, 100, 2), [])


@pytest.mark.parametrize(
    ("change", "expected"),
    [(healthy, None), (exporter_down, 1), (backup(0), None)],
    ids=["no exporters", "no backup job", "backups"],
)
@pytest.mark.requires("promtool")
def test_missing_backups_are_noticed_only_with_exporters(tmp_path, change, expected) -> None:
    cluster = SyntheticCluster(6)
    change(cluster)
    check_queries(
        tmp_path, cluster, 5, {'count(ALERTS{alertname="PaxosBackupMissing", alertstate="pending"})': expected}
    )


def test_every_alert_has_firing_and_non_firing_cases() -> None:
    names = {alert.name for alert in ALERTS}
    assert {expected["alert"] for case in FIRING_CASES for expected in case[3]} == names
    assert {name for case in NON_FIRING_CASES for name in case[1]} == names
