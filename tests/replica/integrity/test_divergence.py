"""Tests for the routine comparison of state hashes."""

import pytest
from msgspec.structs import replace

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NodeId, StateStatus
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.command import HashCheckpoint
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.integrity import divergence, peer_progress
from paxos_twisted.replica.integrity.divergence import DivergenceDetector
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.setup import reduced_limits
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.swarm import SimConfig, run_seed
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.replica.fakes import TWO, make_config, make_deposit


class Replica:
    def __init__(self, accounts: int = 0, members: int = 3) -> None:
        bank = Bank()
        bank.accounts.update(dict.fromkeys(range(accounts), 0))
        limits = Limits(hash_checkpoint_interval_ms=2000, chunk_bytes=100)
        self.state = ReplicatedState(bank, 10_000, limits=limits)
        config = replace(make_config(limits=limits), addresses=dict.fromkeys(range(1, members + 1), ""))
        self.detector = DivergenceDetector(config, self.state, lambda: "")
        self.state.on_hash_checkpoint = self.detector.on_checkpoint

    def run(self, *, busy_ms: int) -> list[int]:
        """Run for ten seconds, writing for the first `busy_ms`, and return the times of the checkpoints."""
        state, times = self.state, []
        for now_ms in range(0, 10_000, 20):
            if now_ms < busy_ms:
                state.apply(state.applied + 1, [None])
            if self.detector.on_tick(now_ms):
                times.append(now_ms)
                state.apply(state.applied + 1, [HashCheckpoint(str(now_ms))])
        return times

    def report(self) -> ProgressReport:
        return ProgressReport(TWO, 0, self.detector.slot, self.detector.digest, self.detector.executed_set_hash)


@pytest.mark.parametrize(("accounts", "busy_ms", "count"), [(0, 1900, 0), (0, 10_000, 4), (1000, 10_000, 1)])
def test_checkpoints_need_load_and_are_rarer_for_a_large_state(accounts: int, busy_ms: int, count: int) -> None:
    assert len(Replica(accounts).run(busy_ms=busy_ms)) == count


@pytest.mark.parametrize("busy_ms", [100, 10_000], ids=["idle", "busy"])
def test_mismatch_is_reported_once(busy_ms: int) -> None:
    local, peer = Replica(1), Replica(2)
    local.run(busy_ms=busy_ms)
    peer.run(busy_ms=busy_ms)
    assert [local.detector.detect_mismatch(peer.report()) for _ in range(2)] == [True, False]


def test_digest_excludes_commands_after_the_checkpoint() -> None:
    ahead, behind = Replica(), Replica()
    commands = [make_deposit(1)[1], HashCheckpoint("a"), make_deposit(2)[1]]
    ahead.state.apply(0, commands)
    behind.state.apply(0, commands[:1])
    behind.state.apply(1, commands[1:2])
    for now_ms in range(5):
        ahead.detector.on_tick(now_ms)
        behind.detector.on_tick(now_ms)
    assert not ahead.detector.detect_mismatch(behind.report())
    assert ahead.detector.comparisons == 1


@pytest.mark.parametrize(
    ("peer_digests", "is_outvoted", "is_disputed"),
    [
        ("x.", False, True),
        ("xx", True, True),
        ("xy", False, True),
        ("x=", False, False),
        ("x", False, True),
        ("xx..", False, True),
        ("xx==", False, False),
        ("xxy=", False, True),
        ("xxx=", True, True),
    ],
)
def test_only_an_agreeing_majority_outvotes_a_node(peer_digests: str, is_outvoted: bool, is_disputed: bool) -> None:
    """Each character stands for a peer: "=" agrees with this node, "." is down, and a letter is another digest."""
    local = Replica(members=len(peer_digests) + 1)
    local.run(busy_ms=100)
    for peer, digest in enumerate(peer_digests, 2):
        if digest != ".":
            report = replace(local.report(), sender=peer)
            local.detector.detect_mismatch(report if digest == "=" else replace(report, digest=digest))
    assert (local.detector.is_outvoted, bool(local.detector.disputing_peers)) == (is_outvoted, is_disputed)


