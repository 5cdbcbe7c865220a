"""Tests for the selection of data in benchmark plots."""

from benchmarks.load import Load
from benchmarks.measure import Measurement, Results
from benchmarks.plots import build_curve


def make_measurement(system: str, load: Load, throughput: float) -> Measurement:
    return Measurement(system, load, throughput, 1.0, 2.0, 3.0, 10.0, 5.0, 50.0, 99.0)


def test_curve_includes_only_small_unbatched_requests_of_one_system() -> None:
    results = Results(
        environment=[],
        measurements=[
            make_measurement("ours", Load(64, 1), 900.0),
            make_measurement("ours", Load(1, 1), 10.0),
            make_measurement("ours", Load(1, 1), 30.0),
            make_measurement("ours", Load(4, 1, batch=8190), 300_000.0),
            make_measurement("ours", Load(8, 32), 5_000.0),
            make_measurement("ours", Load(64, 1, 4096), 400.0),
            make_measurement("etcd", Load(256, 1), 700.0),
        ],
    )
    points = build_curve(results, "ours", lambda measurement: measurement.throughput)
    assert {connections: summary.median for connections, summary in points.items()} == {1: 20.0, 64: 900.0}
