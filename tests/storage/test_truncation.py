"""Tests that compaction never deletes rows for later slots or rows written with the truncation."""

from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.limits import LIMITS, TRUNCATE_BYTES
from paxos_twisted.consensus.records import RecordHeader
from paxos_twisted.storage.truncation import TruncationIndex
from tests.storage.stores import make_vote

EMPTY_HEADER = RecordHeader()
row_lists = st.lists(st.tuples(st.integers(-1, 60), st.integers(0, 20), st.sampled_from([50, TRUNCATE_BYTES // 2])))


def build_index(rows: list[RecordHeader], size: int = 100) -> TruncationIndex:
    truncation_index = TruncationIndex()
    for seq, header in enumerate(rows, 1):
        truncation_index.append(seq, header, size)
    return truncation_index


def drain(truncation_index: TruncationIndex) -> int:
    while not truncation_index.is_done:
        before = truncation_index.deleted_seq
        assert truncation_index.next_batch() > before
    return truncation_index.deleted_seq


def test_only_rows_up_to_truncation_slot_are_deleted() -> None:
    rows = [make_vote(slot).header for slot in range(0, 10 * 3 * LIMITS.truncate_rows, 10)]
    truncation_index = build_index(rows)
    truncation_index.truncate(10 * LIMITS.truncate_rows - 1, before_seq=len(rows) + 1)
    assert drain(truncation_index) == LIMITS.truncate_rows


def test_rows_of_truncating_write_are_retained() -> None:
    truncation_index = build_index([make_vote(0).header, EMPTY_HEADER, EMPTY_HEADER])
    truncation_index.truncate(9, before_seq=2)
    assert drain(truncation_index) == 1


def test_row_for_later_slot_retains_all_following_rows() -> None:
    truncation_index = build_index([make_vote(500).header, make_vote(0).header])
    truncation_index.truncate(9, before_seq=3)
    assert truncation_index.is_done


def test_batch_is_one_block_unless_more_bytes_are_requested() -> None:
    truncation_index = build_index([make_vote(slot).header for slot in range(0, 100_000, 10)])
    truncation_index.truncate(99_999, before_seq=10_001)
    assert truncation_index.next_batch() == LIMITS.truncate_rows
    assert truncation_index.next_batch(bytes_min=3 * LIMITS.truncate_rows * 100) == 4 * LIMITS.truncate_rows


def test_batch_of_large_rows_is_bounded_in_bytes() -> None:
    truncation_index = build_index([make_vote(slot).header for slot in range(0, 1000, 10)], size=TRUNCATE_BYTES // 4)
    truncation_index.truncate(999, before_seq=101)
    assert truncation_index.next_batch() == 4


@given(row_lists, st.lists(st.tuples(st.integers(-1, 80), st.integers(0, 5)), max_size=4))
def test_deletion_never_exceeds_reference_rule(
    rows: list[tuple[int, int, int]], truncations: list[tuple[int, int]]
) -> None:
    truncation_index = TruncationIndex()
    for seq, (slot, count, size) in enumerate(rows, 1):
        truncation_index.append(seq, RecordHeader(slot, count), size)
    allowed = 0
    for truncated, repeated in truncations:
        before = max(1, len(rows) + 1 - repeated)
        truncation_index.truncate(truncated, before)
        ends = [slot + count - 1 for slot, count, _ in rows[: before - 1]]
        deletable = next((index for index, end in enumerate(ends) if end > truncated), len(ends))
        allowed = max(allowed, deletable)
        assert drain(truncation_index) <= allowed
