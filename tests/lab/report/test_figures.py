"""The terminal, the checks and every report format give the same figures, under the same labels."""

import json
import re
import statistics
from html.parser import HTMLParser
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from click.testing import CliRunner
from markdown_it import MarkdownIt
from rich.console import Console

from paxos_twisted.checker.failover.breakdown import PHASE_LABELS
from paxos_twisted_lab.commands.main import cli
from paxos_twisted_lab.commands.reporters import render_summary
from paxos_twisted_lab.experiments.checkers import check_limits
from paxos_twisted_lab.experiments.scripting import Experiment, run_script
from paxos_twisted_lab.report.model import FaultImpact, LongerWait, ScenarioResult
from paxos_twisted_lab.simulator.world.backend import SimulatedBackend
from tests.lab.report.test_analysis import elect, kill, run_analysis

pytestmark = [pytest.mark.stage("checks"), pytest.mark.simulation]

WIDTH = 80
Rows = list[list[str]]


class Outputs(NamedTuple):
    terminal: str
    page: str
    markdown: str
    scenario: dict[str, Any]


class _RowCollector(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.rows: Rows = []
        self._is_in_cell = False

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        if tag == "tr":
            self.rows.append([])
        elif tag in ("td", "th"):
            self.rows[-1].append("")
            self._is_in_cell = True

    def handle_endtag(self, tag: str) -> None:
        if tag in ("td", "th"):
            self._is_in_cell = False

    def handle_data(self, data: str) -> None:
        if self._is_in_cell:
            self.rows[-1][-1] += data


def read_html_rows(page: str) -> Rows:
    collector = _RowCollector()
    collector.feed(page)
    return [[cell.strip() for cell in row] for row in collector.rows]


def read_terminal_rows(text: str) -> Rows:
    return [re.split(" {2,}", line.strip()) for line in text.splitlines()]


def run(directory: Path, command: str) -> Outputs:
    args = [*command.split(), "--backend", "simulated", "--report", str(directory)]
    result = CliRunner().invoke(cli, args, env={"COLUMNS": str(WIDTH)})
    assert result.exit_code == 0, result.output
    (scenario,) = json.loads((directory / "report.json").read_text("utf-8"))["scenarios"]
    page = (directory / "index.html").read_text("utf-8")
    return Outputs(result.output, page, (directory / "report.md").read_text("utf-8"), scenario)


def render_markdown(outputs: Outputs) -> str:
    return str(MarkdownIt("commonmark").enable("table").render(outputs.markdown))


def assert_in_every_format(outputs: Outputs, rows: Rows) -> None:
    formats = {
        "terminal": read_terminal_rows(outputs.terminal),
        "HTML": read_html_rows(outputs.page),
        "Markdown": read_html_rows(render_markdown(outputs)),
    }
    for name, found in formats.items():
        assert [row for row in rows if row not in found] == [], name


def summarize(samples: list[float]) -> dict[str, float]:
    return {"min": min(samples), "median": statistics.median(samples), "max": max(samples)}


def format_figures(samples: list[float], template: str) -> list[str]:
    return [template.format(value) for value in summarize(samples).values()]


@pytest.fixture(scope="module")
def pauses(tmp_path_factory: pytest.TempPathFactory) -> Outputs:
    return run(tmp_path_factory.mktemp("pauses"), "failover --seed 1 --runs 4 --fault pause")


def test_outages_agree(pauses: Outputs) -> None:
    outages_ms = [fault["gap_ms"] for fault in pauses.scenario["faults"]]
    assert statistics.median_low(outages_ms) != statistics.median_high(outages_ms), "the definitions must differ"
    assert_in_every_format(pauses, [["pause-leader", "4", *format_figures(outages_ms, "{:,.0f} ms"), "4"]])
    assert pauses.scenario["outage_statistics"] == [
        {"fault": "pause-leader", "count": 4, "outage_ms": summarize(outages_ms), "new_leaders": 4}
    ]
    assert "The median failover" not in pauses.page, "with an even count, no failover has the median outage"


def test_phases_agree(pauses: Outputs) -> None:
    breakdowns = pauses.scenario["breakdowns"]
    figures = pauses.scenario["failover_statistics"]
    shares = [sum(item["timers_ms"].values()) / item["gap_ms"] for item in breakdowns]
    assert figures["timeout_share"] == pytest.approx(summarize(shares))
    rows = [["phase of 4 failovers", "min", "median", "max"], ["share in timeouts", *format_figures(shares, "{:.0%}")]]
    for phase, label in PHASE_LABELS.items():
        durations_ms = [item["phases_ms"][phase] for item in breakdowns]
        assert figures["phases_ms"][phase] == pytest.approx(summarize(durations_ms))
        if any(durations_ms):
            rows.append([label, *format_figures(durations_ms, "{:,.1f} ms")])
    assert_in_every_format(pauses, rows)


def test_share_of_the_longest_outage_is_labeled(pauses: Outputs) -> None:
    longest = max(pauses.scenario["breakdowns"], key=lambda item: item["gap_ms"])
    share = f"{longest['timer_share']:.0%}"
    assert pauses.scenario["timeout_share"] == longest["timer_share"]
    text = f"{longest['gap_ms']:.0f} ms, {share} of it in timeouts"
    assert ["longest outage", text] in read_terminal_rows(pauses.terminal)
    for page in pauses.page, render_markdown(pauses):
        summary = dict(zip(*read_html_rows(page)[:2], strict=True))
        assert summary["longest outage"].replace(",", "") == f"{longest['gap_ms']:.0f} ms"
        assert summary["its share in timeouts"] == share


def test_latencies_agree(pauses: Outputs) -> None:
    keys = ("mean", "min", "max", "median", "stdev", "p99", "gap_ms")
    clients = pauses.scenario["clients"]
    assert len(clients) == 4
    rows = [[row["client"], f"{row['count']:,}", *(f"{row[key]:.2f}" for key in keys)] for row in clients]
    header = ["client", "replies", "mean", "min", "max", "median", "std dev", "p99", "max gap"]
    for found in read_html_rows(pauses.page), read_html_rows(render_markdown(pauses)):
        assert found[found.index(header) + 1 :][:4] == rows
    terminal = read_terminal_rows(pauses.terminal)
    for row, (client, replies, *times) in zip(clients, terminal[terminal.index(header) + 2 :][:4], strict=True):
        assert (client, int(replies)) == (row["client"], row["count"])
        # The terminal drops decimals from large times.
        assert times == [f"{row[key]:.{len(time.partition('.')[2])}f}" for key, time in zip(keys, times, strict=True)]


def test_plots_are_not_reported_missing(pauses: Outputs) -> None:
    assert "<svg" in pauses.page
    assert "matplotlib" not in pauses.terminal


def test_missing_plots_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.report.html_report._import_plots", lambda: None)
    assert run(tmp_path, "failover --seed 1 --runs 1").terminal.count("matplotlib is not installed") == 1


def test_soak_statistics_cover_the_whole_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A soak test discards its observations after every fourth fault."""
    monkeypatch.setattr("paxos_twisted_lab.report.html_report._import_plots", lambda: None)
    outputs = run(tmp_path, "soak --seed 1 --rounds 5 --fault kill-leader")
    outages_ms = [fault["gap_ms"] for fault in outputs.scenario["faults"]]
    assert [item["gap_ms"] for item in outputs.scenario["breakdowns"]] == outages_ms
    assert_in_every_format(outputs, [["phase of 5 failovers", "min", "median", "max"]])


def make_scenario(*outages_ms: float) -> ScenarioResult:
    impacts: list[FaultImpact] = []
    for outage_ms in outages_ms:
        impacts.append(kill())
        impacts[-1].gap_ms = outage_ms
    return ScenarioResult("kill", "Kills", faults=impacts)


def print_rows(scenario: ScenarioResult) -> Rows:
    console = Console(width=WIDTH)
    with console.capture() as capture:
        console.print(render_summary(scenario))
    return read_terminal_rows(capture.get())


@pytest.mark.parametrize(
    ("outages_ms", "median", "timing"),
    [
        pytest.param((60, 78, 108, 120), "93 ms", "ok", id="even count"),
        pytest.param((60, 98, 108, 120), "103 ms", "median over limit", id="only the lower middle value is in time"),
        pytest.param((0, 0, 108), "108 ms", "median over limit", id="outages that were not measured"),
    ],
)
def test_median_that_is_shown_is_the_one_checked(outages_ms: tuple[float, ...], median: str, timing: str) -> None:
    scenario = make_scenario(*outages_ms)
    scenario.checks = check_limits(scenario, 100, 300, None)
    assert scenario.checks[0].text == f"{median}, limit 100 ms"
    assert scenario.timing_text == timing
    assert any(row[0] == "kill-leader" and row[3:4] == [median] for row in print_rows(scenario))


def test_median_with_longer_waits_has_its_own_name() -> None:
    scenario = make_scenario(60)
    scenario.faults[0].longer_wait = LongerWait("1", 100.0, 145.0)
    checks = {check.name: (check.text[:6], check.verdict.value) for check in check_limits(scenario, 100, None, None)}
    assert checks["median outage"] == ("60 ms,", "ok")
    assert checks["median wait"] == ("145 ms", "over limit")


def test_outage_that_was_not_measured_is_not_zero() -> None:
    assert ["kill-leader", "1", "-", "-", "-"] in print_rows(make_scenario(0))


def test_election_outside_an_outage_is_not_summarized() -> None:
    scenario = run_analysis([[(18, 58), (880, 920)]], elect(900), [kill(node=3)])
    assert [breakdown.gap_ms for breakdown in scenario.breakdowns] == [scenario.gap_ms]
    assert scenario.timeout_share is None


def test_limit_is_checked_against_the_outage_that_the_report_shows(tmp_path: Path) -> None:
    async def script(experiment: Experiment) -> None:
        load = await experiment.start(clients=1)
        await experiment.wait_until(lambda: load.completed > 0)
        impact = await experiment.inject("kill-leader")
        impact.gap_ms += 1000  # As if another wait had been taken for the outage, before the election's events arrived.
        experiment.expect(worst_ms=300)

    backend = SimulatedBackend(1, tmp_path)
    (scenario,) = backend.run(lambda: run_script(Experiment(backend, "kill", "A kill", 1), script)).scenarios
    assert scenario.checks[0].text == f"{scenario.gap_ms:.0f} ms, limit 300 ms"
