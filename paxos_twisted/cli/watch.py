"""Merge, filter and print the live message traces of all nodes."""

import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import click
import msgspec
lazy from rich.console import Console
lazy from rich.text import Text

from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.time_format import format_time_of_day
from paxos_twisted.common.types import NodeId
lazy from paxos_twisted.admin.admin_client import AdminClient, NodeError, describe_errors, query_all
lazy from paxos_twisted.admin.cluster_events import measure_clock_offset
lazy from paxos_twisted.admin.consistency_check import LEADERLESS_ENGINES
lazy from paxos_twisted.cli.command_line import ReachabilityNotices
lazy from paxos_twisted.common.console import make_console
lazy from paxos_twisted.config.config import Config
lazy from paxos_twisted.observability.traces.trace_templates import EVENT_TEMPLATES, MESSAGE_TEMPLATES, REDUNDANT_EVENTS
lazy from paxos_twisted.observability.traces.trace_types import DECIDED, FAULT, TraceBatch, TraceLine

POLL_INTERVAL_S: Final = 0.2

LOST: Final = "lost"
"""The kind of line that reports an overflow of a node's trace buffer."""

RETRY_DELAY_S: Final = 1.0
"""Delay before polling an unreachable node again."""

ROUTE_WIDTH: Final = len("3 → all")
TEXT_WIDTH_MIN: Final = 30

TRACKED_SLOTS_MAX: Final = 10_000
"""Maximum number of slots tracked for the client filter. The oldest are evicted first."""

NODE_COLORS: Final = (
    "cyan",
    "yellow",
    "magenta",
    "green",
    "blue",
    "red",
    "bright_cyan",
    "bright_yellow",
    "bright_magenta",
)


class TraceMerger:
    """Poller that merges the traces of all nodes in chronological order on the local clock.

    Args:
        apis: The nodes.
        on_polled: Receives each polled node with its error, or with None if it has responded.
    """

    def __init__(
        self,
        apis: Mapping[NodeId, AdminClient],
        on_polled: Callable[[NodeId, NodeError | None], object] = lambda node, error: None,
    ) -> None:
        self._apis = apis
        self._on_polled = on_polled
        self._last_batches: dict[NodeId, TraceBatch] = {}
        """The last response from each reachable node."""
        self._clock_offsets_ns: dict[NodeId, int] = {}
        """Each node's time minus local time."""
        self._retry_at: dict[NodeId, float] = {}
        """The monotonic time at which to retry each unreachable node."""
        self._pending: list[TraceLine] = []
        self._has_connected = False

    def poll(self) -> list[TraceLine]:
        """Return new lines, holding each back until all reachable nodes have reported up to its timestamp.

        Raises:
            NodeError: No node has ever responded.
        """
        now = time.monotonic()
        due = [api for node, api in self._apis.items() if self._retry_at.get(node, 0) <= now]
        results = query_all(due, self._fetch_batch)
        if not self._has_connected and all(isinstance(batch, NodeError) for batch in results.values()):
            raise NodeError(describe_errors(results))
        self._has_connected = True
        for node, batch in results.items():
            self._on_polled(node, batch if isinstance(batch, NodeError) else None)
            if isinstance(batch, NodeError):
                self._retry_at[node] = time.monotonic() + RETRY_DELAY_S
                self._last_batches.pop(node, None)
            else:
                previous = self._last_batches.get(node, batch)
                self._retry_at.pop(node, None)
                self._last_batches[node] = batch
                offset_ns = self._clock_offsets_ns[node]
                dropped = (
                    batch.total_lines - previous.total_lines - len(batch.lines)
                    if batch.stream_id == previous.stream_id
                    else 0
                )
                if dropped > 0:
                    first_ns = batch.lines[0].time_ns - offset_ns
                    self._pending.append(
                        TraceLine(first_ns, node, LOST, f"dropped {dropped:,} trace lines (buffer overflow)")
                    )
                self._pending += [
                    msgspec.structs.replace(line, time_ns=line.time_ns - offset_ns) for line in batch.lines
                ]
        watermark_ns = min(
            (batch.now_ns - self._clock_offsets_ns[node] for node, batch in self._last_batches.items()), default=0
        )
        self._pending.sort(key=lambda line: line.time_ns)
        ready = [line for line in self._pending if line.time_ns <= watermark_ns]
        del self._pending[: len(ready)]
        return ready

    def _fetch_batch(self, api: AdminClient) -> TraceBatch:
        node = api.node
        if node not in self._last_batches:  # Measure again after an outage, because the node may have changed hosts.
            clock = measure_clock_offset(api, to_wall_time_ns(0))
            is_synchronized = abs(clock.offset_ns) <= clock.uncertainty_ns
            self._clock_offsets_ns[node] = 0 if is_synchronized else clock.offset_ns
        return api.poll_trace(self._last_batches.get(node, TraceBatch()))


