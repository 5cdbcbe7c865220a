"""Tests that run the standard experiments on the simulated backend."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.admin.consistency_check import Verdict
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS, SINGLE_CLIENT_LOAD, ScenarioSpec, run_crash_test
from paxos_twisted_lab.experiments.demo import demo
from paxos_twisted_lab.experiments.scripting import QUIESCENCE_TIMEOUT_S, Experiment, run_script
from paxos_twisted_lab.experiments.soak import soak
from paxos_twisted_lab.report.model import ScenarioResult
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.world.backend import SimulatedBackend

pytestmark = pytest.mark.simulation


def run_simulated(
    directory: Path, script: Callable[[Experiment], Awaitable[Any]], seed: int = 1, **config_options: Any
) -> ScenarioResult:
    """Run an experiment, assert that it passes, and return its report."""
    backend = SimulatedBackend(seed, directory, **config_options)
    experiment = Experiment(backend, "experiment", "An experiment", seed)
    (report,) = backend.run(lambda: run_script(experiment, script)).scenarios
    assert report.verdict is Verdict.OK, [check for check in report.checks if check.verdict is not Verdict.OK]
    return report


def test_demo_passes(tmp_path: Path) -> None:
    report = run_simulated(tmp_path, partial(demo, clients=3, requests=200, kill_at=300))
    assert report.counts["completed"] >= 600
    assert report.leader_changes == 1


@pytest.mark.parametrize(
    "script",
    [partial(demo, clients=1, requests=500, kill_at=250), partial(run_crash_test, spec=SCENARIOS["leader-killed-lab"])],
    ids=["demo", "failover test"],
)
@pytest.mark.parametrize("slow_step", ["save_recordings", "inject"])
@pytest.mark.stage("checks")
def test_fault_hits_finite_load_despite_slow_controller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: Callable[[Experiment], Awaitable[Any]], slow_step: str
) -> None:
    completed_at_fault = []

    async def run_slowly(experiment: Experiment) -> None:
        method = getattr(experiment.backend, slow_step)

        async def call_slowly(*args: Any) -> Any:
            await experiment.sleep(5)
            return await method(*args)

        monkeypatch.setattr(experiment.backend, slow_step, call_slowly)
        monkeypatch.setattr(
            experiment.reporter, "on_injected", lambda _: completed_at_fault.append(experiment.load.completed)
        )
        await script(experiment)

    run_simulated(tmp_path, run_slowly)
    assert 250 <= completed_at_fault[0] < 400


def test_finite_load_is_running_before_fault_despite_slow_controller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def run_slowly(experiment: Experiment) -> None:
        monkeypatch.setattr(experiment.backend, "save_recordings", partial(experiment.sleep, 5))
        await demo(experiment)
        fault_ns = experiment.scenario.faults[0].injected.start_ns
        for timeline in experiment.load.timelines:
            assert sum(fault_ns - 1e9 < time_ns < fault_ns for time_ns, _ in timeline.replies) >= 20

    run_simulated(tmp_path, run_slowly)


@pytest.mark.long
@pytest.mark.parametrize(
    ("engine", "application"),
    [(engine, name) for engine in ENGINES for name in APPLICATIONS if (engine, name) != ("epaxos", "etcd")],
)
def test_soak_passes(tmp_path: Path, engine: str, application: str) -> None:
    report = run_simulated(tmp_path, partial(soak, rounds=4), engine=engine, application=application)
    assert len(report.faults) == 4


@pytest.mark.parametrize("name", ["leader-killed", "leader-partitioned", "leader-partitioned-inbound"])
@pytest.mark.stage("checks")
def test_crash_test_causes_one_leader_change(tmp_path: Path, name: str) -> None:
    report = run_simulated(
        tmp_path, partial(run_crash_test, spec=SCENARIOS[name]._replace(after_replies=40, hold_s=0.2))
    )
    assert report.leader_changes == 1
    assert report.gap_ms <= report.limit_ms
    assert report.seconds < QUIESCENCE_TIMEOUT_S, "the experiment timed out waiting for quiescence"
    assert [sum(breakdown.phases_ms.values()) for breakdown in report.breakdowns] == [pytest.approx(report.gap_ms)]
    assert report.gap_ms == report.clients[-1]["gap_ms"]
    assert (tmp_path / "experiment-history.jsonl").exists()


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize(("name", "f"), [("follower-killed", 1), ("all-killed", 1), ("leaders-killed-in-a-row", 2)])
@pytest.mark.stage("checks")
def test_crash_test_outage_is_a_wait_of_a_client(tmp_path: Path, engine: str, name: str, f: int) -> None:
    spec = SCENARIOS[name]._replace(after_replies=20, hold_s=0.2)
    report = run_simulated(tmp_path, partial(run_crash_test, spec=spec), engine=engine, f=f)
    assert report.gap_ms is not None
    assert 0 < report.gap_ms <= report.clients[-1]["gap_ms"]
    assert {breakdown.gap_ms for breakdown in report.breakdowns} <= {impact.gap_ms for impact in report.faults}
    assert bool(report.breakdowns) or name != "all-killed"
    assert (report.timing_text == "ok") == (report.limit_ms is not None)
    assert (report.limit_ms is not None) == (name != "all-killed" and engine != "epaxos")


@pytest.mark.parametrize(("engine", "timer"), [("multipaxos", "thrifty flush"), ("primary-backup", "failure detector")])
@pytest.mark.stage("checks")
def test_limit_for_a_silent_follower_depends_on_the_engine(tmp_path: Path, engine: str, timer: str) -> None:
    spec = SCENARIOS["follower-partitioned"]._replace(after_replies=20, hold_s=0.2)
    report = run_simulated(tmp_path, partial(run_crash_test, spec=spec), engine=engine)
    assert timer in next(check.text for check in report.checks if check.name == "longest outage")


@pytest.mark.stage("checks")
def test_outage_without_a_limit_is_not_reported_as_ok(tmp_path: Path) -> None:
    spec = SCENARIOS["slow-links"]._replace(after_replies=20, hold_s=0.2)
    report = run_simulated(tmp_path, partial(run_crash_test, spec=spec))
    assert (report.safety_text, report.timing_text) == ("ok", "partly checked")


@pytest.mark.parametrize("spec", [ScenarioSpec("One client", load=SINGLE_CLIENT_LOAD), SCENARIOS["lossy-clients"]])
@pytest.mark.stage("checks")
def test_crash_test_without_node_faults_keeps_the_leader(tmp_path: Path, spec: ScenarioSpec) -> None:
    assert run_simulated(tmp_path, partial(run_crash_test, spec=spec)).leader_changes == 0


def test_diverging_replica_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    apply = Bank.apply
    instances: list[Bank] = []

    def faulty_apply(self: Bank, op: Any, client: int) -> Any:
        if self not in instances:
            instances.append(self)
        if instances.index(self) == 2 and op.amount == 7:
            self.accounts[23] = 1
        return apply(self, op, client)

    monkeypatch.setattr(Bank, "apply", faulty_apply)
    with pytest.raises(InvariantError):
        run_simulated(tmp_path, partial(soak, rounds=20))


@pytest.mark.parametrize("latency_factor", [1, 50])
def test_graceful_restart_causes_one_election_at_any_disk_speed(tmp_path: Path, latency_factor: int) -> None:
    backend = SimulatedBackend(3, tmp_path)
    for node in backend.cluster.nodes.values():
        node.disk.latency_factor = latency_factor

    async def script(experiment: Experiment) -> None:
        await experiment.start(clients=4, think_s=0.01)
        impact = await experiment.inject("restart-leader")
        await experiment.heal(impact)
        events = [event.event for event in await backend.fetch_events() if event.time_ns >= impact.injected.start_ns]
        assert events.count("promised") == 1

    experiment = Experiment(backend, "restart", "A planned restart", 3)
    (report,) = backend.run(lambda: run_script(experiment, script)).scenarios
    assert report.verdict is Verdict.OK


@pytest.mark.parametrize("name", ["slow-links", "follower-partitioned", "leader-killed", "all-killed"])
@pytest.mark.stage("checks")
def test_crash_test_holds_its_fault(tmp_path: Path, name: str) -> None:
    spec = SCENARIOS[name]._replace(after_replies=20, hold_s=0.5)
    (impact,) = run_simulated(tmp_path, partial(run_crash_test, spec=spec)).faults
    assert impact.injected.healed_ns is not None
    assert (impact.injected.healed_ns - impact.injected.done_ns) / 1e9 >= spec.hold_s


@pytest.mark.parametrize(("name", "includes_restart"), [("leader-killed", False), ("all-killed", True)])
def test_host_load_is_measured_until_the_clients_recover(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, includes_restart: bool
) -> None:
    is_healed = []

    async def record_load(self: Experiment) -> None:
        is_healed.append(self.scenario.faults[0].injected.healed_ns is not None)

    monkeypatch.setattr(Experiment, "record_load", record_load)
    run_simulated(tmp_path, partial(run_crash_test, spec=SCENARIOS[name]._replace(after_replies=20, hold_s=0.2)))
    assert is_healed == [includes_restart]


def test_node_that_has_stopped_with_the_wrong_state_is_a_violation(tmp_path: Path) -> None:
    backend, node = SimulatedBackend(1, tmp_path), 2

    async def script(experiment: Experiment) -> None:
        load = await experiment.start(requests=5)
        await experiment.wait_until(lambda: load.is_done)
        wrong = backend.cluster.nodes[node]
        wrong.state.application.accounts[10**9] = 1
        wrong.driver._progress._last_sent_ms += 10_000  # It is outvoted before its next report is due.
        backend.cluster.stops.allowed.add(node)
        await experiment.sleep(4)
        assert not wrong.is_running
        await experiment.verify()

    (report,) = backend.run(lambda: run_script(Experiment(backend, "wrong", "A wrong state", 1), script)).scenarios
    (check,) = [check for check in report.checks if check.verdict is Verdict.VIOLATION]
    assert f"the state of node {node} differs" in check.text
