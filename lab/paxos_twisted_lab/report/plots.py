"""Inline SVG plots for HTML reports. This module requires matplotlib (the `report` extra)."""

import io
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import matplotlib as mpl
from matplotlib.figure import Figure
from matplotlib.ticker import FuncFormatter, NullLocator

from paxos_twisted.checker.failover.breakdown import BEFORE_FAULT, ELECT, PHASE_LABELS, FailoverBreakdown
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted_lab.report.model import (
    DOWN,
    PAUSED,
    PHASE_COLORS,
    PlotData,
    ReplySample,
    ScenarioResult,
)

NODE_COLORS: Final = ("#3b6ea5", "#8e5ea2", "#b8860b", "#2f8f83", "#a0522d", "#5f7f2f", "#5b5ea6", "#a23b72", "#4a6a7a")
CLIENT_COLORS: Final = ("#2b5c8a", "#c8553d", "#2f8f83", "#b8860b", "#8e5ea2", "#5f7f2f", "#a23b72", "#4a6a7a")
TEXT_COLOR: Final = "#1f2933"
MUTED_COLOR: Final = "#7b8794"
GRID_COLOR: Final = "#e4e7eb"
FAULT_COLOR: Final = "#d64545"

POINTS_MAX: Final = 700
"""Approximate limit on points per plot. More would be indistinguishable and would bloat the page."""

STEMS_MAX: Final = 120
"""Maximum number of replies for which latency lines are drawn."""

WIDTH_IN: Final = 9.2
"""Figure width in inches. It matches the page column, so plot text is the same size as body text."""

LEGEND_HEIGHT_IN: Final = 0.25

STYLE: Final = {
    "font.family": "sans-serif",
    "font.sans-serif": ["Inter", "Helvetica Neue", "Arial", "DejaVu Sans"],
    "font.size": 8.5,
    "svg.fonttype": "none",  # Keep text as text, which is compact, searchable and uses the page's font.
    "svg.hashsalt": "paxos-twisted",
    "axes.edgecolor": GRID_COLOR,
    "axes.labelcolor": MUTED_COLOR,
    "axes.linewidth": 0.8,
    "axes.grid": True,
    "axes.axisbelow": True,
    "grid.color": GRID_COLOR,
    "grid.linewidth": 0.7,
    "text.parse_math": False,  # Otherwise, a label with two dollar signs is a formula.
    "text.color": TEXT_COLOR,
    "xtick.color": MUTED_COLOR,
    "ytick.color": MUTED_COLOR,
    "xtick.labelcolor": TEXT_COLOR,
    "ytick.labelcolor": TEXT_COLOR,
    "xtick.major.size": 0,
    "ytick.major.size": 0,
    "hatch.linewidth": 0.8,
    "legend.frameon": False,
}


def plot_latency(scenario: ScenarioResult) -> str:
    """Plot request latency over the whole run."""
    plot_data = scenario.plot_data
    with _create_figure(2.2, LEGEND_HEIGHT_IN) as (figure, svg):
        axes = figure.add_subplot()
        _draw_replies(axes, plot_data.replies)
        _set_latency_axis(axes, plot_data.replies)
        axes.set_xlabel("seconds" + (" after the fault" if plot_data.annotations else ""))
        _draw_annotations(axes, plot_data)
        for reply in plot_data.longer_waits.values():
            _mark_longer_wait(axes, reply)
        axes.margins(x=0.01)
    return svg[0]


