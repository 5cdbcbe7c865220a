"""Tests for the planning of rows, snapshots and deletions in a transaction."""

import pytest

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.records import PromiseRecord, Record, RecordHeader, SnapshotChunkRecord, TruncationRecord
from paxos_twisted.storage.checksum import ChecksumCodec, LogEndMarker
from paxos_twisted.storage.recovery import RecoveryResult, StoredChunk, StoredRows, recover
from paxos_twisted.storage.transaction import Transaction, TransactionPlanner, Write
from tests.storage.stores import CHUNKS, make_snapshot, make_snapshot_complete, make_vote

CODEC = ChecksumCodec("demo", NodeId(1), "5eed" * 8)


EMPTY_LOG = LogEndMarker()


def recover_empty(end_marker: LogEndMarker = EMPTY_LOG) -> RecoveryResult:
    return recover(StoredRows([], CODEC.encode_end_marker(end_marker), None, []), CODEC)


def make_planner() -> TransactionPlanner:
    return TransactionPlanner(CODEC, recover_empty(), [])


def plan(planner: TransactionPlanner, *records: Record) -> Transaction:
    return planner.plan([Write(1, records, 0)])


def test_rows_have_consecutive_seqs_and_previous_header() -> None:
    planner = make_planner()
    first = plan(planner, make_vote(0), PromiseRecord(4002))
    second = plan(planner, make_vote(10))
    (row1, row2), (row3,) = first.rows, second.rows
    assert (row1[0], row2[0], row3[0]) == (1, 2, 3)
    assert CODEC.decode_record(row1[1], 1) == (RecordHeader(), make_vote(0))
    assert CODEC.decode_record(row2[1], 2) == (make_vote(0).header, PromiseRecord(4002))
    assert CODEC.decode_record(row3[1], 3) == (RecordHeader(rnd=4002), make_vote(10))
    assert CODEC.decode_end_marker(second.end_marker) == LogEndMarker(3, make_vote(10).header, 3, commit_no=2)


@pytest.mark.parametrize("initial_ms", [0, 1])
def test_only_commands_update_last_write_time(initial_ms: int) -> None:
    planner = TransactionPlanner(CODEC, recover_empty(LogEndMarker(wall_time_ms=initial_ms)), [])
    writes: list[list[Record]] = [
        [NodeMetadata()],
        [make_vote(0)],
        [PromiseRecord(4002)],
        [*make_snapshot(5)],
        [make_vote(10)],
    ]
    planned = [planner.plan([Write(1, records, 0)], wall_time_ms) for wall_time_ms, records in enumerate(writes, 2)]
    assert [CODEC.decode_end_marker(transaction.end_marker).wall_time_ms for transaction in planned] == [
        initial_ms,
        3,
        3,
        3,
        6,
    ]


def test_truncation_past_snapshot_fails_assertion() -> None:
    planner = make_planner()
    plan(planner, make_vote(0), *make_snapshot(5))
    with pytest.raises(AssertionError, match="truncation at 6 beyond snapshot 5"):
        plan(planner, TruncationRecord(6))


def test_snapshot_with_missing_chunks_fails_assertion() -> None:
    planner = make_planner()
    plan(planner, SnapshotChunkRecord(5, 1, CHUNKS[1]))
    with pytest.raises(AssertionError, match="not all 2 chunks are written"):
        plan(planner, make_snapshot_complete(5))


def test_records_written_with_truncation_are_retained() -> None:
    planner = make_planner()
    plan(planner, make_vote(0), PromiseRecord(4002), make_vote(10))
    plan(planner, *make_snapshot(9))
    transaction = plan(planner, PromiseRecord(4002), TruncationRecord(9))
    assert transaction.delete_through_seq == 0  # Row 3 refers to later slots, and all rows are in one block.
    plan(planner, *make_snapshot(19))
    transaction = plan(planner, PromiseRecord(4002), TruncationRecord(19))
    assert transaction.delete_through_seq == 4
    assert CODEC.decode_end_marker(transaction.end_marker) == LogEndMarker(
        5, RecordHeader(rnd=4002), 1, 19, commit_no=5
    )


@pytest.mark.parametrize("damage", [None, "record", "snapshot"])
def test_restart_resumes_a_truncation_unless_data_is_damaged(damage: str | None) -> None:
    planner, count = make_planner(), 3 * LIMITS.truncate_rows
    first = plan(planner, *(make_vote(10 * index) for index in range(count)), *make_snapshot(10 * count))
    last = plan(planner, PromiseRecord(4002), TruncationRecord(10 * count))
    rows = first.rows[last.delete_through_seq :] + ([] if damage == "record" else last.rows)
    chunks = [] if damage == "snapshot" else [StoredChunk(*chunk) for chunk in first.chunks]
    planner = TransactionPlanner(CODEC, recover(StoredRows(rows, last.end_marker, first.snapshot, chunks), CODEC), [])
    deleted = [planner.plan([]).delete_through_seq for _ in range(3)]
    assert deleted == ([0, 0, 0] if damage else [count - LIMITS.truncate_rows, count, 0])


def test_superseded_chunks_are_deleted_incrementally() -> None:
    planner = make_planner()
    plan(planner, *make_snapshot(5))
    plan(planner, SnapshotChunkRecord(7, 0, CHUNKS[0]))  # This snapshot is never completed.
    deleted = plan(planner, *make_snapshot(9)).delete_chunks
    while planner.has_pending_deletes:
        deleted += planner.plan([]).delete_chunks
    assert deleted == [(7, 0), (5, 0), (5, 1)]


def test_redundant_snapshot_is_discarded() -> None:
    planner = make_planner()
    plan(planner, *make_snapshot(5))
    for slot in (4, 5):
        transaction = plan(planner, *make_snapshot(slot))
        assert (transaction.chunks, transaction.snapshot) == ([], None)
    assert planner.snapshot_slot == 5


def test_lost_snapshot_is_replaced_at_same_slot_but_not_earlier() -> None:
    planner = TransactionPlanner(CODEC, recover_empty(LogEndMarker(0, RecordHeader(), 0, 5)), [(5, 0), (5, 1)])
    assert plan(planner, *make_snapshot(4)).snapshot is None
    assert plan(planner, *make_snapshot(5)).snapshot is not None
    assert not planner.has_pending_deletes
    assert plan(planner, *make_snapshot(5)).snapshot is None
