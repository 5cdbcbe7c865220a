"""Tests of complete nodes in one process, with real sockets and storage."""

import errno
import shutil
import socket
import sqlite3
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import msgspec
import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.logger import capturedLogs, formatEvent

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp, BankResult
from paxos_twisted.common.address import Address
from paxos_twisted.common.memory_limit import MemoryLimit
from paxos_twisted.common.resolver import NameResolutionError
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Round, Slot
from paxos_twisted.config.config import Config, parse
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.multipaxos.messages import Learn, Prepare
from paxos_twisted.observability.recording.protocol_state import PaxosState, Phase1State
from paxos_twisted.observability.recording.recording_segment import RecordingSegment, RecordingUpdate
from paxos_twisted.protocol.client import (
    MembershipUpdate,
    NoLeader,
    OpReply,
    OutcomeUnknown,
    ProtocolError,
    Redirect,
    RequestRejected,
)
from paxos_twisted.protocol.command import Command, MemberInfo
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import ClientWelcome, HandshakeRejected
from paxos_twisted.replica.catch_up.exported_state import make_initial_state
from paxos_twisted.server.memory import MIB
from paxos_twisted.server.peers.faults import FaultError
from paxos_twisted.server.peers.link import LinkPhase
from paxos_twisted.server.runtime_options import DEFAULT_RUNTIME_OPTIONS, RuntimeOptions
from paxos_twisted.server.service import NodeService, make_node
from paxos_twisted.server.web import trace_stream
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.audit import AuditLog
from paxos_twisted.server.web.responses import AdminRequestError
from paxos_twisted.storage.errors import StoreNotEmptyError
from paxos_twisted.storage.sqlite_store import SqliteStore
from paxos_twisted.transport import dial
from paxos_twisted_lab.local.ports import allocate_ports
from tests.relaxed_timeouts import RELAXED_CONFIG
from tests.server.helpers import Pump, client_hello, encode
from tests.storage.stores import make_sqlite_error

pytestmark = pytest.mark.integration

HOST = "127.0.0.1"

_reply_decoder = msgspec.msgpack.Decoder(
    MembershipUpdate
    | ClientWelcome
    | HandshakeRejected
    | OpReply
    | RequestRejected
    | Redirect
    | NoLeader
    | OutcomeUnknown
    | ProtocolError
)


def make_test_config(directory: Path, extra_config: str = RELAXED_CONFIG, engine: str = "multipaxos") -> Config:
    ports = allocate_ports(3)
    lines = ["cluster: demo", f"engine: {engine}", "application: bank", "security: plaintext", extra_config, "nodes:"]
    lines += [f"  - {{id: {i}, address: '{HOST}:{port}', data_dir: data-{i}}}" for i, port in enumerate(ports, 1)]
    return parse("\n".join(lines) + "\n", str(directory / "cluster.yml"))


def get_not_ready_causes(node: NodeService) -> list[str]:
    """Return the causes for which `paxos_not_ready` is 1."""
    samples = (sample for metric in node.monitor.registry.collect() for sample in metric.samples)
    return [sample.labels["cause"] for sample in samples if sample.name == "paxos_not_ready" and sample.value]


class InProcessCluster:
    """Three nodes that share one reactor."""

    def __init__(self, reactor: EPollReactor, pump: Pump, directory: Path) -> None:
        self.reactor = reactor
        self.pump = pump
        self.config = make_test_config(directory)
        self.nodes: dict[int, NodeService] = {}
        self.failures: dict[int, str] = {}
        self.clients: list[RawClient] = []

    def create_node(
        self, node: int, init: bool = False, runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS
    ) -> NodeService:
        self.failures.pop(node, None)
        service = make_node(
            self.config, node, self.reactor, init=init,
            on_failure=lambda reason: self.failures.update({node: reason}), runtime_options=runtime_options,
        )  # fmt: skip
        self.nodes[node] = service
        return service

    def start(self, *nodes: int, init: bool = False) -> None:
        for node in nodes:
            self.create_node(node, init).startService()

    def stop(self, *nodes: int) -> None:
        results: list[object] = []
        for node in nodes:
            self.nodes.pop(node).stopService().addBoth(results.append)
        self.pump(lambda: len(results) == len(nodes))
        assert results == [None] * len(nodes)

    def wait_ready(self) -> None:
        """Wait until all running nodes are ready, connected and agreed on a leader."""
        self.pump(
            lambda: (
                self.leader
                and all(node.status.not_ready_reason() is None for node in self.nodes.values())
                and all(
                    link.is_up
                    for node in self.nodes.values()
                    for peer, link in (node.replica.components.links.links if node.replica.components else {}).items()
                    if peer in self.nodes
                )
            )
        )

    @property
    def leader(self) -> int:
        """The leader that all nodes agree on, or 0."""
        leaders = {
            node.replica.components.driver.leader if node.replica.components else NO_NODE
            for node in self.nodes.values()
        }
        return leaders.pop() if len(leaders) == 1 and NO_NODE not in leaders else 0


