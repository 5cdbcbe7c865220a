"""Watching: the stories of all nodes as one, in the order of time, a colour for each node."""

import re
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeVar

import click
import msgspec
from rich.console import Console
from rich.text import Text

from paxos_twisted.admin.admin_client import NodeApi, NodeError, ask_all
from paxos_twisted.admin.cluster_events import compare_clocks
from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.trace_types import DECIDED, FAULT, Line, Story

Function = TypeVar("Function", bound=Callable[..., Any])

LOOK_S: Final = 0.2
"""Between two questions to each node."""

LOST: Final = "lost"
"""A node keeps as many lines as anybody can read."""

SILENT_S: Final = 1.0
"""After which a node that did not answer is asked again."""

WHO_WIDTH: Final = len("3 → all")
TEXT_WIDTH_MIN: Final = 30

SLOTS_KEPT: Final = 10_000
"""Slots that are known to be of the client who is watched. The oldest are forgotten."""

COLOURS: Final = ("cyan", "yellow", "magenta", "green", "blue", "red", "bright_cyan", "bright_yellow", "bright_magenta")


class Stories:
    """Asks all nodes again and again, and puts what they tell in order, by our clock."""

    def __init__(self, apis: Mapping[NodeId, NodeApi]) -> None:
        self._apis = apis
        self._told: dict[NodeId, Story] = {}
        """The last answer of each node that answers."""
        self._ahead_ns: dict[NodeId, int] = {}
        """What its clock shows more than ours."""
        self._silent: dict[NodeId, float] = {}
        """Nodes that do not answer, and when to ask them again."""
        self._waiting: list[Line] = []
        self._has_begun = False

    def look(self) -> list[Line]:
        """What is new. A line waits until all nodes have told what was before it.

        Raises:
            NodeError: no node answers, and none ever did.
        """
        now = time.monotonic()
        asked = [api for node, api in self._apis.items() if self._silent.get(node, 0) <= now]
        for node, story in ask_all(asked, self._ask).items():
            if isinstance(story, NodeError):
                self._silent[node] = time.monotonic() + SILENT_S
                self._told.pop(node, None)
                error = story
            else:
                before = self._told.get(node, story)
                self._silent.pop(node, None)
                self._told[node] = story
                self._has_begun = True
                ahead_ns = self._ahead_ns[node]
                lost = story.told - before.told - len(story.lines) if story.watch == before.watch else 0
                if lost > 0:
                    first_ns = story.lines[0].time_ns - ahead_ns
                    self._waiting.append(
                        Line(first_ns, node, LOST, f"has said {lost:,} more things, too fast to be shown")
                    )
                self._waiting += [msgspec.structs.replace(one, time_ns=one.time_ns - ahead_ns) for one in story.lines]
        if not self._has_begun:
            raise error
        until_ns = min((story.now_ns - self._ahead_ns[node] for node, story in self._told.items()), default=0)
        self._waiting.sort(key=lambda line: line.time_ns)
        ready = [line for line in self._waiting if line.time_ns <= until_ns]
        del self._waiting[: len(ready)]
        return ready

    def _ask(self, api: NodeApi) -> Story:
        node = api.node
        if node not in self._told:  # it may be another machine now
            clock = compare_clocks(api, date_ns(0))
            is_ours = abs(clock.offset_ns) <= clock.uncertainty_ns
            self._ahead_ns[node] = 0 if is_ours else clock.offset_ns
        return api.story(self._told.get(node, Story()))


class Wanted(NamedTuple):
    """Which lines somebody wants to see. Empty: all."""

    kinds: Collection[str] = ()
    """In lower case."""
    nodes: frozenset[int] = frozenset()
    slot: str = ""
    """A number, or replica.number with EPaxos."""
    client: str = ""
    """How its id begins."""


ALL: Final = Wanted()


def wanted_options(function: Function) -> Function:
    """Add the options that `wanted` reads to a command."""
    for option in (
        click.option("--client", default="", help="Only commands of this client: the first digits of its id."),
        click.option("--slot", default="", help="Only this slot. With EPaxos: an instance, such as 0.4."),
        click.option("--node", default="", metavar="ID,…", help="Only messages and events of these nodes."),
        click.option(
            "--only", default="", metavar="KIND,…", help="Only these messages and events: Prepare,Promise,leader."
        ),
    ):
        function = option(function)
    return function


