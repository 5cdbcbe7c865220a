"""Tests for report analysis and for the JSON, Markdown and HTML output."""

import html
import json
import re
from html.parser import HTMLParser
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from paxos_twisted.admin.consistency_check import LEADERLESS_ENGINES
from paxos_twisted.checker.failover.breakdown import PHASE_LABELS, PHASES
from paxos_twisted.checker.failover.loaders import load_timelines
from paxos_twisted.checker.failover.model import Event
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.harness import faults as lab_faults
from paxos_twisted_lab.harness.faults import InjectedFault
from paxos_twisted_lab.report import files, plots
from paxos_twisted_lab.report.analysis import Observations, analyze, build_lanes, overlay_span
from paxos_twisted_lab.report.model import DOWN, FaultImpact, ReplySample, Report, ScenarioResult, Span

pytestmark = pytest.mark.stage("checks")

NS_PER_MS = 1_000_000
TITLE = "The leader's process is killed <at once>"


def make_history() -> list[str]:
    """Return a history with a 2 ms request every 10 ms, and an outage from 510 ms to 565 ms."""
    lines: list[dict[str, Any]] = []
    time_ms = 0
    for seq in range(1, 101):
        request_id = {"process": 0, "client": 7, "seq": seq}
        lines.append({"type": "invoke", "time": time_ms * NS_PER_MS, **request_id})
        reply: dict[str, Any] = {"type": "ok", "time": (time_ms + 2) * NS_PER_MS, **request_id}
        if time_ms == 500 + 10:
            steps = [
                [512 * NS_PER_MS, "left", "10.0.0.3:7101", "closed"],
                [512 * NS_PER_MS, "dial", "10.0.0.2:7101", ""],
            ]
            steps += [[514 * NS_PER_MS, "welcome", "10.0.0.2:7101", ""]]
            reply |= {"time": 565 * NS_PER_MS, "sent": 514 * NS_PER_MS, "steps": steps}
            time_ms = 565
        lines.append(reply)
        time_ms += 10
    return [json.dumps(line) for line in lines]


EVENTS = (
    Event(-9000 * NS_PER_MS, 1, "leader", 3, 1003),
    Event(-9000 * NS_PER_MS, 2, "leader", 3, 1003, "round"),
    Event(515 * NS_PER_MS, 2, "link_lost", 3),
    Event(516 * NS_PER_MS, 2, "link_refused", 3),
    Event(516 * NS_PER_MS, 2, "leader", -1, cause="suspect"),
    Event(520 * NS_PER_MS, 2, "campaign"),
    Event(523 * NS_PER_MS, 2, "phase1", rnd=2002),
    Event(540 * NS_PER_MS, 2, "promised", rnd=2002),
    Event(540 * NS_PER_MS, 2, "leader", 2, 2002, "round"),
    Event(541 * NS_PER_MS, 1, "leader", 2, 2002),
    Event(560 * NS_PER_MS, 2, "filled", rnd=2002),
)


def write_sample_report(directory: Path, title: str, engine: str, events: tuple[Event, ...] = EVENTS) -> None:
    """Write the report for a scenario in which node 3 is killed under load."""
    is_leaderless = engine in LEADERLESS_ENGINES
    nodes = [1, 2, 3]
    injected = InjectedFault(lab_faults.Fault("kill", (NodeId(3),)), 505 * NS_PER_MS, 525 * NS_PER_MS, 900 * NS_PER_MS)
    impact = FaultImpact("kill", "", injected, (3, 1003), gap_ms=55.0, served_ns=600 * NS_PER_MS)
    observations = Observations(
        nodes,
        {f"10.0.0.{node}:7101": node for node in nodes},
        load_timelines(make_history()),
        events,
        [impact],
        is_leaderless=is_leaderless,
        uncertainty_ns=NS_PER_MS // 2,
    )
    scenario = ScenarioResult("killed", title, faults=[impact])
    scenario.artifacts = {"all files": "report.md"}
    analyze(observations, scenario)
    files.write_report(
        Report("run", title, [scenario], {"engine": engine, "node1": "Debian 12"}, "cluster: lab\n# <settings>\n"),
        directory,
    )


@pytest.fixture(scope="module")
def report_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("reports") / "run"
    write_sample_report(directory, TITLE, "multipaxos")
    return directory


@pytest.fixture(scope="module")
def scenario_json(report_dir: Path) -> dict[str, Any]:
    (scenario,) = json.loads((report_dir / "report.json").read_text())["scenarios"]
    assert isinstance(scenario, dict)
    return scenario


def test_outage_is_split_by_node_events(scenario_json: dict[str, Any]) -> None:
    (breakdown,) = scenario_json["breakdowns"]
    assert breakdown["gap_ms"] == 55.0
    assert breakdown["phases_ms"] == {
        "detect": 6.0, "elect": 7.0, "phase1": 17.0, "fill": 20.0, "client_timeout": 0.0, "reconnect": 0.0,
        "first_commit": 5.0, "before": 0.0, "down": 0.0,
    }  # fmt: skip
    assert breakdown["uncertainty_ms"] == 0.5
    assert sum(breakdown["phases_ms"].values()) == breakdown["gap_ms"] == scenario_json["gap_ms"]


def test_lanes_show_each_nodes_leader(scenario_json: dict[str, Any]) -> None:
    lanes = {node: [span["leader"] for span in spans] for node, spans in scenario_json["leader_timeline"].items()}
    assert lanes == {"1": [3, 2], "2": [3, -1, 2], "3": [DOWN]}


