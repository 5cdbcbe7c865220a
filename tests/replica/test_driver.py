"""Tests for the driver's ordering, batching, replies and snapshots, using in-memory I/O."""

import itertools
import random
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any, cast
from unittest.mock import Mock

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp
from paxos_twisted.common.limits import ADMIN_RESERVE_BYTES, CHEAP_RESERVE_COST, DISK_RESERVE_BYTES, LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun, DiskState, LinkState
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.consensus.multipaxos.messages import Accept, HeartbeatReply, HeartbeatRequest, Learn, Promise
from paxos_twisted.consensus.records import (
    Record,
    ReplayChecksum,
    SnapshotChunkRecord,
    SnapshotCompleteRecord,
    VoteRecord,
)
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.client import (
    NoLeader,
    OpReply,
    OutcomeUnknown,
    Redirect,
    Reply,
    RequestRejected,
    make_reply,
)
from paxos_twisted.protocol.command import Command, UserChange
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.replica.build import build_replica
from paxos_twisted.replica.catch_up.state_transfer import SnapshotData, SnapshotOffer, Throttle
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.clocks.proposer_time import ProposerTimeSource
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.driver import THROTTLE_DURATION_MS, Driver
from paxos_twisted.replica.interfaces import NO_OBSERVERS, ReplicaIO, ReplicaObservers
from paxos_twisted.replica.requests import flow_control, proposal_queue
from paxos_twisted.replica.status import RETRY_AFTER_MS
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.optional import has_deadlines
from paxos_twisted.statemachine.replicated_state import ReplicatedState, UnsupportedCommandError

MEMBERS = (NodeId(1), NodeId(2), NodeId(3))
CLIENT = ClientId(77)


