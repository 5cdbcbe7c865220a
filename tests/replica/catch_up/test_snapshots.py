"""Tests for snapshot creation with slow disks and heavy write load."""

import itertools
import random
from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.kv.state_machine import KeyValueStore, Put
from paxos_twisted.common.limits import LIMITS, SNAPSHOT_FREE_BYTES_MIN, Limits
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import EpochTransitionRecord, Record, SnapshotChunkRecord, SnapshotCompleteRecord
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.command import Command
from paxos_twisted.replica.build import build_replica
from paxos_twisted.replica.catch_up import snapshot_writer
from paxos_twisted.replica.catch_up.snapshots import TRANSITION_PREPARATION_TTL_MS
from paxos_twisted.replica.catch_up.state_transfer import SnapshotRequest
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.interfaces import ReplicaIO
from paxos_twisted.replica.membership.epoch_transition import switch_epoch
from paxos_twisted.statemachine.replicated_state import ReplicatedState

VALUE = b"v" * 60_000


class SingleNode:
    """Single-node cluster whose writes become durable only when the test calls `sync`."""

    def __init__(
        self,
        keys: int,
        *,
        node: int = 1,
        snapshot_interval_slots: int = 10**9,
        clock: Callable[[], float] = lambda: 0.0,
        limits: Limits = LIMITS,
    ) -> None:
        node_id = NodeId(node)
        self.records: list[Record] = []
        self.free_bytes = 1 << 40
        self.now_ms = 0
        self._submitted = 0
        self._seq = 0
        application = KeyValueStore()
        for number in range(keys):
            key = f"key {number}"
            application.entries[key] = VALUE
        self.driver = build_replica(
            ReplicaConfig(
                node=node_id,
                addresses={node_id: "host1:1"},
                snapshot_interval_slots=snapshot_interval_slots,
                limits=limits,
            ),
            RecoveredState(engine=MultiPaxos(node_id, (node_id,), Settings(), random.Random(1))),
            ReplicatedState(application, 10**6),
            ReplicaIO(disk=self, network=self, clients=self, host=self, clock=clock),
        )
        for _ in range(50):
            self.tick()
            self.sync()
        assert self.driver.engine.accepts_proposals
        self.put()
        self.tick()
        self.sync()
        self.records.clear()

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.records += records
        self._submitted = write_no

    def read_chunk(self, slot: int, index: int, callback: Callable[[bytes | None], None]) -> None:
        raise AssertionError("unexpected chunk read")

    def ignore(self, *_: Any, **__: Any) -> None:
        pass

    send = send_results = reply = flush_io = flush_soon = stop = on_event = ignore

    def tick(self) -> None:
        self.now_ms += TICK_MS
        self.driver.on_tick(self.now_ms)
        self.driver.flush()

    def sync(self) -> None:
        """Make all submitted writes durable."""
        self.driver.on_persisted(self._submitted)
        self.driver.flush()

    def put(self) -> None:
        self._seq += 1
        command = Command(ClientId(77), 0, self._seq, self._seq, Put("key 0", VALUE))
        self.driver.on_requests(msgspec.msgpack.encode(command), [command])

    @property
    def chunk_sizes(self) -> list[int]:
        """The sizes of the chunks submitted to the disk."""
        return [len(record.data) for record in self.records if isinstance(record, SnapshotChunkRecord)]

    @property
    def has_snapshot(self) -> bool:
        return any(isinstance(record, SnapshotCompleteRecord) for record in self.records)


def test_stalled_disk_limits_queued_chunks() -> None:
    node = SingleNode(keys=100)
    node.driver.snapshots.request_snapshot()
    for _ in range(200):
        node.tick()
    limit = snapshot_writer.QUEUED_CHUNK_BYTES_MAX
    assert limit <= sum(node.chunk_sizes) < limit + max(node.chunk_sizes)
    for _ in range(200):
        node.sync()
        node.tick()
    assert node.has_snapshot
    assert sum(node.chunk_sizes) > 100 * len(VALUE)


def run_load(node: SingleNode, ticks: int) -> None:
    for _ in range(ticks):
        node.put()
        node.tick()
        node.sync()