class TraceFilter(NamedTuple):
    """Criteria for the trace lines to display. An empty field matches every line."""

    kinds: Collection[str] = ()
    """Lowercase message and event names."""
    nodes: frozenset[int] = frozenset()
    slot: str = ""
    """A slot number, or "replica.number" for an EPaxos instance."""
    client: str = ""
    """A client ID prefix."""


NO_FILTER: Final = TraceFilter()


def filter_options[Function: Callable[..., Any]](function: Function) -> Function:
    """Add the options that `parse_filter` consumes to a command."""
    for option in (
        click.option("--client", default="", help="Filter by client ID prefix."),
        click.option("--slot", default="", help="Filter by slot, or by EPaxos instance, such as 0.4."),
        click.option("--node", default="", metavar="ID,…", help="Filter by sending or receiving node."),
        click.option(
            "--only",
            default="",
            metavar="KIND,…",
            help="Filter by message or event type, such as Prepare,Promise,leader.",
        ),
    ):
        function = option(function)
    return function


def parse_filter(only: str, node: str, slot: str, client: str) -> TraceFilter:
    """Build a trace filter from command-line option values.

    Raises:
        click.UsageError: A value is invalid.
    """
    kinds = frozenset(only.lower().replace(",", " ").split())
    if kinds:
        valid_kinds = {
            DECIDED,
            FAULT,
            "leader",
            *EVENT_TEMPLATES,
            *(kind.__name__ for kind in MESSAGE_TEMPLATES),
        } - REDUNDANT_EVENTS
        if unknown := kinds - {kind.lower() for kind in valid_kinds}:
            raise click.UsageError(
                f"--only: unknown type {min(unknown)!r}; expected one of {', '.join(sorted(valid_kinds))}"
            )
    try:
        nodes = frozenset(map(int, node.replace(",", " ").split()))
    except ValueError as error:
        raise click.UsageError(f"--node: expected a list of node IDs, got {node!r}") from error
    if slot and not re.fullmatch(r"\d+(\.\d+)?", slot):
        raise click.UsageError(f"--slot: expected a slot number, got {slot!r}")
    return TraceFilter(kinds, nodes, slot, client.lower())


