"""Tests for the verification of the log replay after a restart, on simulated nodes."""

from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

from paxos_twisted.apps.kv.state_machine import KeyValueStore
from paxos_twisted.common.types import NodeId, StateStatus
from paxos_twisted.consensus.records import ReplayChecksum
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.client import ANY_STALENESS
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.catch_up import log_tail
from paxos_twisted.replica.integrity.replay_check import ReplayVerifier
from paxos_twisted.replica.integrity.state_access import Outlet
from paxos_twisted.statemachine import replicated_state
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replay import replay
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted_lab.simulator.devices.disk import CLUSTER
from paxos_twisted_lab.simulator.setup.applications import Workload, WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import limit_turns, make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.swarm import SimConfig, run_seed
from paxos_twisted_lab.simulator.world.cluster import SimCluster

NODE = NodeId(2)
LOAD = WorkloadProfile(requests=10_000, think_ms=5, restart_share=0, private_key_share=0.5)


def apply_edited(store: KeyValueStore, op: Any, client: int) -> Any:
    """Return the same results, but also count the writes in a row that no client reads."""
    if not store.is_read(op):
        store.counts[client] = store.counts.get(client, 0) + 1
    return KeyValueStore.apply(store, op, client)


class Deployment(Workload):
    def __init__(self) -> None:
        super().__init__("kv", inject_errors=False)
        self.is_edited = False

    def make_application(self, version: int = 0) -> KeyValueStore:
        application = super().make_application()
        application.counts = Table("counts", int, int)
        application.tables = lambda: [application.entries, application.counts]
        if self.is_edited:  # The class stays the same, and so does the fingerprint.
            application.apply = partial(apply_edited, application)
        return application


def start(engine: str) -> SimCluster:
    limits = make_reduced_limits(**limit_turns(8))
    cluster = SimCluster(1, ClusterSpec(engine=engine, application=Deployment(), limits=limits))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.add_clients(4, LOAD)
    run_load(cluster)
    return cluster


def run_load(cluster: SimCluster) -> None:
    target = cluster.adu(NODE) + 40
    cluster.run_until(lambda: cluster.adu(NODE) >= target, 5000, "commands are applied")


def finish_load(cluster: SimCluster) -> None:
    for client in cluster.clients:
        client.stop()
    cluster.run_until(
        lambda: all(client.is_done for client in cluster.clients) and cluster.invariants.has_converged(cluster.ids),
        5000,
        "all commands are applied",
    )


def read_checksum(cluster: SimCluster) -> ReplayChecksum:
    image = cluster.disk(NODE).backup()
    checksum = ChecksumCodec(CLUSTER, NODE, image.storage_id).decode_end_marker(image.end_marker).replay_checksum
    assert checksum is not None
    return checksum


def snapshot(cluster: SimCluster) -> None:
    driver = cluster.nodes[NODE].driver
    driver.request_snapshot()
    cluster.run_until(lambda: driver.snapshots.latest is not None, 5000, "the snapshot is durable")
    run_load(cluster)


def restart_with_edit(cluster: SimCluster) -> None:
    cluster.kill(NODE)
    cluster.workload.is_edited = True
    cluster.stops.allowed.add(NODE)
    cluster.restart(NODE)
    cluster.workload.is_edited = False


@pytest.mark.parametrize("prepare", [run_load, snapshot])
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.stage("checks")
def test_changed_code_is_refused_and_the_old_code_resumes(engine: str, prepare: Callable[[SimCluster], None]) -> None:
    cluster = start(engine)
    prepare(cluster)
    restart_with_edit(cluster)
    stored, driver = read_checksum(cluster), cluster.nodes[NODE].driver
    with pytest.raises(ReplayMismatchError):
        cluster.run(1000)
    assert "produced other results or rows" in cluster.nodes[NODE].stop_reason
    assert (read_checksum(cluster), driver.not_ready_reason) == (stored, "the node is replaying its log")
    cluster.stops.allowed.clear()
    cluster.finish()


@pytest.mark.parametrize("is_graceful", [True, False], ids=["graceful stop", "idle"])
@pytest.mark.parametrize("engine", ENGINES)
def test_last_command_is_covered(engine: str, is_graceful: bool) -> None:
    cluster = start(engine)
    finish_load(cluster)
    applied = cluster.adu(NODE)
    assert read_checksum(cluster).slot < applied
    if is_graceful:
        cluster.stop(NODE)
    cluster.run(50 if is_graceful else 400)
    assert read_checksum(cluster).slot == applied
    restart_with_edit(cluster)
    for peer in cluster.ids:
        if peer != NODE:
            cluster.kill(peer)
    with pytest.raises(ReplayMismatchError):
        cluster.run(1000)


