"""A node takes its own snapshot while its disk is slow, and while its clients write much."""

import itertools
import random
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.kv.state_machine import KeyValueStore, Put
from paxos_twisted.common.limits import LIMITS, SNAPSHOT_ROOM_BYTES, Limits
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.consensus.node_metadata import Standing
from paxos_twisted.consensus.records import Bridge, Record, SnapshotPiece, SnapshotTaken
from paxos_twisted.consensus.state_transfer import SnapshotRequest
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica import snapshots as snapshots_module
from paxos_twisted.replica.driver import PREPARE_TTL_MS, TICK_MS, Driver
from paxos_twisted.replica.epoch_transition import cross
from paxos_twisted.statemachine.replicated_state import ReplicatedState

VALUE = b"v" * 60_000


class Node:
    """A cluster of one, whose disk confirms what it was given only when it is told to."""

    def __init__(
        self,
        keys: int,
        *,
        node: int = 1,
        snapshot_every: int = 10**9,
        clock: Callable[[], float] = float,
        limits: Limits = LIMITS,
    ) -> None:
        me = NodeId(node)
        self.records: list[Record] = []
        self.room_bytes = 1 << 40
        self.now_ms = 0
        self._submitted = 0
        self._seq = 0
        application = KeyValueStore()
        for number in range(keys):
            key = f"key {number}"
            application.entries.writable(key)[key] = VALUE
        self.driver = Driver(
            node=me,
            engine=MultiPaxos(me, (me,), Settings(), random.Random(1)),
            state=ReplicatedState(application, 10**6),
            disk=self,
            network=self,
            clients=self,
            shell=self,
            addresses={me: "host1:1"},
            snapshot_every=snapshot_every,
            clock=clock,
            limits=limits,
        )
        for _ in range(50):
            self.tick()
            self.confirm()
        assert self.driver.engine.takes_commands
        self.put()
        self.tick()
        self.confirm()
        self.records.clear()

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.records += records
        self._submitted = write_no

    def read_piece(self, slot: int, index: int, then: Callable[[bytes | None], None]) -> None:
        raise AssertionError("nobody asks for one")

    def ignore(self, *_: Any, **__: Any) -> None:
        pass

    send = answer = reply = hurry = flush_soon = stop = on_event = ignore

    def tick(self) -> None:
        self.now_ms += TICK_MS
        self.driver.on_tick(self.now_ms)
        self.driver.flush()

    def confirm(self) -> None:
        """Everything that was submitted so far is durable."""
        self.driver.on_persisted(self._submitted)
        self.driver.flush()

    def put(self) -> None:
        self._seq += 1
        command = Command(ClientId(77), 0, self._seq, self._seq, Put("key 0", VALUE))
        self.driver.on_request(msgspec.msgpack.encode(command), command)

    @property
    def pieces(self) -> list[int]:
        """Sizes of the pieces that the disk was given."""
        return [len(record.data) for record in self.records if isinstance(record, SnapshotPiece)]

    @property
    def is_taken(self) -> bool:
        return any(isinstance(record, SnapshotTaken) for record in self.records)


def test_a_disk_that_stalls_is_not_given_ever_more_pieces() -> None:
    node = Node(keys=100)
    node.driver.snapshots.take_soon()
    for _ in range(200):
        node.tick()
    limit = snapshots_module.UNSAVED_BYTES_MAX
    assert limit <= sum(node.pieces) < limit + max(node.pieces)
    for _ in range(200):
        node.confirm()
        node.tick()
    assert node.is_taken
    assert sum(node.pieces) > 100 * len(VALUE)


def work(node: Node, ticks: int) -> None:
    for _ in range(ticks):
        node.put()
        node.tick()
        node.confirm()


@pytest.mark.parametrize("retained_commands", [10, 100])
def test_preparation_shortens_transition_record(monkeypatch: pytest.MonkeyPatch, retained_commands: int) -> None:
    monkeypatch.setattr("paxos_twisted.replica.log_tail.TAIL_BYTES_MAX", retained_commands * len(VALUE))
    node = Node(keys=40, limits=Limits(window_bytes=5 * len(VALUE)))
    work(node, 20)
    assert not node.driver.prepare_transition()
    for _ in range(100):
        node.driver.prepare_transition()
        node.tick()
        node.confirm()
    work(node, 3)
    assert node.driver.prepare_transition()
    assert sum(isinstance(record, SnapshotTaken) for record in node.records) == 1
    node.records.clear()
    assert cross(node.driver, Standing(epoch=1)) is not None
    bridge = node.records[-1]
    assert isinstance(bridge, Bridge)
    assert not node.pieces
    assert len(bridge.runs) == 3
    assert [slot for slot, _, _ in bridge.runs] == list(range(bridge.snapshot + 1, node.driver.state.applied + 1))


def test_a_recent_snapshot_is_enough() -> None:
    node = Node(keys=1)
    node.driver.snapshots.take_soon()
    work(node, 10)
    node.records.clear()
    assert node.driver.prepare_transition()
    work(node, 10)
    assert not node.is_taken


def test_preparation_waits_for_only_one_snapshot_under_load() -> None:
    node = Node(keys=40, limits=Limits(window_bytes=5 * len(VALUE)))
    work(node, 20)
    assert not node.driver.prepare_transition()
    work(node, 100)
    assert node.driver.prepare_transition()
    node.now_ms += PREPARE_TTL_MS
    node.tick()
    assert not node.driver.prepare_transition(), "a later change needs a new snapshot"


