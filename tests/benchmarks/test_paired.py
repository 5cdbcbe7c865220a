"""Tests for the paired comparison and the baseline server."""

from pathlib import Path

import pytest

from benchmarks.clusters import run_system
from benchmarks.load import Load
from benchmarks.measure import Measurement, measure
from benchmarks.paired import build_rows
from benchmarks.systems.baseline import Baseline


def make_measurement(p50_ms: float, server_us: float) -> Measurement:
    return Measurement("any", Load(1, 1), 1000 / p50_ms, p50_ms, p50_ms, p50_ms, server_us, 5.0, 0.0, 0.0)


def test_per_round_ratios_cancel_host_noise() -> None:
    rounds = [
        [make_measurement(slowdown, 100 * slowdown), make_measurement(2 * slowdown, 400 * slowdown)]
        for slowdown in (1.0, 1.0, 5.0, 1.0, 3.0)
    ]
    reference_row, other_row = build_rows(["ours", "theirs"], rounds)
    assert reference_row == ("ours", "1.00", "100", "1,000", "", "", "")
    assert other_row[:4] == ("theirs", "2.00", "400", "500")
    assert other_row[4:] == ("0.50 × (0.50 – 0.50)", "0.25 × (0.25 – 0.25)", "2.00 × (2.00 – 2.00)")


@pytest.mark.integration
def test_baseline_server_handles_reads_and_writes(tmp_path: Path) -> None:
    baseline = Baseline()
    with run_system(baseline, tmp_path):
        assert measure(baseline, Load(10, 1, reads=9), 0.01).throughput > 0
