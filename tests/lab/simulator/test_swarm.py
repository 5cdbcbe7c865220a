"""Whole clusters under virtual time: runs repeat themselves exactly, seeds are clean, scenarios hold."""

import re
from pathlib import Path

import pytest
from click.testing import CliRunner

from paxos_twisted.protocol.command import Series
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.adapters.multipaxos import engine_of, rounds_burnt
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.gallery import hang
from paxos_twisted_lab.simulator.invariants import LogInvariants
from paxos_twisted_lab.simulator.main import cli
from paxos_twisted_lab.simulator.scenario import Scenario
from paxos_twisted_lab.simulator.scenarios import SCENARIOS
from paxos_twisted_lab.simulator.swarm import World, draw_plan, run_seed, run_swarm
from paxos_twisted_lab.simulator.trace import Trace
from paxos_twisted_lab.simulator.trace_filter import narrowed
from tests.golden import simulated

pytestmark = pytest.mark.simulation


def test_a_trace_changes_nothing() -> None:
    """Replaying a seed with a trace is the run that failed without one."""
    for seed in (3, 4):
        plain, traced = run_seed(seed), run_seed(seed, Trace())
        assert (plain.events, plain.slots, plain.virtual_ms) == (traced.events, traced.slots, traced.virtual_ms)


def test_seeds_differ() -> None:
    """The swarm tests below verify that the recorded digests are current."""
    for line in simulated.recorded("swarm.txt").values():
        assert len(set(line.partition(": ")[2].split())) == len(simulated.SEEDS)


@pytest.mark.long
def test_a_swarm_of_seeds_is_clean() -> None:
    """`make sim` runs ten thousand; these are others than its first ones."""
    summary = run_swarm(range(900_000, 900_020), 1)
    assert not summary.failures, summary.failures[0].error
    assert summary.runs == 20
    assert summary.slots > 1_000
    assert summary.faults > 100
    assert summary.leader_changes > 20


@pytest.mark.parametrize(
    "part", [pytest.param(slice(2), id="first"), pytest.param(slice(2, None), id="more", marks=pytest.mark.long)]
)
@pytest.mark.parametrize("world", simulated.WORLDS, ids=simulated.name_of)
def test_a_small_swarm_of_each_world_is_clean(world: World, part: slice) -> None:
    """All engines, all applications, all sizes, step by step as recorded; `make sim ENGINE=… NODES=…` runs more."""
    recorded = simulated.recorded("swarm.txt")[simulated.name_of(world)].partition(": ")[2].split()
    digests = [simulated.digest_of(world, seed) for seed in simulated.SEEDS[part]]
    assert digests == recorded[part], "if it is wanted: make golden"


def test_an_owner_learns_its_own_decision_after_its_voters_have_forgotten_it() -> None:
    """Others have recovered the instance. Only replicas that the owner does not ask for votes can still tell it."""
    assert not run_seed(1612, world=World("epaxos")).error


def test_a_node_with_an_empty_disk_asks_again_if_the_refusals_were_lost() -> None:
    """It has found fault with all members itself, so nobody owes anybody an answer."""
    assert not run_seed(5173, world=World("epaxos", "chat")).error


def test_a_copy_may_wait_for_a_member_whose_log_is_damaged() -> None:
    """That member refuses to start, so it is as lost as one with an empty disk."""
    assert not run_seed(712, world=World("epaxos", "kv")).error


def test_a_late_introduction_shuts_nobody_out() -> None:
    """It is from before its node took part, and is the first one that a peer hears after its restart."""
    assert not run_seed(638, world=World("epaxos")).error


def test_plans_reach_the_corners() -> None:
    plans = [draw_plan(seed) for seed in range(300)]
    assert {plan.nodes for plan in plans} == {3, 5, 7}
    assert {plan.settings.policy for plan in plans} == {"lab", "sticky"}
    assert {plan.settings.alpha for plan in plans} >= {1, 3, 8, 64, 1024}
    assert any(plan.mix.rot for plan in plans)
    assert any(plan.has_life for plan in plans)
    assert all(plan.limits.decisions_buffered >= 2 * plan.settings.alpha for plan in plans)