class TracePrinter:
    """A printer that filters trace lines and writes them as JSON or as text colored by node.

    EPaxos instances are named after replicas, which are numbered from 0 in the order of their node IDs. With
    `names_replicas`, messages about an instance show their route as replicas too, such as "R3 → R4 R0". This requires
    `members` to be the current membership. Times are minutes and seconds of virtual time, unless `is_live` is set.
    """

    def __init__(
        self,
        members: Collection[int] = (),
        trace_filter: TraceFilter = NO_FILTER,
        *,
        is_json: bool = False,
        names_replicas: bool = False,
        is_live: bool = False,
        console: Console | None = None,
    ) -> None:
        if members and (unknown := trace_filter.nodes.difference(members)):
            raise click.UsageError(f"--node: unknown node {min(unknown)}")
        self._console = console or make_console()
        self._is_json = is_json
        self._is_live = is_live
        self._members = set(members)
        self._replicas = {node: f"R{index}" for index, node in enumerate(sorted(members)) if names_replicas}
        self._filter = trace_filter
        self._last_decided = -1
        self._client_slots: dict[tuple[int, int], None] = {}
        """The (replica, slot) pairs that hold commands of the filtered client, in insertion order."""

    def show(self, lines: Iterable[TraceLine]) -> None:
        """Print the lines that match the filter."""
        for line in self.filter_lines(lines):
            if self._is_json:
                self._console.file.write(msgspec.json.encode(line).decode() + "\n")
            else:
                self._print_line(line)
        self._console.file.flush()

    def forget_decisions(self) -> None:
        """Show the next decision whatever its slot, because the cluster may have been replaced by a younger one."""
        self._last_decided = -1

    def filter_lines(self, lines: Iterable[TraceLine]) -> Iterator[TraceLine]:
        """Yield the lines that match the filter, omitting duplicate decisions."""
        for line in lines:
            if line.kind == DECIDED:  # Every node reports each decision; keep only the first report.
                last = line.slot + line.count - 1
                if last <= self._last_decided:
                    continue
                self._last_decided = last
            if self._matches(line):
                yield line

    def _matches(self, line: TraceLine) -> bool:
        kinds, nodes, slot, client = self._filter
        if client:
            run = [(line.replica, number) for number in range(line.slot, line.slot + line.count)]
            if any(client_id.startswith(client) for client_id in line.clients):
                self._client_slots.update(dict.fromkeys(run))
                for key in list(self._client_slots)[: max(len(self._client_slots) - TRACKED_SLOTS_MAX, 0)]:
                    del self._client_slots[key]
            elif line.is_open_ended or self._client_slots.keys().isdisjoint(run):
                return False
        return (
            (not kinds or line.kind.lower() in kinds)
            and (not nodes or not nodes.isdisjoint({line.node, *line.to}))
            and (not slot or line.covers_slot(slot))
        )

    def _format_route(self, line: TraceLine) -> str:
        nodes = (line.node, *line.to)
        names = list(map(str, nodes))
        if line.replica >= 0 and self._replicas.keys() >= set(nodes):
            names = [self._replicas[node] for node in nodes]
        if not line.to:
            return names[0]
        return f"{names[0]} → {'all' if len(line.to) > 1 and set(nodes) == self._members else ' '.join(names[1:])}"

    def _format_time(self, time_ms: int) -> str:
        if self._is_live:
            return format_time_of_day(time_ms, "milliseconds")
        seconds, fraction_ms = divmod(time_ms, 1000)
        return f"{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction_ms:03}"

    def _print_line(self, line: TraceLine) -> None:
        style = NODE_COLORS[(line.node - 1) % len(NODE_COLORS)]
        timestamp = self._format_time(line.time_ns // 1_000_000)
        route = self._format_route(line)
        if line.to:
            text = Text.assemble((line.kind, style), f": {line.text}")
        elif line.kind == DECIDED:
            text = Text(f"✓ decided {line.text}", "bold")
        else:
            text = Text(line.text, f"bold {style}")
        if line.clients and line.kind in (DECIDED, "PreAccept"):
            text.append(f"  client {' '.join(line.clients[:3])}", "not bold dim")
        prefix = Text.assemble((timestamp, "dim"), "  ", (route.ljust(ROUTE_WIDTH), f"bold {style}"), "  ")
        if self._is_live and not self._console.is_terminal:  # `watch | grep KEY` needs each event on one line.
            self._console.print(prefix + text, soft_wrap=True)
            return
        for wrapped_line in text.wrap(self._console, max(self._console.width - len(prefix), TEXT_WIDTH_MIN)):
            wrapped_line.rstrip()
            self._console.print(prefix + wrapped_line, soft_wrap=True)
            prefix = Text(" " * len(prefix))


def make_banner(config: Config) -> str:
    """Return the notice that says what the trace omits, and how it numbers the nodes."""
    omitted = "Heartbeats" if config.shared.reads_use_log else "Heartbeats and reads"
    banner = f"Watching. {omitted} are omitted. Press Ctrl-C to stop."
    if config.shared.engine in LEADERLESS_ENGINES:
        replicas = ", ".join(f"R{index} is node {node}" for index, node in enumerate(sorted(config.members)))
        banner += f"\nInstances are named REPLICA.SLOT: {replicas}."
    return banner


def make_live_merger(apis: Mapping[NodeId, AdminClient], printer: TracePrinter) -> TraceMerger:
    """Return a merger that says why a node is missing from the trace, which would otherwise just look idle."""
    notices = ReachabilityNotices()
    reachable: set[NodeId] = set()

    def on_polled(node: NodeId, error: NodeError | None) -> None:
        notices.update(node, error)
        if error is not None:
            reachable.discard(node)
            return
        if not reachable:
            printer.forget_decisions()
        reachable.add(node)

    return TraceMerger(apis, on_polled)


def stream_traces(apis: Mapping[NodeId, AdminClient], printer: TracePrinter, banner: str) -> None:
    """Print `banner` once tracing has started, and then the merged trace until interrupted.

    Raises:
        NodeError: No node is reachable at the start.
    """
    merger = make_live_merger(apis, printer)
    printer.show(merger.poll())
    click.echo(banner, err=True)
    while True:
        printer.show(merger.poll())
        time.sleep(POLL_INTERVAL_S)