def test_nodes_that_apply_the_same_take_their_snapshots_one_after_the_other() -> None:
    """Clients wait a little while one begins, and for a majority of the nodes."""
    begun: list[int] = []
    for number in (1, 2, 3):
        node = Node(keys=1, node=number, snapshot_every=30)
        for slot in range(100):
            node.put()
            node.tick()
            node.confirm()
            if node.pieces:
                begun.append(slot)
                while not node.is_taken:
                    node.tick()
                    node.confirm()
                node.records.clear()
    assert [later - earlier for earlier, later in itertools.pairwise(sorted(begun))] == [10] * (len(begun) - 1)
    assert len(begun) >= 9


def test_a_small_states_snapshot_takes_a_few_ticks_however_slow_the_disk_is() -> None:
    node = Node(keys=1)
    node.driver.snapshots.take_soon()
    for _ in range(6):
        node.tick()
    assert node.is_taken


def test_a_snapshot_that_is_not_durable_yet_is_not_taken_once_more() -> None:
    node = Node(keys=1, snapshot_every=10)
    for _ in range(10):
        node.put()
    while node.driver.state.applied < 10:
        node.tick()
        node.confirm()
    for _ in range(50):
        node.tick()
    assert [type(record) for record in node.records].count(SnapshotTaken) == 1


@pytest.mark.parametrize(
    ("log_bytes", "piece_s", "pieces"),
    [(0, 0, [1, 0, 0, 0]), (LIMITS.log_kept_bytes, 0, [1, 3, 3, 3]), (LIMITS.log_kept_bytes, 1, [1, 1, 1, 1])],
    ids=[
        "the next piece comes with the next tick",
        "while the log is long, as many as the disk is ready for come as soon as it is",
        "but only one at a time, if they take long",
    ],
)
def test_the_longer_the_log_the_faster_a_snapshot_is_taken(log_bytes: int, piece_s: int, pieces: list[int]) -> None:
    node = Node(keys=200, clock=itertools.count(0, piece_s).__next__)
    node.driver.snapshots.take_soon()
    node.tick()
    taken = [len(node.pieces)]
    node.driver.snapshots.log_bytes = log_bytes
    for _ in range(3):
        before = len(node.pieces)
        node.confirm()
        taken.append(len(node.pieces) - before)
    assert taken == pieces


def test_clients_that_write_faster_than_the_snapshot_are_slowed_down_and_never_stopped() -> None:
    """However much they write, the log grows by half of what is kept and half of the state; and they wait for a few
    pieces at a time, not for the whole snapshot."""
    node = Node(keys=200, limits=Limits(log_kept_bytes=20 * len(VALUE)))
    node.driver.snapshots.take_soon()
    written = waited = waited_longest = 0
    while not node.is_taken:
        if node.driver.intake.room <= 0:
            waited += 1
        else:
            waited_longest, waited = max(waited_longest, waited), 0
            for _ in range(10):
                node.put()
            written += 10
        node.tick()
        node.confirm()
    assert 100 <= written <= 10 + 200 // 2 + 10
    assert 1 <= waited_longest <= 5


def test_clients_of_a_node_that_takes_no_commands_are_read_and_told_so() -> None:
    node = Node(keys=200, limits=Limits(log_kept_bytes=2 * len(VALUE)))
    node.driver.snapshots.take_soon()
    node.tick()
    for _ in range(5):
        node.put()
        node.tick()
    assert node.driver.intake.room == 0, "those who ask for little are read all the same"
    node.driver.engine.resign("operator")
    assert node.driver.intake.room > 0


def test_a_snapshot_for_which_the_disk_has_no_room_any_more_is_given_up_and_taken_later() -> None:
    node = Node(keys=200)
    node.driver.snapshots.take_soon()
    for _ in range(3):
        node.tick()
        node.confirm()
    begun = node.records[-1]
    assert isinstance(begun, SnapshotPiece)
    node.room_bytes = SNAPSHOT_ROOM_BYTES - 1
    node.tick()
    assert node.records[-1] == SnapshotPiece(Slot(begun.slot + 1), 0, b""), "the store lets the others go"
    written = len(node.records)
    node.room_bytes = 1 << 40
    for _ in range(LIMITS.snapshot_pause_ms // TICK_MS - 5):
        node.tick()
        node.confirm()
    assert len(node.pieces) == len([one for one in node.records[:written] if isinstance(one, SnapshotPiece)])
    for _ in range(500):
        node.tick()
        node.confirm()
    assert node.is_taken


def test_a_snapshot_that_has_rotted_is_replaced_while_a_peer_tries_to_fetch_it_again_and_again() -> None:
    """The peer asks once a second, and most pieces are good: it seems to need this very snapshot."""
    node = Node(keys=20)
    snapshots = node.driver.snapshots
    snapshots.take_soon()
    while snapshots.newest is None:
        node.tick()
        node.confirm()
    rotten = snapshots.newest
    assert rotten.pieces > 2

    def read_piece(slot: int, index: int, then: Callable[[bytes | None], None]) -> None:
        then(None if (slot, index) == (rotten.slot, 1) else b"a piece")

    node.read_piece = read_piece  # type: ignore[method-assign]
    for _ in range(10):
        for index in range(3):
            snapshots.on_message(SnapshotRequest(NodeId(2), rotten.slot, index))
        node.put()
        for _ in range(1000 // TICK_MS):
            node.tick()
            node.confirm()
    assert snapshots.newest.slot > rotten.slot
