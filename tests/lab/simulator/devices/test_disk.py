"""Tests of the simulated disk's commit, crash and corruption behavior."""

import random
from collections.abc import Callable, Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.records import (
    PromiseRecord,
    Record,
    SnapshotChunkRecord,
    SnapshotCompleteRecord,
    TruncationRecord,
    VoteRecord,
)
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.storage.errors import StorageCorruptError, StoreMissingError
from paxos_twisted_lab.simulator.devices.disk import RETRY_MS, SimDisk
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler

NODE = NodeId(1)


class FakeProcess:
    def __init__(self, seed: int = 0, *, is_formatted: bool = True) -> None:
        self.scheduler = Scheduler()
        self.durable: list[Record] = []
        self.disk = SimDisk(NODE, self.scheduler, random.Random(seed), self.on_durable)
        if is_formatted:
            self.disk.format("identity")
        self.events: list[str | int] = []
        self.write_no = 0

    def on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        self.durable.extend(records)

    def on_persisted(self, write_no: int) -> None:
        self.events.append(write_no)

    def on_disk_state(self, state: DiskState) -> None:
        self.events.append(state.value)

    def on_disk_failure(self, reason: str) -> None:
        self.events.append(reason)

    def dispatch(self, action: Callable[[], None]) -> None:
        action()

    def submit(self, *records: Record) -> None:
        self.write_no += 1
        self.disk.submit(self.write_no, records)

    def run(self, ms: int) -> None:
        self.scheduler.run(self.scheduler.now_ms + ms, 10_000)


def make_votes(start: int, stop: int) -> list[Record]:
    return [VoteRecord(1001, slot, 1, b"\xc0", -1) for slot in range(start, stop)]


def test_unformatted_disk_cannot_be_opened() -> None:
    process = FakeProcess(is_formatted=False)
    with pytest.raises(StoreMissingError):
        process.disk.open(process)


def test_writes_queued_during_commit_are_group_committed() -> None:
    process = FakeProcess()
    process.disk.open(process)
    for record in make_votes(0, 5):
        process.submit(record)
    process.run(20)
    assert process.events == [1, 5]
    assert process.disk.commits == 2
    process.disk.kill()
    assert process.disk.open(process).records == make_votes(0, 5)


@given(st.integers(0, 10**6), st.lists(st.integers(1, 4), min_size=1, max_size=6), st.integers(0, 12), st.booleans())
def test_acknowledged_writes_survive_crash(seed: int, sizes: list[int], ms: int, is_power_loss: bool) -> None:
    process = FakeProcess(seed)
    process.disk.open(process)
    submitted: list[Record] = []
    for size in sizes:
        records = make_votes(len(submitted), len(submitted) + size)
        submitted.extend(records)
        process.submit(*records)
        process.run(1)
    process.run(ms)
    acknowledged = max((event for event in process.events if isinstance(event, int)), default=0)
    (process.disk.cut_power if is_power_loss else process.disk.kill)()
    recovered = process.disk.open(process)
    assert recovered.records == process.durable
    assert recovered.records == submitted[: len(recovered.records)]
    assert len(recovered.records) >= sum(sizes[:acknowledged])
    assert recovered.lost_headers == []


@given(st.integers(0, 10**6))
def test_bit_flip_loses_exactly_one_record(seed: int) -> None:
    process = FakeProcess(seed)
    process.disk.open(process)
    process.submit(PromiseRecord(1001), *make_votes(0, 6))
    process.run(20)
    process.disk.kill()
    assert process.disk.corrupt(random.Random(seed))
    recovered = process.disk.open(process)
    assert len(recovered.records) == 6
    assert len(recovered.lost_headers) == 1
    assert all(record in process.durable for record in recovered.records)


def test_full_disk_is_reported_once_and_retried() -> None:
    process = FakeProcess()
    process.disk.open(process)
    process.disk.is_full = True
    process.submit(*make_votes(0, 1))
    process.run(5 * RETRY_MS)
    assert process.events == ["full"]
    process.disk.is_full = False
    process.run(2 * RETRY_MS)
    assert process.events == ["full", "good", 1]


def test_failed_write_is_reported_and_not_acknowledged() -> None:
    process = FakeProcess()
    process.disk.open(process)
    process.disk.fails_next = True
    process.submit(*make_votes(0, 1))
    process.run(50)
    assert process.events == ["a write failed: disk I/O error"]
    assert process.disk.has_failed


def test_latency_factor_delays_commit() -> None:
    process = FakeProcess()
    process.disk.open(process)
    process.disk.latency_factor = 100
    process.submit(*make_votes(0, 1))
    process.run(90)
    assert process.events == []
    process.run(300)
    assert process.events == [1]


def test_log_is_truncated_after_durable_snapshot() -> None:
    process = FakeProcess()
    process.disk.open(process)
    process.submit(*make_votes(0, 40))
    process.run(20)
    snapshot_record = SnapshotCompleteRecord(39, 1, compute_snapshot_digest(39, [b"\x90"]))
    process.submit(SnapshotChunkRecord(39, 0, b"\x90"), snapshot_record)
    process.run(20)
    process.submit(PromiseRecord(1001), TruncationRecord(39))
    process.run(200)
    chunks: list[bytes | None] = []
    process.disk.read_chunk(39, 0, chunks.append)
    process.disk.read_chunk(38, 0, chunks.append)
    process.run(10)
    assert chunks == [b"\x90", None]
    process.disk.kill()
    recovered = process.disk.open(process)
    assert recovered.records == [PromiseRecord(1001)]
    assert recovered.snapshot == snapshot_record


def test_restoring_backup_rolls_back_last_sequence_number() -> None:
    process = FakeProcess()
    process.disk.open(process)
    process.submit(*make_votes(0, 2))
    process.run(20)
    backup = process.disk.backup()
    process.submit(*make_votes(2, 6))
    process.run(20)
    process.disk.kill()
    process.disk.restore(backup)
    assert process.disk.open(process).last_seq == 2


def test_corrupt_end_marker_fails_recovery() -> None:
    process = FakeProcess()
    assert process.disk.image is not None
    process.disk.image.end_marker = b"corrupt"
    with pytest.raises(StorageCorruptError):
        process.disk.open(process)


def test_slow_read_does_not_outlive_its_process() -> None:
    process = FakeProcess()
    process.disk.open(process)
    process.disk.read_latency_ms = 100
    chunks: list[bytes | None] = []
    process.disk.read_chunk(0, 0, chunks.append)
    process.disk.kill()
    process.disk.open(process)
    process.run(200)
    assert chunks == []
