"""End-to-end tests of scaled-down demo, soak and failover runs."""

import asyncio
import json
import re
import subprocess
import sys
import textwrap
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.commands import experiments
from tests.cluster_tools import check_output, run

pytestmark = [pytest.mark.integration, pytest.mark.stage("examples")]


def test_demo_passes_checks_and_saves_svg(tmp_path: Path) -> None:
    svg_path = tmp_path / "demo.svg"
    args = ("--clients", 3, "-n", 100, "--seed", 3, "--dir", tmp_path / "demo", "--svg", svg_path)
    text = check_output("paxoscluster", "demo", *args)
    assert re.search(r"each request was applied exactly once +(\d+) commands, \1 on 2 nodes", text)
    assert re.search(r"each request was applied exactly once +(\d+) commands, \1 on 3 nodes", text)
    assert "the client history is linearizable" in text
    assert "No requests were lost or duplicated, and all replicas agree." in text
    assert "the next request completes" in text
    assert "✗" not in text
    svg = svg_path.read_text()
    assert svg.startswith("<svg")
    assert "url(http" not in svg


def test_demo_json_output(tmp_path: Path) -> None:
    args = ("-n", 60, "--clients", 2, "--profile", "lab", "--output", "json")
    report = json.loads(check_output("paxoscluster", "demo", *args, env={"TMPDIR": str(tmp_path)}))
    (scenario,) = report["scenarios"]
    assert report["verdict"] == "ok"
    assert {check["verdict"] for check in scenario["checks"]} == {"ok"}
    assert scenario["leader_changes"] == len(scenario["faults"]) == 1
    assert [client["count"] for client in scenario["clients"]] == [60, 60, 120]
    assert list(tmp_path.iterdir()) == []


def test_unsupported_soak_fault_is_inconclusive(tmp_path: Path) -> None:
    result = run("paxoscluster", "soak", "--backend", "simulated", "--fault", "power-loss", "--dir", tmp_path / "soak")
    assert (result.returncode, "does not support" in result.stdout) == (4, True), result


@pytest.mark.parametrize(("fault", "message"), [("power-loss", "does not support"), ("kill-leeder", "unknown fault")])
def test_unsupported_fault_in_custom_experiment_is_inconclusive(tmp_path: Path, fault: str, message: str) -> None:
    (tmp_path / "own.py").write_text(
        f"async def own(experiment):\n await experiment.start()\n await experiment.inject({fault!r})"
    )
    result = run("paxoscluster", "experiment", tmp_path / "own.py", "--backend", "simulated", "--dir", tmp_path / "run")
    assert (result.returncode, message in result.stdout) == (4, True), result
    assert result.stdout.endswith("add: --report DIRECTORY\n")


@pytest.mark.parametrize(
    ("args", "message"), [("soak --inventory .", "cannot be combined"), ("auction", "cannot be simulated")]
)
def test_simulated_backend_is_rejected_when_real_nodes_are_required(args: str, message: str) -> None:
    result = run("paxoscluster", *args.split(), "--backend", "simulated")
    assert (result.returncode, message in result.stderr) == (2, True), result


@pytest.mark.parametrize(("args", "rounds"), [("", 100), ("--seconds 60", None), ("--seconds 60 --rounds 5", 5)])
def test_soak_time_limit_disables_default_round_limit(
    monkeypatch: pytest.MonkeyPatch, args: str, rounds: int | None
) -> None:
    monkeypatch.setattr("paxos_twisted_lab.experiments.soak.soak", script := AsyncMock())
    monkeypatch.setattr(experiments, "run_and_exit", lambda name, title, wrapper, *_, **__: asyncio.run(wrapper(None)))
    assert CliRunner().invoke(experiments.soak, args).exit_code == 0
    assert script.call_args.args[1] == rounds


DIRECTED_SOAK = """
from paxos_twisted_lab.commands.main import main
from paxos_twisted_lab.experiments import soak

def choose_fault(experiment, remaining={faults!r}):
    soak.BACKUP_PROBABILITY = len(remaining) == 1
    return remaining.pop(0)

soak.Experiment.choose_fault = choose_fault
main()
"""


