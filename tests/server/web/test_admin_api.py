"""Tests that a node does not serve incomplete or possibly stale backups."""

from itertools import product
from random import Random
from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted.common.types import NO_SLOT
from paxos_twisted.consensus.records import payload_size
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.client import OpReply
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.integrity.state_access import StateUnavailableError
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.responses import AdminRequestError, ProposalTimeoutError
from paxos_twisted_lab.simulator.devices.disk import flip_bit
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import limit_turns, make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from tests.replica.test_driver import MEMBERS, InMemoryCluster, make_run, start_cluster


@pytest.mark.parametrize(
    ("driver", "allow_stale", "message"),
    [
        pytest.param(
            {"status.metadata.initial_members": (), "state.applied": NO_SLOT},
            True,
            "has no state to back up",
            id="new node",
        ),
        pytest.param(
            {"is_ordered": False, "not_ready_reason": "no quorum"},
            False,
            "cannot confirm that this node's state is current",
            id="partitioned EPaxos replica",
        ),
        pytest.param(
            {"access.open.side_effect": StateUnavailableError("its state differs")},
            True,
            "its state differs",
            id="unverified state",
        ),
    ],
)
def test_unreliable_backup_is_rejected(driver: dict[str, Any], allow_stale: bool, message: str) -> None:
    components = Mock(driver=Mock(**driver), clients=Mock(availability=Mock(cluster_conflict="", files_lost="")))
    admin_api = AdminApi(Mock(), Mock(), Mock(is_stopped=False), lambda: components, Mock(), Mock())
    with pytest.raises(AdminRequestError, match=message):
        admin_api.backup({"stale": allow_stale})


def request_backup(driver: Driver, clock: Clock, *, allow_stale: bool = False, **params: Any) -> list[Any]:
    """Request a backup, and return a list that receives the slot of its state or the error."""
    inputs = FailStopDriver(pytest.fail)
    inputs.driver = driver
    components = Mock(driver=driver, clients=Mock(availability=Mock(cluster_conflict="", files_lost="")))
    admin_api = AdminApi(Mock(), clock, inputs, lambda: components, Mock(), Mock())
    outcomes: list[Any] = []
    backup = admin_api.backup({"stale": allow_stale, **params})
    backup.addCallbacks(lambda _: driver.state.applied, lambda error: error.value).addCallback(outcomes.append)
    return outcomes


