"""Tests that no form of a report calls something "ok" that was not checked."""

import pytest

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.consensus.settings import Settings
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS
from paxos_twisted_lab.machines.__main__ import print_summary
from paxos_twisted_lab.machines.metrics import VERDICT_CODES, ResultMetrics
from paxos_twisted_lab.report.markdown import render_markdown
from paxos_twisted_lab.report.model import Report, ScenarioResult

SUCCESS = "No requests were lost or duplicated"


def make_scenario(*verdicts):
    """Return a result that has a safety check and a timing check with each of the verdicts."""
    checks = [CheckResult("a check", verdict, "", is_timing) for verdict in verdicts for is_timing in (False, True)]
    return ScenarioResult("all-killed", "A scenario", checks=checks, period_s=(0, 1))


@pytest.mark.parametrize(
    ("verdicts", "text"),
    [
        ([Verdict.OK], "ok"),
        ([Verdict.OK, Verdict.SKIPPED], "partly checked"),
        ([Verdict.SKIPPED], "skipped"),
        ([Verdict.UNKNOWN, Verdict.SKIPPED], "unknown"),
    ],
)
def test_skipped_checks_show_in_every_summary(capsys, verdicts, text):
    scenario = make_scenario(*verdicts)
    report = Report("run", "A report", [scenario])
    print_summary(scenario)
    assert f"safety {text}; timing {text}" in capsys.readouterr().out
    assert render_markdown(report).count(f" {text} |") == 2
    (entry,) = report.as_json()["scenarios"]
    assert entry["safety"] == entry["timing"] == text
    metrics = ResultMetrics()
    metrics.record("run", scenario)
    assert [*metrics.safety.values(), *metrics.timing.values()] == [VERDICT_CODES[text]] * 2
    assert (SUCCESS in render_markdown(report)) == (text == "ok")


def test_report_of_skipped_scenarios_claims_nothing():
    skipped = ScenarioResult("disk-full", "A scenario", Verdict.SKIPPED, skip_reason="it requires root")
    report = Report("run", "A report", [skipped])
    assert report.as_json()["verdict"] == "skipped"
    assert SUCCESS not in render_markdown(report)
    assert SUCCESS in render_markdown(Report("run", "A report", [skipped, make_scenario(Verdict.OK)]))


@pytest.mark.parametrize(
    ("name", "setting"), [("leader-partitioned-inbound", "delay_ms"), ("disk-full", "heartbeat_ms")]
)
def test_limit_grows_with_the_timeout_that_delays_the_failover(name, setting):
    limit = SCENARIOS[name].outage_limit
    assert limit(Settings(**{setting: 5000}), 3).total_ms > 5000 > limit(Settings(), 3).total_ms
