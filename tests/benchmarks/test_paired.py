"""Ratios are taken within a turn, so a slow moment of the machine does not count."""

from pathlib import Path

import pytest

from benchmarks.clusters import running
from benchmarks.load import Load
from benchmarks.measure import Measurement, measure
from benchmarks.paired import rows_of
from benchmarks.systems.baseline import Floor


def measured(p50_ms: float, server_us: float) -> Measurement:
    return Measurement("any", Load(1, 1), 1000 / p50_ms, p50_ms, p50_ms, p50_ms, server_us, 5.0, 0.0, 0.0)


def test_a_slow_moment_hits_all_alike() -> None:
    turns = [[measured(slow, 100 * slow), measured(2 * slow, 400 * slow)] for slow in (1.0, 1.0, 5.0, 1.0, 3.0)]
    ours, theirs = rows_of(["ours", "theirs"], turns)
    assert ours == ("ours", "1.00", "100", "1,000", "", "", "")
    assert theirs[:4] == ("theirs", "2.00", "400", "500")
    assert theirs[4:] == ("0.50 × (0.50 – 0.50)", "0.25 × (0.25 – 0.25)", "2.00 × (2.00 – 2.00)")


@pytest.mark.integration
def test_the_server_with_fixed_answers_answers_reads_and_writes(tmp_path: Path) -> None:
    floor = Floor()
    with running(floor, tmp_path):
        assert measure(floor, Load(10, 1, reads=9), 0.01).throughput > 0