def test_a_quiet_cluster_keeps_its_leader() -> None:
    """STB: without faults the leader does not change."""
    cluster = Cluster(1, nodes=5)
    cluster.start()
    cluster.add_clients(3)
    cluster.run(20_000)
    assert cluster.leader_changes() == 0
    assert rounds_burnt(cluster) <= 2
    cluster.finish()


def test_memory_stays_bounded() -> None:
    """MEM: logs, tables and rows on disk do not grow with the number of commands."""
    from paxos_twisted_lab.simulator.applications import Habits  # noqa: PLC0415
    from paxos_twisted_lab.simulator.reduced_limits import small  # noqa: PLC0415

    cluster = Cluster(1, nodes=3, snapshot_every=100, self_check_every=16, limits=small(slots_kept=50))
    cluster.start()
    cluster.add_clients(4, Habits(requests=10**6, outstanding=8, think_ms=10))
    sizes = []
    for _ in range(3):
        cluster.run(4000)
        rows = max(len(disk.image.rows) for disk in map(cluster.disk, cluster.ids) if disk.image is not None)
        engines = [engine_of(cluster, node) for node in cluster.ids]
        kept = max(len(engine.runs) + len(engine.acceptor.votes) + len(engine.learner.tallies) for engine in engines)
        sizes.append((rows, kept))
    assert len(cluster.model.results) > 5000
    assert max(rows for rows, _ in sizes) < 1000
    assert max(kept for _, kept in sizes) < 1000
    cluster.finish()


@pytest.mark.parametrize("one", SCENARIOS.values(), ids=lambda one: f"{one.number} {one.name}: {one.must_hold}")
def test_scenario(one: Scenario) -> None:
    """One seed; `paxossim scenario` runs more."""
    line = simulated.line_of_scenario(one.name)
    assert line == simulated.recorded("scenarios.txt")[one.name], "if it is wanted: make golden"


def test_all_scenarios_are_there() -> None:
    later = {37, 39, 40}  # more of membership, the handshake's own tests, leases and quorum reads
    assert {one.number for one in SCENARIOS.values()} == set(range(1, 81)) - later


def test_the_command_line() -> None:
    runner = CliRunner()
    swarm = runner.invoke(cli, ["swarm", "--seeds", "4", "--start", "40", "--jobs", "1"])
    assert swarm.exit_code == 0
    assert "4 seeds, 0 failed" in swarm.output
    replay = runner.invoke(cli, ["replay", "40"])
    assert "everything held" in replay.output
    assert "sha256" in replay.output
    assert len(runner.invoke(cli, ["replay", "40", "--raw"]).output.splitlines()) > 1000
    told = runner.invoke(cli, ["replay", "40", "--only", "leader, Promise"]).output
    assert "leads, in round 1003\n" in told
    assert "Promise: I promise round 1003." in told
    assert "Accept:" not in told
    scenario = runner.invoke(cli, ["scenario", "star", "--seeds", "1"])
    assert "LIV, the hub leads" in scenario.output
    assert runner.invoke(cli, ["scenario", "nonsense"]).exit_code == 2


@pytest.mark.long
def test_why_a_rule_is_needed() -> None:
    """The shortest run without it: few lines, in which the nodes vote for two values."""
    told = CliRunner().invoke(cli, ["mutants", "phase1-minority"])
    assert told.exit_code == 0
    *lines, end = told.stdout.split("\n\n✗ ")
    assert len(lines[0].splitlines()) < 30
    assert "Prepare: Promise me round" in lines[0]
    assert "Accept: Vote for" in lines[0]
    assert "proposes another value" in end
    slot, rnd = re.findall(r"\d+", end)[:2]
    assert len(re.findall(rf"vote[sd] in slot {slot}, round {rnd}", lines[0])) >= 2, "one can count the majority"


