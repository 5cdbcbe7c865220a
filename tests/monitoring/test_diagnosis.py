"""The verdict, the cause and the status of each node, which together must tell incidents apart."""

from collections.abc import Callable
from functools import partial
from operator import mul
from pathlib import Path

import pytest

from prometheus.recording import CAUSE, DEGRADED, DOWN, HEALTH, HEALTHY, NO_WRITES, STATUS
from prometheus.status import CAUSE_TEXTS, NODE_TEXTS, NOT_READY, Status
from prometheus.thresholds import HOST_JOB, JOB
from tests.monitoring.promtool_lab import SyntheticCluster, check_queries

START_S = 20
NOW_S = 40
OK = Status.OK

Incident = Callable[[SyntheticCluster], None]


def healthy(cluster: SyntheticCluster) -> None:
    pass


def stopped(cluster: SyntheticCluster) -> None:
    cluster.take_down(3, START_S)


def paused(cluster: SyntheticCluster) -> None:
    cluster.take_down(3, START_S)
    cluster.set("scrape_duration_seconds", 0.9, START_S, node=3, job=JOB)


def host_off(cluster: SyntheticCluster) -> None:
    paused(cluster)
    cluster.set("up", 0, START_S, node=3, job=HOST_JOB)


def majority_stopped(cluster: SyntheticCluster) -> None:
    cluster.set_leader(0, START_S)
    cluster.set_not_ready(1, "no_quorum", START_S)
    cluster.take_down(2, START_S)
    cluster.take_down(3, START_S)


def majority_paused(cluster: SyntheticCluster) -> None:
    cluster.set_leader(0, START_S)
    cluster.set_not_ready(1, "behind", START_S)
    for node in 2, 3:
        cluster.take_down(node, START_S)
        cluster.set("scrape_duration_seconds", 0.9, START_S, node=node, job=JOB)


def leader_unscraped(cluster: SyntheticCluster) -> None:
    cluster.take_down(1, START_S, stays_connected=True)
    cluster.set("up", 0, START_S, node=1, job=HOST_JOB)


def majority_unscraped(cluster: SyntheticCluster) -> None:
    for node in 1, 2:
        cluster.take_down(node, START_S, stays_connected=True)


def all_unscraped(cluster: SyntheticCluster) -> None:
    for node in cluster.nodes:
        cluster.take_down(node, START_S, stays_connected=True)


def all_stopped(cluster: SyntheticCluster) -> None:
    for node in cluster.nodes:
        cluster.take_down(node, START_S)
        cluster.set("up", 1, node=node, job=HOST_JOB)


def cut_one_way(cluster: SyntheticCluster) -> None:
    """Drop what node 3 sends. It still hears from its peers."""
    for node in 1, 2:
        cluster.set("paxos_peer_up", 0, START_S, node=node, peer=3)


def one_isolated(cluster: SyntheticCluster) -> None:
    cluster.cut_links([3], [1, 2], START_S)
    cluster.set_not_ready(3, "no_quorum", START_S)


def all_isolated(cluster: SyntheticCluster) -> None:
    cluster.cut_links(cluster.nodes, cluster.nodes, START_S)
    cluster.set_leader(0, START_S)


def one_link_cut(cluster: SyntheticCluster) -> None:
    cluster.cut_links([2], [3], START_S)


def stopped_and_partitioned(cluster: SyntheticCluster) -> None:
    all_isolated(cluster)
    stopped(cluster)


def isolated_with_pending_commands(cluster: SyntheticCluster) -> None:
    """Leave commands on an isolated EPaxos replica, while the others have nothing to decide."""
    one_isolated(cluster)
    for node in cluster.nodes:
        cluster.set("paxos_is_leader", int(node != 3), node=node)
        cluster.set("paxos_known_leader_id", node if node != 3 else -1, node=node)
        cluster.set("paxos_decided_slot", 0, node=node)
        cluster.set("paxos_proposals_pending", 5 * (node == 3), START_S, node=node)
        cluster.set("paxos_proposals_pending", 0, 0, START_S, node=node)


def recovering(cluster: SyntheticCluster) -> None:
    cluster.cut_links([3], [1, 2], START_S)
    cluster.set_not_ready(3, "recovering", START_S)
    cluster.set("paxos_state_size_bytes", 0, START_S, node=3)
    cluster.set("paxos_state_quota_bytes", 0, START_S, node=3)


