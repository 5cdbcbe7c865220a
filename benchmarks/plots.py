"""Plots of the results of `python -m benchmarks compare`."""

import importlib.util
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import click
import msgspec

from benchmarks.load import Load
from benchmarks.measure import Measurement, Results
from benchmarks.sample import Summary, summarize

COLORS = {
    "ours": "#0072b2",
    "ours-kv": "#56b4e9",
    "ours-stale": "#332288",
    "etcd": "#d55e00",
    "zookeeper": "#009e73",
    "pysyncobj": "#cc79a7",
    "pysyncobj-memory": "#e69f00",
}
"""Colors from the Okabe-Ito colorblind-safe palette, with one addition."""

Metric = Callable[[Measurement], float]

CURVES: dict[str, tuple[str, Metric]] = {
    "throughput": ("commands/s", lambda m: m.throughput),
    "cpu": ("CPU of all nodes, µs per command", lambda m: m.server_us),
    "p50": ("median round trip, ms", lambda m: m.p50_ms),
    "p99": ("p99 round trip, ms", lambda m: m.p99_ms),
}


def write_plots(results: Results, directory: Path) -> str:
    """Write the plots as SVG files if matplotlib is installed, and return a status message."""
    if importlib.util.find_spec("matplotlib") is None:
        return "No plots: matplotlib is not installed; run pip install matplotlib (or: pip install --group bench)"
    import matplotlib as mpl  # noqa: PLC0415 - optional dependency

    mpl.use("svg")
    mpl.rcParams["svg.hashsalt"] = "paxos-twisted"  # Make the output reproducible.
    import matplotlib.pyplot as plt  # noqa: PLC0415 - optional dependency

    directory.mkdir(parents=True, exist_ok=True)
    names = []
    for name, (label, metric) in CURVES.items():
        plot = partial(_plot_curves, results=results, metric=metric, label=label)
        names.append(_save(plt, directory / f"{name}.svg", plot))
    if results.outages:
        names.append(_save(plt, directory / "failover.svg", partial(_plot_outages, results=results)))
    return f"Plots: {', '.join(names)} in {directory}"


def _save(plt: Any, path: Path, plot: Callable[[Any], None]) -> str:
    fig, axes = plt.subplots(figsize=(7, 4.2), layout="constrained")
    plot(axes)
    fig.savefig(path, metadata={"Date": None})
    plt.close(fig)
    return path.name


def build_curve(results: Results, system: str, metric: Metric) -> dict[int, Summary]:
    """Summarize a metric by connection count, for small writes with one request in flight per connection."""
    min_value_bytes = min(measurement.load.value_bytes for measurement in results.measurements)
    samples: dict[int, list[float]] = {}
    for measurement in results.measurements:
        connections = measurement.load.connections
        # This excludes batches and reads.
        if measurement.system == system and measurement.load == Load(connections, 1, min_value_bytes):
            samples.setdefault(connections, []).append(metric(measurement))
    return {connections: summarize(values) for connections, values in sorted(samples.items())}


def _plot_curves(axes: Any, results: Results, metric: Metric, label: str) -> None:
    """Plot a metric against the number of connections, with one line per system."""
    ticks: set[int] = set()
    for info in results.systems:
        summaries = build_curve(results, info.system, metric)
        ticks.update(summaries)
        axes.errorbar(
            list(summaries),
            [summary.median for summary in summaries.values()],
            yerr=[summary.half_range for summary in summaries.values()],
            label=info.title,
            color=COLORS.get(info.system),
            marker="o",
            markersize=4,
            capsize=3,
        )
    axes.set_xscale("log")
    axes.set_yscale("log")
    axes.set_xticks(sorted(ticks), [str(tick) for tick in sorted(ticks)])
    axes.minorticks_off()
    axes.set_xlabel("connections, one request outstanding on each")
    axes.set_ylabel(label)
    axes.grid(True, which="major", alpha=0.3)
    axes.legend()


def _plot_outages(axes: Any, results: Results) -> None:
    """Plot one point for each failover."""
    systems = [info for info in results.systems if any(o.system == info.system for o in results.outages)]
    for row, info in enumerate(systems):
        gaps = [outage.gap_ms for outage in results.outages if outage.system == info.system]
        axes.scatter(gaps, [row] * len(gaps), color=COLORS.get(info.system), alpha=0.7)
    axes.set_yticks(range(len(systems)), [info.title for info in systems])
    axes.invert_yaxis()
    axes.set_xscale("log")
    axes.set_xlabel("client outage after kill -9 of the leader, ms")
    axes.grid(True, axis="x", alpha=0.3)


@click.command()
@click.argument("data", type=click.Path(path_type=Path, exists=True))
@click.argument("directory", type=click.Path(path_type=Path))
def main(data: Path, directory: Path) -> None:
    """Plot the results saved by `compare --json`."""
    click.echo(write_plots(msgspec.json.decode(data.read_bytes(), type=Results), directory))
