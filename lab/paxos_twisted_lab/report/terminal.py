"""The report on a terminal: step by step while a story is played, and at its end."""

import contextlib
import statistics
import time
from collections.abc import Sequence
from typing import Final

from rich import box
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.padding import Padding
from rich.panel import Panel
from rich.progress_bar import ProgressBar
from rich.rule import Rule
from rich.table import Table
from rich.text import Text

from paxos_twisted.admin.admin_client import Happening
from paxos_twisted.admin.consistency_check import MARKS, Check, Statuses
from paxos_twisted.checker.failover.breakdown import NAMES, PHASES
from paxos_twisted.cli.tables import STYLES, checks_table, cluster_screen, duration
from paxos_twisted.observability.trace_templates import event_sentence
from paxos_twisted_client.cli.latency_table import LatencyTable
from paxos_twisted_lab import faults
from paxos_twisted_lab.experiment import Play, Show
from paxos_twisted_lab.report.model import WORDS, Scenario, Strike
from paxos_twisted_lab.report.timeline import BLOCKS, Timeline, bars, first_answer_ms, make_timeline

WIDTH: Final = 100
ROWS: Final = 3
"""Height of the bars."""

BARS_MAX: Final = 60
"""Of a row with one bar for each fault."""

LINES_SHOWN: Final = 25
"""Of a violation; all of them are in the report."""

LINE_EVERY_S: Final = 15.0
"""Where nothing may move, a line this often."""


class Screen(Show):
    """Every step for people. What moves is drawn on stderr, so stdout holds the story only."""

    is_detailed = True

    def __init__(self, out: Console, moving: Console) -> None:
        self._out = out
        self._moving = moving
        self._strikes = 0
        """Told already."""

    def opened(self, title: str, text: str) -> None:
        """The title."""
        said = Text.assemble(("Paxos-Twisted", "bold"), f"  {title}\n", (text, "dim"))
        self._out.print(Panel(said, box=box.ROUNDED, border_style="cyan", padding=(0, 2), expand=True))

    def doing(self, what: str) -> contextlib.AbstractContextManager[object]:
        """A spinner."""
        if not self._moving.is_terminal:
            return contextlib.nullcontext()
        return self._moving.status(Text(what), spinner="dots", spinner_style="cyan")

    def done(self, what: str, seen: str = "") -> None:
        """A check mark."""
        self._out.print(Text.assemble(("✓ ", "bold green"), (what, "bold"), ("  " + seen, "dim") if seen else ""))

    def said(self, text: str) -> None:
        """As it is."""
        self._out.print(Text(f"  {text}"), soft_wrap=True)

    def nodes(self, name: str, statuses: Statuses) -> None:
        """The nodes' table."""
        self._out.print(Padding(cluster_screen(name, statuses), (0, 0, 0, 2)))

    def proved(self, title: str, play: Play, checks: Sequence[Check]) -> None:
        """What came of the faults since the last time, and the verdicts."""
        scene = play.finish().scenarios[0]
        told, self._strikes = scene.strikes[self._strikes :], len(scene.strikes)
        if told and play.record.calls:
            self._out.print(Padding(clients_table(scene), (0, 0, 1, 2)))
        for strike in told:
            self._section(f"{strike.name.capitalize()}: node {_nodes(strike)}", strike_screen(play, strike))
        self._section(title, checks_table(checks))

    def _section(self, title: str, content: RenderableType) -> None:
        self._out.print(Rule(Text(f" {title} ", "bold"), style="dim", align="left"))
        self._out.print(Padding(content, (0, 0, 1, 2)))


class Progress(Show):
    """A long story: a live screen on a terminal, else a line now and then. On stderr."""

    def __init__(self, console: Console, rounds: int | None) -> None:
        self._console = console
        self._rounds = rounds
        self._live = Live(console=console, auto_refresh=False, transient=True)
        self._line_at = time.monotonic() + LINE_EVERY_S

    def __enter__(self) -> "Progress":
        if self._console.is_terminal:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()

    def progress(self, play: Play) -> None:
        """One more fault was mended."""
        scene, load = play.scene, play.load
        done = len(scene.strikes)
        of = "" if self._rounds is None else f"/{self._rounds:,}"
        text = f"{done:,}{of} faults in {duration(play.seconds)}, {load.answered:,} requests answered"
        if self._console.is_terminal:
            bar = Table.grid(padding=(0, 1))
            bar.add_row(ProgressBar(self._rounds, done, width=40), Text(text, "dim"))
            self._live.update(Group(bar, strikes_table(scene)), refresh=True)
        elif time.monotonic() >= self._line_at:
            self._line_at = time.monotonic() + LINE_EVERY_S
            self._console.print(f"{text}, worst wait {scene.worst_ms:,.0f} ms", highlight=False, soft_wrap=True)


