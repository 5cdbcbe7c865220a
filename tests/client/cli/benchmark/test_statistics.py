"""Tests for the benchmark statistics, using known data sets and reference implementations."""

import math
import statistics as reference
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted_client.cli.benchmark.statistics import GapMeter, Summary, overlap_ns, percentile, summarize

times = st.integers(0, 10**12)


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        pytest.param([], Summary(0, 0.0, 0, 0, 0.0, 0.0, 0), id="nothing was measured"),
        pytest.param([5], Summary(1, 5.0, 5, 5, 5.0, 0.0, 5), id="one value has no deviation"),
        # Wikipedia, "Standard deviation": the population value is 2, and the sample value is sqrt(32/7).
        pytest.param(
            [2, 4, 4, 4, 5, 5, 7, 9], Summary(8, 5.0, 2, 9, 4.5, math.sqrt(32 / 7), 9), id="deviation of a sample"
        ),
        pytest.param([3, 1, 2], Summary(3, 2.0, 1, 3, 2.0, 1.0, 3), id="odd count: the middle value"),
        pytest.param(
            [4, 1, 3, 2], Summary(4, 2.5, 1, 4, 2.5, math.sqrt(5 / 3), 4), id="even count: mean of the middle"
        ),
        pytest.param(
            list(range(1, 101)), Summary(100, 50.5, 1, 100, 50.5, math.sqrt(100 * 101 / 12), 99), id="1 to 100"
        ),
    ],
)
def test_known_data(values: list[int], expected: Summary) -> None:
    assert summarize(values) == expected


# NIST StRD univariate data sets, both with a standard deviation of exactly 1. A naive floating-point sum of squares
# fails on NumAcc4, which is scaled by ten here to make it integral.
@pytest.mark.parametrize(
    ("values", "mean"),
    [
        pytest.param([10000001, 10000003, 10000002], 10000002.0, id="NIST NumAcc1"),
        pytest.param([100000002, *[100000001, 100000003] * 500], 100000002.0, id="NIST NumAcc4 times ten"),
    ],
)
def test_nist_data(values: list[int], mean: float) -> None:
    summary = summarize(values)
    assert summary.mean == mean
    assert summary.deviation == pytest.approx(1.0, rel=1e-15)


@given(st.lists(times, min_size=2, max_size=200))
def test_summary_matches_standard_library(values: list[int]) -> None:
    summary = summarize(values)
    assert summary.mean == pytest.approx(reference.fmean(values))
    assert summary.median == reference.median(values)
    assert summary.deviation == pytest.approx(reference.stdev(values))
    assert (summary.minimum, summary.maximum, summary.count) == (min(values), max(values), len(values))


@given(st.lists(times, min_size=1, max_size=300), st.integers(1, 100))
def test_percentile_matches_nearest_rank_definition(values: list[int], percent: int) -> None:
    actual = percentile(sorted(values), percent)
    candidates = [value for value in values if 100 * sum(other <= value for other in values) >= percent * len(values)]
    assert actual == min(candidates)


def replay_script(script: str) -> GapMeter:
    """Drive a `GapMeter` with one character per tick: "i" invokes, "a" answers, "f" fails and "." waits."""
    gap, pending = GapMeter(), 0
    for now, character in enumerate(script):
        if character == "i":
            if not pending:
                gap.start_waiting(now)
            pending += 1
        elif character in "af":
            pending -= 1
            (gap.on_reply if character == "a" else gap.on_failure)(now)
            if character == "a" and not pending:
                gap.end()
    return gap


@pytest.mark.parametrize(
    ("script", "longest", "end"),
    [
        pytest.param("i.a", 2, 2, id="one request: its round trip"),
        pytest.param("ia.....ia", 1, 1, id="idle time is excluded"),
        pytest.param("iaia....iaia", 1, 1, id="a steady client has only round trips"),
        pytest.param("ia" + "i....a" + "ia", 5, 7, id="service stall"),
        pytest.param("ii.a...a", 4, 7, id="overlapping requests"),
        pytest.param("i...f..i..a", 10, 10, id="failure does not end the gap"),
        pytest.param("ia" + "i...f", 4, 6, id="trailing failure"),
        pytest.param("", 0, 0, id="no request"),
    ],
)
def test_longest_gap(script: str, longest: int, end: int) -> None:
    gap = replay_script(script)
    assert (gap.longest_ns, gap.longest_end_ns) == (longest, end)


@given(st.lists(st.tuples(times, st.integers(0, 10**9)), min_size=1, max_size=50))
def test_gap_of_sequential_client_is_longest_round_trip(steps: list[tuple[int, int]]) -> None:
    gap, now = GapMeter(), 0
    for idle, rtt in steps:
        now += idle
        gap.start_waiting(now)
        now += rtt
        gap.on_reply(now)
        gap.end()
    assert gap.longest_ns == max(rtt for _, rtt in steps)


@given(st.lists(st.integers(0, 1000), min_size=1, max_size=50))
def test_gap_of_busy_client_is_longest_time_between_replies(reply_times: list[int]) -> None:
    gap = GapMeter()
    gap.start_waiting(0)
    for now in sorted(reply_times):
        gap.on_reply(now)
    assert gap.longest_ns == max(later - earlier for earlier, later in pairwise([0, *sorted(reply_times)]))


spans = st.lists(st.tuples(st.integers(0, 60), st.integers(0, 60)), max_size=8)


@given(st.integers(0, 60), st.integers(0, 60), spans)
def test_overlap_matches_brute_force(start: int, stop: int, intervals: list[tuple[int, int]]) -> None:
    instants = {instant for begin, end in intervals for instant in range(max(begin, start), min(end, stop))}
    assert overlap_ns(start, stop, intervals) == len(instants)
