"""The report as files: from histories and events to phases, text, plots and a page that needs nothing else."""

import json
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from paxos_twisted.admin.consistency_check import LEADERLESS
from paxos_twisted.checker.failover.breakdown import NAMES, PHASES
from paxos_twisted.checker.failover.loaders import calls_of_history
from paxos_twisted.checker.failover.model import Event, Fault
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab import faults as lab_faults
from paxos_twisted_lab.faults import Blow
from paxos_twisted_lab.report import files, plots
from paxos_twisted_lab.report.analysis import Record, cover, depict, dissect, lanes_of
from paxos_twisted_lab.report.model import DOWN, Answer, Run, Scenario, Span, Strike

MS = 1_000_000
TITLE = "The leader's process is killed <at once>"


def history() -> list[str]:
    """An answer each 10 ms, 2 ms after its request; the leader dies at 503 and is replaced at 560."""
    lines: list[dict[str, Any]] = []
    at = 0
    for seq in range(1, 101):
        who = {"process": 0, "client": 7, "seq": seq}
        lines.append({"type": "invoke", "time": at * MS, **who})
        answer: dict[str, Any] = {"type": "ok", "time": (at + 2) * MS, **who}
        if at == 500 + 10:
            steps = [[512 * MS, "left", "10.0.0.3:7101", "closed"], [512 * MS, "dial", "10.0.0.2:7101", ""]]
            steps += [[514 * MS, "welcome", "10.0.0.2:7101", ""]]
            answer |= {"time": 565 * MS, "sent": 514 * MS, "steps": steps}
            at = 565
        lines.append(answer)
        at += 10
    return [json.dumps(line) for line in lines]


EVENTS = (
    Event(-9000 * MS, 1, "leader", 3, 1003),
    Event(-9000 * MS, 2, "leader", 3, 1003, "round"),
    Event(515 * MS, 2, "link_lost", 3),
    Event(516 * MS, 2, "link_refused", 3),
    Event(516 * MS, 2, "leader", -1, cause="suspect"),
    Event(520 * MS, 2, "campaign"),
    Event(523 * MS, 2, "phase1", rnd=2002),
    Event(540 * MS, 2, "promised", rnd=2002),
    Event(540 * MS, 2, "leader", 2, 2002, "round"),
    Event(541 * MS, 1, "leader", 2, 2002),
    Event(560 * MS, 2, "filled", rnd=2002),
)


def write_run(folder: Path, title: str, engine: str, events: tuple[Event, ...] = EVENTS) -> None:
    """A node dies under load, and the report of it."""
    is_leaderless = engine in LEADERLESS
    nodes = [1, 2, 3]
    blow = Blow(lab_faults.Fault("kill", (NodeId(3),)), 505 * MS, 525 * MS, 900 * MS)
    record = Record(
        nodes,
        {f"10.0.0.{node}:7101": node for node in nodes},
        calls_of_history(history()),
        events,
        [blow],
        is_leaderless=is_leaderless,
        uncertainty_ns=MS // 2,
    )
    scene = Scenario("killed", title, strikes=[Strike("kill", "", blow, (3, 1003), gap_ms=55.0)], gap_ms=55.0)
    scene.raw = {"all files": "report.md"}
    depict(record, scene)
    files.write(
        Run("run", title, [scene], {"engine": engine, "node1": "Debian 12"}, "cluster: lab\n# <settings>\n"), folder
    )


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("reports") / "run"
    write_run(folder, TITLE, "multipaxos")
    return folder


@pytest.fixture(scope="module")
def told(run: Path) -> dict[str, Any]:
    (scenario,) = json.loads((run / "report.json").read_text())["scenarios"]
    assert isinstance(scenario, dict)
    return scenario


def test_the_wait_is_split_by_the_events_of_nodes(told: dict[str, Any]) -> None:
    (anatomy,) = told["anatomies"]
    assert anatomy["gap_ms"] == 55.0
    assert anatomy["phases_ms"] == {
        "detect": 6.0, "elect": 7.0, "phase1": 17.0, "fill": 20.0, "client_timeout": 0.0, "reconnect": 0.0,
        "first_commit": 5.0,
    }  # fmt: skip
    assert anatomy["uncertainty_ms"] == 0.5
    assert abs(sum(anatomy["phases_ms"].values()) - anatomy["gap_ms"]) <= max(5.0, 0.02 * anatomy["gap_ms"])


def test_lanes_say_whom_each_node_followed(told: dict[str, Any]) -> None:
    lanes = {node: [span["leader"] for span in spans] for node, spans in told["leader_timeline"].items()}
    assert lanes == {"1": [3, 2], "2": [3, -1, 2], "3": [DOWN]}