def wanted(only: str, node: str, slot: str, client: str) -> Wanted:
    """What somebody has asked for.

    Raises:
        click.UsageError: nothing is called that.
    """
    kinds = frozenset(only.lower().replace(",", " ").split())
    if kinds:
        from paxos_twisted.observability.trace_templates import EVENTS, SAID_ANYWAY, SENTENCES  # noqa: PLC0415 - loads all engines

        known = {DECIDED, FAULT, "leader", *EVENTS, *(kind.__name__ for kind in SENTENCES)} - SAID_ANYWAY
        if unknown := kinds - {kind.lower() for kind in known}:
            raise click.UsageError(f"--only: nothing is called {min(unknown)!r}; there are {', '.join(sorted(known))}")
    try:
        nodes = frozenset(map(int, node.replace(",", " ").split()))
    except ValueError as error:
        raise click.UsageError(f"--node: {node!r} is no list of ids") from error
    if slot and not re.fullmatch(r"\d+(\.\d+)?", slot):
        raise click.UsageError(f"--slot: {slot!r} is no slot; these are numbers")
    return Wanted(kinds, nodes, slot, client.lower())


class Screen:
    """Prints lines: each decision once, with colours where there are any, as wide as the terminal. Or as JSON."""

    def __init__(
        self,
        members: Collection[int] = (),
        wanted: Wanted = ALL,
        *,
        is_json: bool = False,
        console: Console | None = None,
    ) -> None:
        if members and (unknown := wanted.nodes.difference(members)):
            raise click.UsageError(f"--node: there is no node {min(unknown)}")
        self._console = console or Console(markup=False, highlight=False)
        self._is_json = is_json
        self._members = set(members)
        self._wanted = wanted
        self._decided = -1
        self._slots: dict[tuple[int, int], None] = {}
        """(replica, slot) of the commands of the client who is watched."""

    def show(self, lines: Iterable[Line]) -> None:
        """Print those that are wanted."""
        for line in self.chosen(lines):
            if self._is_json:
                self._console.file.write(msgspec.json.encode(line).decode() + "\n")
            else:
                self._draw(line)
        self._console.file.flush()

    def chosen(self, lines: Iterable[Line]) -> Iterator[Line]:
        """Those that are wanted."""
        for line in lines:
            if line.kind == DECIDED:  # every node tells it; the first one counts
                last = line.slot + line.count - 1
                if last <= self._decided:
                    continue
                self._decided = last
            if self._is_wanted(line):
                yield line

    def _is_wanted(self, line: Line) -> bool:
        kinds, nodes, slot, client = self._wanted
        if client:
            run = [(line.replica, number) for number in range(line.slot, line.slot + line.count)]
            if any(one.startswith(client) for one in line.clients):
                self._slots.update(dict.fromkeys(run))
                for place in list(self._slots)[: max(len(self._slots) - SLOTS_KEPT, 0)]:
                    del self._slots[place]
            elif line.is_open or self._slots.keys().isdisjoint(run):
                return False
        return (
            (not kinds or line.kind.lower() in kinds)
            and (not nodes or not nodes.isdisjoint({line.node, *line.to}))
            and (not slot or line.is_about(slot))
        )

    def _draw(self, line: Line) -> None:
        style = COLOURS[(line.node - 1) % len(COLOURS)]
        seconds, rest_ns = divmod(line.time_ns, 1_000_000_000)
        moment = f"{seconds // 60 % 60:02}:{seconds % 60:02}.{rest_ns // 1_000_000:03}"
        whom = "all" if len(line.to) > 1 and {line.node, *line.to} == self._members else " ".join(map(str, line.to))
        who = f"{line.node} → {whom}" if line.to else str(line.node)
        if line.to:
            text = Text.assemble((line.kind, style), f": {line.text}")
        elif line.kind == DECIDED:
            text = Text(f"✓ decided {line.text}", "bold")
        else:
            text = Text(line.text, f"bold {style}")
        if line.clients and line.kind in (DECIDED, "PreAccept"):
            text.append(f"  client {' '.join(line.clients[:3])}", "not bold dim")
        head = Text.assemble((moment, "dim"), "  ", (who.ljust(WHO_WIDTH), f"bold {style}"), "  ")
        for piece in text.wrap(self._console, max(self._console.width - len(head), TEXT_WIDTH_MIN)):
            piece.rstrip()
            self._console.print(head + piece, soft_wrap=True)
            head = Text(" " * len(head))


def watch(apis: Mapping[NodeId, NodeApi], screen: Screen) -> None:
    """Show what happens, until ctrl-C.

    Raises:
        NodeError: no node can be watched.
    """
    stories = Stories(apis)
    screen.show(stories.look())
    click.echo("Watching. Heartbeats and reads are left out. Ctrl-C ends this.", err=True)
    while True:
        screen.show(stories.look())
        time.sleep(LOOK_S)
