"""Watching a cluster: the stories of several nodes as one, filters, and how it looks."""

import io
from collections.abc import Sequence

import click
import pytest
from rich.console import Console

from paxos_twisted.admin.admin_client import NodeApi, NodeUnreachable
from paxos_twisted.admin.cluster_events import Clock
from paxos_twisted.cli import watch as module
from paxos_twisted.cli.watch import Screen, Stories, Wanted, wanted
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.trace_types import DECIDED, Line, Story

MS = 1_000_000


class Node(NodeApi):
    """A node whose clock is wrong, and that tells one story after the other."""

    def __init__(self, number: int, ahead_ms: int, stories: Sequence[Story]) -> None:
        super().__init__(NodeId(number), None, None)
        self.ahead_ms = ahead_ms
        self.stories = iter(stories)

    def story(self, before: Story) -> Story:
        told = next(self.stories, None)
        if told is None:
            raise NodeUnreachable("nobody listens there")
        return told


def story(node: int, now_ms: int, *times_ms: int) -> Story:
    return Story("w", 1, now_ms * MS, tuple(Line(ms * MS, node, "leader", "") for ms in times_ms))


def test_a_line_waits_until_all_nodes_have_told_what_was_before_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "compare_clocks", lambda api, ahead: Clock(api.ahead_ms * MS, MS))
    nodes = [
        Node(1, 500, [story(1, 510, 505, 509), story(1, 530, 525)]),
        Node(2, 0, [story(2, 7, 6), story(2, 29, 26)]),  # its clock cannot be told from ours
    ]
    stories = Stories({node.node: node for node in nodes})
    assert [(line.node, line.time_ns // MS) for line in stories.look()] == [(1, 5), (2, 6)]
    assert [(line.node, line.time_ns // MS) for line in stories.look()] == [(1, 9), (1, 25), (2, 26)]
    assert stories.look() == [], "they are dead now"


def test_lines_that_were_too_many_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "compare_clocks", lambda api, ahead: Clock(0, 0))
    many = Story("w", 3000, 9 * MS, story(1, 9, 8).lines)
    stories = Stories({NodeId(1): Node(1, 0, [story(1, 5, 4), many])})
    stories.look()
    assert [line.text for line in stories.look()] == ["has said 2,998 more things, too fast to be shown", ""]


def test_nobody_to_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "compare_clocks", lambda api, ahead: Clock(0, 0))
    with pytest.raises(NodeUnreachable):
        Stories({NodeId(1): Node(1, 0, [])}).look()


LINES = (
    Line(
        0, 3, "Accept", 'Vote for "deposit 17 100" in slot 5, round 1003.', (1, 2), slot=5, count=1, clients=("5d3e",)
    ),
    Line(1, 1, "Learn", "I have voted in slot 5, round 1003.", (3,), slot=5, count=1),
    Line(2, 3, DECIDED, 'slot 5: "deposit 17 100"', slot=5, count=1, clients=("5d3e",)),
    Line(3, 1, DECIDED, 'slot 5: "deposit 17 100"', slot=5, count=1, clients=("5d3e",)),
    Line(4, 2, "Prepare", "Promise me round 2002. What have you voted for from slot 6 on?", (1,), slot=6, count=1),
    Line(5, 2, "leader", "leads, in round 2002"),
)


@pytest.mark.parametrize(
    ("given", "kinds"),
    [
        pytest.param(Wanted(), "Accept Learn decided Prepare leader", id="a decision is shown once"),
        pytest.param(wanted("prepare, Learn", "", "", ""), "Learn Prepare", id="by kind"),
        pytest.param(wanted("", "2", "", ""), "Accept Prepare leader", id="by node, also what it is told"),
        pytest.param(wanted("", "", "5", ""), "Accept Learn decided", id="by slot"),
        pytest.param(wanted("", "", "", "5D"), "Accept Learn decided", id="by client, with the votes for its commands"),
    ],
)
def test_filters(given: Wanted, kinds: str) -> None:
    assert " ".join(line.kind for line in Screen((1, 2, 3), given).chosen(LINES)) == kinds


def test_what_does_not_exist_is_refused() -> None:
    with pytest.raises(click.UsageError, match=r"nothing is called 'prepair'; there are .*Prepare"):
        wanted("Prepair", "", "", "")
    with pytest.raises(click.UsageError, match="there is no node 9"):
        Screen((1, 2, 3), wanted("", "2,9", "", ""))
    with pytest.raises(click.UsageError, match="'last' is no slot"):
        wanted("", "", "last", "")


def test_it_fits_80_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "UTC")
    out = io.StringIO()
    Screen((1, 2, 3), console=Console(file=out, width=80, markup=False, highlight=False)).show(LINES)
    assert (
        out.getvalue()
        == """\
00:00.000  3 → all  Accept: Vote for "deposit 17 100" in slot 5, round 1003.
00:00.000  1 → 3    Learn: I have voted in slot 5, round 1003.
00:00.000  3        ✓ decided slot 5: "deposit 17 100"  client 5d3e
00:00.000  2 → 1    Prepare: Promise me round 2002. What have you voted for from
                    slot 6 on?
00:00.000  2        leads, in round 2002
"""
    )