@pytest.mark.parametrize("engine", ENGINES)
def test_removed_node_verifies_the_state_that_it_offers_to_members(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = start(engine)
    finish_load(cluster)
    cluster.operator.set_members(cluster.ids[:1])
    cluster.run_until(lambda: cluster.disk(NODE).read_metadata().epoch == 1, 5000, "the node is removed")
    cluster.run(400)
    cluster.kill(NODE)
    cluster.restart(NODE)
    cluster.nodes[NODE].driver.flush()
    assert cluster.nodes[NODE].driver.access.status is StateStatus.DETACHED
    # The simulator would notice the rows of the edited application before the node does.
    monkeypatch.setattr(replicated_state, "checksum_effects", lambda seed, outcome, undo_log: 0)
    cluster.kill(NODE)
    with pytest.raises(ReplayMismatchError):
        cluster.restart(NODE)


def test_unverified_state_is_not_revealed() -> None:
    cluster = start("multipaxos")
    restart_with_edit(cluster)
    driver, revealed = cluster.nodes[NODE].driver, []

    class StaleRead:
        reads, cost, max_staleness_ms = (), 1, ANY_STALENESS
        send_results = revealed.append

    cluster.nodes[NODE].port.pending.send_results = lambda commands, results: revealed.append(results)
    driver.on_reads(StaleRead())
    driver.flush()
    assert 0 < driver.state.applied < read_checksum(cluster).slot
    assert (revealed, driver.access.status) == ([], StateStatus.UNVERIFIED)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.stage("checks")
def test_replayed_epoch_transition_is_not_stored_or_exported_before_the_first_turn(engine: str) -> None:
    """A tick or a request can precede the turn that starts the replay, as when a moved directory has just joined."""
    cluster = start(engine)
    members = tuple(
        MemberInfo(node, cluster.spec.addresses[node], "", cluster.disk(node).storage_id) for node in cluster.ids
    )
    cluster.nodes[cluster.leader() or NODE].run_admin_request(lambda driver: driver.propose_reconfiguration(members))
    cluster.run_until(lambda: cluster.nodes[NODE].epoch == 1, 5000, "the next epoch starts")
    cluster.nodes[NODE].driver.snapshots.postpone(2**62)
    run_load(cluster)
    cluster.kill(NODE)
    cluster.restart(NODE)
    driver = cluster.nodes[NODE].driver
    for now_ms in (1, 2):
        driver.on_tick(now_ms)
        assert not driver.snapshots.writer.is_in_progress
        assert driver.access.status is StateStatus.UNVERIFIED
        driver.flush()
    cluster.run_until(lambda: driver.snapshots.latest is not None, 5000, "the snapshot follows the replay")
    finish_load(cluster)
    cluster.finish()


def test_unverified_checksums_are_not_sent_to_learners_or_archives(monkeypatch: pytest.MonkeyPatch) -> None:
    """EPaxos retains the runs that it replays, and any node can serve them from the start of the epoch."""
    cluster = start("epaxos")
    restart_with_edit(cluster)
    driver = cluster.nodes[NODE].driver
    driver.flush()
    monkeypatch.setattr(log_tail, "TAIL_REPLY_BYTES", 1)
    page = driver.tail.read_page(driver.tail._make_log_id(""), -1)
    assert page.runs[0][1].checksum is not None
    assert not page.is_complete
    assert not driver.access.permits(Outlet.LOG)


def test_runs_for_learners_and_archives_have_checksums() -> None:
    driver = start("multipaxos").nodes[NODE].driver
    runs = [run for _, run in driver.tail.read_page(driver.tail.log_id, -1).runs]
    state = ReplicatedState(KeyValueStore(), 10_000_000, limits=driver.limits)
    for run in runs:
        assert run.checksum is not None
        replay(state, run.slot, run.count, run.body, checksum=run.checksum)
    assert state.checksum


@pytest.mark.long
@pytest.mark.simulation
@pytest.mark.parametrize("engine", ENGINES)
def test_random_crashes_are_verified_without_false_alarms(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    compare, verified = ReplayVerifier._compare, []
    monkeypatch.setattr(ReplayVerifier, "_compare", lambda *arguments: verified.append(compare(*arguments)))
    for seed in range(1, 100):
        assert run_seed(seed, config=SimConfig(engine, "kv")).error == ""
        if len(verified) >= 20:
            return
    pytest.fail(f"only {len(verified)} replays were verified")