def slow_link(cluster: SyntheticCluster) -> None:
    cluster.set_link(2, 3, round_trip_s=8, bytes_per_s=16_000)


def slow_links_time_out(cluster: SyntheticCluster) -> None:
    slow_link(cluster)
    one_isolated(cluster)


def isolated_beside_slow_link(cluster: SyntheticCluster) -> None:
    cluster.set_link(1, 2, round_trip_s=8, bytes_per_s=16_000)
    one_isolated(cluster)


def hang_disks(cluster: SyntheticCluster, nodes: tuple[int, ...], cause: str = "disk_stalled") -> None:
    for node in nodes:
        cluster.set_not_ready(node, cause, START_S)
        cluster.set("paxos_write_queue_bytes", 500, START_S, node=node)
        cluster.set("paxos_wal_fsync_duration_seconds_count", START_S, START_S, node=node)


def exhaust_space(cluster: SyntheticCluster, nodes: tuple[int, ...]) -> None:
    for node in nodes:
        cluster.set("paxos_disk_free_bytes", 2**20, START_S, node=node)
        cluster.set("paxos_disk_space_low", 1, START_S, node=node)


def fill_disks(cluster: SyntheticCluster, nodes: tuple[int, ...]) -> None:
    exhaust_space(cluster, nodes)
    hang_disks(cluster, nodes, "disk_full")


def stopped_and_hung(cluster: SyntheticCluster) -> None:
    hang_disks(cluster, (2,))
    stopped(cluster)


def stopped_and_out_of_space(cluster: SyntheticCluster) -> None:
    exhaust_space(cluster, (2,))
    stopped(cluster)


def disk_full_replies(cluster: SyntheticCluster) -> None:
    cluster.set("paxos_client_requests_total", partial(mul, 10), node=1, outcome="disk_full")


def exceed_quota(cluster: SyntheticCluster, nodes: tuple[int, ...]) -> None:
    for node in nodes:
        cluster.set("paxos_state_size_bytes", 1.1e9, START_S, node=node)


def quota_exhausted_and_leader_unscraped(cluster: SyntheticCluster) -> None:
    exceed_quota(cluster, (2, 3))
    leader_unscraped(cluster)


def commits_stalled(cluster: SyntheticCluster) -> None:
    for node in cluster.nodes:
        cluster.set("paxos_decided_slot", 0, node=node)


