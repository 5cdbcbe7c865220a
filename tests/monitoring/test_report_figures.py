"""Publish the results of scenarios through a relay to Prometheus, and compare the dashboard with the report."""

import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS, run_crash_test
from paxos_twisted_lab.experiments.scripting import Experiment, run_script
from paxos_twisted_lab.harness.host_load import HostLoad
from paxos_twisted_lab.harness.outage_limits import OutageLimit
from paxos_twisted_lab.local.ports import allocate_ports
from paxos_twisted_lab.machines import __main__ as runner
from paxos_twisted_lab.machines.backend import Service
from paxos_twisted_lab.machines.publisher import RelayClient
from paxos_twisted_lab.report.model import Report, ScenarioResult
from paxos_twisted_lab.simulator.world.backend import SimulatedBackend
from tests.monitoring.live_prometheus import running_prometheus
from tests.monitoring.report_figures import assert_dashboard_matches_report

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

TIMEOUT_S = 60.0


def simulate(directory: Path, name: str, **changes: object) -> ScenarioResult:
    spec = SCENARIOS[name]._replace(after_replies=20, hold_s=0.2, **changes)  # type: ignore[arg-type]
    backend = SimulatedBackend(1, directory / name)
    experiment = Experiment(backend, name, spec.title, 1)
    return backend.run(lambda: run_script(experiment, partial(run_crash_test, spec=spec))).scenarios[0]


def test_terminal_report_and_dashboard_agree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.report.html_report._import_plots", lambda: None)
    overloaded = simulate(tmp_path, "leader-killed", outage_limit=lambda *_: OutageLimit({"processing": 1}))
    overloaded.hosts = [HostLoad("node1", 0.99, 26.0, 2)]
    scenarios = [
        overloaded,
        *(simulate(tmp_path, name) for name in ("follower-killed", "leader-paused", "all-killed")),
        ScenarioResult("power-loss", "Power loss", Verdict.SKIPPED, skip_reason="it requires root"),
    ]
    (port,) = allocate_ports(1)
    address, report_dir = f"127.0.0.1:{port}", tmp_path / "report"
    state = runner.RunState(Report("run", "Test", []), RelayClient(Service(["sh", "-c"], sys.executable, address)))
    state.dashboard_url = "http://grafana.test/d/paxos-failover?var-cluster=lab"
    targets = f'- targets: ["{address}"]\n  labels: {{cluster: lab}}\n'
    certs = tmp_path / "certs"
    issue_certificates(certs, "lab", {}, ["prometheus"])
    command = [sys.executable, "-m", "paxos_twisted_lab.machines.relay", address, address, str(certs / "ca.crt")]
    with (
        running_prometheus(tmp_path / "prometheus", "[]", certs, bankclient=targets) as prometheus,
        subprocess.Popen(command) as relay,
    ):
        try:
            for count, scenario in enumerate(scenarios, 1):
                start_s = time.time()
                scenario.period_s = start_s, start_s
                state.metrics.record("run", scenario)
                assert state.relay.push(state.metrics.render()) is not None, state.relay.error
                prometheus.wait(f"count(paxos_scenario_safety_verdict) == {count}", TIMEOUT_S)
                # End the scenario's link now, however long the scrape took, and before the next result.
                scenario.period_s = start_s, time.time() - runner.LINK_MARGIN_S + 0.01
                time.sleep(0.02)
                runner.save_result(tmp_path, scenario, state)
            names = [scenario.name for scenario in scenarios]
            result = CliRunner().invoke(runner.main, ["report", str(tmp_path), str(report_dir), *names])
            assert result.exit_code == 0, result.output
            assert_dashboard_matches_report(prometheus.get, report_dir)
        finally:
            relay.kill()
    lines = {line.split()[1]: line for line in result.output.splitlines()}
    for scenario in scenarios[:-1]:
        assert "safety ok" in lines[scenario.name]
        assert f"outage {scenario.gap_ms:.0f} ms" in lines[scenario.name]
    assert "timing over limit, host saturated" in lines["leader-killed"]
    assert "node1: CPU 99%, load average 26.0 on 2 CPUs (saturated)" in result.output
    assert lines["power-loss"].endswith("skipped: it requires root")
    assert [bool(scenario.longest_breakdown) for scenario in scenarios] == [True, False, True, True, False]
