"""Tests for write numbering, ordering and durability callbacks."""

from collections.abc import Sequence

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.records import (
    AduRecord,
    PromiseRecord,
    Record,
    SnapshotChunkRecord,
    TruncationRecord,
    VoteRecord,
)
from paxos_twisted.replica.durability.write_barrier import PROBE_ABOVE_MS, WriteBarrier
from tests.replica.fakes import TWO, RecordingIO

ENGINE_RECORD = PromiseRecord(7)
NODE_RECORD = AduRecord(5)


class RecordingDisk:
    def __init__(self) -> None:
        self.written: list[tuple[int, list[Record]]] = []

    def submit(self, write_no: int, records: Sequence[Record]) -> None:
        self.written.append((write_no, list(records)))


def make_barrier(last_record: int = 0) -> tuple[WriteBarrier, RecordingDisk, list[str]]:
    disk, calls = RecordingDisk(), list[str]()
    return WriteBarrier(disk, last_record, lambda: calls.append("flush")), disk, calls  # type: ignore[arg-type]


def test_node_records_precede_engine_records_in_one_write() -> None:
    writes, disk, calls = make_barrier()
    writes.submit([], 0)
    assert disk.written == []
    writes.add(NODE_RECORD)
    assert calls == ["flush"]
    writes.submit([TruncationRecord(Slot(3))], 1)
    assert disk.written == [(1, [NODE_RECORD, TruncationRecord(Slot(3))])]


def run_idle(writes: WriteBarrier, start_ms: int, duration_ms: int, write_ms: int) -> None:
    """Tick without any records to write, on a disk that takes `write_ms` for each write."""
    for now_ms in range(start_ms, start_ms + duration_ms, 20):
        writes.on_tick(now_ms)
        writes.submit([], 0)
        if writes.timer.waited_ms >= write_ms:
            writes.on_persisted(writes.last_write_no)


def test_idle_node_forgets_a_stall_within_seconds_and_then_stops_probing() -> None:
    writes, disk, _ = make_barrier(last_record=7)
    writes.submit([ENGINE_RECORD], 1)
    run_idle(writes, 0, 600_100, write_ms=600_000)
    assert writes.timer.recent_wait_ms == 600_000
    run_idle(writes, 600_100, 3000, write_ms=0)
    assert writes.timer.recent_wait_ms <= PROBE_ABOVE_MS
    run_idle(writes, 603_100, 10_000, write_ms=0)
    assert [records for _, records in disk.written[1:]] == [[]] * 5
    assert (writes.durable_record_no, writes.durable_engine_write_no) == (8, 1)


def test_idle_node_remembers_a_disk_that_stays_slow() -> None:
    writes, _, _ = make_barrier()
    writes.submit([ENGINE_RECORD], 1)
    run_idle(writes, 0, 60_000, write_ms=5000)
    assert writes.timer.recent_wait_ms == 5000


def test_full_disk_is_not_probed() -> None:
    writes, disk, _ = make_barrier()
    writes.submit([ENGINE_RECORD], 1)
    run_idle(writes, 0, 2100, write_ms=2000)
    writes.on_disk(DiskState.FULL)
    run_idle(writes, 2100, 5000, write_ms=0)
    assert len(disk.written) == 1


def test_engine_write_numbers_skip_node_writes() -> None:
    writes, _, _ = make_barrier()
    writes.add(NODE_RECORD)
    writes.submit([], 0)
    writes.submit([ENGINE_RECORD], 1)
    assert not writes.on_persisted(1)
    assert writes.on_persisted(2)
    assert (writes.durable_write_no, writes.durable_engine_write_no) == (2, 1)


def test_progress_counts_only_durable_log_records() -> None:
    writes, _, _ = make_barrier(last_record=10)
    writes.add(NODE_RECORD, SnapshotChunkRecord(Slot(3), 0, b"rows"))
    writes.submit([ENGINE_RECORD], 1)
    assert writes.durable_record_no == 10
    writes.on_persisted(1)
    assert writes.durable_record_no == 12


def test_callback_runs_once_after_write_is_durable() -> None:
    writes, _, _ = make_barrier()
    calls: list[str] = []
    writes.submit([ENGINE_RECORD], 1)
    writes.add(NODE_RECORD)
    writes.call_when_durable(lambda: calls.append("durable"))
    writes.submit([], 0)
    for write_no in (1, 2, 2):
        writes.on_persisted(write_no)
        for callback in writes.pop_ready_callbacks():
            callback()
        assert calls == (["durable"] if write_no == 2 else [])


def test_backlog_detection_has_hysteresis() -> None:
    writes, _, _ = make_barrier()
    eighth = b"x" * (LIMITS.writes_queued_bytes // 8)
    for write_no in range(1, 5):
        assert not writes.is_backlogged()
        writes.submit([VoteRecord(7, Slot(write_no), 1, eighth, Slot(0))], write_no)
    assert writes.is_backlogged()
    for write_no, expected in ((1, True), (2, True), (3, True), (4, False)):
        writes.on_persisted(write_no)
        assert writes.is_backlogged() is expected


def test_message_is_held_until_its_engine_write_is_durable() -> None:
    (writes, _, _), network = make_barrier(), RecordingIO()
    writes.add(NODE_RECORD)
    writes.submit([], 0)
    for engine_write_no, message in enumerate(("promise", "vote"), 1):
        writes.submit([ENGINE_RECORD], engine_write_no)
        writes.hold([(engine_write_no, (TWO,), message)])
    for write_no, expected in enumerate(([], ["promise"], ["promise", "vote"]), 1):
        writes.on_persisted(write_no)
        assert writes.release(network) is bool(expected)
        assert network.sent == expected