INCIDENTS: dict[str, tuple[Incident, float, Status, list[Status]]] = {
    "healthy": (healthy, HEALTHY, OK, [OK, OK, OK]),
    "stopped node": (stopped, DEGRADED, Status.STOPPED, [OK, OK, Status.STOPPED]),
    "paused node": (paused, DEGRADED, Status.UNRESPONSIVE, [OK, OK, Status.UNRESPONSIVE]),
    "host off": (host_off, DEGRADED, Status.HOST_UNREACHABLE, [OK, OK, Status.HOST_UNREACHABLE]),
    "majority stopped": (majority_stopped, DOWN, Status.STOPPED, [Status.NO_QUORUM, Status.STOPPED, Status.STOPPED]),
    "majority paused": (majority_paused, DOWN, Status.UNRESPONSIVE, [Status.NO_QUORUM, *[Status.UNRESPONSIVE] * 2]),
    "leader not scraped": (leader_unscraped, DEGRADED, Status.NOT_SCRAPED, [Status.NOT_SCRAPED, OK, OK]),
    "majority not scraped": (majority_unscraped, DEGRADED, Status.NOT_SCRAPED, [*[Status.NOT_SCRAPED] * 2, OK]),
    "nothing scraped": (all_unscraped, DOWN, Status.UNREACHABLE, [Status.UNREACHABLE] * 3),
    "all stopped": (all_stopped, DOWN, Status.STOPPED, [Status.STOPPED] * 3),
    "one-way cut": (cut_one_way, DEGRADED, Status.ISOLATED, [OK, OK, Status.ISOLATED]),
    "one node isolated": (one_isolated, DEGRADED, Status.ISOLATED, [OK, OK, Status.ISOLATED]),
    "all nodes isolated": (all_isolated, DOWN, Status.ISOLATED, [Status.ISOLATED] * 3),
    "isolated EPaxos replica": (isolated_with_pending_commands, DEGRADED, Status.ISOLATED, [OK, OK, Status.ISOLATED]),
    "one link cut": (one_link_cut, DEGRADED, Status.LINK_DOWN, [OK, Status.LINK_DOWN, Status.LINK_DOWN]),
    "stop and partition": (stopped_and_partitioned, DOWN, Status.STOPPED, [*[Status.ISOLATED] * 2, Status.STOPPED]),
    "recovering node": (recovering, DEGRADED, Status.RECOVERING, [OK, OK, Status.RECOVERING]),
    "slow link": (slow_link, DEGRADED, Status.LINK_SLOW, [OK, Status.LINK_SLOW, OK]),
    "slow links time out": (slow_links_time_out, DEGRADED, Status.LINK_SLOW, [OK, OK, Status.ISOLATED]),
    "partition and another slow link": (
        isolated_beside_slow_link,
        DEGRADED,
        Status.ISOLATED,
        [Status.LINK_SLOW, OK, Status.ISOLATED],
    ),
    "one hung disk": (partial(hang_disks, nodes=(3,)), DEGRADED, Status.DISK_STALLED, [OK, OK, Status.DISK_STALLED]),
    "two hung disks": (
        partial(hang_disks, nodes=(2, 3)),
        NO_WRITES,
        Status.DISK_STALLED,
        [OK, Status.DISK_STALLED, Status.DISK_STALLED],
    ),
    "stop and hung disk": (stopped_and_hung, NO_WRITES, Status.DISK_STALLED, [OK, Status.DISK_STALLED, Status.STOPPED]),
    "one full disk": (partial(fill_disks, nodes=(3,)), DEGRADED, Status.DISK_FULL, [OK, OK, Status.DISK_FULL]),
    "two full disks": (
        partial(fill_disks, nodes=(2, 3)),
        NO_WRITES,
        Status.DISKS_FULL,
        [OK, Status.DISK_FULL, Status.DISK_FULL],
    ),
    "two disks at their reserve": (
        partial(exhaust_space, nodes=(2, 3)),
        NO_WRITES,
        Status.DISKS_FULL,
        [OK, Status.OUT_OF_SPACE, Status.OUT_OF_SPACE],
    ),
    "stop and one disk at its reserve": (
        stopped_and_out_of_space,
        DEGRADED,
        Status.STOPPED,
        [OK, Status.OUT_OF_SPACE, Status.STOPPED],
    ),
    "only replies show full disks": (disk_full_replies, NO_WRITES, Status.DISKS_FULL, [OK, OK, OK]),
    "quota exhausted": (partial(exceed_quota, nodes=(1, 2, 3)), NO_WRITES, Status.QUOTA_EXHAUSTED, [OK, OK, OK]),
    "quota exhausted, leader not scraped": (
        quota_exhausted_and_leader_unscraped,
        NO_WRITES,
        Status.QUOTA_EXHAUSTED,
        [Status.NOT_SCRAPED, OK, OK],
    ),
    "a follower has an old quota": (partial(exceed_quota, nodes=(3,)), HEALTHY, OK, [OK, OK, OK]),
    "commits stalled": (commits_stalled, NO_WRITES, Status.ALERT_FIRING, [OK, OK, OK]),
}


def check_diagnosis(
    directory: Path, cluster: SyntheticCluster, health: float, cause: Status, statuses: list[Status]
) -> None:
    expected = {f"max({HEALTH})": health, f"max({CAUSE})": cause, f"count({STATUS})": len(statuses)}
    for node, status in enumerate(statuses, 1):
        expected[f'max({STATUS}{{node="{node}"}})'] = status
    check_queries(directory, cluster, NOW_S, expected)


@pytest.mark.requires("promtool")
@pytest.mark.parametrize("name", INCIDENTS)
def test_incident_is_diagnosed(tmp_path: Path, name: str) -> None:
    incident, health, cause, statuses = INCIDENTS[name]
    cluster = SyntheticCluster(NOW_S + 1)
    incident(cluster)
    check_diagnosis(tmp_path, cluster, health, cause, statuses)


@pytest.mark.requires("promtool")
def test_minority_that_is_connected_in_itself_is_isolated(tmp_path: Path) -> None:
    cluster = SyntheticCluster(NOW_S + 1, nodes=5)
    cluster.cut_links([4, 5], [1, 2, 3], START_S)
    check_diagnosis(tmp_path, cluster, DEGRADED, Status.ISOLATED, [OK, OK, OK, Status.ISOLATED, Status.ISOLATED])