def ending(scene: Scenario, *, is_brief: bool = False, is_interrupted: bool = False) -> Group:
    """The last word. `is_brief`: all but the verdict was shown already. What came after the last proof of a story that
    was interrupted was not checked."""
    parts: list[RenderableType] = []
    if not is_brief:
        if scene.strikes:
            parts += [strikes_table(scene), waits_table(scene), Text()]
        ends = ("answered", "refused", "unknown")
        if counts := ", ".join(f"{scene.counts[end]:,} {end}" for end in ends if scene.counts.get(end)):
            parts += [Text(f"requests: {counts}", "dim"), Text()]
        parts += [checks_table(_shortened(scene.checks)), Text()]
    mark, style, words = MARKS[scene.verdict], STYLES[scene.verdict], WORDS[scene.verdict]
    if is_interrupted:
        mark, style, words = "!", "yellow", f"interrupted after {len(scene.strikes):,} faults"
    seed = f", seed {scene.about['seed']}" if "seed" in scene.about else ""
    said = Text.assemble((f"{mark} {words}", f"bold {style}"), (f"  {duration(scene.seconds or 0.0)}{seed}", "dim"))
    parts.append(Panel(said, box=box.ROUNDED, border_style=style, padding=(0, 2)))
    parts += [Text(f"{name}: {place}", "dim") for name, place in scene.raw.items()]
    return Group(*parts)


def clients_table(scene: Scenario) -> Group:
    """Render the latency statistics of each client."""
    table = LatencyTable(max_decimals=2)
    for row in scene.clients:
        times_ms = [row[key] for key in ("mean", "min", "max", "median", "stdev", "p99", "gap_ms")]
        table.add_row(str(row["client"]), row["count"], times_ms, style="bold" if row is scene.clients[-1] else "")
    causes = ", ".join(f"{count} × {cause.replace('_', ' ')}" for cause, count in scene.reconnects.items())
    return Group(table, Text(f"round-trip times in ms · reconnections: {causes or 'none'}", "dim"))


def strike_screen(play: Play, strike: Strike) -> Group:
    """Answers around a fault as bars, and what the nodes did to find a new leader."""
    record, begun_ns = play.record, strike.blow.begun_ns
    answers_ns = sorted(at_ns for call in record.calls for at_ns, _ in call.answers)
    later = [event for event in record.events if event.time_ns > begun_ns]
    wins = [event for event in later if event.event == "leader" and event.peer == event.node]
    first_ms = first_answer_ms(answers_ns, begun_ns, wins[0].time_ns if wins else begun_ns)
    serves = [event for event in later if event.event == "first_commit"] or wins
    told_ms = first_ms if first_ms is not None or not serves else (serves[0].time_ns - begun_ns) / 1e6
    table = Table.grid(padding=(0, 1))
    table.add_column(justify="right", style="bold", no_wrap=True, min_width=9)
    table.add_column()
    table.add_row("0.0 ms", Text(f"{strike.name}: node {_nodes(strike)}", "bold red"))
    for event in later:
        at_ms = (event.time_ns - begun_ns) / 1e6
        if wins and event.node == wins[0].node and (told_ms is None or at_ms <= told_ms):
            what = Happening(event.time_ns, event.event, event.peer, event.rnd, event.cause)
            table.add_row(f"+{at_ms:.1f} ms", f"node {event.node}: {event_sentence(what, event.node)}")
    if first_ms is not None:
        table.add_row(f"+{first_ms:.1f} ms", Text("the next request is answered", "bold green"))
    if not answers_ns:
        return Group(table)
    told = ("The longest time that any client waited for an answer: ", (f"{strike.gap_ms:.0f} ms", "bold"), ".")
    lines = timeline_lines(make_timeline(answers_ns, begun_ns, first_ms), strike.blow.fault.kind, first_ms)
    return Group(*lines, table, Text(), Text.assemble(*told))