class FakeHost:
    """Recording fake for one node's disk, network, reply sink and driver host."""

    def __init__(self, cluster: InMemoryCluster, node: NodeId) -> None:
        self.cluster = cluster
        self.node = node
        self.connected: set[int] = {CLIENT}
        self.replies: list[Reply] = []
        self.forwarded: list[ForwardedRun] = []
        self.records: list[Record] = []
        self.pending: list[int] = []
        self.is_disk_stalled = False
        self.free_bytes = 1 << 40
        self.is_snapshot_corrupt = False
        self.flush_requested = False
        self.stop_reason = ""
        self.events: list[Event] = []

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.records += records
        self.pending.append(write_no)

    def read_chunk(self, slot: int, index: int, callback: Callable[[bytes | None], None]) -> None:
        chunks = [
            r.data for r in self.records if isinstance(r, SnapshotChunkRecord) and (r.slot, r.index) == (slot, index)
        ]
        callback(chunks[-1] if chunks and not self.is_snapshot_corrupt else None)

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        for receiver in receivers:
            self.cluster.messages.append((self.node, receiver, message))

    def send_results(self, commands: Sequence[Command[Any] | None], results: Sequence[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command is not None:
                self.reply(command.client, make_reply(command, result))

    def reply(self, client: int, reply: Reply) -> None:
        if client in self.connected:
            self.replies.append(reply)

    def abort_all(self, detail: str) -> None:
        pass

    def flush_io(self, *, is_write_awaited: bool) -> None:
        pass

    def flush_soon(self) -> None:
        self.flush_requested = True

    def stop(self, reason: str) -> None:
        self.stop_reason = reason

    def on_reconfigured(self, reconfiguration: object) -> None:
        pass

    def on_event(self, event: Event) -> None:
        self.events.append(event)


class InMemoryCluster:
    """Three-node cluster with zero disk and network latency."""

    def __init__(
        self,
        snapshot_interval_slots: int = 10**9,
        limits: Limits = LIMITS,
        observers: ReplicaObservers = NO_OBSERVERS,
        *,
        is_ordered: bool = True,
        make_application: Callable[[], Any] = Bank,
        work_clock: Callable[[], float] | None = None,
        **settings: Any,
    ) -> None:
        self.messages: list[tuple[NodeId, NodeId, Any]] = []
        self.hosts: dict[NodeId, FakeHost] = {}
        self.drivers: dict[NodeId, Driver] = {}
        self.isolated: set[NodeId] = set()
        self.now_ms = 0
        self.suspended_ms = 0
        for node in MEMBERS:
            host = self.hosts[node] = FakeHost(self, node)
            application = make_application()
            cluster_clock = ClusterClock(lambda: self.now_ms, lambda: self.now_ms)
            self.drivers[node] = build_replica(
                ReplicaConfig(
                    node=node,
                    addresses={other: f"host{other}:1" for other in MEMBERS},
                    snapshot_interval_slots=snapshot_interval_slots,
                    limits=limits,
                ),
                RecoveredState(
                    engine=MultiPaxos(node, MEMBERS, Settings(limits=limits, **settings), random.Random(node))
                    if is_ordered
                    else EPaxos(node, MEMBERS, EPaxosSettings(limits=limits), random.Random(node), application=Bank())
                ),
                ReplicatedState(application, 10**6, is_ordered=is_ordered),
                ReplicaIO(
                    host,
                    host,
                    host,
                    host,
                    lambda: self.now_ms / 1000,
                    time=ProposerTimeSource(application, cluster_clock, random.Random(node))
                    if has_deadlines(application)
                    else None,
                    work_clock=work_clock,
                    enqueue_forwarded=host.forwarded.append,
                    boot_clock_ms=lambda: self.now_ms + self.suspended_ms,
                ),
                observers,
            )
        for node in MEMBERS:
            for other in MEMBERS:
                if other != node:
                    self.drivers[node].on_link(other, LinkState.UP)

    def settle(self) -> None:
        for _ in range(10_000):
            made_progress = False
            for node, driver in self.drivers.items():
                host = self.hosts[node]
                if host.flush_requested:
                    host.flush_requested, made_progress = False, True
                    driver.flush()
                if host.pending and not host.is_disk_stalled:
                    write_no, made_progress = host.pending[-1], True
                    host.pending.clear()
                    driver.on_persisted(write_no)
            messages, self.messages[:] = self.messages[:], []
            for src, dst, message in messages:
                if not {src, dst} & self.isolated:
                    made_progress = True
                    self.drivers[dst].on_message(src, message)
            if not made_progress:
                return
        raise AssertionError("the cluster did not quiesce")

    def run(self, ms: int) -> None:
        for _ in range(ms // TICK_MS):
            self.now_ms += TICK_MS
            for driver in self.drivers.values():
                driver.on_tick(self.now_ms)
            self.settle()

    @property
    def leader(self) -> NodeId:
        (leader,) = {d.leader for node, d in self.drivers.items() if node not in self.isolated}
        return leader


def make_command(seq: int, account: int = 1) -> tuple[bytes, Command[BankOp]]:
    request = Command(CLIENT, 0, seq, 1, BankOp(DEPOSIT, account, 10))
    return msgspec.msgpack.encode(request), request


def make_run(seq: int, account: int = 1) -> tuple[bytes, list[Command[BankOp]]]:
    body, command = make_command(seq, account)
    return body, [command]


def start_cluster(limits: Limits = LIMITS, **settings: Any) -> tuple[InMemoryCluster, Driver, FakeHost]:
    cluster = InMemoryCluster(limits=limits, **settings)
    cluster.run(1000)
    leader = cluster.leader
    return cluster, cluster.drivers[leader], cluster.hosts[leader]


def end_turn(driver: Driver, host: FakeHost) -> bool:
    """Flush the driver, and return whether it requested another flush."""
    host.flush_requested = False
    driver.flush()
    return host.flush_requested


def test_commands_in_one_turn_share_one_record_and_accept() -> None:
    cluster, driver, host = start_cluster()
    host.records.clear()
    for seq in range(1, 6):
        driver.on_requests(*make_run(seq))
    assert end_turn(driver, host)  # The proposal is deferred in case more requests arrive.
    assert not end_turn(driver, host)
    assert [(type(r), r.count) for r in host.records if isinstance(r, VoteRecord)] == [(VoteRecord, 5)]
    accepts = [(dst, m.count) for _, dst, m in cluster.messages if isinstance(m, Accept)]
    assert sorted(accepts) == [(node, 5) for node in MEMBERS if node != driver.node]
    cluster.settle()
    assert [reply.result.balance for reply in host.replies if isinstance(reply, OpReply)] == [10, 20, 30, 40, 50]


@pytest.mark.parametrize(
    ("commands", "ms", "runs"), [(1, 0, [2]), (0, 0, []), (0, proposal_queue.PIGGYBACK_TIMEOUT_MS, [1])]
)
def test_reconfiguration_is_piggybacked_on_next_run(commands: int, ms: int, runs: list[int]) -> None:
    cluster, driver, host = start_cluster()
    driver.on_requests(*make_run(1))
    cluster.settle()
    host.records.clear()
    host.is_disk_stalled, cluster.isolated, pending_counts = True, set(MEMBERS), []
    driver.propose_reconfiguration((), on_proposed=lambda: pending_counts.append(driver.proposal_queue.pending_count))
    cluster.run(ms)
    for seq in range(commands):
        driver.on_requests(*make_run(2 + seq))
    cluster.settle()
    assert [record.count for record in host.records if isinstance(record, VoteRecord)] == pending_counts == runs


def test_admission_stops_at_pending_bytes_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check the admission limit, and the eviction of cache entries for runs split by the window."""
    cluster, driver, _ = start_cluster(alpha=3)
    size = len(make_command(1)[0])
    monkeypatch.setattr(proposal_queue, "PROPOSED_BYTES_MAX", 100 * size)
    monkeypatch.setattr(flow_control, "PROPOSED_BYTES_MAX", 100 * size)
    cluster.isolated = set(MEMBERS) - {driver.node}
    for seq in range(1, 1000, 10):
        if driver.admission_budget <= 0:
            break
        for number in range(seq, seq + 10):
            driver.on_requests(*make_run(number))
        cluster.run(TICK_MS)
    assert driver.engine.pending_count in range(95, 115)
    cluster.isolated = set()
    cluster.run(5000)
    assert driver.admission_budget > 0
    assert driver.engine.pending_count == 0
    assert sum(map(len, driver.proposal_queue._decoded)) <= 100 * size


def test_heartbeats_are_answered_while_applying_backlog() -> None:
    cluster, leader, _ = start_cluster(Limits(turn_budget_s=10), work_clock=count().__next__)
    follower = cluster.drivers[next(node for node in MEMBERS if node != leader.node)]
    first, host = follower.state.applied + 1, cluster.hosts[follower.node]
    body = b"".join(make_command(seq)[0] for seq in range(1, 96))
    follower.apply_queue.add(DecidedRun(Slot(first), 95, body), None)
    for turns in range(1, 10):
        follower.on_message(leader.node, HeartbeatRequest(leader.node, turns, -1, -1, 0, 0))
        assert end_turn(follower, host), "the driver should request another flush"
        assert follower.state.applied == first + 10 * turns - 1
        assert [message.stamp for _, _, message in cluster.messages if type(message) is HeartbeatReply][-1] == turns
    assert not end_turn(follower, host)
    assert follower.state.applied == first + 94


def test_admission_budget_tracks_inflight_cost() -> None:
    cluster, driver, _ = start_cluster(Limits(inflight_cost=100))
    assert driver.admission_budget == 100
    raw, request = make_command(1)
    driver.on_requests(raw, (request,), 70)
    assert driver.admission_budget == 30
    raw, request = make_command(2)
    driver.on_requests(raw, (request,), 70)
    assert driver.admission_budget == -40, "the reserve for cheap requests should remain"
    cluster.run(TICK_MS)
    assert driver.admission_budget == 100


def test_node_is_busy_above_byte_or_command_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(flow_control, "BUSY_COMMANDS", 20)
    cluster, driver, _ = start_cluster()
    cluster.isolated = set(MEMBERS) - {driver.node}
    for seq in range(1, 20):
        driver.on_requests(*make_run(seq))
    cluster.run(TICK_MS)
    assert not driver.is_busy
    driver._flow_control._limits = Limits(run_bytes=10 * len(make_command(1)[0]))
    assert driver.is_busy
    driver._flow_control._limits = LIMITS
    monkeypatch.setattr(flow_control, "BUSY_COMMANDS", 19)
    assert driver.is_busy


def test_proposal_is_deferred_while_batch_keeps_growing() -> None:
    _, driver, host = start_cluster()
    proposed: list[int] = []
    driver.engine.on_propose = lambda batch: proposed.append(batch.count)  # type: ignore[method-assign]
    seqs = itertools.count(1)

    def send_requests(count: int) -> bool:
        for _ in range(count):
            driver.on_requests(*make_run(next(seqs)))
        return end_turn(driver, host)

    assert not send_requests(1)  # A lone client is not delayed.
    assert [send_requests(4), send_requests(2), send_requests(3), send_requests(2)] == [True, True, True, False]
    assert proposed == [1, 11]
    assert [send_requests(1), send_requests(0)] == [True, False]  # The previous run had several commands.
    assert not send_requests(1)
    assert proposed == [1, 11, 1, 1]


@pytest.mark.parametrize(("run_bytes", "runs"), [(1000, [5]), (30, [2, 2, 1])], ids=["one run", "too long for a run"])
def test_request_batch_is_split_only_at_run_size_limit(
    run_bytes: int, runs: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, driver, host = start_cluster(Limits(run_bytes=run_bytes))
    proposed: list[int] = []
    propose = driver.engine.on_propose
    monkeypatch.setattr(driver.engine, "on_propose", lambda batch: (proposed.append(batch.count), propose(batch)))
    encoded, commands = zip(*map(make_command, range(1, 6)), strict=True)
    driver.on_requests(b"".join(encoded), commands)
    driver.flush()
    cluster.settle()
    assert proposed == runs
    assert [reply.result.balance for reply in host.replies if isinstance(reply, OpReply)] == [10, 20, 30, 40, 50]


def test_learn_is_sent_only_after_vote_is_durable() -> None:
    cluster, driver, _ = start_cluster()
    follower = next(node for node in MEMBERS if node != driver.node)
    cluster.hosts[follower].is_disk_stalled = True
    driver.on_requests(*make_run(1))
    driver.flush()
    (accept,) = [m for _, dst, m in cluster.messages if isinstance(m, Accept) and dst == follower]
    cluster.drivers[follower].on_message(driver.node, accept)
    cluster.drivers[follower].flush()
    assert not [m for src, _, m in cluster.messages if isinstance(m, Learn) and src == follower]
    cluster.hosts[follower].is_disk_stalled = False
    cluster.settle()
    assert driver.state.applied == 0
    cluster.run(TICK_MS)  # The leader announces the decision on its next tick.
    assert cluster.drivers[follower].state.applied == 0


def test_promise_is_sent_only_after_it_is_durable() -> None:
    cluster = InMemoryCluster()
    for host in cluster.hosts.values():
        host.is_disk_stalled = True
    sent: list[Any] = []
    for _ in range(20):
        cluster.now_ms += TICK_MS
        for driver in cluster.drivers.values():
            driver.on_tick(cluster.now_ms)
        sent += [m for _, _, m in cluster.messages]
        cluster.settle()
    assert not [m for m in sent if isinstance(m, Promise)]


def test_follower_redirects_to_leader() -> None:
    cluster, driver, _ = start_cluster()
    follower = next(node for node in MEMBERS if node != driver.node)
    cluster.drivers[follower].on_requests(*make_run(1))
    assert cluster.hosts[follower].replies == [Redirect(CLIENT, 1, driver.node, f"host{driver.node}:1")]


def test_request_without_leader_gets_no_leader_reply() -> None:
    cluster = InMemoryCluster()
    driver = cluster.drivers[NodeId(1)]
    driver.on_requests(*make_run(1))
    (reply,) = cluster.hosts[NodeId(1)].replies
    assert isinstance(reply, NoLeader)
    assert reply.retry_after_ms > 0


def test_deposed_leader_reports_unknown_outcome_once_per_request() -> None:
    cluster, driver, host = start_cluster()
    cluster.isolated.add(driver.node)  # Partition the leader so that its proposals cannot be decided.
    for seq in range(1, 4):
        driver.on_requests(*make_run(seq))
    cluster.run(3000)
    assert [(type(reply), reply.seq) for reply in host.replies if reply.seq] == [
        (OutcomeUnknown, seq) for seq in (1, 2, 3)
    ]


@pytest.mark.parametrize("policy", ["sticky", "monarchical"])
def test_retry_at_new_leader_returns_original_result(policy: str) -> None:
    cluster, driver, host = start_cluster(policy=policy)
    driver.on_requests(*make_run(1))
    cluster.settle()
    cluster.isolated.add(driver.node)
    for node in MEMBERS:
        if node != driver.node:
            cluster.drivers[node].on_link(driver.node, LinkState.LOST)
            cluster.drivers[node].on_link(driver.node, LinkState.REFUSED)
    cluster.run(1000)
    successor = cluster.leader
    assert successor != driver.node
    cluster.drivers[successor].on_requests(*make_run(1))
    cluster.settle()
    assert cluster.hosts[successor].replies[-1] == host.replies[-1]
    assert cluster.drivers[successor].state.duplicates == 0


def test_full_disk_moves_leadership_and_node_recovers() -> None:
    cluster, driver, _ = start_cluster()
    driver.on_disk(DiskState.FULL)
    cluster.run(500)
    assert cluster.leader != driver.node
    driver.on_disk(DiskState.GOOD)
    cluster.drivers[cluster.leader].on_requests(*make_run(1))
    cluster.run(500)
    assert {d.state.applied for d in cluster.drivers.values()} == {0}


def test_throttled_node_admits_limited_cheap_requests_per_tick() -> None:
    cluster, driver, _ = start_cluster()
    other = next(node for node in MEMBERS if node != driver.node)
    seqs = itertools.count(1)
    for _ in range(3):
        driver.on_message(other, Throttle(other))
        assert driver.is_throttled
        admitted = 0
        while -CHEAP_RESERVE_COST < driver.admission_budget <= 0:
            raw, request = make_command(next(seqs))
            driver.on_requests(raw, [request])
            cluster.settle()
            admitted += 1
        assert admitted == LIMITS.throttled_cost_per_tick
        cluster.run(TICK_MS)
    cluster.run(THROTTLE_DURATION_MS)
    assert (driver.is_throttled, driver.admission_budget) == (False, LIMITS.inflight_cost)


def test_low_disk_space_rejects_only_growing_operations() -> None:
    cluster, driver, host = start_cluster()
    other = next(node for node in MEMBERS if node != driver.node)
    driver.on_requests(*make_run(1))
    cluster.hosts[other].free_bytes = ADMIN_RESERVE_BYTES
    cluster.run(TICK_MS)
    driver.on_requests(make_command(2)[0], (make_command(2)[1],))
    cluster.run(TICK_MS)
    assert [type(reply) for reply in host.replies] == [OpReply, OpReply], "a majority still has free space"
    host.replies.clear()
    host.free_bytes = ADMIN_RESERVE_BYTES
    cluster.run(TICK_MS)
    requests = [
        Command(CLIENT, 0, seq, 1, op)
        for seq, op in enumerate(
            [BankOp(DEPOSIT, 1, 10), BankOp(BALANCE, 1), BankOp(WITHDRAW, 1, 5), BankOp(TRANSFER, 1, 1, 2)], 3
        )
    ]
    driver.on_requests(b"".join(map(msgspec.msgpack.encode, requests)), requests)
    cluster.run(TICK_MS)
    rejected = [
        reply.seq for reply in host.replies if isinstance(reply, RequestRejected) and reply.reason == "disk-full"
    ]
    assert rejected == [3, 6]
    assert [reply.result.balance for reply in host.replies if isinstance(reply, OpReply)] == [20, 15]
    driver.on_requests(msgspec.msgpack.encode(requests[0]), requests[:1])
    assert not driver.proposal_queue._bodies
    host.free_bytes = 1 << 40
    cluster.run(TICK_MS)
    driver.on_requests(msgspec.msgpack.encode(requests[0]), requests[:1])
    cluster.run(TICK_MS)
    assert isinstance(host.replies[-1], OpReply)


def start_low_space_cluster(free_bytes: int) -> tuple[InMemoryCluster, Driver, FakeHost]:
    cluster, driver, host = start_cluster()
    for node_host in cluster.hosts.values():
        node_host.free_bytes = free_bytes
    cluster.run(2 * TICK_MS)
    return cluster, driver, host


def withdraw(driver: Driver, seq: int, count: int) -> None:
    requests = [Command(ClientId(CLIENT + n), 0, seq, seq, BankOp(WITHDRAW, 1, 5)) for n in range(count)]
    driver.on_requests(b"".join(map(msgspec.msgpack.encode, requests)), requests)


@pytest.mark.parametrize(
    ("free_bytes", "size_max", "reply_type"),
    [
        pytest.param(ADMIN_RESERVE_BYTES, 100, OpReply, id="small request is accepted"),
        pytest.param(ADMIN_RESERVE_BYTES, 5, RequestRejected, id="large request is rejected"),
        pytest.param(ADMIN_RESERVE_BYTES - 1, 100, RequestRejected, id="admin reserve is protected"),
    ],
)
def test_low_disk_space_limits_non_growing_requests(
    monkeypatch: pytest.MonkeyPatch, free_bytes: int, size_max: int, reply_type: type
) -> None:
    monkeypatch.setattr("paxos_twisted.replica.requests.flow_control.LOW_SPACE_COMMAND_BYTES_MAX", size_max)
    cluster, driver, host = start_low_space_cluster(free_bytes)
    withdraw(driver, 1, 1)
    cluster.run(TICK_MS)
    assert [type(reply) for reply in host.replies] == [reply_type]


def test_low_disk_space_blocks_writes_until_snapshot_completes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.replica.catch_up.snapshot_writer.LOW_SPACE_LOG_BYTES", 200)
    cluster, driver, host = start_low_space_cluster(DISK_RESERVE_BYTES - 1)
    slow_host = next(node_host for node_host in cluster.hosts.values() if node_host is not host)
    slow_host.is_disk_stalled = True  # Stall one follower's snapshot.
    for seq in range(1, 10):
        withdraw(driver, seq, 100)
        cluster.run(3 * TICK_MS)
    assert [type(host.replies[index]) for index in (0, -1)] == [OpReply, RequestRejected]
    slow_host.is_disk_stalled = False
    cluster.run(10 * TICK_MS)
    assert all(node_driver.snapshots.latest is not None for node_driver in cluster.drivers.values())
    withdraw(driver, 10, 100)
    cluster.settle()
    assert type(host.replies[-1]) is OpReply


def test_request_is_rejected_when_all_disks_are_full() -> None:
    cluster, leader, host = start_cluster()
    for driver in cluster.drivers.values():
        driver.on_disk(DiskState.FULL)
    cluster.run(200)
    leader.on_requests(*make_run(1))
    cluster.run(TICK_MS)
    reply = host.replies[-1]
    assert isinstance(reply, RequestRejected)
    assert reply.reason == "disk-full"


def test_commands_beyond_the_proposal_limit_are_rejected_as_overloaded() -> None:
    cluster, driver, host = start_cluster(Limits(proposals=2))
    for seq in (1, 2, 3):
        driver.on_requests(*make_run(seq))
    cluster.settle()
    assert ([reply.reason for reply in host.replies], driver.state.commands_applied) == (["overloaded"] * 3, 0)


def test_undecodable_decided_command_stops_the_node() -> None:
    _, driver, host = start_cluster()
    driver.apply_queue.add(DecidedRun(Slot(0), 1, msgspec.msgpack.encode("from a newer version")), None)
    with pytest.raises(UnsupportedCommandError):
        driver.flush()
    assert "from slot 0 onward cannot be read" in host.stop_reason


def test_fenced_node_ignores_its_peers() -> None:
    cluster, leader, _ = start_cluster()
    follower = cluster.drivers[next(node for node in MEMBERS if node != leader.node)]
    follower.join_guard.leave("it was removed")
    leader.on_requests(*make_run(1))
    leader.flush()
    (accept,) = [message for _, dst, message in cluster.messages if type(message) is Accept and dst == follower.node]
    follower.on_message(leader.node, accept)
    assert not follower.engine.take_output().records
    assert (follower.describe()["role"], follower.describe()["leader"]) == ("fenced", NO_NODE)


def test_observers_learn_of_commits_snapshots_and_installations() -> None:
    observer = Mock(has_subscribers=False)
    cluster = InMemoryCluster(1, Limits(log_retention_slots=0), ReplicaObservers(observer, observer))
    cluster.run(1000)
    leader = cluster.drivers[cluster.leader]
    cluster.isolated.add(next(node for node in MEMBERS if node != leader.node))
    for seq in (1, 2, 3):
        leader.on_requests(*make_run(seq))
        cluster.run(100)
    assert (observer.on_commit.call_count, observer.on_snapshot.call_count) == (3, 2 * 3)
    cluster.isolated.clear()
    cluster.run(1000)
    observer.on_installed.assert_called_once()


def test_leaderless_node_with_full_disk_sends_clients_elsewhere(monkeypatch: pytest.MonkeyPatch) -> None:
    _, driver, host = start_cluster()
    monkeypatch.setattr(driver._status_reader, "_is_ordered", False)
    driver.on_disk(DiskState.FULL)
    driver.engine.resign("disk-full")
    driver.on_requests(*make_run(1))
    assert host.replies[-1] == NoLeader(
        CLIENT, 1, RETRY_AFTER_MS, f"node {driver.node} cannot serve now; its disk is full"
    )


def test_node_behind_compacted_log_installs_snapshot() -> None:
    cluster, driver, _ = start_cluster(snapshot_interval_slots=20)
    lagging = next(node for node in MEMBERS if node != driver.node)
    cluster.isolated.add(lagging)
    for seq in range(1, 12_001):
        request = Command(CLIENT, 0, seq, max(1, seq - 5), BankOp(DEPOSIT, seq % 50, 10))
        driver.on_requests(msgspec.msgpack.encode(request), [request])
        if not seq % 100:
            cluster.settle()
            cluster.run(TICK_MS)
    cluster.run(2000)
    assert driver.engine.status()["log"]["first_slot"] > 0
    cluster.isolated.clear()
    cluster.run(4000)
    digests = set()
    for other in cluster.drivers.values():
        assert other.state.applied == 11_999
        builder = other.state.begin_snapshot()
        while builder.next_chunk() is not None:
            pass
        digests.add(builder.digest())
    assert len(digests) == 1
    installed = [r for r in cluster.hosts[lagging].records if isinstance(r, SnapshotCompleteRecord)]
    assert installed


@pytest.mark.stage("checks")
def test_corrupt_snapshot_is_fetched_elsewhere_and_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, driver, _ = start_cluster(snapshot_interval_slots=20)
    monkeypatch.setattr(driver.snapshots.sender, "rebuild_if_unreadable", lambda state: None)
    lagging, other = (node for node in MEMBERS if node != driver.node)
    cluster.isolated.add(lagging)
    for seq in range(1, 12_001):
        request = Command(CLIENT, 0, seq, max(1, seq - 5), BankOp(DEPOSIT, seq % 50, 10))
        driver.on_requests(msgspec.msgpack.encode(request), [request])
        if not seq % 100:
            cluster.settle()
            cluster.run(TICK_MS)
    cluster.run(2000)
    snapshot = driver.snapshots.latest
    assert snapshot is not None
    cluster.hosts[driver.node].is_snapshot_corrupt = True
    cluster.isolated = {other}
    cluster.run(2000)
    assert cluster.drivers[lagging].state.applied < 11_999
    cluster.isolated.clear()
    cluster.run(4000)
    assert cluster.drivers[lagging].state.applied == 11_999
    assert cluster.drivers[other].snapshots.latest is not None

    cluster.hosts[driver.node].is_snapshot_corrupt = False
    request = Command(CLIENT, 0, 12_001, 12_000, BankOp(DEPOSIT, 1, 10))
    driver.on_requests(msgspec.msgpack.encode(request), [request])
    cluster.run(2000)
    assert driver.snapshots.latest.slot > snapshot.slot, "the corrupt snapshot was not replaced"


def start_epaxos_node(limits: Limits = LIMITS) -> tuple[InMemoryCluster, Driver, FakeHost]:
    """Start an EPaxos cluster with a single member."""
    node, bank = MEMBERS[0], Bank()
    cluster = InMemoryCluster()
    host = cluster.hosts[node]
    engine = EPaxos(node, (node,), EPaxosSettings(), random.Random(0), application=bank)
    driver = build_replica(
        ReplicaConfig(node=node, addresses={node: "host:1"}, snapshot_interval_slots=10**9, limits=limits),
        RecoveredState(engine=engine),
        ReplicatedState(bank, 10**6, is_ordered=False),
        ReplicaIO(disk=host, network=host, clients=host, host=host, work_clock=count().__next__),
    )
    cluster.drivers = {node: driver}
    cluster.messages.clear()
    cluster.run(1000)
    return cluster, driver, host


def test_snapshot_is_installed_only_after_executed_commands_are_answered() -> None:
    """A request that stayed pending would be redirected, as if it were not applied, when the epoch ends."""
    source_cluster, source, source_host = start_epaxos_node()
    cluster, driver, host = start_epaxos_node(Limits(turn_budget_s=1))
    for seq in range(1, 21):
        source.on_requests(*make_run(seq))
        driver.on_requests(*make_run(seq))
    source_cluster.settle()
    source.on_requests(*make_run(21))
    source.request_snapshot()
    source_cluster.settle()
    source_cluster.run(100)
    snapshot, sender = source.snapshots.latest, MEMBERS[1]
    assert snapshot is not None
    cluster.isolated.add(sender)
    driver.join_guard.confirmed_peers.add(sender)

    driver.proposal_queue.propose()
    driver.flush()
    while driver.engine.adu < 19:
        driver.on_persisted(host.pending[-1])
        driver.flush()
    driver.on_message(sender, SnapshotOffer(sender, snapshot.slot, snapshot.chunk_count, snapshot.digest))
    for chunk in source_host.records:
        if isinstance(chunk, SnapshotChunkRecord):
            driver.on_message(sender, SnapshotData(sender, chunk.slot, chunk.index, chunk.data))
    cluster.run(100)
    assert driver.state.applied == 20
    assert [(type(reply), reply.seq) for reply in host.replies] == [(OpReply, seq) for seq in range(1, 21)]


def test_fenced_replica_snapshot_includes_current_engine_state() -> None:
    """With stale engine state, a node that installs the snapshot would execute applied commands again."""
    cluster, driver, _ = start_epaxos_node()
    driver.on_requests(*make_run(1))
    cluster.run(100)
    assert driver.state.applied == 0
    driver.join_guard.leave("lost durable state")
    engine_states: list[bytes] = []
    driver.begin_snapshot(lambda builder: engine_states.append(builder._engine_state))
    assert engine_states == [cast(EPaxos, driver.engine).snapshot_state()]


def voted_runs_after(slot: int, host: FakeHost) -> list[tuple[int, int]]:
    """Return the `(offset from slot, count)` of each later run that the node voted for."""
    return [(r.slot - slot, r.count) for r in host.records if isinstance(r, VoteRecord) and r.slot > slot]


def test_requests_are_batched_while_run_is_in_flight() -> None:
    cluster, driver, host = start_cluster()
    start_slot = driver.state.applied
    for seq in (1, 2, 3, 4):
        driver.on_requests(*make_run(seq))
        driver.flush()
    assert voted_runs_after(start_slot, host) == [(1, 1)]
    cluster.settle()
    assert voted_runs_after(start_slot, host) == [(1, 1), (2, 3)]
    assert len([reply for reply in host.replies if isinstance(reply, OpReply)]) == 4


def test_batching_delay_is_at_most_one_tick() -> None:
    cluster, driver, host = start_cluster()
    start_slot = driver.state.applied
    for seq in (1, 2, 3):
        driver.on_requests(*make_run(seq))
        driver.flush()
    cluster.messages.clear()  # Simulate a slow network.
    driver.on_tick(cluster.now_ms + TICK_MS)
    while end_turn(driver, host):
        pass
    assert voted_runs_after(start_slot, host) == [(1, 1), (2, 2)]


class FailingPublisher:
    """Event publisher whose methods all raise."""

    has_subscribers = True

    def on_applied(self, commands: Any, results: Any) -> None:
        raise ValueError("no topic")

    def on_installed(self) -> None:
        raise ValueError("no topic")

    def push(self) -> None:
        raise ValueError("no events")


def test_failing_observers_do_not_prevent_replies() -> None:
    cluster, driver, host = start_cluster()

    def broken_log(slot: int, commands: Any) -> None:
        raise KeyError(slot)

    driver._subscriptions, driver.applied_hooks = FailingPublisher(), [broken_log]
    driver.on_requests(*make_run(1))
    cluster.settle()
    assert [reply.result.balance for reply in host.replies if isinstance(reply, OpReply)] == [10]
    failures = [event for event in host.events if isinstance(event, ApplicationFailed)]
    assert {failure.phase for failure in failures} == {"subscription", "log"}
    assert any("KeyError" in failure.text and "Command(" in failure.text for failure in failures)


def test_application_exception_is_rejected_and_reported_on_all_nodes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, driver, host = start_cluster()

    def apply(self: Bank, op: BankOp, client: int) -> Any:
        raise ValueError("application bug")

    monkeypatch.setattr(Bank, "apply", apply)
    for other in cluster.drivers.values():
        other.state.application.apply = apply.__get__(other.state.application)  # type: ignore[method-assign]
    driver.on_requests(*make_run(1))
    cluster.run(100)
    (reply,) = host.replies
    assert isinstance(reply, RequestRejected)
    assert reply.reason == "failed"
    for node_host in cluster.hosts.values():
        assert [event.phase for event in node_host.events if isinstance(event, ApplicationFailed)] == ["apply"]


def test_failing_growth_check_rejects_request_on_low_disk_space(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, driver, host = start_cluster()
    for node_host in cluster.hosts.values():
        node_host.free_bytes = ADMIN_RESERVE_BYTES
    cluster.run(1000)
    assert not driver._progress.quorum_has_space

    def may_grow_state(self: Bank, op: BankOp) -> bool:
        raise ValueError("application bug")

    monkeypatch.setattr(Bank, "may_grow_state", may_grow_state)
    raw, request = make_command(1)
    driver.on_requests(raw, [request])
    assert [reply.reason for reply in host.replies if isinstance(reply, RequestRejected)] == ["disk-full"]
    assert {event.phase for event in host.events if isinstance(event, ApplicationFailed)} == {"propose"}


def test_user_change_is_replicated_and_reported_to_its_caller() -> None:
    cluster, driver, _ = start_cluster()
    on_done = Mock()
    driver.change_users(UserChange("nonce", 1, "set", "ann"), on_done)
    cluster.run(200)
    on_done.assert_called_once()
    assert [other.state.applied for other in cluster.drivers.values()] == [0, 0, 0]


def test_snapshot_is_taken_when_the_engine_needs_a_newer_one() -> None:
    cluster = InMemoryCluster(is_ordered=False)
    cluster.run(1000)
    driver = cluster.drivers[MEMBERS[0]]
    driver.on_requests(*make_run(1))
    cluster.run(200)
    assert driver.snapshots.latest is None
    driver.engine.outbox.output.is_snapshot_stale = True
    cluster.run(200)
    assert driver.snapshots.latest is not None


def test_no_checksum_is_taken_of_an_executed_set_that_cannot_be_described() -> None:
    """A restart could not replay exactly the commands that it covers."""
    cluster = InMemoryCluster(is_ordered=False)
    cluster.run(1000)
    driver, host = cluster.drivers[MEMBERS[0]], cluster.hosts[MEMBERS[0]]
    driver.engine.executed_set = lambda: None
    driver.on_requests(*make_run(1))
    cluster.run(1000)
    assert driver.state.applied == 0
    has_checksum = [any(type(r) is ReplayChecksum for r in h.records) for h in (host, cluster.hosts[MEMBERS[1]])]
    assert has_checksum == [False, True]


def test_only_the_deciding_vote_schedules_a_flush() -> None:
    cluster, leader, host = start_cluster()
    body, command = make_command(1)
    leader.on_requests(body, [command])
    leader.flush()
    accept, host.flush_requested = cluster.messages[-1][2], False
    leader.on_persisted(host.pending[-1])
    flushes = [host.flush_requested]
    for peer in set(MEMBERS) - {leader.node}:
        leader.on_message(peer, Learn(peer, accept.slot, accept.rnd))
        flushes.append(host.flush_requested)
        leader.flush()
        host.flush_requested = False
    assert flushes == [False, True, False]
