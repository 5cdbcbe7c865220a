"""Tests for the recording rules for cluster health and leadership."""

from collections.abc import Callable
from pathlib import Path

import pytest

from prometheus.recording import (
    DEGRADED,
    DOWN,
    HEALTH,
    HEALTH_SINCE,
    HEALTHY,
    LEADER,
    LEADER_CHANGES,
    LEADER_SINCE,
    MEMBERS,
    NODES_UP,
)
from prometheus.thresholds import HOST_JOB
from tests.monitoring.promtool_lab import SyntheticCluster, check_values


def healthy(cluster: SyntheticCluster) -> None:
    pass


def follower_down(cluster: SyntheticCluster) -> None:
    cluster.take_down(3, 60)


def follower_recovered(cluster: SyntheticCluster) -> None:
    cluster.take_down(3, 60, 80)


def failover(cluster: SyntheticCluster) -> None:
    cluster.set_leader(2, 60)


def leader_lost(cluster: SyntheticCluster) -> None:
    cluster.set_leader(0, 60)


def stale_leader(cluster: SyntheticCluster) -> None:
    """Make node 3 claim leadership in an old round after node 2 has replaced it."""
    cluster.set_leader(3, 30)
    old_round = cluster.series[cluster.key("paxos_round", node=3)][59]
    cluster.set_leader(2, 60)
    cluster.set("paxos_is_leader", 1, 60, node=3)
    cluster.set("paxos_known_leader_id", 3, 60, node=3)
    cluster.set("paxos_round", old_round, 60, node=3)


def majority_down(cluster: SyntheticCluster) -> None:
    cluster.take_down(1, 60)
    cluster.take_down(2, 60)


def all_down(cluster: SyntheticCluster) -> None:
    for node in cluster.nodes:
        cluster.take_down(node, 60)


def slow_requests(cluster: SyntheticCluster) -> None:
    cluster.set_slow_fraction("paxos_client_request_duration_seconds", 1, 0.5, 10)


def skewed_clock(cluster: SyntheticCluster) -> None:
    cluster.set("node_time_seconds", lambda second: second + 5, node=2, job=HOST_JOB)


CASES: list[tuple[str, Callable[[SyntheticCluster], None], dict[str, float]]] = [
    ("healthy", healthy, {HEALTH: HEALTHY, HEALTH_SINCE: 0, LEADER: 1, LEADER_SINCE: 0, MEMBERS: 3, NODES_UP: 3}),
    (
        "a follower is down",
        follower_down,
        {HEALTH: DEGRADED, HEALTH_SINCE: 60, LEADER: 1, LEADER_SINCE: 0, MEMBERS: 3, NODES_UP: 2},
    ),
    ("a follower has come back", follower_recovered, {HEALTH: HEALTHY, HEALTH_SINCE: 80, LEADER: 1, LEADER_SINCE: 0}),
    (
        "leadership has moved",
        failover,
        {HEALTH: HEALTHY, HEALTH_SINCE: 0, LEADER: 2, LEADER_SINCE: 60, LEADER_CHANGES: 1},
    ),
    ("an alert is firing", slow_requests, {HEALTH: DEGRADED, NODES_UP: 3}),
    ("an informational alert is firing", skewed_clock, {HEALTH: HEALTHY}),
    ("no leader", leader_lost, {HEALTH: DOWN, HEALTH_SINCE: 60, LEADER: -1, LEADER_SINCE: 60}),
    ("stale leader", stale_leader, {HEALTH: HEALTHY, LEADER: 2}),
    ("a majority is down", majority_down, {HEALTH: DOWN, HEALTH_SINCE: 60, LEADER: -1, MEMBERS: 3, NODES_UP: 1}),
    ("all nodes are down", all_down, {HEALTH: DOWN, HEALTH_SINCE: 60, LEADER: -1, MEMBERS: 3, NODES_UP: 0}),
]


@pytest.mark.parametrize(("change", "expected"), [case[1:] for case in CASES], ids=[case[0] for case in CASES])
@pytest.mark.requires("promtool")
def test_health_and_leader_series(
    tmp_path: Path, change: Callable[[SyntheticCluster], None], expected: dict[str, float]
) -> None:
    cluster = SyntheticCluster(120)
    change(cluster)
    check_values(tmp_path, cluster, 110, expected)
