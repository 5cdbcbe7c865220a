"""What the plots of a comparison show."""

from benchmarks.load import Load
from benchmarks.measure import Measurement, Results
from benchmarks.plots import curve


def run(system: str, load: Load, throughput: float) -> Measurement:
    return Measurement(system, load, throughput, 1.0, 2.0, 3.0, 10.0, 5.0, 50.0, 99.0)


def test_a_curve_shows_single_small_requests_and_neither_batches_nor_other_values_nor_other_systems() -> None:
    results = Results(
        setting=[],
        measurements=[
            run("ours", Load(64, 1), 900.0),
            run("ours", Load(1, 1), 10.0),
            run("ours", Load(1, 1), 30.0),
            run("ours", Load(4, 1, batch=8190), 300_000.0),
            run("ours", Load(8, 32), 5_000.0),
            run("ours", Load(64, 1, 4096), 400.0),
            run("etcd", Load(256, 1), 700.0),
        ],
    )
    found = curve(results, "ours", lambda measurement: measurement.throughput)
    assert {connections: one.median for connections, one in found.items()} == {1: 20.0, 64: 900.0}
