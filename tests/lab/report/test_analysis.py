"""The outage of a failover is the wait that contains the election, and longer waits are listed beside it."""

import json
from collections.abc import Sequence
from pathlib import Path

import pytest
from rich.console import Console

from paxos_twisted.checker.failover.loaders import ClientTimeline
from paxos_twisted.checker.failover.model import NO_LEADER, Event
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.commands.reporters import render_outage_table
from paxos_twisted_lab.experiments.checkers import check_limits
from paxos_twisted_lab.harness.faults import Fault, InjectedFault
from paxos_twisted_lab.machines.__main__ import print_summary
from paxos_twisted_lab.report.analysis import Observations, analyze
from paxos_twisted_lab.report.files import write_report
from paxos_twisted_lab.report.model import FaultImpact, LongerWait, Report, ScenarioResult

MS = 1_000_000
FIRST_ELECTION = Event(-900 * MS, 1, "leader", 1, 1001)

Waits = Sequence[tuple[int, int]]
"""The start and end of each request of a client, in milliseconds."""


def elect(time_ms: int, node: int = 2) -> list[Event]:
    """Return the events of an election that `node` wins at `time_ms`."""
    rnd = 2000 + node
    return [
        Event((time_ms - 8) * MS, node, "leader", NO_LEADER, cause="suspect"),
        Event((time_ms - 5) * MS, node, "phase1", rnd=rnd),
        Event(time_ms * MS, node, "leader", node, rnd),
        Event((time_ms + 1) * MS, node, "filled", rnd=rnd),
    ]


def kill(start_ms: int = 20, served_ms: int = 400, node: int = 1, rnd: int = 1001) -> FaultImpact:
    injected = InjectedFault(Fault("kill", (NodeId(node),)), start_ms * MS, (start_ms + 1) * MS)
    return FaultImpact("kill-leader", "", injected, (node, rnd), served_ns=served_ms * MS)


def run_analysis(
    clients: Sequence[Waits],
    events: Sequence[Event],
    impacts: list[FaultImpact],
    *,
    leader_changes: int = 1,
    uncertainty_ms: int = 0,
) -> ScenarioResult:
    timelines = [ClientTimeline(str(number)) for number, _ in enumerate(clients, 1)]
    for timeline, waits in zip(timelines, clients, strict=True):
        for seq, (start_ms, end_ms) in enumerate(waits):
            timeline.on_invoke((0, seq), start_ms * MS)
            timeline.on_complete((0, seq), end_ms * MS, is_ok=True, sent_ns=0, steps=())
    scenario = ScenarioResult("killed", "The leader is killed", faults=impacts, leader_changes=leader_changes)
    observations = Observations([1, 2, 3], {}, timelines, (FIRST_ELECTION, *events), impacts)
    observations.uncertainty_ns = uncertainty_ms * MS
    analyze(observations, scenario)
    return scenario


@pytest.mark.parametrize(
    ("clients", "uncertainty_ms", "outage_ms", "longer_wait"),
    [
        pytest.param([[(18, 78), (166, 186)]], 0, 60, None, id="the failover is the longest wait"),
        pytest.param([[(18, 78), (166, 311)]], 0, 60, LongerWait("1", 146, 145), id="slow request afterward"),
        pytest.param([[(-100, 25), (25, 78)]], 0, 53, LongerWait("1", -120, 125), id="slow request before"),
        pytest.param([[(18, 78)], [(10, 12), (60, 205)]], 0, 60, LongerWait("2", 40, 145), id="one client is idle"),
        pytest.param([[(48, 52)], [(51, 390)]], 0, 4, LongerWait("2", 31, 339), id="one client calls the old leader"),
        pytest.param([[(18, 78)], [(60, 70), (70, 215)]], 0, 60, LongerWait("2", 50, 145), id="slow second request"),
        pytest.param([[(18, 78)], [(19, 90)]], 0, 71, None, id="two clients wait"),
        pytest.param([[(48, 52)]], 0, 4, None, id="quick election"),
        pytest.param([[(10, 12), (60, 90), (100, 200)]], 0, 30, LongerWait("1", 80, 100), id="nobody waits"),
        pytest.param([[(18, 47), (47, 49), (49, 51)]], 5, 29, None, id="the node's clock is ahead"),
        pytest.param([[(49, 51), (53, 99)]], 5, 46, None, id="the node's clock is behind"),
        pytest.param([[(18, 78), (390, 900)]], 0, 60, None, id="slow request after the recovery"),
    ],
)
def test_wait_for_the_election_is_the_outage(
    clients: list[Waits], uncertainty_ms: int, outage_ms: float, longer_wait: LongerWait | None
) -> None:
    scenario = run_analysis(clients, elect(50), [kill()], uncertainty_ms=uncertainty_ms)
    assert scenario.gap_ms == outage_ms
    assert scenario.longest_breakdown is not None
    assert sum(scenario.longest_breakdown.phases_ms.values()) == pytest.approx(outage_ms)
    assert scenario.timeout_share is not None
    assert scenario.faults[0].longer_wait == longer_wait
    assert scenario.longer_wait_ms == (longer_wait and longer_wait.duration_ms)