@pytest.mark.parametrize("retained_commands", [10, 100])
def test_preparation_shortens_transition_record(monkeypatch: pytest.MonkeyPatch, retained_commands: int) -> None:
    monkeypatch.setattr("paxos_twisted.replica.catch_up.log_tail.TAIL_BYTES_MAX", retained_commands * len(VALUE))
    node = SingleNode(keys=40, limits=Limits(window_bytes=5 * len(VALUE)))
    run_load(node, 20)
    assert not node.driver.prepare_transition()
    for _ in range(100):
        node.driver.prepare_transition()
        node.tick()
        node.sync()
    run_load(node, 3)
    assert node.driver.prepare_transition()
    assert sum(isinstance(record, SnapshotCompleteRecord) for record in node.records) == 1
    node.records.clear()
    assert switch_epoch(node.driver, NodeMetadata(epoch=1)) is not None
    transition = node.records[-1]
    assert isinstance(transition, EpochTransitionRecord)
    assert not node.chunk_sizes
    assert len(transition.runs) == 3
    assert [slot for slot, _, _ in transition.runs] == list(
        range(transition.snapshot + 1, node.driver.state.applied + 1)
    )


def test_preparation_reuses_recent_snapshot() -> None:
    node = SingleNode(keys=1)
    node.driver.snapshots.request_snapshot()
    run_load(node, 10)
    node.records.clear()
    assert node.driver.prepare_transition()
    run_load(node, 10)
    assert not node.has_snapshot


def test_preparation_waits_for_only_one_snapshot_under_load() -> None:
    node = SingleNode(keys=40, limits=Limits(window_bytes=5 * len(VALUE)))
    run_load(node, 20)
    assert not node.driver.prepare_transition()
    run_load(node, 100)
    assert node.driver.prepare_transition()
    node.now_ms += TRANSITION_PREPARATION_TTL_MS
    node.tick()
    assert not node.driver.prepare_transition(), "a later change needs a new snapshot"


def test_snapshots_are_staggered_across_nodes() -> None:
    """A snapshot briefly slows a node, so a majority must not start one at the same time."""
    start_slots: list[int] = []
    for number in (1, 2, 3):
        node = SingleNode(keys=1, node=number, snapshot_interval_slots=30)
        for slot in range(100):
            node.put()
            node.tick()
            node.sync()
            if node.chunk_sizes:
                start_slots.append(slot)
                while not node.has_snapshot:
                    node.tick()
                    node.sync()
                node.records.clear()
    assert [later - earlier for earlier, later in itertools.pairwise(sorted(start_slots))] == [10] * (
        len(start_slots) - 1
    )
    assert len(start_slots) >= 9


def take_snapshot(node: SingleNode) -> None:
    node.driver.snapshots.request_snapshot()
    while node.driver.snapshots.latest is None:
        node.tick()
        node.sync()
    node.records.clear()


@pytest.mark.parametrize(("interval", "retained_commands"), [(10, 1000), (1000, 20)], ids=["slots", "bytes"])
@pytest.mark.parametrize(
    ("keys", "is_space_short", "expected"),
    [(2, False, 10), (15, False, 30), (60, False, 80), (15, True, 10)],
    ids=["small", "large", "capped", "little disk space"],
)
def test_interval_grows_with_state(
    interval: int, retained_commands: int, keys: int, is_space_short: bool, expected: int
) -> None:
    limits = Limits(large_snapshot_bytes=5 * len(VALUE), log_retention_bytes=retained_commands * len(VALUE))
    node = SingleNode(keys, snapshot_interval_slots=interval, limits=limits)
    take_snapshot(node)
    run_load(node, expected - 1)
    assert not node.chunk_sizes
    if is_space_short:
        node.free_bytes = SNAPSHOT_FREE_BYTES_MIN + 50 * len(VALUE)
    run_load(node, 4)
    assert node.chunk_sizes


def test_extended_log_does_not_throttle_clients_for_a_peer() -> None:
    node = SingleNode(keys=20, limits=Limits(large_snapshot_bytes=5 * len(VALUE), log_retention_bytes=20 * len(VALUE)))
    take_snapshot(node)
    snapshots = node.driver.snapshots
    assert snapshots.latest is not None
    node.read_chunk = lambda slot, index, callback: callback(b"chunk")  # type: ignore[method-assign]
    snapshots.on_message(SnapshotRequest(NodeId(2), snapshots.latest.slot, 0))
    run_load(node, 45)
    assert not snapshots.should_throttle_for_peer
    run_load(node, 10)
    assert snapshots.should_throttle_for_peer


def test_small_snapshot_does_not_wait_for_slow_disk() -> None:
    node = SingleNode(keys=1)
    node.driver.snapshots.request_snapshot()
    for _ in range(6):
        node.tick()
    assert node.has_snapshot