def test_the_text_has_phases_and_facts(run: Path) -> None:
    text = (run / "report.md").read_text()
    assert "| 55.0 ms | 6.0 | 7.0 | 17.0 | 20.0 | 0.0 | 0.0 | 5.0 | 0.0 | 7% |" in text
    assert "| node1 | Debian 12 |" in text
    assert "cluster: lab" in text


class _Page(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.open: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))
        if tag not in ("meta", "br"):
            self.open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open.pop() == tag

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))


def test_the_page_needs_nothing_else(run: Path) -> None:
    """No script, no picture, no font, no style from anywhere: it opens from disk. Its tags are well nested."""
    page = _Page()
    page.feed((run / "index.html").read_text("utf-8"))
    assert page.open == []
    names = {tag for tag, _ in page.tags}
    assert names.isdisjoint({"script", "link", "img", "iframe", "object"})
    links = [attrs.get("href") or "" for tag, attrs in page.tags if tag == "a"]
    assert links
    assert all(link.startswith("#") or (run / link).exists() for link in links)
    assert "url(http" not in (run / "index.html").read_text("utf-8")


def test_what_comes_from_outside_is_escaped(run: Path) -> None:
    page = (run / "index.html").read_text("utf-8")
    assert "&lt;at once&gt;" in page and "<at once>" not in page
    assert "&lt;settings&gt;" in page


def test_pictures_are_well_formed_and_name_the_phases(run: Path) -> None:
    pictures = re.findall(r"<svg.*?</svg>", (run / "index.html").read_text("utf-8"), re.DOTALL)
    assert len(pictures) == 3
    for picture in pictures:
        ElementTree.fromstring(picture)
    assert NAMES["fill"] in pictures[0]
    assert "waits 55.0 ms" in pictures[0]
    for phase in PHASES:
        assert NAMES[phase] in (run / "index.html").read_text("utf-8")


def test_a_report_without_matplotlib_says_so(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.report.html_report._plots", lambda: None)
    write_run(tmp_path, TITLE, "multipaxos")
    text = (tmp_path / "index.html").read_text("utf-8")
    assert "<svg" not in text
    assert "pip install '.[report]'" in text


def test_where_nobody_leads_no_leader_is_spoken_of(tmp_path: Path) -> None:
    links = tuple(event for event in EVENTS if event.event.startswith("link"))
    write_run(tmp_path, "The serving replica's process is killed", "epaxos", links)
    (scenario,) = json.loads((tmp_path / "report.json").read_text())["scenarios"]
    assert {part["phase"] for part in scenario["anatomies"][0]["parts"]} == {"reconnect", "first_commit"}
    lanes = {node: [span["leader"] for span in spans] for node, spans in scenario["leader_timeline"].items()}
    assert lanes == {"1": [1], "2": [2], "3": [3, DOWN, 3]}
    for name in ("report.md", "index.html"):
        assert "leader" not in (tmp_path / name).read_text("utf-8")


def test_thinning_keeps_the_slowest_answers() -> None:
    answers = [Answer(at / 1000, 500.0 if at == 4711 else 1.0 + at % 7 / 10, "1") for at in range(20_000)]
    kept = plots.thinned(answers, 400)
    assert len(kept) <= 410
    assert max(answer.rtt_ms for answer in kept) == 500.0


def test_a_lane_is_covered_while_its_node_is_dead() -> None:
    lane = [Span(0.0, 4.0, 1), Span(4.0, 9.0, 2)]
    assert cover(lane, 3.0, 5.0, DOWN) == [Span(0.0, 3.0, 1), Span(3.0, 5.0, DOWN), Span(5.0, 9.0, 2)]
    assert cover(lane, 8.0, float("inf"), DOWN)[-1] == Span(8.0, 9.0, DOWN)


def test_a_lane_begins_where_something_is_known() -> None:
    events = [Event(2_000_000_000, 1, "leader", 3), Event(4_000_000_000, 1, "started")]
    assert lanes_of(events, [1], 0.0, 6.0, 0) == {"1": [Span(2.0, 4.0, 3), Span(4.0, 6.0, -1)]}


def test_a_slow_request_later_on_is_not_taken_for_the_failover() -> None:
    def call(seq: int, start: int, stop: int) -> list[str]:
        who = {"process": 0, "client": 7, "seq": seq}
        lines = [{"type": "invoke", "time": start * MS, **who}, {"type": "ok", "time": stop * MS, **who}]
        return [json.dumps(line) for line in lines]

    calls = calls_of_history([*call(1, 0, 40), *call(2, 40, 42), *call(3, 900, 990)])
    events = [
        Event(10 * MS, 2, "leader", -1, cause="suspect"),
        Event(12 * MS, 2, "phase1"),
        Event(30 * MS, 2, "leader", 2),
    ]
    found = Scenario("leader-killed", "")
    dissect(found, [Fault(1 * MS, 2 * MS, frozenset({3}))], calls, events, 0, {})
    assert [anatomy.gap_ms for anatomy in found.anatomies] == [40.0]
