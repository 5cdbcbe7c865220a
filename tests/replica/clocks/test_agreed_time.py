"""Tests of the agreed time in simulated clusters, while some wall clocks are wrong [rule 85]."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport
from paxos_twisted.replica.clocks.cluster_clock import LATE_REPORTS_MS, SETTLE_TIME_MS, SYNC_TIMEOUT_MS
from paxos_twisted.replica.integrity.peer_progress import PROGRESS_INTERVAL_MS
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import PROBE_PROFILE, SimCluster
from paxos_twisted_lab.simulator.world.instrumented import InstrumentedProposerTime
from paxos_twisted_lab.simulator.world.network import SimNetwork

pytestmark = pytest.mark.stage("checks")

DAY_MS = 24 * 3600 * 1000
ONE, TWO, THREE, FOUR, FIVE = map(NodeId, range(1, 6))

ENGINES = pytest.mark.parametrize("engine", ["multipaxos", "primary-backup", "epaxos"])
WRONG = pytest.mark.parametrize("wrong_ms", [DAY_MS, -DAY_MS], ids=["ahead", "behind"])


@pytest.fixture
def errors_ms(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The errors of all timestamps that are given to commands."""
    errors: list[int] = []
    stamp = InstrumentedProposerTime.stamp

    def record(self: InstrumentedProposerTime, *args: Any) -> Any:
        proposal = stamp(self, *args)
        errors.append(proposal[1].time_ms - self._true_ms())
        return proposal

    monkeypatch.setattr(InstrumentedProposerTime, "stamp", record)
    return errors


def start_cluster(engine: str, skews_ms: dict[NodeId, int], nodes: int = 3) -> SimCluster:
    cluster = SimCluster(0, ClusterSpec(nodes=nodes, engine=engine, application="auction"))
    for node, skew_ms in skews_ms.items():
        cluster.set_clock_skew(node, skew_ms)
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    serve(cluster)
    return cluster


def send_requests(cluster: SimCluster, nodes: Sequence[NodeId], *, reads: bool = False) -> Callable[[], bool]:
    """Send a request through each node, and return a test of whether all have been served."""
    clients = []
    for node in nodes:
        profile = msgspec.structs.replace(PROBE_PROFILE, requests=1, reads=reads, proxy_to=(node,))
        clients += cluster.add_clients(1, profile)
    return lambda: all(client.served_count for client in clients)


def serve(cluster: SimCluster, timeout_ms: int = SYNC_TIMEOUT_MS - 1000) -> None:
    """Write through every running member. The default timeout shows that none had to wait for further clocks."""
    cluster.run_until(send_requests(cluster, cluster.get_live_nodes()), timeout_ms, "all members serve")


def restart(cluster: SimCluster, *nodes: NodeId) -> None:
    for node in nodes:
        cluster.kill(node)
    for node in nodes:
        cluster.restart(node)


def change_members(cluster: SimCluster, *members: NodeId) -> None:
    epoch = cluster.membership.epoch + 1
    cluster.operator.set_members(members)

    def has_changed() -> bool:
        for node in members:
            cluster.restart(node)  # A node exits when it is removed.
        return all(cluster.nodes[node].epoch == epoch for node in members)

    cluster.run_until(has_changed, 10_000, "the members change")


def is_accurate(errors_ms: list[int]) -> bool:
    return max(map(abs, errors_ms)) < 1000


@ENGINES
@WRONG
@pytest.mark.parametrize(("nodes", "wrong"), [(3, [ONE]), (3, [THREE]), (5, [FOUR, FIVE])])
def test_wrong_minority_has_no_effect_across_restarts_and_epochs(
    engine: str, wrong_ms: int, nodes: int, wrong: list[NodeId], errors_ms: list[int]
) -> None:
    cluster = start_cluster(engine, dict.fromkeys(wrong, wrong_ms), nodes)
    for restarted in [TWO], wrong, cluster.ids:
        restart(cluster, *restarted)
        serve(cluster)
    change_members(cluster, *cluster.ids)
    serve(cluster)
    assert is_accurate(errors_ms)


@ENGINES
@WRONG
def test_bare_quorum_keeps_agreed_time_across_rolling_restarts(
    engine: str, wrong_ms: int, errors_ms: list[int]
) -> None:
    cluster = start_cluster(engine, {TWO: wrong_ms})
    cluster.run(PROGRESS_INTERVAL_MS)
    cluster.kill(THREE)
    serve(cluster)
    for node in ONE, TWO, ONE:
        restart(cluster, node)
        serve(cluster)
    assert is_accurate(errors_ms)