def plot_failover(scenario: ScenarioResult, index: int) -> str:
    """Plot the replies, phases and leadership lanes of one failover on a shared time axis."""
    breakdown = scenario.breakdowns[index]
    plot_data = scenario.plot_data
    begin_s = plot_data.outage_starts_s[index]
    before_s = max(0.15 * breakdown.gap_ms, 8.0) / 1000
    after_s = max(0.35 * breakdown.gap_ms, 15.0) / 1000
    start_s = begin_s - before_s
    stop_s = begin_s + breakdown.gap_ms / 1000 + after_s
    origin_s = begin_s + (breakdown.fault_ms or 0.0) / 1000
    lanes = {node: spans for node, spans in plot_data.lanes.items() if spans}
    heights = [2.3, 0.55, *([0.3] * len(lanes))]
    with _create_figure(sum(heights) + 0.75, LEGEND_HEIGHT_IN) as (figure, svg):
        grid = figure.add_gridspec(len(heights), 1, height_ratios=heights, hspace=0.12)
        top = figure.add_subplot(grid[0])
        selected = [reply for reply in plot_data.replies if start_s <= reply.time_s <= stop_s]
        shifted = [ReplySample((reply.time_s - origin_s) * 1000, reply.rtt_ms, reply.client) for reply in selected]
        _draw_replies(top, shifted, stems=True)
        _set_latency_axis(top, shifted)
        top.axvspan(
            (begin_s - origin_s) * 1000, (begin_s - origin_s) * 1000 + breakdown.gap_ms, color="#fdf3e3", zorder=0, lw=0
        )
        middle_ms = (begin_s - origin_s) * 1000 + breakdown.gap_ms / 2
        top.annotate(
            f"client {escape_control_chars(str(breakdown.client))} waits {breakdown.gap_ms:.1f} ms",
            (middle_ms, 0.93),
            xycoords=("data", "axes fraction"),
            ha="center",
            va="top",
            fontweight="bold",
        )
        longer = plot_data.longer_waits.get(index)
        if longer is not None and start_s <= longer.time_s <= stop_s:
            _mark_longer_wait(top, ReplySample((longer.time_s - origin_s) * 1000, longer.rtt_ms, longer.client))
        bar = figure.add_subplot(grid[1], sharex=top)
        _draw_segments(bar, breakdown, (begin_s - origin_s) * 1000)
        lower_axes: list[Any] = [bar]
        for row, (node, spans) in enumerate(lanes.items()):
            lane = figure.add_subplot(grid[2 + row], sharex=top)
            _draw_lane(lane, node, [(s.start_s - origin_s, s.stop_s - origin_s, s.leader) for s in spans], 1000)
            lower_axes.append(lane)
        for axes in (top, *lower_axes):
            if breakdown.fault_ms is not None:
                axes.axvline(0, color=FAULT_COLOR, lw=1.1, zorder=5)
            axes.tick_params(labelbottom=axes is lower_axes[-1])
        top.set_xlim((start_s - origin_s) * 1000, (stop_s - origin_s) * 1000)
        lower_axes[-1].set_xlabel("milliseconds after the fault" if breakdown.fault_ms is not None else "milliseconds")
    return svg[0]


def plot_breakdowns(scenario: ScenarioResult) -> str:
    """Plot each failover as a bar that is split into phases."""
    breakdowns = scenario.breakdowns
    with _create_figure(0.24 * len(breakdowns) + 0.9) as (figure, svg):
        axes = figure.add_subplot()
        for row, breakdown in enumerate(breakdowns):
            for segment in breakdown.segments:
                _draw_bar(
                    axes, row, segment.start_ms, segment.duration_ms, segment.phase, bool(segment.timer), height=0.74
                )
            longer = scenario.plot_data.longer_waits.get(row)
            axes.annotate(
                f" {breakdown.gap_ms:.0f} ms" + (f" (longer wait: {longer.rtt_ms:.0f} ms)" if longer else ""),
                (breakdown.gap_ms, row),
                va="center",
                ha="left",
                fontsize=7.5,
                color=MUTED_COLOR,
            )
        axes.set_yticks(range(len(breakdowns)), [str(row + 1) for row in range(len(breakdowns))])
        axes.invert_yaxis()
        axes.set_ylabel("failover")
        axes.set_xlabel("milliseconds since the start of the outage")
        axes.grid(axis="y", visible=False)
        axes.margins(x=0.25 if scenario.plot_data.longer_waits else 0.06)  # Leave space for the labels.
        axes.set_xlim(left=0)
    return svg[0]


