"""Plots of benchmark results."""

import math
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.ticker import LogLocator

from benchmarks.results import METRIC_LABELS, Results
from benchmarks.sample import format_number

COLORS: Final = {
    "Paxos-Twisted": "#0072b2",
    "Baseline": "#56b4e9",
    "etcd": "#d55e00",
    "ZooKeeper": "#009e73",
    "PySyncObj": "#cc79a7",
}
"""Colors from the Okabe-Ito colorblind-safe palette."""


def plot_bars(results: Results, case_label: str, metric: str) -> Figure:
    """Plot one panel per case, with a bar for each system's median and a dot for each measurement."""
    systems = results.systems
    figure, panels = create_panels(len(results.cases), 0.9 + 0.28 * len(systems))
    for axes, case in zip(panels, results.cases, strict=True):
        for row, system in enumerate(systems):
            values, median = results.select(system, case, metric), results.median(system, case, metric)
            if values:
                axes.barh(row, median, color=COLORS.get(system.partition(",")[0]))
                axes.plot(values, [row] * len(values), "k.", markersize=3)
            label = format_number(median) if values else "no result"
            axes.annotate(label, (max(values, default=0), row), (5, 0), textcoords="offset points", va="center")
        axes.set_yticks(range(len(systems)), systems)
        axes.margins(x=0.25)
        axes.locator_params(axis="x", nbins=4)
        axes.set_title(f"{case_label}: {case}" if isinstance(case, int) else case, loc="left", fontsize="medium")
        axes.set(xlabel=METRIC_LABELS[metric], ylim=(len(systems) - 0.5, -0.5))
    return figure


def plot_curves(results: Results, case_label: str, metrics: Sequence[str]) -> Figure:
    """Plot one panel per metric, with a line for each system."""
    figure, panels = create_panels(len(metrics), 3.2)
    cases = sorted(map(int, results.cases))
    for axes, metric in zip(panels, metrics, strict=True):
        for system in results.systems:
            medians = [results.median(system, case, metric) for case in cases]
            axes.plot(cases, medians, "o-", markersize=4, label=system, color=COLORS.get(system))
        axes.set(xscale="log", xlabel=case_label, ylabel=METRIC_LABELS[metric])
        if metric.endswith("_ms"):  # Latency grows by orders of magnitude at saturation.
            axes.set_yscale("log")
            axes.yaxis.set_major_locator(LogLocator(subs=(1, 3)))
        else:
            axes.set_ylim(0, 1.05 * axes.get_ylim()[1])
        axes.xaxis.set_major_locator(LogLocator(subs=(1, 3)))
        for axis in (axes.xaxis, axes.yaxis):
            axis.set_major_formatter("{x:,.10g}")
        axes.minorticks_off()
        axes.grid(alpha=0.3)
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside upper center", ncols=4, frameon=False)
    return figure


def save_plot(figure: Figure, path: Path) -> None:
    """Write an SVG file whose contents depend only on the results."""
    with mpl.rc_context({"svg.hashsalt": "paxos-twisted"}):
        figure.savefig(path, metadata={"Date": None})


def create_panels(count: int, height: float) -> tuple[Figure, list[Any]]:
    """Return a figure and its panels, in two columns. `height` is that of a row, in inches."""
    rows = math.ceil(count / 2)
    figure = Figure(figsize=(9, rows * height), layout="constrained")
    panels = [figure.add_subplot(rows, min(count, 2), index + 1) for index in range(count)]
    for axes in panels:
        axes.spines[["top", "right"]].set_visible(False)
    return figure, panels