def timeline_lines(timeline: Timeline, kind: str, first_ms: float | None) -> list[Text]:
    """The bars, with the gap in red and marks below."""
    gap = range(*timeline.gap)
    rest = len(timeline.counts) - gap.stop
    axis = Text.assemble(("─" * gap.start, "dim"), ("━" * len(gap), "bold red"), ("─" * rest, "dim"))
    marks = Text(f"{kind} ▲".rjust(timeline.event + 1), "bold red")
    if first_ms is not None and gap and rest:
        marks.append(" " * (gap.stop - len(marks.plain)) + f"▲ +{first_ms:.0f} ms", "bold green")
    drawn = [Text(row, "cyan") for row in bars(timeline.counts, ROWS)]
    return [Text(f"answers per {timeline.bucket_ms} ms", "dim"), *drawn, axis, marks, Text()]


def strikes_table(scene: Scenario) -> Table:
    """How long clients waited, by kind of fault."""
    table = Table(box=box.SIMPLE_HEAD, pad_edge=False, padding=(0, 1, 0, 0))
    table.add_column("fault", no_wrap=True, min_width=16)
    table.add_column("what is done", style="dim")  # the first to give way on a small terminal
    for name in ("times", "median wait", "longest", "new leaders"):
        table.add_column(name, justify="right", no_wrap=True, min_width=max(len(name), 8))
    meanings = {name: harm.meaning for name, harm in {**faults.HARMS, **faults.LEADERLESS_HARMS}.items()}
    for name in sorted({strike.name for strike in scene.strikes}):
        strikes = [strike for strike in scene.strikes if strike.name == name]
        gaps = [strike.gap_ms for strike in strikes]
        changes = sum(strike.leader_changed for strike in strikes)
        table.add_row(
            name,
            meanings[name],
            f"{len(strikes):,}",
            f"{statistics.median_low(gaps):,.0f} ms",
            f"{max(gaps):,.0f} ms",
            Text(f"{changes:,}", "yellow" if changes and name.endswith("follower") else ""),
        )
    return table


def waits_table(scene: Scenario) -> Table:
    """What the waits consisted of."""
    facts = Table.grid(padding=(0, 2))
    facts.add_column(style="dim", no_wrap=True)
    facts.add_column()
    latest = [strike.gap_ms for strike in scene.strikes][-BARS_MAX:]
    facts.add_row("waits", Text.assemble((spark(latest), "cyan"), ("  one bar a fault", "dim")))
    if scene.anatomies:
        facts.add_row("spent on", Text.assemble(_phases(scene), ("  medians in ms", "dim")))
        share = statistics.median(anatomy.timer_share for anatomy in scene.anatomies)
        facts.add_row("timeouts", Text.assemble((f"{share:.0%}", "bold"), (" of a wait; see --report", "dim")))
    worst_ms = max(strike.repair_gap_ms for strike in scene.strikes)
    facts.add_row("return of a node", f"longest wait {worst_ms:.0f} ms")
    return facts


def _phases(scene: Scenario) -> str:
    """What waits consisted of: the phases that occurred in most of them."""
    lengths = {phase: statistics.median(one.phases_ms[phase] for one in scene.anatomies) for phase in PHASES}
    return " · ".join(f"{NAMES[phase]} {ms:.0f}" for phase, ms in lengths.items() if ms >= 0.5)


def spark(values: Sequence[float]) -> str:
    """A row of bars, the highest for the largest value."""
    top = max(values, default=0.0) or 1.0
    return "".join(BLOCKS[max(1, round(value / top * 8))] for value in values)


def _nodes(strike: Strike) -> str:
    return ", ".join(map(str, strike.blow.fault.nodes))


def _shortened(checks: Sequence[Check]) -> list[Check]:
    found = []
    for check in checks:
        lines = check.text.splitlines()
        rest = [f"... and {len(lines) - LINES_SHOWN} more lines"] if len(lines) > LINES_SHOWN else []
        found.append(Check(check.name, check.verdict, "\n".join([*lines[:LINES_SHOWN], *rest])))
    return found
