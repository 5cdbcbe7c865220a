"""Tests that the bank assignment's failover benchmarks hold with the `lab` profile."""

from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted_lab.experiments.checkers import check_leader_changes
from paxos_twisted_lab.experiments.crash_tests import SCENARIOS, run_crash_test
from paxos_twisted_lab.experiments.scripting import Experiment, run_script
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import Fault, InjectedFault
from paxos_twisted_lab.report.model import DOWN
from paxos_twisted_lab.simulator.scenario_catalog.messages import get_multipaxos_invariants
from paxos_twisted_lab.simulator.world.backend import SimulatedBackend
from tests.lab.simulator.world.test_backend import run_simulated

pytestmark = pytest.mark.simulation


@pytest.mark.parametrize("clients", [1, 3])
@pytest.mark.parametrize(
    "runs", [pytest.param(5, marks=pytest.mark.stage("checks")), pytest.param(200, marks=pytest.mark.long)]
)
def test_no_command_takes_two_slots_after_a_leader_crash(tmp_path: Path, clients: int, runs: int) -> None:
    """The commands include balance queries, and the load continues while the old leader reclaims its role."""

    async def script(experiment: Experiment) -> None:
        load = await experiment.start(clients=clients, keys=5)
        await experiment.wait_until(lambda: load.completed >= 10)
        await experiment.sleep(experiment.rng.uniform(0, 0.02))
        await experiment.heal(await experiment.inject("kill-leader"))
        await experiment.verify(resume=False)
        assert isinstance(experiment.backend, SimulatedBackend)
        log = get_multipaxos_invariants(experiment.backend.cluster).commands
        slots = Counter((command.client, command.seq) for command in log if command and command.client >= 0)
        assert set(slots.values()) == {1}, experiment.scenario.metadata

    for seed in range(runs):
        run_simulated(tmp_path, script, seed, profile="lab")


@pytest.mark.parametrize("fault", ["kill-leader", "pause-leader", "partition-leader"])
@pytest.mark.stage("checks")
def test_returning_leader_catches_up_before_it_reclaims_leadership(tmp_path: Path, fault: str) -> None:
    async def script(experiment: Experiment) -> None:
        backend = experiment.backend
        load = await experiment.start(clients=2, keys=5)
        impact = await experiment.inject(fault, until_served=True)
        await experiment.wait_until(lambda: load.completed >= 400)
        healed_ns = backend.now_ns()
        await experiment.heal(impact)
        await experiment.sleep(0.5)
        await experiment.verify(resume=False)
        assert load.longest_wait_ms(healed_ns, backend.now_ns()) < 200
        events = await backend.fetch_events()
        assert [event.node for event in events if event.event == "promised" and event.time_ns > healed_ns] == [3]

    run_simulated(tmp_path, script, profile="lab")


@pytest.mark.parametrize("delay_ms", [50, 150])
@pytest.mark.stage("checks")
def test_distant_monarch_takes_over_once_within_a_few_round_trips(tmp_path: Path, delay_ms: int) -> None:
    async def script(experiment: Experiment) -> None:
        backend = experiment.backend
        assert isinstance(backend, SimulatedBackend)
        load = await experiment.start(clients=1, keys=5)
        impact = await experiment.inject("kill-leader", until_served=True)
        backend.cluster.add_rule(parse_rule(f"3<->* delay={delay_ms}ms"))
        healed_ns = backend.now_ns()
        await backend.heal(impact.injected)
        await experiment.sleep(4)
        events = await backend.fetch_events()
        assert [event.node for event in events if event.event == "promised" and event.time_ns > healed_ns] == [3]
        assert load.longest_wait_ms(healed_ns, backend.now_ns()) < 12 * delay_ms
        await experiment.verify(resume=False)

    run_simulated(tmp_path, script, profile="lab")


@pytest.mark.stage("checks")
def test_healing_fails_if_the_monarch_never_leads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(experiment: Experiment) -> None:
        await experiment.start(clients=1, keys=5)
        impact = await experiment.inject("kill-leader", until_served=True)
        monkeypatch.setattr("paxos_twisted.consensus.multipaxos.election.RECLAIM_LAG_SLOTS_MAX", -(10**6))
        monkeypatch.setattr("paxos_twisted_lab.experiments.scripting.RECOVERY_TIMEOUT_S", 2)
        with pytest.raises(ClusterError, match="node 3 has not reclaimed leadership"):
            await experiment.heal(impact)
        await experiment.verify(resume=False)

    run_simulated(tmp_path, script, profile="lab")


@pytest.mark.stage("checks")
def test_stall_at_healing_fails_the_timing_verdict(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    heal = SimulatedBackend.heal

    async def heal_after_stall(self: SimulatedBackend, injected: InjectedFault) -> None:
        self.cluster.pause(1)
        await experiment.sleep(3)
        self.cluster.resume(1)
        await heal(self, injected)

    monkeypatch.setattr(SimulatedBackend, "heal", heal_after_stall)
    backend = SimulatedBackend(1, tmp_path, profile="lab")
    experiment = Experiment(backend, "experiment", "An experiment", 1)
    script = partial(run_crash_test, spec=SCENARIOS["leader-killed"]._replace(after_replies=20))
    (report,) = backend.run(lambda: run_script(experiment, script)).scenarios
    assert report.timing_text == "healing over limit"


@pytest.mark.stage("checks")
def test_report_shows_what_happened(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    inject = SimulatedBackend.inject

    async def confirm_late(self: SimulatedBackend, fault: Fault) -> InjectedFault:
        injected = await inject(self, fault)
        injected.done_ns += 80_000_000
        return injected

    monkeypatch.setattr(SimulatedBackend, "inject", confirm_late)
    report = run_simulated(tmp_path, partial(run_crash_test, spec=SCENARIOS["leader-killed-lab"]), profile="lab")
    assert len(report.plot_data.replies) == 500, "verification reads are not load"
    assert [span.start_s for span in report.plot_data.lanes["3"] if span.leader == DOWN] == [0]
    assert report.breakdowns[0].attempts == 1
    assert "no command was chosen twice" in [check.name for check in report.checks]
    report.checks.append(check_leader_changes(3, 1, 2))
    assert report.timing_text == "leader changes over limit"