@pytest.fixture
def cluster(
    reactor: EPollReactor, pump: Pump, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[InProcessCluster]:
    monkeypatch.setattr("paxos_twisted.server.peers.manager.BOOTSTRAP_WAIT_S", 0)
    test_cluster = InProcessCluster(reactor, pump, tmp_path)
    yield test_cluster
    for client in test_cluster.clients:
        client.close()
    test_cluster.stop(*test_cluster.nodes)


class RawClient:
    """A minimal bank client on a single socket."""

    def __init__(self, cluster: InProcessCluster, node: int, client: int = 7) -> None:
        self.cluster = cluster
        self.client = client
        cluster.clients.append(self)
        self.frames: list[Any] = []
        self.reader = FrameReader(1 << 24)
        address = cluster.config.node(node).address
        self.sock = socket.create_connection((address.host, address.port))
        self.sock.sendall(encode_frame(encode(client_hello(client=client))))
        self.sock.setblocking(False)

    def deposit(self, seq: int, amount: int = 10) -> None:
        self._send(seq, BankOp(DEPOSIT, 3, amount))

    def balance(self, seq: int) -> None:
        self._send(seq, BankOp(BALANCE, 3))

    def _send(self, seq: int, op: BankOp) -> None:
        self.sock.sendall(encode_frame(encode(Command(ClientId(self.client), -1, seq, seq, op))))

    def read_reply(self) -> Any:
        """Wait for the next frame, or return None if the node closes the connection."""
        is_closed = False

        def has_reply() -> bool:
            nonlocal is_closed
            if not self.frames and not is_closed:
                try:
                    data = self.sock.recv(1 << 16)
                except BlockingIOError:
                    return False
                except ConnectionResetError:
                    data = b""
                is_closed = not data
                self.frames.extend(map(_reply_decoder.decode, self.reader.feed(data)))
            return bool(self.frames or is_closed)

        self.cluster.pump(has_reply)
        return self.frames.pop(0) if self.frames else None

    def read_result(self) -> BankResult:
        """Wait for the next frame, which must be a result."""
        reply = self.read_reply()
        assert isinstance(reply, OpReply), reply
        return msgspec.convert(reply.result, BankResult)

    def close(self) -> None:
        self.sock.close()


def test_state_survives_leader_restart(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    client = RawClient(cluster, leader)
    assert isinstance(client.read_reply(), ClientWelcome)
    for seq in range(1, 101):
        client.deposit(seq)
    assert [client.read_result().balance for _ in range(100)] == [10 * seq for seq in range(1, 101)]
    client.close()

    cluster.stop(leader)
    cluster.wait_ready()
    assert cluster.leader not in (0, leader)
    client = RawClient(cluster, cluster.leader)
    client.read_reply()
    client.deposit(100)  # A retry must return the cached result.
    balances = [client.read_result().balance]
    while balances[-1] < 1000:  # Skip replies to earlier commands that the new leader recovered.
        balances.append(client.read_result().balance)
    assert balances[-1] == 1000
    client.balance(101)
    assert client.read_result().balance == 1000
    client.close()

    cluster.start(leader)
    cluster.wait_ready()
    hashes: list[Any] = []

    def hashes_match() -> bool:
        hashes.clear()
        for node in cluster.nodes.values():
            assert node.replica.components is not None
            node.replica.components.hasher.get().addCallback(hashes.append)
        cluster.pump(lambda: len(hashes) == 3)
        return len(set(hashes)) == 1 and hashes[0].slot >= 100

    cluster.pump(hashes_match)
    assert not cluster.failures


def test_flight_recorder_drops_abandoned_calls(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    client, recorder = RawClient(cluster, cluster.leader), cluster.nodes[cluster.leader].monitor.live_ui.recorder
    assert isinstance(client.read_reply(), ClientWelcome)
    client.deposit(1)
    client.read_result()
    assert recorder is not None
    recorder.on_calls_submitted([Command(ClientId(7), -1, seq, seq, None) for seq in range(2, 5000)])
    assert list(recorder._pending_calls) == [7]
    assert recorder.take_segment().waiting == [], "the node owes no reply to calls that never reached it"
    client.deposit(5000)
    client.read_result()
    assert not recorder._pending_calls


def test_flight_recorder_lists_a_client_that_awaits_a_reply(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    client = RawClient(cluster, leader)
    recorder = cluster.nodes[leader].monitor.live_ui.recorder
    assert isinstance(client.read_reply(), ClientWelcome)
    assert recorder is not None
    client.deposit(1)
    cluster.pump(lambda: len(recorder.take_segment().waiting) == 1)
    client.read_result()
    assert recorder.take_segment().waiting == []


def test_epaxos_instances_are_recorded_only_while_polled(
    cluster: InProcessCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.config = make_test_config(tmp_path, engine="epaxos")
    cluster.start(1, init=True)
    node = cluster.nodes[1]
    cluster.pump(lambda: node.monitor.live_ui.recorder)
    recorder, components = node.monitor.live_ui.recorder, node.replica.components
    assert recorder is not None and components is not None
    engine: Any = components.driver.engine
    is_observed = [engine.observer is not None]
    monkeypatch.setattr("paxos_twisted.server.recording.flight_recorder.INSTANCE_IDLE_NS", -1)
    for take in (recorder.take_segment, recorder.take_sample):
        take()
        is_observed.append(engine.observer is not None)
    assert is_observed == [False, True, False]


def test_protocol_state_is_sampled_only_while_polled(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    node, client = cluster.nodes[cluster.leader], RawClient(cluster, cluster.leader)
    recorder, components = node.monitor.live_ui.recorder, node.replica.components
    assert recorder is not None
    assert components is not None
    client.read_reply()
    client.deposit(1)
    client.read_result()
    hooks = components.links.send_hooks
    assert (recorder.take_sample().protocol, len(hooks)) == ([], 1)
    segment = msgspec.json.decode(msgspec.json.encode(recorder.take_segment()), type=RecordingSegment)
    (_, phase1), (_, state) = segment.protocol
    assert isinstance(phase1, Phase1State)
    assert len(phase1.promises) == 2
    assert isinstance(state, PaxosState)
    assert (state.adu, state.crnd, -1) in state.votes  # The value is withheld.
    assert len(hooks) == 2
    monkeypatch.setattr("paxos_twisted.server.recording.state_recorder.IDLE_TIMEOUT_NS", 0)
    cluster.pump(lambda: len(hooks) == 1)


def test_samples_retain_election_for_one_minute_under_load(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    node = cluster.nodes[cluster.leader]
    assert node.replica.components is not None
    live_ui, record_sent = node.monitor.live_ui, node.replica.components.links.send_hooks[0]

    def record_load(seconds: int) -> tuple[set[str], int]:
        for _ in range(seconds):
            for slot in range(1000):
                record_sent((NodeId(1),), learn(slot))
            live_ui._current_second -= 1
            live_ui.on_tick()
        body = live_ui.render_segments(Mock(args={b"minute": [b"1"]}, getHeader=lambda name: None)).body
        assert isinstance(body, bytes)
        return {
            kind.name for segment in msgspec.json.decode(body, type=RecordingUpdate).segments for kind in segment.kinds
        }, len(body)

    def learn(slot: int) -> Learn:
        return Learn(cluster.leader, Slot(slot), Round(1))

    live_ui._samples.clear()  # Discard the samples from startup.
    record_sent((NodeId(1),), Prepare(cluster.leader, Slot(0), Round(1)))
    kinds, size = record_load(58)
    assert kinds >= {"Prepare", "Learn"}
    assert size < 500_000
    assert "Prepare" not in record_load(4)[0]


def test_follower_redirects_on_connect_and_on_request(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    follower = next(node for node in cluster.nodes if node != cluster.leader)
    client = RawClient(cluster, follower)
    assert isinstance(client.read_reply(), ClientWelcome)
    address = cluster.config.addresses[cluster.leader]  # type: ignore[index]
    assert client.read_reply() == Redirect(ClientId(7), 0, cluster.leader, address)  # type: ignore[arg-type]
    client.deposit(1)
    assert client.read_reply() == Redirect(ClientId(7), 1, cluster.leader, address)  # type: ignore[arg-type]
    client.close()


def test_bootstrap_reports_missing_nodes(cluster: InProcessCluster) -> None:
    cluster.start(1, init=True)
    cluster.pump(lambda: cluster.nodes[1].replica.components)
    reason = "bootstrap requires all nodes: waiting for 2, 3"
    assert cluster.nodes[1].status.not_ready_reason() == reason
    assert get_not_ready_causes(cluster.nodes[1]) == ["joining"]
    client = RawClient(cluster, 1)
    assert isinstance(client.read_reply(), ClientWelcome)
    assert isinstance(client.read_reply(), NoLeader)
    client.deposit(1)
    reply = client.read_reply()
    assert isinstance(reply, NoLeader)
    assert reply.text == reason


def test_isolated_node_reports_missing_quorum(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    cluster.stop(1, 2, 3)
    cluster.start(1)
    cluster.pump(lambda: cluster.nodes[1].replica.components)
    client = RawClient(cluster, 1)
    assert isinstance(client.read_reply(), ClientWelcome)
    assert isinstance(client.read_reply(), NoLeader)
    client.deposit(1)
    assert isinstance(client.read_reply(), NoLeader)
    assert cluster.nodes[1].status.not_ready_reason() == "no quorum: connected to 0 of 2 peers"
    assert get_not_ready_causes(cluster.nodes[1]) == ["no_quorum"]
    client.close()


def test_start_returns_before_recovery_completes(cluster: InProcessCluster) -> None:
    cluster.start(1, init=True)
    assert cluster.nodes[1].status.not_ready_reason() == "the node is recovering its log"
    assert get_not_ready_causes(cluster.nodes[1]) == ["recovering"]
    assert cluster.nodes[1].listener.port is None
    assert cluster.nodes[1].status.get_status()["ready"] is False


def test_stop_during_startup(cluster: InProcessCluster) -> None:
    cluster.start(1, init=True)
    cluster.stop(1)
    cluster.start(1)
    cluster.pump(lambda: cluster.nodes[1].replica.components)


def test_stop_without_start(cluster: InProcessCluster) -> None:
    cluster.create_node(1, init=True)
    cluster.stop(1)


def test_init_can_be_repeated_until_the_node_has_joined(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, init=True)
    cluster.pump(lambda: all(node.replica.components for node in cluster.nodes.values()))
    cluster.stop(1)
    cluster.start(1, 3, init=True)
    cluster.wait_ready()
    cluster.stop(1)
    with pytest.raises(StoreNotEmptyError, match="already joined"):
        cluster.create_node(1, init=True)


def test_first_start_can_be_repeated_with_corrected_settings(cluster: InProcessCluster, tmp_path: Path) -> None:
    correct = cluster.config
    cluster.config = wrong = make_test_config(tmp_path, engine="epaxos")
    cluster.start(1, init=True)
    cluster.pump(lambda: cluster.nodes[1].replica.components)
    cluster.stop(1)

    cluster.config = correct
    cluster.start(1, 2, 3, init=True)
    cluster.pump(lambda: cluster.failures or cluster.leader)
    assert not cluster.failures
    cluster.wait_ready()
    cluster.stop(1)

    cluster.config = wrong
    cluster.start(1)
    cluster.pump(lambda: cluster.failures)
    assert "was written with engine multipaxos (configured: epaxos)" in cluster.failures[1]


def test_memory_warning_waits_for_the_current_quota(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """The operator may have lowered the quota, which the node only learns by loading its state."""
    monkeypatch.setattr(
        "paxos_twisted.server.subservices.monitor.find_memory_limit", lambda: MemoryLimit(1024 * MIB, "a cgroup")
    )
    with capturedLogs() as events:

        def get_levels(text: str) -> list[str]:
            return [event["log_level"].name for event in events if text in formatEvent(event)]

        node = cluster.create_node(1, init=True)
        assert get_levels("not enough memory") == []
        assert get_levels("initial state quota of 512 MiB") == ["info"]
        node.startService()
        cluster.pump(lambda: get_levels("not enough memory") == ["warn"])


def test_start_without_data_fails(cluster: InProcessCluster) -> None:
    cluster.start(1)
    cluster.pump(lambda: cluster.failures)
    assert "does not exist" in cluster.failures[1]


def test_port_conflict_is_reported(cluster: InProcessCluster) -> None:
    address = cluster.config.node(1).address
    with socket.create_server((HOST, address.port)):
        cluster.start(1, init=True)
        cluster.pump(lambda: cluster.failures)
    assert cluster.failures[1].startswith(f"cannot listen on {address}: ")


def test_replay_failure_stops_node_before_listening(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.replica.driver.Driver.flush", lambda driver: 1 // 0)
    cluster.start(1, init=True)
    cluster.pump(lambda: cluster.failures)
    assert cluster.failures[1].startswith("internal error: ")
    assert cluster.nodes[1].listener.port is None


def test_node_with_lost_disk_is_fenced(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    victim = next(node for node in cluster.nodes if node != cluster.leader)
    cluster.stop(victim)
    directory = cluster.config.node(victim).data_dir
    directory.rename(directory.with_name("lost"))
    cluster.start(victim, init=True)
    cluster.pump(lambda: "is fenced" in (cluster.nodes[victim].status.not_ready_reason() or ""))
    assert "a different data directory than before" in str(cluster.nodes[victim].status.not_ready_reason())
    assert get_not_ready_causes(cluster.nodes[victim]) == ["fenced"]
    assert cluster.nodes[victim].replica.inputs.driver.leader == NO_NODE
    assert cluster.nodes[victim].replica.inputs.driver.describe()["role"] == "fenced"
    cluster.stop(victim)
    cluster.start(victim)
    cluster.pump(lambda: "is fenced" in (cluster.nodes[victim].status.not_ready_reason() or ""))


def test_copied_data_directory_waits_for_all_peers_unless_trusted(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    cluster.stop(1, 2, 3)
    directory = cluster.config.node(1).data_dir
    directory.rename(directory.with_name("moved"))  # A rename alone would keep the file ID.
    shutil.copytree(directory.with_name("moved"), directory)
    cluster.start(1, 2)
    cluster.pump(
        lambda: (
            "was copied" in (cluster.nodes[1].status.not_ready_reason() or "") and cluster.nodes[2].replica.components
        )
    )
    cluster.pump(lambda: (cluster.nodes[1].status.not_ready_reason() or "").endswith("waiting for 3"))
    cluster.stop(1)
    cluster.create_node(1, runtime_options=RuntimeOptions(trust_copy=True)).startService()
    cluster.wait_ready()
    cluster.stop(1)
    cluster.start(1)
    cluster.wait_ready()


def test_node_at_new_address_waits_for_all_peers(cluster: InProcessCluster) -> None:
    """It may be a cloned virtual machine, whose original forms a quorum with the peer that is missing here."""
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    cluster.stop(1, 2, 3)
    first, *others = cluster.config.nodes
    address = first.address._replace(port=allocate_ports(1)[0])
    moved = msgspec.structs.replace(first, address=address, listen=address)
    cluster.config = msgspec.structs.replace(cluster.config, nodes=(moved, *others))
    cluster.start(1, 2)
    cluster.pump(lambda: (cluster.nodes[1].status.not_ready_reason() or "").endswith("waiting for 3"))
    assert "has a new address" in str(cluster.nodes[1].status.not_ready_reason())
    cluster.start(3)
    cluster.wait_ready()
    cluster.stop(1, 3)
    cluster.start(1)
    cluster.wait_ready()


def break_driver(cluster: InProcessCluster, method: str) -> Callable[..., None]:
    def broken(*arguments: object) -> None:
        raise AssertionError(f"{method} is broken")

    setattr(cluster.nodes[cluster.leader].replica.inputs.driver, method, broken)
    return broken


@pytest.mark.parametrize("method", ["on_message", "on_requests", "on_persisted", "on_tick", "on_link", "flush"])
def test_driver_exception_stops_only_its_node(cluster: InProcessCluster, method: str) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    client = RawClient(cluster, leader)
    client.read_reply()
    victim = cluster.nodes[leader]
    driver = victim.replica.inputs.driver
    if method == "on_persisted":  # Break the engine, since the driver's method may already be bound.
        driver.engine.on_persisted = lambda write_no: 1 // 0  # type: ignore[method-assign]
    else:
        break_driver(cluster, method)
    if method == "on_link":
        cluster.stop(next(node for node in cluster.nodes if node != leader))
    elif method != "on_tick":
        client.deposit(1)
    cluster.pump(lambda: leader in cluster.failures)
    assert cluster.failures[leader].startswith("internal error: ")
    reply = client.read_reply()
    # The other two votes may already have decided the command.
    if method == "on_persisted" and reply is not None:
        reply = client.read_reply()
    assert reply is None, "a failed node must not send replies"
    assert victim.status.not_ready_reason() == cluster.failures[leader]
    assert get_not_ready_causes(victim) == ["stopping"]
    assert victim.listener.port is None
    client.close()
    assert set(cluster.failures) == {leader}
    cluster.stop(leader)
    if method != "on_link":
        cluster.wait_ready()


def test_disk_failure_stops_node(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader

    def fail(transaction: object) -> None:
        raise OSError(5, "Input/output error")

    client = RawClient(cluster, leader)
    client.read_reply()
    # Patch after connecting, because background writes also fail.
    monkeypatch.setattr(cluster.nodes[leader].storage.store, "_write", fail)
    client.deposit(1)
    cluster.pump(lambda: leader in cluster.failures)
    assert "Input/output error" in cluster.failures[leader]
    assert cluster.nodes[leader].listener.port is None
    client.close()


def test_hung_fsync_on_all_nodes_fails_readiness(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    client = RawClient(cluster, cluster.leader)
    client.read_reply()
    is_released, write = threading.Event(), SqliteStore._write
    monkeypatch.setattr(SqliteStore, "_write", lambda *arguments: is_released.wait() and write(*arguments))
    monkeypatch.setattr("paxos_twisted.replica.status.STALL_TIMEOUT_MS", 200)
    try:
        client.deposit(1)
        cluster.pump(
            lambda: all("completed no write" in str(node.status.not_ready_reason()) for node in cluster.nodes.values())
        )
        for node in cluster.nodes.values():
            assert get_not_ready_causes(node) == ["disk_stalled"]
            assert node.monitor.metrics.write_wait >= 0.2
    finally:
        is_released.set()
    cluster.wait_ready()
    assert not any(map(get_not_ready_causes, cluster.nodes.values()))
    client.close()


def test_disk_full_state_reaches_engine_and_clears(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    node = cluster.nodes[leader]
    node.storage._on_full(True)
    cluster.pump(lambda: node.replica.inputs.driver.status.disk_state is DiskState.FULL)
    cluster.pump(lambda: cluster.leader not in (0, leader))
    assert get_not_ready_causes(node) == ["disk_full"]
    cluster.pump(lambda: node.monitor.registry.get_sample_value("paxos_disk_space_low") == 1)
    node.storage._on_full(False)
    cluster.pump(lambda: node.replica.inputs.driver.status.disk_state is DiskState.GOOD)


# Membership


def change_members(cluster: InProcessCluster, *nodes: int) -> None:
    """Propose a new member list, and wait until all running nodes have applied it."""
    drivers = {node_id: node.replica.inputs.driver for node_id, node in cluster.nodes.items()}
    epoch = drivers[cluster.leader].state.epoch
    members = tuple(
        MemberInfo(member.id, str(member.address), "", drivers[member.id].join_guard.storage_id)
        for member in map(cluster.config.node, nodes)
    )
    cluster.nodes[cluster.leader].replica.inputs.call(drivers[cluster.leader].propose_reconfiguration, members)
    cluster.pump(lambda: all(node.replica.inputs.driver.state.epoch > epoch for node in cluster.nodes.values()))


def read_until(client: RawClient, kind: type[Any]) -> Any:
    """Return the next reply of type `kind`, skipping others."""
    while not isinstance(reply := client.read_reply(), kind):
        assert reply is not None, "the connection was closed"
    return reply


def test_clients_stay_connected_and_receive_new_members(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    remaining_node = cluster.leader
    removed_node = remaining_node % 3 + 1
    client, idle = RawClient(cluster, remaining_node), RawClient(cluster, removed_node, client=8)
    read_until(client, ClientWelcome)
    read_until(idle, ClientWelcome)
    change_members(cluster, remaining_node)
    cluster.pump(lambda: cluster.nodes[remaining_node].status.not_ready_reason() is None)
    for connection in client, idle, RawClient(cluster, removed_node, client=9):
        assert read_until(connection, MembershipUpdate).addresses == (str(cluster.config.node(remaining_node).address),)
    client.deposit(1)
    read_until(client, OpReply)


def test_removed_node_keeps_state_across_restart(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    client = RawClient(cluster, leader)
    client.deposit(1)
    read_until(client, OpReply)
    change_members(cluster, leader % 3 + 1)
    before = make_initial_state(cluster.nodes[leader].replica.inputs.driver.state)
    cluster.stop(leader)
    cluster.start(leader)
    cluster.pump(lambda: cluster.nodes[leader].replica.components)
    assert make_initial_state(cluster.nodes[leader].replica.inputs.driver.state) == before


def test_replaced_node_does_not_dial_members(cluster: InProcessCluster) -> None:
    """Reassign a node's ID to another data directory while the old process keeps running."""
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.nodes[cluster.leader]
    replaced = cluster.nodes[leader.replica.node % 3 + 1]
    members = tuple(
        MemberInfo(service.replica.node, f"{HOST}:1", "", "new")
        if service is replaced
        else MemberInfo(
            service.replica.node,
            str(cluster.config.node(service.replica.node).address),
            "",
            service.replica.inputs.driver.join_guard.storage_id,
        )
        for service in cluster.nodes.values()
    )
    leader.replica.inputs.call(leader.replica.inputs.driver.propose_reconfiguration, members)
    cluster.pump(lambda: all(service.replica.inputs.driver.state.epoch == 1 for service in cluster.nodes.values()))
    assert "a member with a different data directory" in str(replaced.status.not_ready_reason())
    assert replaced.replica.components is not None
    assert {link.phase for link in replaced.replica.components.links.links.values()} == {LinkPhase.STOPPED}
    cluster.pump(lambda: leader.status.not_ready_reason() is None)


def test_disk_failure_during_epoch_transition_stops_node(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise OSError("broken")

    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    monkeypatch.setattr("paxos_twisted.storage.checksum.ChecksumCodec.encode_transition", fail)
    cluster.nodes[leader].replica.inputs.call(cluster.nodes[leader].replica.inputs.driver.propose_reconfiguration, ())
    cluster.pump(lambda: leader in cluster.failures)
    assert cluster.failures[leader] == "disk failure: broken"


@pytest.mark.parametrize("step", ["_prepare_for_writes", "_write"], ids=["starting", "running"])
def test_write_error_stops_node_and_mentions_quota(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """SQLite reports both EDQUOT and EIO as SQLITE_IOERR_WRITE."""
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    cluster.stop(1, 2, 3)
    write = Mock(side_effect=make_sqlite_error("disk I/O error", sqlite3.SQLITE_IOERR_WRITE))
    monkeypatch.setattr(SqliteStore, step, write)
    cluster.start(1)
    cluster.pump(lambda: 1 in cluster.failures)
    assert "disk quota" in cluster.failures[1]
    assert write.call_count == 1


@pytest.mark.parametrize(
    ("error", "message"),
    [(MemoryError(), "cannot write to storage: out of memory"), (OSError(), "disk failure: OSError")],
)
def test_storage_error_without_a_message_is_named(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch, error: Exception, message: str
) -> None:
    monkeypatch.setattr(SqliteStore, "_run_write_loop", Mock(side_effect=error))
    cluster.start(1, init=True)
    cluster.pump(lambda: 1 in cluster.failures)
    assert cluster.failures[1].startswith(message)


def test_command_after_reconfiguration_is_redirected_to_same_node(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    client, driver = RawClient(cluster, cluster.leader), cluster.nodes[cluster.leader].replica.inputs.driver
    client.read_reply()  # Skip the handshake reply.
    client.deposit(1)
    assert client.read_result().balance == 10
    initial_members = driver.join_guard.metadata.initial_members
    driver.propose_reconfiguration(
        tuple(MemberInfo(node, driver.addresses[node], "", storage_id) for node, storage_id in initial_members)
    )
    driver.proposal_queue.propose()
    client.deposit(2)
    while type(reply := client.read_reply()) is MembershipUpdate:
        pass
    assert (type(reply), reply.leader) == (Redirect, driver.node)
    cluster.wait_ready()
    client.deposit(2)
    assert client.read_result().balance == 20
    client.close()


@pytest.fixture
def thread_pool(reactor: EPollReactor) -> Iterator[None]:
    """Start the thread pool, which a manually iterated reactor does not do."""
    reactor.getThreadPool().start()
    yield
    reactor.getThreadPool().stop()


@pytest.mark.usefixtures("thread_pool")
def test_epoch_transition_waits_for_disk_space(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    attempts: list[object] = []

    def raise_disk_full(*args: object) -> None:
        attempts.append(args)
        raise OSError(errno.ENOSPC, "No space left on device")

    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    monkeypatch.setattr("paxos_twisted.replica.membership.reconfiguration.switch_epoch", lambda *_: None)
    with monkeypatch.context() as patch:
        patch.setattr("paxos_twisted.storage.database.write_initial_snapshot", raise_disk_full)
        leader = cluster.nodes[cluster.leader]
        member = MemberInfo(
            leader.replica.node,
            str(cluster.config.node(leader.replica.node).address),
            "",
            leader.replica.inputs.driver.join_guard.storage_id,
        )
        leader.replica.inputs.call(leader.replica.inputs.driver.propose_reconfiguration, (member,))
        cluster.pump(lambda: len(attempts) > 3)
    cluster.pump(lambda: leader.replica.inputs.driver.state.epoch == 1 and leader.status.not_ready_reason() is None)
    assert not cluster.failures


# Admin API and status


def make_admin_api(cluster: InProcessCluster, node: int) -> AdminApi:
    service = cluster.nodes[node]
    return AdminApi(
        cluster.config,
        cluster.reactor,
        service.replica.inputs,
        lambda: service.replica.components,
        service.monitor.events.event_log,
        AuditLog(cluster.config.node(node).data_dir),
    )


def test_admin_actions_execute_and_validate_parameters(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    follower = next(node for node in cluster.nodes if node != leader)
    with pytest.raises(AdminRequestError, match=f"node {follower} is not the leader; the leader is node {leader}"):
        make_admin_api(cluster, follower).handover({})
    assert make_admin_api(cluster, leader).handover({}) == {"resigned": leader}
    cluster.pump(lambda: cluster.leader not in (0, leader))

    leader = cluster.leader
    client = RawClient(cluster, leader)
    client.read_reply()
    client.deposit(1)
    client.read_result()
    client.close()
    node = cluster.nodes[leader]
    slot = make_admin_api(cluster, leader).snapshot({})["slot"]
    cluster.pump(
        lambda: node.replica.inputs.driver.snapshots.latest and node.replica.inputs.driver.snapshots.latest.slot >= slot
    )

    with pytest.raises(FaultError, match="unknown node 9"):
        make_admin_api(cluster, leader).fault({"rules": ["9->1 loss=1"]})
    with pytest.raises(ValueError, match="unexpected parameters"):
        make_admin_api(cluster, leader).snapshot({"now": True})


def test_leader_isolated_by_fault_rule_is_replaced(cluster: InProcessCluster, tmp_path: Path) -> None:
    # Use the default timeouts, so that the partition is detected.
    cluster.config = make_test_config(tmp_path, extra_config="")
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    leader = cluster.leader
    node = cluster.nodes[leader]
    isolate = {"seed": 1, "rules": [f"{leader}<->* partition"]}
    assert make_admin_api(cluster, leader).fault(isolate) == {"rules": [f"{leader}<->* partition"], "seed": 1}
    others = [other for other in cluster.nodes.values() if other is not node]
    cluster.pump(lambda: all(other.replica.inputs.leader not in (leader, NO_NODE) for other in others))

    def read_links() -> list[int]:
        for member in cluster.nodes.values():
            member.monitor.refresh_metrics()
        inbound = [other.monitor.metrics.peer_up[str(leader)] for other in others]
        return [*inbound, *node.monitor.metrics.peer_up.values()]

    cluster.pump(lambda: not any(read_links()))  # Although the TCP connections stay open.
    make_admin_api(cluster, leader).fault({})
    cluster.pump(lambda: all(read_links()))
    cluster.wait_ready()
    assert cluster.leader != leader


def test_trace_stream_stops_when_idle(cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    components = cluster.nodes[cluster.leader].replica.components
    assert components is not None
    admin_api = make_admin_api(cluster, cluster.leader)
    with pytest.raises(ValueError, match="invalid trace stream ID or cursor"):
        admin_api.watch({"total_lines": "all"})
    initial = admin_api.watch({})
    client = RawClient(cluster, cluster.leader)
    client.read_reply()
    client.deposit(1)
    client.read_result()
    client.close()
    trace = admin_api.watch({"stream_id": initial.stream_id, "total_lines": initial.total_lines})
    assert {line.kind for line in trace.lines} >= {"Accept", "decided"}
    monkeypatch.setattr(trace_stream, "IDLE_TIMEOUT_S", 0.01)  # Takes effect at the next poll.
    replayed = admin_api.watch({"stream_id": "another", "total_lines": 10**9})
    assert [line.text for line in replayed.lines][: len(trace.lines)] == [line.text for line in trace.lines]
    cluster.pump(lambda: len(components.links.send_hooks) == 1)  # Only the flight recorder's hook remains.
    assert (components.driver.applied_hooks, cluster.nodes[cluster.leader].monitor.events.event_log.listener) == (
        [],
        None,
    )
    assert admin_api.watch({}).stream_id != initial.stream_id
    cluster.pump(lambda: len(components.links.send_hooks) == 1)


def test_unresolvable_peer_appears_in_readiness_reason(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        dial, "resolve_async", lambda host, callback: callback(NameResolutionError(f"{host} cannot be resolved"))
    )
    nodes = [
        msgspec.structs.replace(node, address=Address("db3", 7103)) if node.id == 3 else node
        for node in cluster.config.nodes
    ]
    cluster.config = msgspec.structs.replace(cluster.config, nodes=tuple(nodes))
    cluster.start(1, 2, init=True)
    cluster.pump(lambda: "(node 3: db3 cannot be resolved)" in str(cluster.nodes[1].status.not_ready_reason()))


def test_status_contains_required_fields(cluster: InProcessCluster) -> None:
    cluster.start(1, 2, 3, init=True)
    cluster.wait_ready()
    results: list[dict[str, Any]] = []
    cluster.nodes[1].status.get_status().addCallback(results.append)
    cluster.pump(lambda: results)
    (node_status,) = results
    assert set(node_status) >= {
        "cluster", "node", "version", "pid", "uptime_s", "engine", "application", "role", "leader", "leader_address",
        "round", "adu", "applied", "promised_round", "ready", "caught_up", "peers", "disk", "snapshot", "log",
        "sessions", "commands", "clients", "leader_changes", "state_hash", "faults", "findings",
    }  # fmt: skip
    assert set(node_status["peers"]["2"]) >= {"up", "suspected", "rtt_ms", "adu", "dropped"}
    assert node_status["peers"]["2"]["up"] is True
    assert node_status["ready"] is True
    assert node_status["state_hash"]["slot"] == node_status["applied"]
    assert len(msgspec.json.encode(node_status)) > 100
    cluster.nodes[1].monitor.refresh_metrics()
    assert cluster.nodes[1].monitor.metrics.peer_up == {"2": 1, "3": 1}