@pytest.mark.long
def test_with_a_film_the_terminal_has_its_sentences(tmp_path: Path) -> None:
    film = tmp_path / "film.html"
    told = CliRunner().invoke(cli, ["mutants", "learner-minority", "--film", str(film)]).stdout
    assert told.startswith("Here a slot counts as decided")
    assert "asks the others to vote for" in told
    assert len(re.findall(r"[.?]\s", told)) <= 30
    assert '"rule":"A decision needs the votes of a majority."' in film.read_text()


@pytest.mark.long
def test_the_films_of_a_gallery_tell_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.simulator.counterexample.MORE_EVENTS", 0)
    causes = {
        "copy-takes-part-at-once": "gets an older copy of its disk.",
        "read-below-phase-1": "answers a read with its state after slot",
        "learner-mixes-rounds": "ms later.",
        "phase1-binds-nothing": "has ignored its own vote.",
    }
    for shown in list(hang(causes, 1)):
        assert shown.film is not None
        assert 3 < shown.sentences <= 30
        assert any(causes[shown.name] in event.text for event in shown.film["events"])


def test_of_a_run_of_slots_a_film_tells_the_one_that_goes_wrong() -> None:
    proposals = [(2, 2002, "pay 84"), (2, 3001, "pay 9")]
    run = "slots 0 to 6, round 3001."
    assert narrowed(f'Vote for "pay 18" and 6 more in {run}', proposals) == 'Vote for "pay 9" in slot 2, round 3001.'
    assert narrowed(f"I have voted in {run}", proposals) == "I have voted in slot 2, round 3001."
    assert narrowed(f"I have voted in {run}", [(7, 3001, "pay 9")]) == f"I have voted in {run}"


def test_replay_prints_and_records_a_run(tmp_path: Path) -> None:
    film = tmp_path / "film.html"
    result = CliRunner().invoke(cli, ["replay", "4711", "--only", "Prepare", "--film", str(film)])
    assert result.exit_code == 0, result.output
    assert "Prepare: Promise me" in result.stdout
    assert '"title":"seed 4711"' in film.read_text()
    assert "paxossim scenario sutra" in CliRunner().invoke(cli, ["film", str(film), "--scenario", "sutra"]).output


@pytest.mark.long
def test_an_exercise_sheet_and_its_solution() -> None:
    done = CliRunner().invoke(cli, ["exercise", "--runs", "1", "--seed", "3"])
    assert done.exit_code == 0
    solution = re.search(r"Solution: 1 ([A-F])\.", done.stderr)
    assert solution is not None
    assert f"- **{solution[1]}** A decision needs the votes of a majority.\n" in done.stdout
    assert "Accept: Vote for" in done.stdout.partition("## Run 1")[2]


@pytest.mark.parametrize("engine", sorted(SUBJECTS))
def test_each_operation_of_a_series_takes_a_slot(engine: str) -> None:
    """Without faults. (With them the slots behind the first one may go to others: they decide nothing.)"""
    cluster = Cluster(1, engine=engine)
    cluster.start()
    clients = cluster.add_clients(3, Habits(requests=20, series_share=0.7, own_share=0.5, give_up_share=0.0))
    cluster.run_until(lambda: all(client.is_done for client in clients), 10_000, "all is answered")
    cluster.finish()
    sent = [one.op for one in cluster.history.operations if one.outcome == "ok"]  # one may come before all are joined
    lengths = [len(op) for op in sent if type(op) is tuple]
    assert len(lengths) > 20
    assert {min(lengths), max(lengths)} <= set(range(2, 21))
    for node in cluster.nodes.values():
        assert node.state is not None
        assert node.state.commands_applied == sum(lengths) + len(sent) - len(lengths) - len(cluster.model.reads)
    if isinstance(cluster.invariants, LogInvariants):
        log = cluster.invariants.commands
        for slot, command in enumerate(log):
            if isinstance(command, Series):
                assert not any(log[slot + 1 : slot + len(command.ops)])


def test_seeds_of_applications_that_take_no_series_draw_none() -> None:
    shares = {draw_plan(seed).habits.series_share for seed in range(20)}
    assert {0.0, 0.8} < shares
    assert {draw_plan(seed, World(application="kv")).habits.series_share for seed in range(20)} == {0.0}