def start_under_load(engine: str, nodes: int, monkeypatch: pytest.MonkeyPatch) -> SimCluster:
    """Start a cluster that is never idle for long enough to be compared without checkpoints."""
    monkeypatch.setattr(divergence, "COOLDOWN_PER_CHUNK_MS", 0)
    monkeypatch.setattr(divergence, "IDLE_THRESHOLD_MS", 10**9)
    monkeypatch.setattr(peer_progress, "PROGRESS_INTERVAL_MS", 100)
    limits = reduced_limits.make_reduced_limits(
        hash_checkpoint_interval_ms=300, log_retention_slots=0, chunk_bytes=9999
    )
    cluster = SimCluster(1, ClusterSpec(engine=engine, nodes=nodes, limits=limits))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.add_clients(2, WorkloadProfile(requests=10_000, think_ms=60, restart_share=0))
    wait_for_replies(cluster)
    return cluster


def wait_for_replies(cluster: SimCluster) -> None:
    target = cluster.count_replies() + 10
    cluster.run_until(lambda: cluster.count_replies() >= target, 5000, "clients are served")


def get_driver(cluster: SimCluster, node: NodeId) -> Driver:
    driver = cluster.nodes[node].driver
    assert driver is not None
    return driver


def corrupt_state(cluster: SimCluster, node: NodeId) -> None:
    """Add an account that no client uses."""
    cluster.stops.allowed.add(node)
    state = get_driver(cluster, node).state
    state.application.accounts[10**9] = 1
    state.application.accounts.undo_log.clear()


@pytest.mark.parametrize(("nodes", "is_leader"), [(3, True), pytest.param(5, False, marks=pytest.mark.long)])
@pytest.mark.parametrize("engine", ENGINES)
def test_outvoted_node_is_fenced_until_it_is_readmitted(
    engine: str, nodes: int, is_leader: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = start_under_load(engine, nodes, monkeypatch)
    wrong = (is_leader and cluster.leader()) or cluster.followers()[0]
    corrupt_state(cluster, wrong)
    cluster.run_until(lambda: not cluster.nodes[wrong].is_running, 3000, "the node stops")
    assert "its state differs from that of a majority" in cluster.nodes[wrong].stop_reason
    cluster.restart(wrong)
    wait_for_replies(cluster)
    assert "differs" in get_driver(cluster, wrong).not_ready_reason
    assert get_driver(cluster, wrong).access.status is StateStatus.DIVERGED
    assert all(get_driver(cluster, node).access.status is StateStatus.VERIFIED for node in cluster.ids if node != wrong)

    cluster.operator.set_members(cluster.ids)
    host = cluster.nodes[wrong]
    cluster.run_until(lambda: host.driver is not None and not host.driver.not_ready_reason, 5000, "it is readmitted")
    cluster.finish()


def test_copy_of_a_disputed_state_does_not_break_the_tie(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = start_under_load("multipaxos", 3, monkeypatch)
    wrong, lagging = cluster.followers()
    cluster.kill(lagging)
    wait_for_replies(cluster)
    drivers = [get_driver(cluster, node) for node in cluster.get_live_nodes()]
    for driver in drivers:
        driver.request_snapshot()
    cluster.run_until(lambda: all(driver.snapshots.latest for driver in drivers), 3000, "the logs are compacted")
    corrupt_state(cluster, wrong)
    cluster.run_until(
        lambda: all(driver.access.status is StateStatus.DISPUTED for driver in drivers), 3000, "both nodes notice"
    )
    cluster.restart(lagging)
    cluster.run(1000)
    wait_for_replies(cluster)
    assert get_driver(cluster, lagging).snapshots.latest is None

    cluster.kill(wrong)
    cluster.run_until(lambda: not get_driver(cluster, lagging).not_ready_reason, 5000, "the node catches up")


@pytest.mark.long
@pytest.mark.simulation
@pytest.mark.parametrize("engine", ENGINES)
def test_faults_cause_no_false_alarm(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    limits = replace(reduced_limits.REDUCED_LIMITS, hash_checkpoint_interval_ms=300)
    monkeypatch.setattr(reduced_limits, "REDUCED_LIMITS", limits)
    monkeypatch.setattr(divergence, "COOLDOWN_PER_CHUNK_MS", 0)
    monkeypatch.setattr(peer_progress, "PROGRESS_INTERVAL_MS", 100)
    detect_mismatch, checkpoints = DivergenceDetector.detect_mismatch, set()

    def check(detector: DivergenceDetector, report: ProgressReport) -> bool:
        before = detector.comparisons
        assert not detect_mismatch(detector, report), report
        if detector.comparisons > before and report.executed_set_hash.startswith("checkpoint"):
            checkpoints.add(report.executed_set_hash)
        return False

    monkeypatch.setattr(DivergenceDetector, "detect_mismatch", check)
    for seed in range(1, 4):
        assert run_seed(seed, config=SimConfig(engine, "bank")).error == ""
    assert checkpoints
