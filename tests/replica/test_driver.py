"""The driver with an instant world: its order of doing things, its replies, its guard, its snapshots."""

import itertools
import random
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp, BankSeries
from paxos_twisted.common.limits import DISK_RESERVE_BYTES, LIMITS, ORDERS_ROOM_BYTES, PRICE_FOR_LITTLE, Limits
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun, DiskState, LinkState
from paxos_twisted.consensus.epaxos.replica import EPaxos
from paxos_twisted.consensus.epaxos.settings import Settings as EPaxosSettings
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.consensus.multipaxos.messages import Accept, HeartbeatReply, HeartbeatRequest, Learn, Promise
from paxos_twisted.consensus.records import Record, SnapshotPiece, SnapshotTaken, Voted
from paxos_twisted.consensus.state_transfer import SlowDown
from paxos_twisted.protocol.client import Answer, Answers, NoLeader, Redirect, Refused, Reply, Unknown, reply_to
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.replica import proposal_queue as intake_module
from paxos_twisted.replica.driver import SLOW_MS, TICK_MS, Driver
from paxos_twisted.replica.request_handler import RETRY_AFTER_MS
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.replicated_state import ReplicatedState

MEMBERS = (NodeId(1), NodeId(2), NodeId(3))
CLIENT = ClientId(77)


class World:
    """Disk, network, clients and shell of one node, all remembering what they were asked."""

    def __init__(self, cluster: "Instant", node: NodeId) -> None:
        self.cluster = cluster
        self.node = node
        self.connected: set[int] = {CLIENT}
        self.replies: list[Reply] = []
        self.records: list[Record] = []
        self.pending: list[int] = []
        self.is_stuck = False
        self.room_bytes = 1 << 40
        self.is_rotten = False
        self.wants_flush = False
        self.stopped = ""
        self.events: list[Event] = []

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.records += records
        self.pending.append(write_no)

    def read_piece(self, slot: int, index: int, then: Callable[[bytes | None], None]) -> None:
        pieces = [r.data for r in self.records if isinstance(r, SnapshotPiece) and (r.slot, r.index) == (slot, index)]
        then(pieces[-1] if pieces and not self.is_rotten else None)

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        for receiver in receivers:
            self.cluster.messages.append((self.node, receiver, message))

    def answer(self, commands: Sequence[Command[Any] | Series[Any] | None], results: Sequence[Any]) -> None:
        for command, result in zip(commands, results, strict=True):
            if command is not None:
                self.reply(command.client, reply_to(command, result))

    def reply(self, client: int, reply: Reply) -> None:
        if client in self.connected:
            self.replies.append(reply)

    def hurry(self, *, is_write_awaited: bool) -> None:
        pass

    def flush_soon(self) -> None:
        self.wants_flush = True

    def stop(self, reason: str) -> None:
        self.stopped = reason

    def on_event(self, event: Event) -> None:
        self.events.append(event)