def test_no_new_snapshot_starts_until_previous_is_durable() -> None:
    node = SingleNode(keys=1, snapshot_interval_slots=10)
    for _ in range(10):
        node.put()
    while node.driver.state.applied < 10:
        node.tick()
        node.sync()
    for _ in range(50):
        node.tick()
    assert [type(record) for record in node.records].count(SnapshotCompleteRecord) == 1


@pytest.mark.parametrize(
    ("log_bytes", "seconds_per_chunk", "expected_counts"),
    [
        (0, 0, [1, 0, 0, 0]),
        (LIMITS.log_retention_bytes, 0, [1, 3, 3, 3]),
        (LIMITS.log_retention_bytes, 1, [1, 1, 1, 1]),
    ],
    ids=[
        "one chunk per tick",
        "long log fills the write queue",
        "slow chunks are limited by the turn budget",
    ],
)
def test_long_log_speeds_up_snapshot(log_bytes: int, seconds_per_chunk: int, expected_counts: list[int]) -> None:
    node = SingleNode(keys=200, clock=itertools.count(0, seconds_per_chunk).__next__)
    node.driver.snapshots.request_snapshot()
    node.tick()
    chunk_counts = [len(node.chunk_sizes)]
    node.driver.snapshots.writer.log_bytes = log_bytes
    for _ in range(3):
        before = len(node.chunk_sizes)
        node.sync()
        chunk_counts.append(len(node.chunk_sizes) - before)
    assert chunk_counts == expected_counts


def test_fast_writers_are_throttled_but_not_starved() -> None:
    """Log growth is bounded by half the retention plus half the state, and each stall lasts a few chunks."""
    node = SingleNode(keys=200, limits=Limits(log_retention_bytes=20 * len(VALUE)))
    node.driver.snapshots.request_snapshot()
    written = stall_ticks = max_stall_ticks = 0
    while not node.has_snapshot:
        if node.driver.admission_budget <= 0:
            stall_ticks += 1
        else:
            max_stall_ticks, stall_ticks = max(max_stall_ticks, stall_ticks), 0
            for _ in range(10):
                node.put()
            written += 10
        node.tick()
        node.sync()
    assert 100 <= written <= 10 + 200 // 2 + 10
    assert 1 <= max_stall_ticks <= 5


def test_node_that_accepts_no_commands_is_not_throttled() -> None:
    node = SingleNode(keys=200, limits=Limits(log_retention_bytes=2 * len(VALUE)))
    node.driver.snapshots.request_snapshot()
    node.tick()
    for _ in range(5):
        node.put()
        node.tick()
    assert node.driver.admission_budget == 0, "cheap requests should still be admitted"
    node.driver.engine.resign("requested")
    assert node.driver.admission_budget > 0


def test_snapshot_is_aborted_on_low_space_and_retried() -> None:
    node = SingleNode(keys=200)
    node.driver.snapshots.request_snapshot()
    for _ in range(3):
        node.tick()
        node.sync()
    last_chunk = node.records[-1]
    assert isinstance(last_chunk, SnapshotChunkRecord)
    node.free_bytes = SNAPSHOT_FREE_BYTES_MIN - 1
    node.tick()
    assert node.records[-1] == SnapshotChunkRecord(Slot(last_chunk.slot + 1), 0, b""), (
        "this record discards the staged chunks"
    )
    written = len(node.records)
    node.free_bytes = 1 << 40
    for _ in range(LIMITS.snapshot_backoff_ms // TICK_MS - 5):
        node.tick()
        node.sync()
    assert len(node.chunk_sizes) == len(
        [record for record in node.records[:written] if isinstance(record, SnapshotChunkRecord)]
    )
    for _ in range(500):
        node.tick()
        node.sync()
    assert node.has_snapshot


def test_corrupt_snapshot_is_replaced_despite_ongoing_downloads() -> None:
    """The peer retries every second and most chunks are intact, so the snapshot appears to be in use."""
    node = SingleNode(keys=20)
    snapshots = node.driver.snapshots
    snapshots.request_snapshot()
    while snapshots.latest is None:
        node.tick()
        node.sync()
    corrupt = snapshots.latest
    assert corrupt.chunk_count > 2

    def read_chunk(slot: int, index: int, callback: Callable[[bytes | None], None]) -> None:
        callback(None if (slot, index) == (corrupt.slot, 1) else b"chunk")

    node.read_chunk = read_chunk  # type: ignore[method-assign]
    for _ in range(10):
        for index in range(3):
            snapshots.on_message(SnapshotRequest(NodeId(2), corrupt.slot, index))
        node.put()
        for _ in range(1000 // TICK_MS):
            node.tick()
            node.sync()
    assert snapshots.latest.slot > corrupt.slot