def test_markdown_includes_phases_and_environment(report_dir: Path) -> None:
    text = (report_dir / "report.md").read_text()
    assert "| 55.0 ms | 0.0 | 0.0 | 6.0 | 7.0 | 17.0 | 20.0 | 0.0 | 0.0 | 5.0 | 7% |" in text
    assert "| node1 | Debian 12 |" in text
    assert "cluster: lab" in text


class _TagCollector(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.tags: list[tuple[str, dict[str, str | None]]] = []
        self.open_tags: list[str] = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))
        if tag not in ("meta", "br"):
            self.open_tags.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self.open_tags.pop() == tag

    def handle_startendtag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.tags.append((tag, dict(attrs)))


def test_html_is_well_formed_and_self_contained(report_dir: Path) -> None:
    page = _TagCollector()
    page.feed((report_dir / "index.html").read_text("utf-8"))
    assert page.open_tags == []
    names = {tag for tag, _ in page.tags}
    assert names.isdisjoint({"script", "link", "img", "iframe", "object"})
    links = [attrs.get("href") or "" for tag, attrs in page.tags if tag == "a"]
    assert links
    assert all(link.startswith("#") or (report_dir / link).exists() for link in links)
    assert "url(http" not in (report_dir / "index.html").read_text("utf-8")


def test_untrusted_text_is_escaped(report_dir: Path) -> None:
    page = (report_dir / "index.html").read_text("utf-8")
    assert "&lt;at once&gt;" in page and "<at once>" not in page
    assert "&lt;settings&gt;" in page


def test_plots_are_valid_svg_and_label_phases(report_dir: Path) -> None:
    svgs = re.findall(r"<svg.*?</svg>", (report_dir / "index.html").read_text("utf-8"), re.DOTALL)
    assert len(svgs) == 3
    for svg in svgs:
        ElementTree.fromstring(svg)
    assert PHASE_LABELS["fill"] in svgs[0]
    assert "waits 55.0 ms" in svgs[0]
    for phase in PHASES:
        assert PHASE_LABELS[phase] in (report_dir / "index.html").read_text("utf-8")


def test_report_without_matplotlib_shows_install_hint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.report.html_report._import_plots", lambda: None)
    write_sample_report(tmp_path, TITLE, "multipaxos")
    text = (tmp_path / "index.html").read_text("utf-8")
    assert "<svg" not in text
    assert "pip install '.[report]'" in html.unescape(text)


def test_leaderless_report_does_not_mention_leaders(tmp_path: Path) -> None:
    links = tuple(event for event in EVENTS if event.event.startswith("link"))
    write_sample_report(tmp_path, "The serving replica's process is killed", "epaxos", links)
    (scenario,) = json.loads((tmp_path / "report.json").read_text())["scenarios"]
    assert {segment["phase"] for segment in scenario["breakdowns"][0]["segments"]} == {"reconnect", "first_commit"}
    lanes = {node: [span["leader"] for span in spans] for node, spans in scenario["leader_timeline"].items()}
    assert lanes == {"1": [1], "2": [2], "3": [3, DOWN, 3]}
    for name in ("report.md", "index.html"):
        assert "leader" not in (tmp_path / name).read_text("utf-8")


def test_downsampling_keeps_slowest_reply() -> None:
    replies = [
        ReplySample(time_ms / 1000, 500.0 if time_ms == 4711 else 1.0 + time_ms % 7 / 10, "1")
        for time_ms in range(20_000)
    ]
    sampled = plots.downsample(replies, 400)
    assert len(sampled) <= 410
    assert max(reply.rtt_ms for reply in sampled) == 500.0


def test_overlay_replaces_lane_interval() -> None:
    lane = [Span(0.0, 4.0, 1), Span(4.0, 9.0, 2)]
    assert overlay_span(lane, 3.0, 5.0, DOWN) == [Span(0.0, 3.0, 1), Span(3.0, 5.0, DOWN), Span(5.0, 9.0, 2)]
    assert overlay_span(lane, 8.0, float("inf"), DOWN)[-1] == Span(8.0, 9.0, DOWN)


def test_lane_starts_at_first_event() -> None:
    events = [Event(2_000_000_000, 1, "leader", 3), Event(4_000_000_000, 1, "started")]
    assert build_lanes(events, [1], 0.0, 6.0, 0) == {"1": [Span(2.0, 4.0, 3), Span(4.0, 6.0, -1)]}


def test_later_slow_request_is_not_attributed_to_failover() -> None:
    def call(seq: int, start: int, stop: int) -> list[str]:
        request_id = {"process": 0, "client": 7, "seq": seq}
        lines = [
            {"type": "invoke", "time": start * NS_PER_MS, **request_id},
            {"type": "ok", "time": stop * NS_PER_MS, **request_id},
        ]
        return [json.dumps(line) for line in lines]

    timelines = load_timelines([*call(1, 0, 40), *call(2, 40, 42), *call(3, 900, 990)])
    events = [
        Event(10 * NS_PER_MS, 2, "leader", -1, cause="suspect"),
        Event(12 * NS_PER_MS, 2, "phase1"),
        Event(30 * NS_PER_MS, 2, "leader", 2),
    ]
    injected = InjectedFault(lab_faults.Fault("kill", (NodeId(3),)), 1 * NS_PER_MS, 2 * NS_PER_MS)
    impact = FaultImpact("kill", "", injected, (3, 1003), gap_ms=40.0, served_ns=45 * NS_PER_MS)
    scenario = ScenarioResult("leader-killed", "", faults=[impact])
    analyze(Observations([1, 2, 3], {}, timelines, tuple(events), [impact]), scenario)
    assert [breakdown.gap_ms for breakdown in scenario.breakdowns] == [40.0]