def test_client_that_was_idle_during_the_election_has_its_own_breakdown() -> None:
    scenario = run_analysis([[(48, 52)], [(51, 390)]], elect(50), [kill()])
    assert [breakdown.gap_ms for breakdown in scenario.client_breakdowns[0]] == [4, 339]


def test_longest_of_several_elections_after_one_fault_is_the_outage() -> None:
    scenario = run_analysis([[(18, 78), (100, 190), (200, 350)]], [*elect(50), *elect(180, node=3)], [kill()])
    assert [(breakdown.gap_ms, breakdown.new_leader) for breakdown in scenario.breakdowns] == [(90, 3)]
    assert scenario.longer_wait_ms == 150


def test_each_fault_has_its_own_election() -> None:
    impacts = [kill(served_ms=80), kill(start_ms=81, node=2, rnd=2002)]
    events = [*elect(70), *elect(150, node=3)]
    scenario = run_analysis([[(18, 78), (78, 130), (130, 160)]], events, impacts, uncertainty_ms=15)
    assert [(breakdown.gap_ms, breakdown.new_leader) for breakdown in scenario.breakdowns] == [(60, 2), (30, 3)]
    assert [wait.duration_ms for wait in scenario.longer_waits] == [52]
    assert scenario.longer_wait_ms is None, "it is shorter than the scenario's outage"


@pytest.mark.parametrize("has_fault", [True, False])
def test_election_outside_an_outage_has_a_breakdown(has_fault: bool) -> None:
    scenario = run_analysis([[(18, 30), (880, 920)]], elect(900), [kill(node=3)] if has_fault else [])
    (breakdown,) = scenario.breakdowns
    assert (breakdown.gap_ms, scenario.gap_ms) == (40, 12 if has_fault else None)
    assert "not part of the outage" in breakdown.notes[-1]


@pytest.mark.parametrize(
    ("events", "leader_changes", "reason"),
    [
        ([], 0, "the leader did not change"),
        ([], 1, "the leader changed, but the collected events do not include its election"),
        (elect(50), 1, "no client waited for the election"),
    ],
)
def test_missing_breakdown_is_explained(events: list[Event], leader_changes: int, reason: str) -> None:
    scenario = run_analysis([[(10, 35)]], events, [kill()], leader_changes=leader_changes)
    assert (scenario.breakdowns, scenario.no_breakdown_reason) == ([], reason)


@pytest.mark.parametrize(("limit_ms", "verdict"), [(150, "ok"), (100, "longer wait over limit"), (50, "over limit")])
def test_longer_wait_has_the_limit_of_the_outage(limit_ms: int, verdict: str) -> None:
    scenario = run_analysis([[(18, 78), (166, 311)]], elect(50), [kill()])
    scenario.checks = check_limits(scenario, None, limit_ms, None)
    assert scenario.timing_text == verdict


def test_outage_that_no_client_measured_is_not_within_its_limit() -> None:
    scenario = run_analysis([[]], elect(50), [kill()])
    checks = check_limits(scenario, 100, 300, None)
    assert [(check.name, check.verdict.value) for check in checks] == [("longest outage", "skipped")]


@pytest.mark.parametrize(("stall_ms", "verdict"), [(90, "ok"), (278, "median over limit")])
def test_median_limit_covers_a_stall_after_the_first_reply(stall_ms: int, verdict: str) -> None:
    scenario = run_analysis([[(18, 52), (52, 52 + stall_ms)]], elect(50), [kill()])
    scenario.checks = check_limits(scenario, 100, 300, None)
    assert scenario.timing_text == verdict


@pytest.mark.stage("checks")
def test_every_output_shows_the_outage_and_the_longer_wait(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    scenario = run_analysis([[(10, 12), (18, 78), (166, 311)]], elect(50), [kill()])
    write_report(Report("run", "Failover test", [scenario]), tmp_path)
    print_summary(scenario)
    Console(width=120).print(render_outage_table(scenario))
    console = capsys.readouterr().out
    markdown = (tmp_path / "report.md").read_text()
    page = (tmp_path / "index.html").read_text()
    for text in console, markdown, page:
        assert "client 1 waited 145 ms, starting 146 ms after the fault" in text
    assert "longest outage 60 ms, 42% of it in timeouts; longer wait 145 ms" in console
    assert "| 60 ms (longer wait: 145 ms) |  | 42% | 1 |" in markdown
    for timer, ms in scenario.breakdowns[0].timers_ms.items():
        assert f"{timer} {ms:.1f}" in markdown
    assert page.count("longer wait: 145 ms") == 2, "in the summary and in the plot of the whole run"
    (entry,) = json.loads((tmp_path / "report.json").read_text())["scenarios"]
    assert (entry["gap_ms"], entry["longer_wait_ms"]) == (60, 145)
    assert entry["faults"][0]["longer_wait"] == {"client": "1", "start_ms": 146, "duration_ms": 145}
