"""Tests of what a node reveals in each status of its state, using the real handlers on a simulated node."""

from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from prometheus_client import CollectorRegistry
from twisted.internet.task import Clock

from paxos_twisted.apps.etcd.errors import RpcError
from paxos_twisted.common.types import NodeId, StateStatus
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.observability.metrics.metric_types import NodeLabels
from paxos_twisted.protocol.client import ANY_STALENESS, Subscribe, Watch
from paxos_twisted.replica.catch_up import log_tail
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport, SnapshotRequest
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.integrity import divergence
from paxos_twisted.replica.integrity.state_access import Outlet, StateAccess
from paxos_twisted.server.epoch.state_hash import StateHasher
from paxos_twisted.server.subservices.health import HealthMonitor
from paxos_twisted.server.subservices.status import get_state_hash
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.responses import AdminRequestError
from paxos_twisted.statemachine import replicated_state
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted_lab.simulator.devices.disk import flip_bit
from paxos_twisted_lab.simulator.setup.applications import Workload, WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import limit_turns, make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.world.cluster import SimCluster

NODE, PEER, OTHER_PEER = map(NodeId, (1, 2, 3))

EXPECTED = """
            reply  read  watch  metrics  digest  log  stored-snapshot  peer-snapshot  backup  stale-backup
verified    yes    yes   yes    yes      yes     yes  yes              yes            yes     yes
incomplete  yes    yes   yes    yes      yes     -    yes              yes            yes     -
disputed    yes    yes   yes    yes      yes     yes  yes              -              -       -
detached    -      -     -      yes      yes     yes  -                yes            -       yes
unreplayed  -      -     -      yes      yes     -    -                yes            -       -
empty       -      -     -      yes      yes     -    -                -              -       -
lost        -      -     -      -        -       -    -                -              -       -
unverified  -      -     -      -        -       -    -                -              -       -
diverged    -      -     -      -        yes     -    -                -              -       -
"""
"""What a caller obtains. A node that has just restarted has no log to serve, whatever its status."""


