"""Tests for the freshness, validity and conventions of the rule files."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from paxos_twisted.security.ca import issue_certificates
from prometheus.__main__ import RULES_DIR, render_files
from prometheus.alerts import ALERTS, RUNBOOK_URL
from prometheus.recording import RECORDING_RULES
from prometheus.rules import SEVERITIES, AlertRule, RecordingRule, runbook_url
from prometheus.thresholds import EVALUATION_INTERVAL_S, HOST_JOB, JOB, SCRAPE_TIMEOUT_S

PROMETHEUS_DIR = RULES_DIR.parent
ROOT = PROMETHEUS_DIR.parent

EXPECTED_ALERTS = """
PaxosNoLeader PaxosQuorumLost PaxosNodeDown PaxosLeaderFlapping PaxosCommitStalled PaxosClientLatencyHigh
PaxosFsyncSlow PaxosReactorBlocked PaxosReplicaLagging PaxosStateDiverged PaxosDiskNearlyFull PaxosClockSkew
PaxosMetricsMissing PaxosCertificateExpiring PaxosBackupOld PaxosBackupUnverified PaxosStateNearlyFull
PaxosEtcdCallsFailing PaxosHostSaturated PaxosPeerLinkSaturated PaxosPeerLinkSlow PaxosPeerLinkDown
PaxosNodeIsolated PaxosNodeNotReady PaxosWritesRefused PaxosClusterUnmonitored
PaxosTimerDropped PaxosUpgradeHookFailed PaxosDataFilesLost PaxosBackupMissing PaxosExporterDown
"""


def run(*command: str) -> str:
    """Run a command, assert that it succeeds and return its output."""
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.parametrize(("path", "text"), render_files().items(), ids=[path.name for path in render_files()])
def test_generated_file_is_current(path: Path, text: str) -> None:
    assert path.read_text(encoding="utf-8") == text, "run: make generate"


def test_no_stale_rule_files() -> None:
    assert set(RULES_DIR.iterdir()) == {path for path in render_files() if path.parent == RULES_DIR}


@pytest.mark.requires("promtool")
def test_prometheus_accepts_the_rules() -> None:
    assert f"{len(ALERTS)} rules found" in run("promtool", "check", "rules", *map(str, RULES_DIR.iterdir()))


@pytest.mark.requires("promtool")
def test_prometheus_accepts_its_configuration_with_targets(tmp_path: Path) -> None:
    shutil.copytree(PROMETHEUS_DIR / "rules", tmp_path / "rules")
    shutil.copy(PROMETHEUS_DIR / "prometheus.yml", tmp_path)
    issue_certificates(tmp_path / "certs", "demo", {}, ["prometheus"])
    (tmp_path / "targets").mkdir()
    for job in (JOB, HOST_JOB, "bankclient", "alertmanager"):
        (tmp_path / "targets" / f"{job}.yml").write_text("- targets: ['127.0.0.1:9100']\n", encoding="utf-8")
    assert "WARNING" not in run("promtool", "check", "config", str(tmp_path / "prometheus.yml"))


@pytest.mark.requires("amtool")
def test_alertmanager_accepts_the_example() -> None:
    run("amtool", "check-config", str(PROMETHEUS_DIR / "alertmanager.yml"))


def test_inhibit_rules_reference_existing_alerts() -> None:
    text = (PROMETHEUS_DIR / "alertmanager.yml").read_text(encoding="utf-8")
    assert set(re.findall(r"Paxos\w+", text)) - {"Paxos"} <= {alert.name for alert in ALERTS}


def test_scrape_timing_matches_thresholds() -> None:
    configuration = yaml.safe_load((PROMETHEUS_DIR / "prometheus.yml").read_text(encoding="utf-8"))["global"]
    assert configuration["scrape_interval"] == configuration["evaluation_interval"] == f"{EVALUATION_INTERVAL_S}s"
    assert configuration["scrape_timeout"] == f"{SCRAPE_TIMEOUT_S * 1000:g}ms"


def test_expected_alerts_are_defined() -> None:
    assert {alert.name for alert in ALERTS} == set(EXPECTED_ALERTS.split())


@pytest.mark.parametrize("alert", ALERTS, ids=lambda alert: alert.name)
def test_alert_follows_conventions(alert: AlertRule) -> None:
    assert re.fullmatch(r"Paxos([A-Z][a-z]+)+", alert.name)
    assert alert.severity in SEVERITIES
    assert alert.description.endswith(".")
    assert not alert.summary.endswith(".")


def test_every_alert_has_a_runbook() -> None:
    text = (ROOT / RUNBOOK_URL).read_text(encoding="utf-8")
    sections = re.findall(r"^## (\w+)\n\n\*\*Clients:\*\* ", text, re.MULTILINE)
    sections.remove("PaxosTestAlert")  # The playbooks send it, so it has no rule.
    assert {f"{RUNBOOK_URL}#{name.lower()}" for name in sections} == {
        runbook_url(alert, RUNBOOK_URL) for alert in ALERTS
    }


@pytest.mark.parametrize("rule", RECORDING_RULES, ids=lambda rule: rule.name)
def test_recording_rule_follows_conventions(rule: RecordingRule) -> None:
    level, metric, operation = rule.name.split(":")
    labels = {"cluster": ("cluster",), "node": ("cluster", "node"), "link": ("cluster", "node", "peer")}
    assert rule.labels == labels[level]
    assert re.fullmatch(r"paxos(_[a-z]+)+", metric)
    assert re.fullmatch(r"[a-z0-9]+(_[a-z0-9]+)*", operation)
    assert rule.description.endswith(".")