@ENGINES
@WRONG
def test_node_that_returns_first_from_power_failure_does_not_decide_time(
    engine: str, wrong_ms: int, errors_ms: list[int]
) -> None:
    cluster = start_cluster(engine, {THREE: wrong_ms})
    for node in cluster.ids:
        cluster.cut_power(node)
    cluster.restart(THREE)
    cluster.run(2 * SYNC_TIMEOUT_MS)
    is_served = send_requests(cluster, cluster.ids)
    cluster.restart(TWO)
    cluster.run(SYNC_TIMEOUT_MS // 2)
    cluster.restart(ONE)
    cluster.run_until(is_served, SYNC_TIMEOUT_MS, "all members serve")
    assert is_accurate(errors_ms)


@ENGINES
@WRONG
def test_restarted_bare_quorum_uses_earliest_clock_until_majority_agrees(
    engine: str, wrong_ms: int, errors_ms: list[int]
) -> None:
    cluster = start_cluster(engine, {TWO: wrong_ms})
    cluster.kill(THREE)
    serve(cluster)
    restart(cluster, ONE, TWO)
    errors_ms.clear()
    serve(cluster, 2 * SYNC_TIMEOUT_MS)
    assert is_accurate([error_ms - min(wrong_ms, 0) for error_ms in errors_ms])
    cluster.restart(THREE)
    cluster.run(PROGRESS_INTERVAL_MS)
    errors_ms.clear()
    serve(cluster)
    assert is_accurate(errors_ms)


@WRONG
@pytest.mark.parametrize(
    ("engine", "members"), [("multipaxos", (ONE, TWO)), ("primary-backup", (ONE, TWO)), ("epaxos", (ONE, TWO, THREE))]
)
def test_wrong_clock_that_joins_single_member_has_no_effect(
    engine: str, members: tuple[NodeId, ...], wrong_ms: int, errors_ms: list[int]
) -> None:
    cluster = start_cluster(engine, {TWO: wrong_ms})
    change_members(cluster, ONE)
    cluster.kill(TWO)
    cluster.kill(THREE)
    restart(cluster, ONE)
    serve(cluster)
    change_members(cluster, *members)
    serve(cluster)
    restart(cluster, ONE)
    serve(cluster)
    assert is_accurate(errors_ms)


@ENGINES
def test_reading_of_stopped_node_does_not_confirm_next_wrong_clock(engine: str, errors_ms: list[int]) -> None:
    cluster = start_cluster(engine, {ONE: DAY_MS})
    cluster.kill(ONE)
    cluster.set_clock_skew(ONE, 0)
    cluster.set_clock_skew(TWO, DAY_MS)
    restart(cluster, TWO)
    serve(cluster)
    assert is_accurate(errors_ms)


@ENGINES
def test_paused_node_ignores_reports_that_waited_in_its_sockets(engine: str) -> None:
    cluster = start_cluster(engine, {})
    cluster.pause(ONE)
    cluster.run(2 * PROGRESS_INTERVAL_MS)
    cluster.isolate(ONE)  # No fresh report follows the old ones.
    cluster.run(10_000)
    cluster.resume(ONE)
    assert is_accurate([cluster.nodes[ONE].cluster_time() - cluster.unix_ms])


SLEEP_MS = 45_000
"""Longer than the error that the invariants tolerate, and shorter than the time for which a step is distrusted."""


def sleep(cluster: SimCluster, nodes: Sequence[NodeId], overstating: Sequence[NodeId] = ()) -> None:
    """Suspend hosts and wake them. The hardware clocks of those in `overstating` add a day to the suspend."""
    cluster.run(2 * PROGRESS_INTERVAL_MS)
    for node in nodes:
        cluster.suspend(node)
    cluster.run(SLEEP_MS)
    for node in overstating:
        cluster.nodes[node].clock.wake(DAY_MS)
    for node in nodes:
        cluster.resume(node)


@ENGINES
@pytest.mark.parametrize("nodes", [1, 3])
def test_suspend_of_all_hosts_counts_from_the_first_command(engine: str, nodes: int, errors_ms: list[int]) -> None:
    cluster = start_cluster(engine, {}, nodes)
    sleep(cluster, cluster.ids)
    serve(cluster)
    assert is_accurate(errors_ms)


@ENGINES
@pytest.mark.parametrize("nodes", [1, 3])
def test_step_of_all_clocks_is_distrusted_after_a_suspend(engine: str, nodes: int, errors_ms: list[int]) -> None:
    cluster = start_cluster(engine, {}, nodes)
    sleep(cluster, cluster.ids)
    for node in cluster.ids:
        cluster.set_clock_skew(node, DAY_MS)
    serve(cluster)
    cluster.run(SETTLE_TIME_MS // 2)
    serve(cluster)
    assert is_accurate(errors_ms)


@ENGINES
@WRONG
def test_bare_quorum_uses_earliest_clock_after_a_suspend(engine: str, wrong_ms: int, errors_ms: list[int]) -> None:
    cluster = start_cluster(engine, {TWO: wrong_ms})
    cluster.run(PROGRESS_INTERVAL_MS)
    cluster.kill(THREE)
    sleep(cluster, [ONE, TWO])
    errors_ms.clear()
    serve(cluster, 2 * SYNC_TIMEOUT_MS)
    assert is_accurate([error_ms - min(wrong_ms, 0) for error_ms in errors_ms])


@ENGINES
@pytest.mark.parametrize(
    ("nodes", "sleepers", "overstating"),
    [(3, [ONE], [ONE]), (3, [ONE, TWO, THREE], [ONE]), (5, [FOUR, FIVE], [FOUR, FIVE])],
    ids=["alone", "with the others", "two of five"],
)
def test_minority_that_overstates_its_suspend_has_no_effect(
    engine: str, nodes: int, sleepers: list[NodeId], overstating: list[NodeId], errors_ms: list[int]
) -> None:
    cluster = start_cluster(engine, {}, nodes)
    cluster.set_rules([FaultRule(kinds=("ProgressReport",), loss=1.0)])  # Requests arrive before any report does.
    sleep(cluster, sleepers, overstating)
    is_served = send_requests(cluster, cluster.ids)
    cluster.run(2000)
    cluster.set_rules([])
    cluster.run_until(is_served, 2 * LATE_REPORTS_MS, "all members serve")
    assert is_accurate(errors_ms)


@ENGINES
def test_restarted_node_does_not_adopt_an_overstated_suspend(engine: str, errors_ms: list[int]) -> None:
    cluster = start_cluster(engine, {})
    cluster.kill(TWO)
    cluster.kill(THREE)
    sleep(cluster, [ONE], overstating=[ONE])
    cluster.restart(THREE)
    serve(cluster, 3 * SYNC_TIMEOUT_MS)
    assert is_accurate(errors_ms)


@pytest.mark.parametrize("engine", ["multipaxos", "primary-backup"])  # EPaxos logs its reads.
def test_query_waits_until_restarted_node_knows_time(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = start_cluster(engine, {ONE: DAY_MS})
    errors_ms: list[int] = []
    read = ReplicatedState.read

    def record(self: ReplicatedState, op: Any, client: int, wall_time_ms: Callable[[], int]) -> Any:
        errors_ms.append(wall_time_ms() - cluster.unix_ms)
        return read(self, op, client, wall_time_ms)

    monkeypatch.setattr(ReplicatedState, "read", record)
    cluster.set_rules([FaultRule(kinds=("ProgressReport",), loss=1.0)])
    restart(cluster, ONE)
    is_served = send_requests(cluster, [ONE], reads=True)
    cluster.run(2000)
    cluster.set_rules([])
    cluster.run_until(is_served, 2 * PROGRESS_INTERVAL_MS, "the query is served")
    assert is_accurate(errors_ms)


@ENGINES
def test_restarted_node_is_sent_time_as_soon_as_it_has_joined(engine: str) -> None:
    cluster = start_cluster(engine, {ONE: DAY_MS})
    cluster.disk(ONE).latency_factor = 30  # The join handshake lasts several ticks.
    for _ in range(3):
        restart(cluster, ONE)
        host = cluster.nodes[ONE]
        cluster.run_until(lambda: host.driver.status.is_fully_connected, 2000, "the node has joined")  # noqa: B023
        cluster.run(60)
        assert is_accurate([host.cluster_time() - cluster.unix_ms])


@ENGINES
@WRONG
def test_reports_without_agreed_time_suffice_for_majority(
    engine: str, wrong_ms: int, errors_ms: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Release 0.5.0 reports only its own clock."""
    send = SimNetwork.send

    def send_old_report(self: SimNetwork, src: NodeId, receivers: tuple[NodeId, ...], message: Any) -> None:
        if isinstance(message, ProgressReport):
            message = msgspec.structs.replace(message, agreed_time_ms=0)
        send(self, src, receivers, message)

    monkeypatch.setattr(SimNetwork, "send", send_old_report)
    cluster = start_cluster(engine, {TWO: wrong_ms})
    for node in cluster.ids:
        restart(cluster, node)
        serve(cluster)
    change_members(cluster, *cluster.ids)
    serve(cluster)
    assert is_accurate(errors_ms)


def test_node_that_sees_no_majority_adopts_a_more_recent_agreement(errors_ms: list[int]) -> None:
    """All hosts boot a day ahead. Two are corrected, and the leader reaches only one of them."""
    cluster = SimCluster(0, ClusterSpec(nodes=3, application="auction"))
    for node in cluster.ids:
        cluster.set_clock_skew(node, DAY_MS)
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.run(2 * PROGRESS_INTERVAL_MS)
    leader = cluster.wait_for_leader()
    cluster.cut_both(leader, cluster.followers()[0])
    for node in cluster.followers():
        cluster.set_clock_skew(node, 0)
    cluster.run(SETTLE_TIME_MS + 5000)
    cluster.run_until(send_requests(cluster, [leader]), 5000, "the leader serves")
    assert is_accurate(errors_ms)


def test_follower_that_hears_too_few_clocks_serves_reads_after_the_timeout() -> None:
    """No majority has ever agreed, so the leader has no time to pass on. A leader that runs 0.5.0 has none either."""
    cluster = SimCluster(0, ClusterSpec(nodes=5, application="auction"))
    for node in cluster.ids:
        cluster.set_clock_skew(node, 6000 * node)
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    follower, *others = cluster.followers()
    for node in others:
        cluster.cut_both(follower, node)
    restart(cluster, follower)
    cluster.run_until(send_requests(cluster, [follower], reads=True), 2 * SYNC_TIMEOUT_MS, "the follower serves")