class Instant:
    """Three nodes whose disks and links take no time."""

    def __init__(self, snapshot_every: int = 10**9, limits: Limits = LIMITS, **settings: Any) -> None:
        self.messages: list[tuple[NodeId, NodeId, Any]] = []
        self.worlds: dict[NodeId, World] = {}
        self.drivers: dict[NodeId, Driver] = {}
        self.away: set[NodeId] = set()
        self.now_ms = 0
        for node in MEMBERS:
            world = self.worlds[node] = World(self, node)
            self.drivers[node] = Driver(
                node=node,
                engine=MultiPaxos(node, MEMBERS, Settings(limits=limits, **settings), random.Random(node)),
                state=ReplicatedState(Bank(), 10**6),
                disk=world,
                network=world,
                clients=world,
                shell=world,
                addresses={other: f"host{other}:1" for other in MEMBERS},
                snapshot_every=snapshot_every,
                limits=limits,
            )
        for node in MEMBERS:
            for other in MEMBERS:
                if other != node:
                    self.drivers[node].on_link(other, LinkState.UP)

    def settle(self) -> None:
        for _ in range(10_000):
            moved = False
            for node, driver in self.drivers.items():
                world = self.worlds[node]
                if world.wants_flush:
                    world.wants_flush, moved = False, True
                    driver.flush()
                if world.pending and not world.is_stuck:
                    write_no, moved = world.pending[-1], True
                    world.pending.clear()
                    driver.on_persisted(write_no)
            messages, self.messages[:] = self.messages[:], []
            for src, dst, message in messages:
                if not {src, dst} & self.away:
                    moved = True
                    self.drivers[dst].on_message(src, message)
            if not moved:
                return
        raise AssertionError("the cluster does not come to rest")

    def run(self, ms: int) -> None:
        for _ in range(ms // TICK_MS):
            self.now_ms += TICK_MS
            for driver in self.drivers.values():
                driver.on_tick(self.now_ms)
            self.settle()

    @property
    def leader(self) -> NodeId:
        (leader,) = {d.leader for node, d in self.drivers.items() if node not in self.away}
        return leader


def command(seq: int, account: int = 1) -> tuple[bytes, Command[BankOp]]:
    request = Command(CLIENT, 0, seq, 1, BankOp(DEPOSIT, account, 10))
    return msgspec.msgpack.encode(request), request


def lead(limits: Limits = LIMITS, **settings: Any) -> tuple[Instant, Driver, World]:
    cluster = Instant(limits=limits, **settings)
    cluster.run(1000)
    leader = cluster.leader
    return cluster, cluster.drivers[leader], cluster.worlds[leader]


def turn(driver: Driver, world: World) -> bool:
    """The end of a turn of the reactor. Returns whether another one is wanted at once."""
    world.wants_flush = False
    driver.flush()
    return world.wants_flush


def test_the_commands_of_one_turn_make_one_run_one_record_and_one_accept_per_peer() -> None:
    cluster, driver, world = lead()
    world.records.clear()
    for seq in range(1, 6):
        driver.on_request(*command(seq))
    assert turn(driver, world)  # others may be about to ask as well
    assert not turn(driver, world)
    assert [(type(r), r.count) for r in world.records if isinstance(r, Voted)] == [(Voted, 5)]
    accepts = [(dst, m.count) for _, dst, m in cluster.messages if isinstance(m, Accept)]
    assert sorted(accepts) == [(node, 5) for node in MEMBERS if node != driver.node]
    cluster.settle()
    assert [reply.result.balance for reply in world.replies if isinstance(reply, Answer)] == [10, 20, 30, 40, 50]


@pytest.mark.parametrize(("commands", "ms", "runs"), [(1, 0, [2]), (0, 0, []), (0, intake_module.QUIET_MS, [1])])
def test_a_seal_goes_with_the_next_commands_if_any_come(commands: int, ms: int, runs: list[int]) -> None:
    cluster, driver, world = lead()
    driver.on_request(*command(1))
    cluster.settle()
    world.records.clear()
    world.is_stuck, cluster.away, told = True, set(MEMBERS), []
    driver.seal((), then=lambda: told.append(driver.intake.waiting))
    cluster.run(ms)
    for seq in range(commands):
        driver.on_request(*command(2 + seq))
    cluster.settle()
    assert [record.count for record in world.records if isinstance(record, Voted)] == told == runs


def test_clients_wait_when_too_many_bytes_are_under_way(monkeypatch: pytest.MonkeyPatch) -> None:
    """… and runs that come back under other bytes, because the window has cut them, are not kept for ever."""
    cluster, driver, _ = lead(alpha=3)
    size = len(command(1)[0])
    monkeypatch.setattr(intake_module, "PROPOSED_BYTES_MAX", 100 * size)
    cluster.away = set(MEMBERS) - {driver.node}
    for seq in range(1, 1000, 10):
        if driver.intake.room <= 0:
            break
        for number in range(seq, seq + 10):
            driver.on_request(*command(number))
        cluster.run(TICK_MS)
    assert driver.engine.waiting in range(95, 115)
    cluster.away = set()
    cluster.run(5000)
    assert driver.intake.room > 0
    assert driver.engine.waiting == 0
    assert sum(map(len, driver.intake._decoded)) <= 100 * size


def test_heartbeats_are_answered_while_much_is_applied() -> None:
    cluster, leader, _ = lead(Limits(price_at_once=10))
    follower = cluster.drivers[next(node for node in MEMBERS if node != leader.node)]
    first, world = follower.state.applied + 1, cluster.worlds[follower.node]
    body = b"".join(command(seq)[0] for seq in range(1, 96))
    follower.backlog.add(DecidedRun(Slot(first), 95, body), None)
    for turns in range(1, 10):
        follower.on_message(leader.node, HeartbeatRequest(leader.node, turns, -1, -1, 0, 0))
        assert turn(follower, world), "another turn is wanted"
        assert follower.state.applied == first + 10 * turns - 1
        assert [message.stamp for _, _, message in cluster.messages if type(message) is HeartbeatReply][-1] == turns
    assert not turn(follower, world)
    assert follower.state.applied == first + 94


def test_no_client_gets_further_ahead_than_others_can_wait_for() -> None:
    cluster, driver, _ = lead(Limits(price_open=100))
    assert driver.intake.room == 100
    raw, request = command(1)
    driver.on_requests(raw, (request,), 70)
    assert driver.intake.room == 30
    raw, request = command(2)
    driver.on_requests(raw, (request,), 70)
    assert driver.intake.room == -40, "there is still some for those who ask for little"
    cluster.run(TICK_MS)
    assert driver.intake.room == 100


def test_much_to_do_is_a_megabyte_or_thousands_of_requests(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(intake_module, "BUSY_COMMANDS", 20)
    cluster, driver, _ = lead()
    cluster.away = set(MEMBERS) - {driver.node}
    for seq in range(1, 20):
        driver.on_request(*command(seq))
    cluster.run(TICK_MS)
    assert not driver.intake.has_much_to_do
    driver.intake.limits = Limits(run_bytes=10 * len(command(1)[0]))
    assert driver.intake.has_much_to_do
    driver.intake.limits = LIMITS
    monkeypatch.setattr(intake_module, "BUSY_COMMANDS", 19)
    assert driver.intake.has_much_to_do


def test_a_run_waits_as_long_as_each_turn_brings_a_quarter_more() -> None:
    _, driver, world = lead()
    proposed: list[int] = []
    driver.engine.on_propose = lambda batch: proposed.append(batch.count)  # type: ignore[method-assign]
    seqs = itertools.count(1)

    def ask(count: int) -> bool:
        for _ in range(count):
            driver.on_request(*command(next(seqs)))
        return turn(driver, world)

    assert not ask(1)  # nobody else is here: nothing to wait for
    assert [ask(4), ask(2), ask(3), ask(2)] == [True, True, True, False]
    assert proposed == [1, 11]
    assert [ask(1), ask(0)] == [True, False]  # there were several just now
    assert not ask(1)
    assert proposed == [1, 11, 1, 1]


@pytest.mark.parametrize(("run_bytes", "runs"), [(1000, [5]), (30, [2, 2, 1])], ids=["one run", "too long for a run"])
def test_commands_that_came_together_are_cut_only_where_a_run_is_full(
    run_bytes: int, runs: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, driver, world = lead(Limits(run_bytes=run_bytes))
    proposed: list[int] = []
    propose = driver.engine.on_propose
    monkeypatch.setattr(driver.engine, "on_propose", lambda batch: (proposed.append(batch.count), propose(batch)))
    raws, commands = zip(*map(command, range(1, 6)), strict=True)
    driver.on_requests(b"".join(raws), commands)
    driver.flush()
    cluster.settle()
    assert proposed == runs
    assert [reply.result.balance for reply in world.replies if isinstance(reply, Answer)] == [10, 20, 30, 40, 50]


def test_a_learn_leaves_only_when_the_vote_is_durable() -> None:
    cluster, driver, _ = lead()
    follower = next(node for node in MEMBERS if node != driver.node)
    cluster.worlds[follower].is_stuck = True
    driver.on_request(*command(1))
    driver.flush()
    (accept,) = [m for _, dst, m in cluster.messages if isinstance(m, Accept) and dst == follower]
    cluster.drivers[follower].on_message(driver.node, accept)
    cluster.drivers[follower].flush()
    assert not [m for src, _, m in cluster.messages if isinstance(m, Learn) and src == follower]
    cluster.worlds[follower].is_stuck = False
    cluster.settle()
    assert driver.state.applied == 0
    cluster.run(TICK_MS)  # with which the leader tells it
    assert cluster.drivers[follower].state.applied == 0


def test_a_promise_leaves_only_when_it_is_durable() -> None:
    cluster = Instant()
    for world in cluster.worlds.values():
        world.is_stuck = True
    sent: list[Any] = []
    for _ in range(20):
        cluster.now_ms += TICK_MS
        for driver in cluster.drivers.values():
            driver.on_tick(cluster.now_ms)
        sent += [m for _, _, m in cluster.messages]
        cluster.settle()
    assert not [m for m in sent if isinstance(m, Promise)]


def test_a_follower_directs_clients_to_the_leader() -> None:
    cluster, driver, _ = lead()
    follower = next(node for node in MEMBERS if node != driver.node)
    cluster.drivers[follower].on_request(*command(1))
    assert cluster.worlds[follower].replies == [Redirect(CLIENT, 1, driver.node, f"host{driver.node}:1")]


def test_without_a_leader_clients_are_told_so() -> None:
    cluster = Instant()
    driver = cluster.drivers[NodeId(1)]
    driver.on_request(*command(1))
    (reply,) = cluster.worlds[NodeId(1)].replies
    assert isinstance(reply, NoLeader)
    assert reply.retry_after_ms > 0


def test_a_deposed_leader_tells_each_client_once_that_the_outcome_is_unknown() -> None:
    cluster, driver, world = lead()
    cluster.away.add(driver.node)  # cut off: nothing it proposes can be decided
    for seq in range(1, 4):
        driver.on_request(*command(seq))
    cluster.run(3000)
    assert [(type(reply), reply.seq) for reply in world.replies if reply.seq] == [(Unknown, seq) for seq in (1, 2, 3)]


@pytest.mark.parametrize("policy", ["sticky", "lab"])
def test_a_repeated_request_gets_its_first_answer_at_the_next_leader(policy: str) -> None:
    cluster, driver, world = lead(policy=policy)
    driver.on_request(*command(1))
    cluster.settle()
    cluster.away.add(driver.node)
    for node in MEMBERS:
        if node != driver.node:
            cluster.drivers[node].on_link(driver.node, LinkState.LOST)
            cluster.drivers[node].on_link(driver.node, LinkState.REFUSED)
    cluster.run(1000)
    successor = cluster.leader
    assert successor != driver.node
    cluster.drivers[successor].on_request(*command(1))
    cluster.settle()
    assert cluster.worlds[successor].replies[-1] == world.replies[-1]
    assert cluster.drivers[successor].state.duplicates == 1


def test_a_full_disk_refuses_moves_leadership_and_recovers() -> None:
    cluster, driver, _ = lead()
    driver.on_disk(DiskState.FULL)
    cluster.run(500)
    assert cluster.leader != driver.node
    driver.on_disk(DiskState.GOOD)
    cluster.drivers[cluster.leader].on_request(*command(1))
    cluster.run(500)
    assert {d.state.applied for d in cluster.drivers.values()} == {0}


def test_while_a_node_catches_up_a_few_little_requests_are_taken_in_each_tick() -> None:
    cluster, driver, _ = lead()
    other = next(node for node in MEMBERS if node != driver.node)
    seqs = itertools.count(1)
    for _ in range(3):
        driver.on_message(other, SlowDown(other))
        assert driver.intake.is_outrun
        taken = 0
        while -PRICE_FOR_LITTLE < driver.intake.room <= 0:
            raw, request = command(next(seqs))
            driver.on_requests(raw, [request])
            cluster.settle()
            taken += 1
        assert taken == LIMITS.price_slowed
        cluster.run(TICK_MS)
    cluster.run(SLOW_MS)
    assert (driver.intake.is_outrun, driver.intake.room) == (False, LIMITS.price_open)


def test_with_nearly_full_disks_one_can_still_read_and_make_room() -> None:
    cluster, driver, world = lead()
    other = next(node for node in MEMBERS if node != driver.node)
    driver.on_request(*command(1))
    cluster.worlds[other].room_bytes = ORDERS_ROOM_BYTES
    cluster.run(TICK_MS)
    driver.on_requests(command(2)[0], (command(2)[1],))
    cluster.run(TICK_MS)
    assert [type(reply) for reply in world.replies] == [Answer, Answer], "a majority has room"
    world.replies.clear()
    world.room_bytes = ORDERS_ROOM_BYTES
    cluster.run(TICK_MS)
    asked = [
        Command(CLIENT, 0, seq, 1, op)
        for seq, op in enumerate(
            [BankOp(DEPOSIT, 1, 10), BankOp(BALANCE, 1), BankOp(WITHDRAW, 1, 5), BankOp(TRANSFER, 1, 1, 2)], 3
        )
    ]
    driver.on_requests(b"".join(map(msgspec.msgpack.encode, asked)), asked)
    cluster.run(TICK_MS)
    refused = [reply.seq for reply in world.replies if isinstance(reply, Refused) and reply.reason == "disk-full"]
    assert refused == [3, 6]
    assert [reply.result.balance for reply in world.replies if isinstance(reply, Answer)] == [20, 15]
    driver.on_requests(msgspec.msgpack.encode(asked[0]), asked[:1])
    assert not driver.intake._raws
    world.room_bytes = 1 << 40
    cluster.run(TICK_MS)
    driver.on_requests(msgspec.msgpack.encode(asked[0]), asked[:1])
    cluster.run(TICK_MS)
    assert isinstance(world.replies[-1], Answer)


def nearly_full(room_bytes: int) -> tuple[Instant, Driver, World]:
    cluster, driver, world = lead()
    for each in cluster.worlds.values():
        each.room_bytes = room_bytes
    cluster.run(2 * TICK_MS)
    return cluster, driver, world


def withdraw(driver: Driver, seq: int, count: int) -> None:
    request = Series(CLIENT, 0, seq, seq, BankSeries.of([BankOp(WITHDRAW, 1, 5)] * count))
    driver.on_request(msgspec.msgpack.encode(request), request)


@pytest.mark.parametrize(
    ("room_bytes", "count", "kind"),
    [
        pytest.param(ORDERS_ROOM_BYTES, 2, Answers, id="a short request is taken"),
        pytest.param(ORDERS_ROOM_BYTES, 2000, Refused, id="a long one would fill the log"),
        pytest.param(ORDERS_ROOM_BYTES - 1, 2, Refused, id="the last room is for orders"),
    ],
)
def test_what_adds_nothing_to_the_state_needs_room_in_the_log(room_bytes: int, count: int, kind: type) -> None:
    cluster, driver, world = nearly_full(room_bytes)
    withdraw(driver, 1, count)
    cluster.run(TICK_MS)
    assert [type(reply) for reply in world.replies] == [kind]


def test_clients_cannot_use_up_the_room_of_the_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.replica.snapshots.SHORT_LOG_BYTES", 200)
    cluster, driver, world = nearly_full(DISK_RESERVE_BYTES - 1)
    slow = next(each for each in cluster.worlds.values() if each is not world)
    slow.is_stuck = True  # the snapshot of a follower takes long
    for seq in range(1, 10):
        withdraw(driver, seq, 100)
        cluster.run(3 * TICK_MS)
    assert [type(world.replies[at]) for at in (0, -1)] == [Answers, Refused]
    slow.is_stuck = False
    cluster.run(10 * TICK_MS)
    assert all(each.snapshots.newest is not None for each in cluster.drivers.values())
    withdraw(driver, 10, 100)
    cluster.settle()
    assert type(world.replies[-1]) is Answers


def test_all_disks_full_is_said_in_words() -> None:
    cluster, leader, world = lead()
    for driver in cluster.drivers.values():
        driver.on_disk(DiskState.FULL)
    cluster.run(200)
    leader.on_request(*command(1))
    cluster.run(TICK_MS)
    reply = world.replies[-1]
    assert isinstance(reply, Refused)
    assert reply.reason == "disk-full"


def test_a_full_disk_sends_clients_elsewhere_where_every_node_serves(monkeypatch: pytest.MonkeyPatch) -> None:
    _, driver, world = lead()
    monkeypatch.setattr(driver, "is_ordered", False)
    driver.on_disk(DiskState.FULL)
    driver.engine.resign("disk-full")
    driver.on_request(*command(1))
    assert world.replies[-1] == NoLeader(
        CLIENT, 1, RETRY_AFTER_MS, f"node {driver.node} cannot serve now; its disk is full"
    )


def test_a_node_that_was_away_past_truncation_gets_the_snapshot() -> None:
    cluster, driver, _ = lead(snapshot_every=20)
    late = next(node for node in MEMBERS if node != driver.node)
    cluster.away.add(late)
    for seq in range(1, 12_001):
        request = Command(CLIENT, 0, seq, max(1, seq - 5), BankOp(DEPOSIT, seq % 50, 10))
        driver.on_request(msgspec.msgpack.encode(request), request)
        if not seq % 100:
            cluster.settle()
            cluster.run(TICK_MS)
    cluster.run(2000)
    assert driver.engine.status()["log"]["first_slot"] > 0
    cluster.away.clear()
    cluster.run(4000)
    digests = set()
    for other in cluster.drivers.values():
        assert other.state.applied == 11_999
        picture = other.state.photograph()
        while picture.next_piece() is not None:
            pass
        digests.add(picture.digest())
    assert len(digests) == 1
    installed = [r for r in cluster.worlds[late].records if isinstance(r, SnapshotTaken)]
    assert installed


def test_a_snapshot_that_cannot_be_read_is_fetched_from_another_node_and_replaced() -> None:
    cluster, driver, _ = lead(snapshot_every=20)
    late, other = (node for node in MEMBERS if node != driver.node)
    cluster.away.add(late)
    for seq in range(1, 12_001):
        request = Command(CLIENT, 0, seq, max(1, seq - 5), BankOp(DEPOSIT, seq % 50, 10))
        driver.on_request(msgspec.msgpack.encode(request), request)
        if not seq % 100:
            cluster.settle()
            cluster.run(TICK_MS)
    cluster.run(2000)
    taken = driver.snapshots.newest
    assert taken is not None
    cluster.worlds[driver.node].is_rotten = True
    cluster.away = {other}
    cluster.run(2000)
    assert cluster.drivers[late].state.applied < 11_999
    cluster.away.clear()
    cluster.run(4000)
    assert cluster.drivers[late].state.applied == 11_999
    assert cluster.drivers[other].snapshots.newest is not None

    cluster.worlds[driver.node].is_rotten = False
    request = Command(CLIENT, 0, 12_001, 12_000, BankOp(DEPOSIT, 1, 10))
    driver.on_request(msgspec.msgpack.encode(request), request)
    cluster.run(2000)
    assert driver.snapshots.newest.slot > taken.slot, "the unreadable one was kept"


def test_a_replica_that_was_shut_out_gives_its_state_with_all_that_it_has_executed() -> None:
    """Whoever goes on with that state would execute it again."""
    node, bank = MEMBERS[0], Bank()
    cluster = Instant()
    world = cluster.worlds[node]
    engine = EPaxos(node, (node,), EPaxosSettings(), random.Random(0), application=bank)
    driver = Driver(
        node=node, engine=engine, state=ReplicatedState(bank, 10**6, is_ordered=False), disk=world, network=world,
        clients=world, shell=world, addresses={node: "host:1"}, snapshot_every=10**9,
    )  # fmt: skip
    cluster.drivers = {node: driver}
    cluster.messages.clear()
    cluster.run(1000)
    driver.on_request(*command(1))
    cluster.run(100)
    assert driver.state.applied == 0
    driver.participation.leave("it has forgotten something")
    parts: list[bytes] = []
    driver.photograph(lambda picture: parts.append(picture._engine_part))
    assert parts == [engine.snapshot_part()]


def runs_behind(slot: int, world: World) -> list[tuple[int, int]]:
    """(distance from `slot`, count) of each run that this node voted for."""
    return [(r.slot - slot, r.count) for r in world.records if isinstance(r, Voted) and r.slot > slot]


def test_what_comes_while_a_run_is_being_decided_goes_together_in_the_next() -> None:
    cluster, driver, world = lead()
    before = driver.state.applied
    for seq in (1, 2, 3, 4):
        driver.on_request(*command(seq))
        driver.flush()
    assert runs_behind(before, world) == [(1, 1)]
    cluster.settle()
    assert runs_behind(before, world) == [(1, 1), (2, 3)]
    assert len([reply for reply in world.replies if isinstance(reply, Answer)]) == 4


def test_it_waits_for_no_more_than_a_tick_however_far_the_others_are() -> None:
    cluster, driver, world = lead()
    before = driver.state.applied
    for seq in (1, 2, 3):
        driver.on_request(*command(seq))
        driver.flush()
    cluster.messages.clear()  # they are on their way for long
    driver.on_tick(cluster.now_ms + TICK_MS)
    while turn(driver, world):
        pass
    assert runs_behind(before, world) == [(1, 1), (2, 2)]


def series(seq: int, count: int) -> tuple[bytes, Series[BankSeries]]:
    request = Series(CLIENT, 0, seq, seq, BankSeries.of([BankOp(DEPOSIT, 1, 10)] * count))
    return msgspec.msgpack.encode(request), request


def test_a_series_is_one_run_of_its_own_one_slot_each_and_one_answer() -> None:
    _, driver, world = lead()
    before = driver.state.applied
    driver.on_request(*command(1))
    driver.on_request(*series(2, 100))
    driver.on_request(*command(3))
    world.cluster.settle()
    assert runs_behind(before, world) == [(1, 1), (2, 100), (102, 1)]
    assert driver.state.applied == before + 102
    first, many, last = [reply for reply in world.replies if isinstance(reply, Answer | Answers)]
    assert isinstance(first, Answer)
    assert isinstance(many, Answers)
    assert isinstance(last, Answer)
    balances = msgspec.msgpack.decode(msgspec.msgpack.encode(many), type=Answers[int]).result
    assert list(balances) == [10 * number for number in range(2, 102)]
    assert (first.result.balance, last.result.balance) == (10, 1020)


def test_a_series_survives_its_leader_and_is_applied_once() -> None:
    cluster, driver, world = lead()
    driver.on_request(*series(1, 1000))
    driver.flush()
    for src, dst, message in [m for m in cluster.messages if isinstance(m[2], Accept)]:
        cluster.drivers[dst].on_message(src, message)  # both have it; nobody says so before the leader is gone
    cluster.messages.clear()
    cluster.away.add(driver.node)
    for node, other in cluster.drivers.items():
        if node != driver.node:
            other.on_link(driver.node, LinkState.LOST)
            other.on_link(driver.node, LinkState.REFUSED)
    cluster.run(2000)
    heir = cluster.drivers[cluster.leader]
    assert heir.node != driver.node
    world = cluster.worlds[heir.node]
    world.replies.clear()
    heir.on_request(*series(1, 1000))
    cluster.settle()
    answer = [reply for reply in world.replies if isinstance(reply, Answers)][-1]
    balances = msgspec.msgpack.decode(msgspec.msgpack.encode(answer), type=Answers[int]).result
    assert list(balances) == [10 * number for number in range(1, 1001)]
    assert heir.state.application.accounts.get(1) == 10_000  # type: ignore[attr-defined]


class BrokenFeeds:
    """Followers of an application that cannot say what they should be told."""

    is_followed = True

    def on_applied(self, commands: Any, results: Any) -> None:
        raise ValueError("no topic")

    def on_installed(self) -> None:
        raise ValueError("no topic")

    def push(self) -> None:
        raise ValueError("no events")


def test_whatever_fails_behind_an_operation_clients_are_answered() -> None:
    cluster, driver, world = lead()

    def broken_log(slot: int, commands: Any) -> None:
        raise KeyError(slot)

    driver.applier.feeds, driver.on_applied = BrokenFeeds(), broken_log
    driver.on_request(*command(1))
    cluster.settle()
    assert [reply.result.balance for reply in world.replies if isinstance(reply, Answer)] == [10]
    failures = [event for event in world.events if isinstance(event, ApplicationFailed)]
    assert {failure.place for failure in failures} == {"feed", "log"}
    assert any("KeyError" in failure.text and "Command(" in failure.text for failure in failures)


def test_an_operation_at_which_the_application_fails_is_refused_and_logged_by_every_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, driver, world = lead()

    def apply(self: Bank, op: BankOp, client: int) -> Any:
        raise ValueError("a mistake")

    monkeypatch.setattr(Bank, "apply", apply)
    for other in cluster.drivers.values():
        other.state.application.apply = apply.__get__(other.state.application)  # type: ignore[method-assign]
    driver.on_request(*command(1))
    cluster.run(100)
    (reply,) = world.replies
    assert isinstance(reply, Refused)
    assert reply.reason == "failed"
    for each in cluster.worlds.values():
        assert [event.place for event in each.events if isinstance(event, ApplicationFailed)] == ["apply"]


def test_an_operation_that_cannot_be_stamped_is_refused_and_not_proposed() -> None:
    _, driver, world = lead()

    def stamp(command: Command[Any]) -> Any:
        raise ValueError("no time")

    driver.reception._stamp = stamp
    driver.on_request(*command(1))
    assert [reply.reason for reply in world.replies if isinstance(reply, Refused)] == ["failed"]
    assert driver.engine.waiting == 0


def test_an_application_that_cannot_say_what_grows_gets_no_room_of_the_last(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, driver, world = lead()
    for each in cluster.worlds.values():
        each.room_bytes = ORDERS_ROOM_BYTES
    cluster.run(1000)
    assert not driver.reports.may_grow

    def grows(self: Bank, op: BankOp) -> bool:
        raise ValueError("a mistake")

    monkeypatch.setattr(Bank, "grows", grows)
    raw, request = command(1)
    driver.on_requests(raw, [request])
    driver.on_request(*series(2, 3))
    assert [reply.reason for reply in world.replies if isinstance(reply, Refused)] == ["disk-full"] * 2
    assert {event.place for event in world.events if isinstance(event, ApplicationFailed)} == {"propose"}