@pytest.mark.parametrize("allow_stale", [False, True])
def test_backup_records_whether_a_quorum_confirmed_it(allow_stale: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.server.web.admin_api.stream_backup", stream := Mock())
    cluster = SimCluster(1, ClusterSpec())
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    outcomes = request_backup(cluster.nodes[cluster.wait_for_leader()].driver, Clock(), allow_stale=allow_stale)
    cluster.run_until(lambda: bool(outcomes), 5000, "the backup starts")
    assert stream.call_args.args[0].is_stale == allow_stale


def test_node_that_lost_its_snapshot_serves_no_empty_backup() -> None:
    cluster = SimCluster(1, ClusterSpec(engine="multipaxos"))  # With other engines, such a node does not start.
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    (client,) = cluster.add_clients(1, WorkloadProfile(requests=8, reads=False, restart_share=0))
    cluster.run_until(lambda: client.served_count == 8, 9000, "the writes are acknowledged")
    node = cluster.ids[0]
    cluster.operator.set_members(cluster.ids)  # The log of the next epoch cannot replace the snapshot.
    cluster.run_until(
        lambda: cluster.nodes[node].epoch == 1 and cluster.nodes[node].driver.snapshots.latest is not None,
        9000,
        "the node has a snapshot of the next epoch",
    )
    for member in cluster.ids:
        cluster.kill(member)
    image = cluster.disk(node).image
    image.chunks = {key: (flip_bit(data, Random(1)), crc) for key, (data, crc) in image.chunks.items()}
    cluster.restart(node)
    cluster.run(1000)
    with pytest.raises(AdminRequestError, match="has lost its snapshot"):
        request_backup(cluster.nodes[node].driver, Clock(), allow_stale=True)


class Survivor:
    """One node of a simulated cluster that has applied some writes and was then killed."""

    def __init__(self, engine: str) -> None:
        limits = make_reduced_limits(**limit_turns(4))
        self.cluster = cluster = SimCluster(1, ClusterSpec(engine=engine, limits=limits))
        cluster.start()
        cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
        (client,) = cluster.add_clients(1, WorkloadProfile(requests=12, reads=False, restart_share=0))
        cluster.run_until(lambda: client.served_count == 12, 9000, "the writes are acknowledged")
        cluster.run(1000)
        self.node, *self.peers = cluster.ids
        self.disk = cluster.disk(self.node)
        self.applied = self.driver.state.applied
        for node in cluster.ids:
            cluster.kill(node)

    @property
    def driver(self) -> Driver:
        return self.cluster.nodes[self.node].driver

    def restart(self) -> None:
        self.cluster.kill(self.node)
        self.cluster.restart(self.node)
        self.cluster.run(1000)

    def back_up(self, **params: Any) -> int:
        """Take a stale backup, and return its slot."""
        (slot,) = request_backup(self.driver, Clock(), allow_stale=True, **params)
        return slot

    def move(self) -> None:
        self.disk.restore(self.disk.backup())

    def fence(self) -> None:
        self.restart()
        self.cluster.ban(self.node)
        self.driver.join_guard.leave("its data directory is stale")
        self.cluster.run(100)

    def corrupt(self) -> None:
        self.disk.corrupt(Random(1), [seq for seq, record in self.disk.read_log() if payload_size(record)][-6])


@pytest.mark.parametrize(
    ("engine", "fault"), [*product(ENGINES, [Survivor.move, Survivor.fence]), ("multipaxos", Survivor.corrupt)]
)
def test_stale_backup_that_would_omit_logged_writes_is_refused(engine: str, fault: Any) -> None:
    survivor = Survivor(engine)
    fault(survivor)
    for _ in range(2):  # The first start must not erase the evidence.
        survivor.restart()
        assert survivor.driver.state.applied < survivor.applied
        with pytest.raises(AdminRequestError, match="force-new-cluster"):
            survivor.back_up()
    # A peer obtains the remaining commands from the cluster.
    assert survivor.back_up(learner=4) == survivor.back_up(include_engine_state=True) == survivor.driver.state.applied


@pytest.mark.parametrize(("engine", "fault"), [*product(ENGINES, [Survivor.move]), ("multipaxos", Survivor.corrupt)])
def test_node_that_has_recovered_serves_stale_backup_without_quorum(engine: str, fault: Any) -> None:
    survivor = Survivor(engine)
    cluster = survivor.cluster
    fault(survivor)
    for node in cluster.ids:
        cluster.restart(node)
    cluster.run_until(lambda: not survivor.driver.not_ready_reason, 9000, "the node is ready")
    cluster.run(100)
    for node in survivor.peers:
        cluster.kill(node)
    cluster.run_until(lambda: bool(survivor.driver.not_ready_reason), 9000, "the quorum is lost")
    assert survivor.back_up() >= survivor.applied


@pytest.mark.parametrize("engine", ENGINES)
def test_stale_backup_waits_for_replay_that_no_checksum_covers(engine: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "paxos_twisted.replica.integrity.replay_check.ChecksumRecorder.take_record", lambda *_, **__: None
    )
    survivor = Survivor(engine)
    survivor.cluster.restart(survivor.node)
    for _ in range(2):
        with pytest.raises(AdminRequestError, match="replaying its log"):
            survivor.back_up()
        survivor.driver.flush()
    survivor.cluster.run(100)
    assert survivor.back_up() == survivor.applied


def test_node_that_missed_the_bootstrap_serves_no_empty_backup() -> None:
    cluster = SimCluster(1, ClusterSpec())
    cluster.start()
    host = cluster.nodes[cluster.ids[0]]
    cluster.run_until(lambda: host.driver is not None, 5000, "the node has started")
    driver = host.driver
    cluster.run_until(lambda: bool(driver.status.metadata.initial_members), 5000, "the node knows its peers")
    with pytest.raises(AdminRequestError, match="has no state to back up"):
        request_backup(driver, Clock(), allow_stale=True)


@pytest.mark.parametrize("is_ordered", [True, False])
def test_backup_from_paused_node_includes_acknowledged_writes(is_ordered: bool) -> None:
    cluster = InMemoryCluster(is_ordered=is_ordered)
    cluster.run(1000)
    writer = cluster.drivers[cluster.drivers[MEMBERS[0]].leader]
    paused = cluster.drivers.pop(next(node for node in MEMBERS if node != writer.node))
    cluster.isolated = {paused.node}
    writer.on_requests(*make_run(1))
    cluster.run(2000)
    assert [type(reply) for reply in cluster.hosts[writer.node].replies] == [OpReply]
    cluster.drivers[paused.node], cluster.isolated = paused, set()
    outcomes = request_backup(paused, Clock())
    cluster.run(2000)
    (slot,) = outcomes
    assert slot >= 0
    assert paused.state.read(BankOp(BALANCE, 1), 0, int).balance == 10


def test_epaxos_backup_times_out_without_quorum() -> None:
    cluster, clock = InMemoryCluster(is_ordered=False), Clock()
    cluster.run(1000)
    cluster.isolated = {MEMBERS[0]}
    driver = cluster.drivers[MEMBERS[0]]
    outcomes = request_backup(driver, clock)
    cluster.run(100)
    clock.advance(3600)
    assert [(type(outcome), outcome.code) for outcome in outcomes] == [(ProposalTimeoutError, 504)]
    assert not driver.state.settings.pending_changes


def test_backup_never_ends_at_a_reconfiguration() -> None:
    """An archive that started from it would replay the next epoch with the old epoch and application version."""
    cluster, driver, _ = start_cluster()
    driver.propose_reconfiguration(())
    outcomes = request_backup(driver, Clock())
    driver.flush()  # The read index precedes the reconfiguration.
    driver.on_requests(*make_run(1))
    for _ in range(2):
        driver.flush()
    cluster.settle()
    assert driver.state.reconfiguration is not None
    driver.reads.abort_pending()
    assert [type(outcome) for outcome in outcomes] == [AdminRequestError]