def run_soak(faults: list[str], *args: object) -> str:
    """Run `paxoscluster soak` with exactly these faults and a final backup, and return its JSON report."""
    program = DIRECTED_SOAK.format(faults=faults)
    options = map(str, ("--rounds", len(faults), "--seed", 1, "--output", "json", *args))
    result = subprocess.run(
        [sys.executable, "-c", program, "soak", *options], capture_output=True, text=True, timeout=900, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_short_soak_passes(tmp_path: Path) -> None:
    faults = ["membership-change", "version-change", "upgrade", "disk-loss", "pause-follower"]
    report = json.loads(run_soak(faults, "--overlap", 0, "--dir", tmp_path / "soak"))
    (scenario,) = report["scenarios"]
    assert report["verdict"] == "ok"
    assert [impact["name"] for impact in scenario["faults"]] == faults
    assert "the restored cluster matches the backup" in {check["name"] for check in scenario["checks"]}
    counts = scenario["counts"]
    assert counts["windows"] == 2
    assert counts["checked"] == counts["completed"] + counts["rejected"] + counts["unknown"]


def test_restored_backup_is_compared_before_leases_expire() -> None:
    output = run_soak(["pause-follower"], "--application", "kv", "--overlap", 1)
    assert "the restored cluster matches the backup" in output
    assert "1 overlapped with a fault" in output


INJECTED_BUGS = [
    pytest.param(
        """
        import sys
        if "paxos_twisted.server" in sys.orig_argv:
            from paxos_twisted.statemachine.clients.sessions import SessionManager
            SessionManager.find = lambda self, command: None
            SessionManager.peek = lambda self, commands: {}
        """,
        ("--fault", "kill-leader", "--rounds", 60),  # Enough rounds for a client to retry an applied command.
        id="no deduplication",
    ),
    pytest.param(
        """
        import sys
        if "paxos_twisted.server" in sys.orig_argv:
            from paxos_twisted.apps.bank.state_machine import Bank
            apply = Bank.apply
            def wrong(self, op, client):
                if sys.orig_argv[-1] == "2":
                    self.accounts[999] = 1  # no client has this account
                return apply(self, op, client)
            Bank.apply = wrong
        """,
        ("--fault", "kill-follower", "--rounds", 1),
        id="diverging replica",
    ),
]


@pytest.mark.parametrize(("patch", "faults"), INJECTED_BUGS)
def test_soak_detects_injected_bug_and_keeps_artifacts(tmp_path: Path, patch: str, faults: tuple[object, ...]) -> None:
    """The bug is injected through `sitecustomize`, which Python imports at startup."""
    (tmp_path / "sitecustomize.py").write_text(textwrap.dedent(patch))
    args = (*faults, "--seed", 2, "--dir", tmp_path / "soak", "--output", "json")
    result = run("paxoscluster", "soak", *args, env={"PYTHONPATH": str(tmp_path)})
    assert result.returncode == 3, result.stdout + result.stderr
    report = json.loads(result.stdout)
    assert report["verdict"] == "violation"
    artifacts = {"report.json", "soak-history.jsonl", "logs", "data", "soak-recording.html"}
    assert artifacts <= {entry.name for entry in (tmp_path / "soak").iterdir()}
    assert 'href="soak-recording.html"' in (tmp_path / "soak/index.html").read_text()


def test_soak_fails_when_node_cannot_restart(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(
        textwrap.dedent(
            """
            import os, sys
            if "paxos_twisted.server" in sys.orig_argv and sys.orig_argv[-1] == "2":
                if os.path.exists("/proc/self/stat"):
                    marker = os.path.join(os.path.dirname(__file__), "started")
                    if os.path.exists(marker):
                        raise SystemExit("no disk")
                    open(marker, "w").close()
            """
        )
    )
    args = ["soak", "--rounds", "3", "--seed", "2", "--fault", "kill-all", "--dir", str(tmp_path / "soak")]
    result = run("paxoscluster", *args, env={"PYTHONPATH": str(tmp_path)})
    assert result.returncode == 3, result.stdout + result.stderr
    assert "node 2 exited" in result.stdout
    assert "Report, history, logs and data" in result.stdout


def test_failover_reports_each_run(tmp_path: Path) -> None:
    result = run(
        "paxoscluster", "failover", "--runs", 2, "--seed", 1, "--output", "json", env={"TMPDIR": str(tmp_path)}
    )
    assert result.returncode in {0, 3}, result.stderr  # A busy host may exceed the outage limits.
    (scenario,) = json.loads(result.stdout)["scenarios"]
    assert [impact["is_served"] for impact in scenario["faults"]] == [True, True]
