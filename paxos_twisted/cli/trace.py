"""The way of one command: from the moment when its client asks, over the messages about its slot, to the answer."""

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import click
import msgspec
from rich.console import Console
from rich.table import Table

from paxos_twisted.admin.admin_client import NodeApi, NodeError, ask_all
from paxos_twisted.admin.cluster_events import compare_clocks
from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.types import NO_SLOT, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.message_metadata import told_by_numbers
from paxos_twisted.observability.recording import Film
from paxos_twisted.observability.recording_segment import Reel, Reels


class Step(msgspec.Struct, frozen=True, order=True):
    """Something on the way."""

    time_us: int
    """Since 1970, by our clock."""
    who: str
    """The node, and to whom it speaks."""
    text: str


class Way(msgspec.Struct, frozen=True):
    """A command that was answered."""

    client: str
    seq: int
    slot: int
    took_us: int
    steps: list[Step]


def tell(
    apis: Mapping[NodeId, NodeApi], what: Callable[[NodeApi], Reels] = NodeApi.minute
) -> dict[NodeId, tuple[int, Reels]]:
    """What all nodes that answer have noted, and how many microseconds the clock of each is ahead of ours.

    Raises:
        NodeError: none answers.
    """
    ahead_ns = date_ns(0)

    def ask(api: NodeApi) -> tuple[int, Reels]:
        clock = compare_clocks(api, ahead_ns)
        is_ours = abs(clock.offset_ns) <= clock.uncertainty_ns
        return 0 if is_ours else clock.offset_ns // 1000, what(api)

    answers = ask_all(apis.values(), ask)
    told = {node: answer for node, answer in answers.items() if not isinstance(answer, NodeError)}
    if not told:
        raise NodeError("; ".join(f"node {node}: {error}" for node, error in answers.items()))
    return told


Told = Mapping[NodeId, tuple[int, Reels]]
"""What `tell` returns."""


def film(config: Config, told: Told, before: Told | None = None) -> str:
    """The page that plays what the nodes remember. `before`: what those have told that have died since."""
    shared = config.shared
    gone = {node: reels for node, reels in (before or {}).items() if node not in told}
    empty = Film(shared.cluster, shared.engine, shared.application, config.members, 0)
    return empty.recorded_page({**gone, **told}, gone)


def trace(apis: Mapping[NodeId, NodeApi], wanted: str, *, is_slowest: bool) -> Way:
    """The way of the command `wanted`, as client/seq; of the last one when that is empty, or the slowest.

    Raises:
        NodeError: no node answers, or none remembers such a command.
    """
    reels = [(reel.start - ahead, reel) for ahead, told in tell(apis, NodeApi.reels).values() for reel in told.reels]
    asked: dict[tuple[str, int], list[tuple[int, int]]] = {}
    answered: dict[tuple[str, int], tuple[int, int, int]] = {}
    for start, reel in reels:
        for at, client, seq, slot in reel.calls:
            if slot is None:
                asked.setdefault((client, seq), []).append((start + at, reel.node))
            else:
                answered[client, seq] = start + at, reel.node, slot
    took = {call: end - min(asked[call])[0] for call, (end, _, _) in answered.items() if call in asked}
    if wanted:
        chosen = [call for call in took if wanted == f"{call[0]}/{call[1]}"]
    else:  # one of whose messages no node has forgotten any
        first = {reel.node: start + int(str(reel.messages[0][0])) for start, reel in reversed(reels) if reel.messages}
        begin = max(first.values(), default=0)
        chosen = [call for call in took if min(asked[call])[0] >= begin]
    if not chosen:
        what = f"no command {wanted}" if wanted else "no command of a client"
        raise NodeError(f"the nodes remember {what}; they forget soon, and with many clients note only some")
    call = max(chosen, key=lambda one: took[one] if is_slowest else answered[one][0])
    end, node, slot = answered[call]
    steps = [Step(at, str(one), f"client {call[0]} asks") for at, one in asked[call]]
    steps += [Step(end, str(node), "answers")]
    if slot != NO_SLOT:
        begin = min(steps).time_us
        steps += (step for start, reel in reels for step in _about(slot, start, reel) if begin <= step.time_us <= end)
    return Way(*call, slot, took[call], sorted(steps))


def _about(slot: int, start: int, reel: Reel) -> Iterator[Step]:
    """The messages that a node has sent or received about a slot."""
    for at, others, which, *values in reel.messages:
        kind = reel.kinds[int(str(which))]
        numbers: dict[str, Any] = dict(zip(kind.numbers, values, strict=True))
        if "count" in numbers and numbers["slot"] <= slot < numbers["slot"] + numbers["count"]:
            if isinstance(others, tuple):
                receivers = " ".join(map(str, others))
                text = f"{kind.name}: {told_by_numbers(kind, numbers)}"
                yield Step(start + int(str(at)), f"{reel.node} → {receivers}", text)
            else:
                yield Step(start + int(str(at)), str(reel.node), f"gets the {kind.name} of node {others}")


def show(way: Way) -> None:
    """Print it, with the time since the client has asked."""
    begin = way.steps[0].time_us
    where = f"slot {way.slot}" if way.slot != NO_SLOT else "it took no slot"
    click.echo(f"client {way.client}, call {way.seq}: {way.took_us / 1000:.1f} ms, {where}")
    table = Table(box=None, show_header=False, padding=(0, 2, 0, 0))
    table.add_column(justify="right", style="dim")
    for step in way.steps:
        table.add_row(f"{(step.time_us - begin) / 1000:.1f} ms", step.who, step.text)
    Console(markup=False, highlight=False).print(table)
