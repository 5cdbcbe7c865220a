"""Tests for percentiles, summaries and number formatting."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from benchmarks.sample import Sample, Summary, format_number, has_leveled_off, percentile, summarize

VALUES = st.lists(st.floats(0, 1e6), min_size=1, max_size=200)


@pytest.mark.parametrize(
    ("values", "percent", "expected"),
    [
        pytest.param([7.0], 50, 7.0, id="single value"),
        pytest.param([4.0, 1.0, 3.0, 2.0], 50, 2.0, id="median of an even count is the lower middle value"),
        pytest.param([3.0, 1.0, 2.0], 50, 2.0, id="median of an odd count"),
        pytest.param(list(map(float, range(1, 101))), 99, 99.0, id="p99 of 100 values"),
        pytest.param(list(map(float, range(1, 11))), 99, 10.0, id="p99 of 10 values is the maximum"),
        pytest.param([1.0, 2.0], 0, 1.0, id="p0 is the minimum"),
        pytest.param([1.0, 2.0], 100, 2.0, id="p100 is the maximum"),
    ],
)
def test_nearest_rank(values: list[float], percent: float, expected: float) -> None:
    assert percentile(values, percent) == expected


@given(VALUES, st.integers(1, 100))
def test_percentile_matches_nearest_rank_definition(values: list[float], percent: int) -> None:
    result = percentile(values, percent)
    assert result in values
    assert sum(value <= result for value in values) * 100 >= percent * len(values)
    assert sum(value < result for value in values) * 100 < percent * len(values)


def test_sample_reports_throughput_and_latency() -> None:
    sample = Sample(300, 1.5, [0.001, 0.002, 0.003])
    assert sample.throughput == 200
    assert sample.percentile_ms(50) == 2


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        pytest.param([5.0], "5.00", id="zero spread is omitted"),
        pytest.param([1.0, 2.0, 4.0], "2.00 ±1.50", id="the spread is half the range"),
        pytest.param([99.0, 101.0, 12345.6], "101 ±6,123", id="large numbers are rounded and grouped"),
        pytest.param([12.34, 12.34, 12.5], "12.3 ±0.1", id="the spread has as many decimals as the median"),
    ],
)
def test_summary_formatting(values: list[float], expected: str) -> None:
    assert str(summarize(values)) == expected


def test_summary_is_median_and_half_range() -> None:
    assert summarize([10, 30, 11]) == Summary(11, 10)


def test_decimals_depend_on_magnitude() -> None:
    assert [format_number(value) for value in (0.1234, 1.234, 12.34, 123.4, 1234.5)] == [
        "0.12",
        "1.23",
        "12.3",
        "123",
        "1,234",
    ]


def test_rate_levels_off_only_after_several_runs_without_gain() -> None:
    assert has_leveled_off([50, 80, 100, 99, 101, 100])
    assert not has_leveled_off([100] * 5)
    assert not has_leveled_off([50, 80, 100, 110, 60, 60])
