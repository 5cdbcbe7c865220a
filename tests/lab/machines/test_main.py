"""Tests for the scenario runner of the failover test, with simulated hosts."""

from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner
from twisted.internet.defer import maybeDeferred

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.apps.bank.limits import FIRST_TEST_ACCOUNT
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.history import read_history
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.host_load import HostSample
from paxos_twisted_lab.machines import __main__ as runner
from paxos_twisted_lab.machines import publisher
from paxos_twisted_lab.machines.backend import AgentConfig, RemoteBackend
from paxos_twisted_lab.report.model import Report, ScenarioResult
from paxos_twisted_lab.simulator.world.backend import SimulatedBackend

pytestmark = [pytest.mark.stage("checks"), pytest.mark.simulation]


@pytest.fixture
def state() -> runner.RunState:
    return runner.RunState(Report("run", "Test", []), publisher.RelayClient(None))


@pytest.fixture
def backend(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Return a cluster on a saturated host, whose clients do not recover in time from `leader-killed`."""
    for module in runner, publisher:
        monkeypatch.setattr(module, "deferToThread", maybeDeferred)
    monkeypatch.setitem(SCENARIOS, "leader-killed", SCENARIOS["leader-killed"]._replace(after_replies=20))
    monkeypatch.setattr("paxos_twisted_lab.experiments.scripting.RECOVERY_TIMEOUT_S", 0.5)
    monkeypatch.setattr("paxos_twisted_lab.harness.load.Load.all_served_since", lambda *_: False)
    samples = (HostSample(0, ticks, ticks, 26.0, 2) for ticks in count())

    async def sample_hosts() -> dict[str, HostSample]:
        return {"node1": next(samples)}

    simulated: Any = SimulatedBackend(1, tmp_path)
    simulated.send_fault_request = lambda fault, heal: None
    simulated.sample_hosts = sample_hosts
    return simulated


def run_scenario(backend: Any, state: runner.RunState, name: str = "leader-killed") -> ScenarioResult:
    scenario: ScenarioResult = backend.run(lambda: runner.run_scenario(backend, name, state))
    return scenario


def test_failed_recovery_keeps_its_history(backend: Any, state: runner.RunState, tmp_path: Path) -> None:
    scenario = run_scenario(backend, state)
    assert scenario.safety is Verdict.VIOLATION
    history = read_history([tmp_path / scenario.artifacts["client history"]], APPLICATIONS["bank"].make_model())
    assert history.count("ok") == scenario.counts["completed"]


def test_failed_recovery_mentions_a_saturated_host(backend: Any, state: runner.RunState) -> None:
    assert "(saturated)" in run_scenario(backend, state).load_text


def test_violation_is_kept_if_healing_fails(backend: Any, state: runner.RunState) -> None:
    async def heal(injected: object) -> None:
        raise ClusterError("node 3 is not ready")

    backend.heal = heal
    scenario = run_scenario(backend, state)
    assert (scenario.verdict, scenario.safety) == (Verdict.VIOLATION, Verdict.VIOLATION)
    assert "node 3 is not ready" in [check.text for check in scenario.checks]


def test_scenario_leaves_real_accounts_alone(backend: Any, state: runner.RunState, tmp_path: Path) -> None:
    scenario = run_scenario(backend, state)
    history = read_history([tmp_path / scenario.artifacts["client history"]], APPLICATIONS["bank"].make_model())
    assert min(operation.op.account for operation in history.operations) >= FIRST_TEST_ACCOUNT


@pytest.mark.parametrize(("preserves_data", "reason"), [(True, ""), (False, "node1 would change real data")])
def test_hosts_with_an_older_release_run_no_clients(backend: Any, preserves_data: bool, reason: str) -> None:
    remote: Any = RemoteBackend.__new__(RemoteBackend)
    remote.config = backend.config
    remote.agent_config = AgentConfig({}, {NodeId(1): "node1"})
    remote._agents = {1: SimpleNamespace(preserves_data=preserves_data)}
    skip_reason = runner.get_skip_reason(remote, SCENARIOS["one-client"])
    assert reason in skip_reason and bool(skip_reason) is not preserves_data


def test_latency_is_compared_only_between_clients_on_the_same_host() -> None:
    def make_result(name: str, **latencies_ms: float) -> ScenarioResult:
        rows = [{"client": host, "mean": ms, "median": ms, "p99": ms} for host, ms in latencies_ms.items()]
        return ScenarioResult(name, name, clients=rows)

    three = make_result("three-clients", node1=6, node2=5, node3=1, total=4)
    on_controller = make_result("lossy-clients", c1=40, c2=40, total=40)
    runner.add_comparisons([make_result("one-client", node1=2, total=2), three, on_controller])
    assert "mean 6.00 vs. 2.00 ms" in three.comparison
    assert not on_controller.comparison


def test_skipped_scenario_is_published_at_once(
    backend: Any, state: runner.RunState, monkeypatch: pytest.MonkeyPatch
) -> None:
    bodies: list[bytes] = []
    monkeypatch.setattr(state.relay, "push", bodies.append)
    assert run_scenario(backend, state, "leaders-killed-in-a-row").skip_reason
    assert b'scenario="leaders-killed-in-a-row"' in b"".join(bodies)


@pytest.mark.parametrize(
    ("verdict", "options", "exit_code"),
    [
        (Verdict.VIOLATION, [], 3),
        (Verdict.UNKNOWN, [], 4),
        (Verdict.OVER_LIMIT, [], 0),
        (Verdict.OVER_LIMIT, ["--strict"], 3),
    ],
)
def test_timing_verdict_does_not_hide_a_safety_verdict(
    state: runner.RunState, tmp_path: Path, verdict: Verdict, options: list[str], exit_code: int
) -> None:
    verdicts = {"one-client": verdict, "leader-killed": Verdict.OVER_LIMIT}
    for name, value in verdicts.items():
        check = CheckResult("a check", value, "", is_timing=value is Verdict.OVER_LIMIT)
        runner.save_result(tmp_path, ScenarioResult(name, name, value, [check]), state)
    result = CliRunner().invoke(runner.main, ["report", str(tmp_path), str(tmp_path / "report"), *verdicts, *options])
    assert result.exit_code == exit_code, result.output