@pytest.mark.requires("promtool")
def test_slow_link_raises_its_alert_although_it_keeps_timing_out(tmp_path: Path) -> None:
    cluster = SyntheticCluster(61)
    slow_link(cluster)
    for start_s in 15, 40:
        cluster.cut_links([2], [3], start_s, start_s + 10)
    check_queries(tmp_path, cluster, 60, {'count(ALERTS{alertname="PaxosPeerLinkSlow", alertstate="firing"})': 1})


@pytest.mark.requires("promtool")
def test_slow_link_that_stays_down_is_a_partition(tmp_path: Path) -> None:
    now_s = START_S + 125
    cluster = SyntheticCluster(now_s + 1)
    slow_links_time_out(cluster)
    check_queries(tmp_path, cluster, now_s, {f"max({CAUSE})": Status.ISOLATED})


@pytest.mark.requires("promtool")
def test_single_node_is_not_isolated(tmp_path: Path) -> None:
    check_diagnosis(tmp_path, SyntheticCluster(NOW_S + 1, nodes=1), HEALTHY, OK, [OK])


@pytest.mark.requires("promtool")
def test_single_node_is_stopped_if_its_host_answers(tmp_path: Path) -> None:
    cluster = SyntheticCluster(NOW_S + 1, nodes=1)
    all_stopped(cluster)
    check_diagnosis(tmp_path, cluster, DOWN, Status.STOPPED, [Status.STOPPED])


@pytest.mark.requires("promtool")
def test_cluster_without_a_ready_node_serves_no_writes(tmp_path: Path) -> None:
    cluster = SyntheticCluster(NOW_S + 1)
    for node in cluster.nodes:
        cluster.set_not_ready(node, "no_cluster_time", START_S)
    check_diagnosis(tmp_path, cluster, NO_WRITES, Status.NO_CLUSTER_TIME, [Status.NO_CLUSTER_TIME] * 3)


@pytest.mark.requires("promtool")
@pytest.mark.parametrize(
    ("incident", "cause", "third_status"),
    [
        (partial(exhaust_space, nodes=(2,)), Status.OUT_OF_SPACE, OK),
        (one_link_cut, Status.LINK_DOWN, Status.LINK_DOWN),
        (slow_link, Status.LINK_SLOW, OK),
    ],
)
def test_impairment_is_the_cause_but_does_not_hide_why_a_node_is_not_ready(
    tmp_path: Path, incident: Incident, cause: Status, third_status: Status
) -> None:
    cluster = SyntheticCluster(NOW_S + 1)
    incident(cluster)
    cluster.set_not_ready(2, "behind", START_S)
    check_diagnosis(tmp_path, cluster, DEGRADED, cause, [OK, Status.BEHIND, third_status])


@pytest.mark.requires("promtool")
def test_space_that_snapshots_need_does_not_count_as_free(tmp_path: Path) -> None:
    cluster = SyntheticCluster(NOW_S + 1)
    for node in 2, 3:
        cluster.set("paxos_disk_space_low", 1, START_S, node=node)
    check_diagnosis(tmp_path, cluster, NO_WRITES, Status.DISKS_FULL, [OK, Status.OUT_OF_SPACE, Status.OUT_OF_SPACE])


@pytest.mark.requires("promtool")
@pytest.mark.parametrize("status", NOT_READY, ids=lambda status: status.name)
def test_node_shows_why_it_is_not_ready(tmp_path: Path, status: Status) -> None:
    cluster = SyntheticCluster(NOW_S + 1)
    cluster.set_not_ready(3, status.name.lower(), START_S)
    check_diagnosis(tmp_path, cluster, DEGRADED, status, [OK, OK, status])


@pytest.mark.requires("promtool")
def test_restart_never_looks_like_a_partition(tmp_path: Path) -> None:
    """The peers' scrapes show the lost links before the node's own scrape fails, and the new ones late."""
    cluster = SyntheticCluster(NOW_S + 1)
    cluster.cut_links([3], [1, 2], START_S - 1, START_S + 12)
    cluster.take_down(3, START_S, START_S + 10)
    check_queries(tmp_path, cluster, NOW_S, {"max(max_over_time(link:paxos_cut:bool[1m]))": 0})


def test_runbooks_explain_every_node_status() -> None:
    runbooks = (Path(__file__).parents[2] / "docs/runbooks.md").read_text(encoding="utf-8")
    assert [text for text in NODE_TEXTS.values() if f"`{text}`" not in runbooks] == []


def test_every_status_has_its_own_name_as_a_cause() -> None:
    assert len({CAUSE_TEXTS[status] for status in Status}) == len(Status)