class Node:
    """A follower with a snapshot and later writes. `make_*` methods change its status, and `try_*` methods probe it."""

    def __init__(self, application: str, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(log_tail, "TAIL_REPLY_BYTES", 1)  # Only a ready node serves the last page.
        limits = make_reduced_limits(chunk_bytes=99_999, **limit_turns(4))
        self.cluster = SimCluster(1, ClusterSpec(application=Workload(application, inject_errors=False), limits=limits))
        self.cluster.start()
        self.host = self.cluster.nodes[NODE]
        self.commands: list[Any] = []
        self.wait(lambda: self.host.driver is not None)
        self.log_id = self.driver.tail.log_id

    @property
    def driver(self) -> Driver:
        return self.host.driver

    @property
    def components(self) -> Any:
        config = SimpleNamespace(shared=SimpleNamespace(cluster="test"))
        return SimpleNamespace(driver=self.driver, clients=self.host.port, config=config)

    @property
    def admin(self) -> AdminApi:
        return AdminApi(Mock(), Clock(), self.host.port.request_sink, lambda: self.components, Mock(), Mock())

    def wait(self, condition: Callable[[], Any]) -> None:
        self.cluster.run_until(condition, 5000, "the step completes")

    def write(self, count: int) -> None:
        (client,) = self.cluster.add_clients(
            1, WorkloadProfile(requests=count, reads=False, restart_share=0, think_ms=0)
        )
        self.wait(lambda: client.is_done and self.cluster.invariants.has_converged(self.cluster.ids))

    def kill(self) -> None:
        self.cluster.run(400)  # The node stores its checksum.
        for node in self.cluster.ids:
            self.cluster.kill(node)

    def report_other_digest(self, *peers: NodeId) -> None:
        detector = self.driver.divergence
        for now_ms in range(0, 100_000, divergence.IDLE_THRESHOLD_MS):
            detector.on_tick(self.driver.now_ms + now_ms)
        for peer in peers:
            self.driver.on_message(peer, ProgressReport(peer, 0, detector.slot, "another digest", ""))

    def make_empty(self) -> None:
        pass

    def make_verified(self) -> None:
        self.wait(self.cluster.is_serving)
        self.log_id = self.driver.tail.log_id
        self.driver.applied_hooks.append(lambda _, commands: self.commands.extend(filter(None, commands)))
        self.write(1)
        self.driver.request_snapshot()
        self.wait(lambda: self.driver.snapshots.latest)
        self.write(24)

    def make_disputed(self) -> None:
        self.make_verified()
        self.report_other_digest(PEER)

    def make_diverged(self) -> None:
        self.make_verified()
        self.cluster.stops.allowed.add(NODE)
        self.report_other_digest(PEER, OTHER_PEER)

    def make_unverified(self) -> None:
        self.make_verified()
        self.kill()
        self.cluster.restart(NODE)
        self.driver.flush()

    def make_incomplete(self) -> None:
        self.driver.writes.take_checksum = lambda *_, **__: None  # No checksum covers the replay.
        self.make_unverified()

    def make_lost(self) -> None:
        self.make_detached(members=self.cluster.ids)  # The log of the next epoch cannot replace the snapshot.
        self.wait(lambda: self.driver.snapshots.latest)
        self.kill()
        image = self.cluster.disk(NODE).image
        image.chunks = {key: (flip_bit(data, Random(1)), crc) for key, (data, crc) in image.chunks.items()}
        self.cluster.restart(NODE)
        self.driver.flush()

    def make_unreplayed(self) -> None:
        self.make_verified()
        self.kill()
        self.cluster.disk(NODE).restore(self.cluster.disk(NODE).backup())  # A moved directory waits for its peers.
        self.cluster.restart(NODE)

    def make_detached(self, members: tuple[NodeId, ...] = (PEER, OTHER_PEER)) -> None:
        self.make_verified()
        old_driver = self.driver
        self.cluster.operator.set_members(members)
        self.wait(lambda: self.driver not in (old_driver, None))

    def try_reply(self) -> bool:
        """Retry a command that the snapshot contains, and apply any command that is queued."""
        self.host.port.pending.send_results = send_results = Mock()
        for command in self.commands[:1]:
            self.driver.forward(msgspec.msgpack.encode(command), [command], 1)
        self.driver.flush()
        return send_results.called

    def try_read(self) -> bool:
        batch = Mock(reads=(), cost=0, max_staleness_ms=ANY_STALENESS)
        self.driver.on_reads(batch)
        self.driver.flush()
        is_answered = batch.send_results.called or batch.redirect.called
        assert is_answered or self.driver.access.status is StateStatus.UNVERIFIED
        return batch.send_results.called

    def try_watch(self) -> bool:
        port, subscriber = self.host.port, Mock(user_id=0, is_blocked=False, buffer_space_bytes=1)
        has_watches = port.application.name == "etcd"
        port.subscriptions.handle_request(
            subscriber, Watch(0, b"a", b"", (1, 0)) if has_watches else Subscribe("room", 0)
        )
        self.driver.flush()
        if has_watches:
            is_open = succeeds(lambda: open_etcd_stream(self, Mock(caller=Mock(principal=None))))
            assert is_open == subscriber.send_events.called
        return subscriber.send_events.called

    def try_metrics(self) -> bool:
        metrics = Metrics(CollectorRegistry(), NodeLabels())
        HealthMonitor(metrics, 0).bind_driver(self.driver)
        names = {sample.name for family in metrics.collector.collect() for sample in family.samples}
        return self.driver.state.application.metrics[0].name in names

    def try_digest(self) -> bool:
        clock, components, hashes = Clock(), self.components, []
        components.hasher = StateHasher(clock, self.driver.state)
        get_state_hash(components).addCallback(hashes.append)
        clock.advance(0)
        return bool(hashes[0].digest)

    def try_log(self) -> bool:
        return succeeds(lambda: self.admin.archive({"log": self.log_id, "slot": -1}))

    def try_stored_snapshot(self) -> bool:
        writer = self.driver.snapshots.writer
        writer.begin = Mock(wraps=writer.begin)
        self.driver.request_snapshot()
        self.driver.on_tick(self.driver.now_ms)
        return writer.is_starting or writer.begin.called

    def try_peer_snapshot(self) -> bool:
        is_sent = succeeds(lambda: self.admin.backup({"stale": True, "learner": 4}))
        assert succeeds(lambda: self.admin.backup({"stale": True, "include_engine_state": True})) == is_sent
        if PEER in self.driver.status.established_peers:
            self.cluster.disk(NODE).read_chunk = read_chunk = Mock()
            self.driver.on_message(PEER, SnapshotRequest(PEER, self.driver.status.snapshot_slot, 0))
            assert read_chunk.called == is_sent
        return is_sent

    def try_backup(self) -> bool:
        """Return whether the node goes on to ask for a quorum's confirmation."""
        errors = []
        return succeeds(lambda: self.admin.backup({}).addErrback(errors.append)) and not errors

    def try_stale_backup(self) -> bool:
        return succeeds(lambda: self.admin.backup({"stale": True}))


def open_etcd_stream(node: Node, call: Mock) -> Any:
    from paxos_twisted.server.etcd.api import EtcdApi  # noqa: PLC0415 - the other tests work without that extension

    return EtcdApi(node.components).open_stream(call)


def get_expected(status: str) -> dict[str, str]:
    outlets, *rows = map(str.split, EXPECTED.strip().splitlines())
    (expected,) = (dict(zip(outlets, row[1:], strict=True)) for row in rows if row[0] == status)
    return expected


def succeeds(request: Callable[[], object]) -> bool:
    try:
        request()
    except AdminRequestError, RpcError:
        return False
    return True


@pytest.mark.parametrize("status", StateStatus)
@pytest.mark.parametrize("application", ["chat", pytest.param("etcd", marks=pytest.mark.stage("checks"))])
def test_status_determines_what_leaves_the_node(application: str, status: str, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = get_expected(status)
    node, obtained = Node(application, monkeypatch), {}
    getattr(node, f"make_{status}")()
    for outlet in expected:
        obtained[outlet] = "yes" if getattr(node, f"try_{outlet.replace('-', '_')}")() else "-"
        assert node.driver.access.status == status
    assert obtained == expected
    assert set(expected) == set(Outlet)


def test_backup_is_refused_if_the_state_is_disputed_while_it_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    node, outcomes = Node("chat", monkeypatch), []
    node.make_verified()
    node.admin.backup({}).addBoth(outcomes.append)
    node.report_other_digest(PEER)
    node.wait(lambda: outcomes)
    assert "no majority agrees" in str(outcomes[0])


def test_moved_node_verifies_its_epoch_transition(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node("chat", monkeypatch)
    node.make_detached(members=node.cluster.ids)
    node.driver.snapshots.writer.is_due = lambda: False
    node.write(5)  # The checksum in the log end marker now needs the engine.
    node.kill()
    node.cluster.disk(NODE).restore(node.cluster.disk(NODE).backup())
    node.cluster.restart(NODE)
    assert node.driver.access.status is StateStatus.UNREPLAYED
    node.cluster.kill(NODE)
    monkeypatch.setattr(replicated_state, "checksum_effects", lambda *_: 0)
    with pytest.raises(ReplayMismatchError):
        node.cluster.restart(NODE)


@pytest.mark.parametrize("status", StateStatus)
@pytest.mark.stage("checks")
def test_status_determines_whether_an_open_watch_continues(
    status: StateStatus, monkeypatch: pytest.MonkeyPatch
) -> None:
    from paxos_twisted.server.etcd import pb  # noqa: PLC0415 - the other tests work without that extension

    node = Node("etcd", monkeypatch)
    node.wait(node.cluster.is_serving)
    node.host.port.connections.clock = clock = Clock()
    call = Mock(caller=Mock(principal=None, handler_bytes=0), is_blocked=True)
    call.finish.side_effect = lambda *_: call.on_close()
    stream = open_etcd_stream(node, call)
    stream.on_request(pb.WatchRequest(create_request={"key": b"\0", "range_end": b"\0"}))
    node.write(10)
    call.reset_mock()
    monkeypatch.setattr(StateAccess, "status", status)  # A running node cannot reach every status.
    call.is_blocked = False
    stream.on_writable()
    clock.advance(0)
    is_permitted = get_expected(status)["watch"] == "yes"
    assert (call.send.called, call.finish.called) == (is_permitted, not is_permitted)


def test_node_without_its_snapshot_redirects_each_subscription_once(monkeypatch: pytest.MonkeyPatch) -> None:
    node, subscriber = Node("chat", monkeypatch), Mock(user_id=0)
    node.make_lost()
    for count in (1, 2):
        node.host.port.subscriptions.handle_request(subscriber, Subscribe("room", 0))
        node.cluster.run(100)
        assert subscriber.on_no_leader.call_count == count


def test_divergence_is_stored_and_reported_whatever_its_wording(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.replica.driver.DIVERGED_REASON", "reworded")
    node = Node("chat", monkeypatch)
    node.make_diverged()
    node.kill()
    node.cluster.restart(NODE)
    assert node.driver.access.status is node.driver.describe()["state_status"] is StateStatus.DIVERGED