def plot_leadership(scenario: ScenarioResult) -> str:
    """Plot each node's view of the leader over the whole run."""
    plot_data = scenario.plot_data
    lanes = {node: spans for node, spans in plot_data.lanes.items() if spans}
    with _create_figure(0.34 * len(lanes) + 0.55) as (figure, svg):
        axes = None
        grid = figure.add_gridspec(len(lanes), 1, hspace=0.18)
        for row, (node, spans) in enumerate(lanes.items()):
            axes = figure.add_subplot(grid[row], sharex=axes)
            _draw_lane(axes, node, [(span.start_s, span.stop_s, span.leader) for span in spans], 1)
            axes.tick_params(labelbottom=row == len(lanes) - 1)
            for annotation in plot_data.annotations:
                axes.axvline(
                    annotation.time_s,
                    color=FAULT_COLOR,
                    lw=1.0,
                    ls=(0, (3, 2)) if annotation.ends_fault else "-",
                    zorder=5,
                )
            axes.set_xlim(spans[0].start_s, spans[-1].stop_s)
        if axes is not None:
            axes.set_xlabel("seconds" + (" after the fault" if plot_data.annotations else ""))
    return svg[0]


def downsample(replies: Sequence[ReplySample], limit: int = POINTS_MAX) -> list[ReplySample]:
    """Reduce the replies to about `limit`, keeping the fastest, median and two slowest of each bin."""
    if len(replies) <= limit:
        return list(replies)
    per_bin = 4
    size = -(-len(replies) * per_bin // limit)
    sampled: list[ReplySample] = []
    for start in range(0, len(replies), size):
        ordered = sorted(replies[start : start + size], key=lambda reply: reply.rtt_ms)
        indexes = {0, len(ordered) // 2, len(ordered) - 2, len(ordered) - 1}
        sampled += [ordered[index] for index in sorted(indexes) if 0 <= index < len(ordered)]
    return sorted(sampled, key=lambda reply: reply.time_s)


@contextmanager
def _create_figure(height_in: float, top_in: float = 0.05) -> Iterator[tuple[Figure, list[str]]]:
    """Yield a styled figure, and a list to which the rendered SVG is appended on exit."""
    svg: list[str] = []
    with mpl.rc_context(STYLE):
        figure = Figure(figsize=(WIDTH_IN, height_in))
        # Fixed margins align all plots, and an automatic layout would double the time to draw them.
        figure.subplots_adjust(0.65 / WIDTH_IN, 0.42 / height_in, 1 - 0.2 / WIDTH_IN, 1 - top_in / height_in)
        yield figure, svg
        file = io.StringIO()
        figure.savefig(file, format="svg", transparent=True, metadata={"Date": None, "Creator": None, "Format": None})
    text = file.getvalue()
    svg.append(text[text.index("<svg") :])


def _draw_replies(axes: Any, replies: Sequence[ReplySample], stems: bool = False) -> None:
    clients = sorted({reply.client for reply in replies}, key=lambda client: (len(client), client))
    visible = downsample(replies)
    for index, client in enumerate(clients):
        selected = [reply for reply in visible if reply.client == client]
        color = CLIENT_COLORS[index % len(CLIENT_COLORS)]
        if stems and len(replies) <= STEMS_MAX:  # Each line extends from the request to its reply.
            for reply in selected:
                axes.plot(
                    [reply.time_s - reply.rtt_ms, reply.time_s], [reply.rtt_ms] * 2, color=color, lw=0.9, alpha=0.5
                )
        axes.scatter(
            [reply.time_s for reply in selected],
            [reply.rtt_ms for reply in selected],
            s=14 if stems else 5,
            color=color,
            alpha=0.9 if stems else 0.55,
            linewidths=0,
            label=f"client {escape_control_chars(client)}",
            zorder=3,
        )
    if 1 < len(clients) <= len(CLIENT_COLORS):
        axes.legend(
            loc="lower left", bbox_to_anchor=(0, 1.0), ncols=len(clients), fontsize=7.5, handletextpad=0.1, borderpad=0
        )


def _set_latency_axis(axes: Any, replies: Sequence[ReplySample]) -> None:
    axes.set_yscale("log")
    axes.yaxis.set_major_formatter(FuncFormatter(lambda value, _: f"{value:g}"))
    axes.yaxis.set_minor_locator(NullLocator())
    axes.set_ylabel("latency, ms")
    if replies:
        top = max(reply.rtt_ms for reply in replies)
        bottom = min(reply.rtt_ms for reply in replies)
        # Leave space for labels above the highest point.
        axes.set_ylim(bottom / 1.6, top * (top / bottom) ** 0.3)


def _draw_annotations(axes: Any, plot_data: PlotData) -> None:
    for annotation in plot_data.annotations:
        is_healed = annotation.ends_fault
        axes.axvline(
            annotation.time_s,
            color=MUTED_COLOR if is_healed else FAULT_COLOR,
            lw=1.1,
            ls=(0, (3, 2)) if is_healed else "-",
            zorder=4,
        )
        axes.annotate(
            f" {escape_control_chars(annotation.text)}",
            (annotation.time_s, 0.97),
            xycoords=("data", "axes fraction"),
            va="top",
            fontsize=7.5,
            color=MUTED_COLOR if is_healed else FAULT_COLOR,
        )


def _mark_longer_wait(axes: Any, reply: ReplySample) -> None:
    point = reply.time_s, reply.rtt_ms
    axes.scatter(*point, s=60, facecolors="none", edgecolors=TEXT_COLOR, linewidths=0.9, zorder=4)
    is_in_left_half = reply.time_s < sum(axes.get_xlim()) / 2
    axes.annotate(
        f"longer wait: {reply.rtt_ms:.0f} ms",
        point,
        xytext=(7 if is_in_left_half else -7, 0),
        textcoords="offset points",
        ha="left" if is_in_left_half else "right",
        va="center",
        fontsize=7.5,
    )


def _draw_segments(axes: Any, breakdown: FailoverBreakdown, start_ms: float) -> None:
    total_ms = breakdown.gap_ms
    for segment in breakdown.segments:
        _draw_bar(
            axes, 0, start_ms + segment.start_ms, segment.duration_ms, segment.phase, bool(segment.timer), height=0.9
        )
    for phase, length in breakdown.phases_ms.items():
        segments = [segment for segment in breakdown.segments if segment.phase == phase]
        if not segments or length < 0.045 * total_ms:
            continue
        axes.annotate(
            f"{PHASE_LABELS[phase]}\n{length:.1f} ms" if length > 0.15 * total_ms else f"{length:.0f}",
            (start_ms + (segments[0].start_ms + segments[-1].stop_ms) / 2, 0),
            ha="center",
            va="center",
            fontsize=7.5,
            color=TEXT_COLOR if phase in (BEFORE_FAULT, ELECT) else "white",
            bbox={"facecolor": PHASE_COLORS[phase], "edgecolor": "none", "pad": 1.2},
            zorder=6,
        )
    axes.set_yticks([0], ["outage"])
    axes.set_ylim(-0.55, 0.55)
    axes.grid(visible=False)
    for spine in axes.spines.values():
        spine.set_visible(False)


def _draw_bar(axes: Any, row: int, left: float, width: float, phase: str, is_timer: bool, height: float) -> None:
    axes.barh(
        row,
        width,
        left=left,
        height=height,
        color=PHASE_COLORS[phase],
        edgecolor="white",
        linewidth=0.6,
        hatch="////" if is_timer else None,
        zorder=3,
    )


def _draw_lane(axes: Any, node: str, spans: Sequence[tuple[float, float, int]], scale: float) -> None:
    for start_s, stop_s, leader in spans:
        is_leader = str(leader) == node
        color = {DOWN: TEXT_COLOR, PAUSED: "#9fb3c8", -1: "white"}.get(leader) or NODE_COLORS[
            (leader - 1) % len(NODE_COLORS)
        ]
        axes.barh(
            0,
            (stop_s - start_s) * scale,
            left=start_s * scale,
            height=0.86 if is_leader or leader in (DOWN, PAUSED) else 0.34,
            color=color,
            alpha=1.0 if is_leader or leader in (DOWN, PAUSED) else 0.75,
            edgecolor=FAULT_COLOR if leader == -1 else "none",
            linewidth=0.8 if leader == -1 else 0,
            hatch="\\\\\\" if leader == PAUSED else None,
            zorder=3,
        )
    axes.set_yticks([0], [f"node {node}"])
    axes.set_ylim(-0.55, 0.55)
    axes.grid(visible=False)
    for spine in axes.spines.values():
        spine.set_visible(False)
