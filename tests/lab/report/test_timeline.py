"""Tests for the text histogram of replies around a fault."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted_lab.report.timeline import Timeline, find_first_reply_ms, make_timeline, render_bars

MS = 1_000_000


def test_replies_are_bucketed_around_event() -> None:
    replies = [*range(0, 100 * MS, MS), *range(150 * MS, 250 * MS, MS)]
    timeline = make_timeline(replies, 100 * MS, 50.0, width=30)
    assert timeline == Timeline(10, (10,) * 10 + (0,) * 5 + (10,) * 10 + (0,) * 5, 10, (10, 15))


def test_sparse_replies_widen_buckets() -> None:
    sparse = [*range(0, 1000 * MS, 20 * MS), *range(1050 * MS, 2000 * MS, 20 * MS)]
    assert make_timeline(sparse, 1000 * MS, 50.0).bucket_ms == 100


@pytest.mark.parametrize(
    ("late", "first_ms", "gap"),
    [
        pytest.param([], 40.0, (10, 14), id="gap starts at the event"),
        pytest.param([105], 40.0, (11, 14), id="in-flight reply delays the gap"),
        pytest.param([], None, (10, 30), id="no recovery"),
        pytest.param([], 4.0, (10, 10), id="gap shorter than a column"),
    ],
)
def test_gap_covers_empty_columns_after_event(late: list[int], first_ms: float | None, gap: tuple[int, int]) -> None:
    replies = [*range(0, 100 * MS, MS), *(ms * MS for ms in late)]
    if first_ms is not None:
        replies += range(int((100 + first_ms) * MS), 200 * MS, MS)
    timeline = make_timeline(replies, 100 * MS, first_ms, width=30)
    assert timeline.gap == gap


def test_bars_scale_to_largest_count() -> None:
    assert render_bars((0, 1, 2, 4), 1) == [" ▂▄█"]
    assert render_bars((0, 1, 8), 2) == ["  █", " ▂█"]
    assert render_bars((0, 0), 1) == ["  "]


@given(st.lists(st.integers(0, 10_000), max_size=80), st.integers(1, 5))
def test_column_is_blank_only_for_zero_count(counts: list[int], rows: int) -> None:
    lines = render_bars(counts, rows)
    assert len(lines) == rows
    for column, count in enumerate(counts):
        assert (lines[-1][column] == " ") == (count == 0)


@given(st.lists(st.integers(0, 10**12), max_size=50), st.integers(0, 10**12), st.none() | st.floats(0, 10**6))
def test_timeline_always_fits_width(replies: list[int], event: int, first_ms: float | None) -> None:
    timeline = make_timeline(sorted(replies), event, first_ms)
    start, stop = timeline.gap
    assert len(timeline.counts) == 72
    assert sum(timeline.counts) <= len(replies)
    assert timeline.event <= start <= stop <= 72
    assert not any(timeline.counts[start:stop])


@pytest.mark.parametrize(
    ("replies", "expected"),
    [
        pytest.param([90, 150], 50.0, id="next reply"),
        pytest.param([101, 120, 150, 151], 50.0, id="replies from the old leader are ignored"),
        pytest.param([101, 150, 400], 50.0, id="later gaps are ignored"),
        pytest.param([90, 101], None, id="no recovery"),
        pytest.param([], None, id="no replies"),
    ],
)
def test_first_reply_comes_from_new_leader(replies: list[int], expected: float | None) -> None:
    assert find_first_reply_ms([ms * MS for ms in replies], 100 * MS, 145 * MS) == expected
