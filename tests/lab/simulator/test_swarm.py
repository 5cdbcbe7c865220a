"""End-to-end simulator tests: determinism, swarm runs, scenarios and the `paxossim` commands."""

import inspect
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner
from msgspec.structs import asdict, replace

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.observability.recording.page import RecordedVote
from paxos_twisted.observability.traces.trace_types import TraceLine
from paxos_twisted.replica.durability.join_guard import JoinState
from paxos_twisted.replica.requests.reads import PendingReadIndex
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.counterexamples.counterexample import _describe_conflict, find_counterexample
from paxos_twisted_lab.simulator.counterexamples.gallery import build_entries
from paxos_twisted_lab.simulator.faults.majority import check_bare_majority, choose_majority
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix, Nemesis
from paxos_twisted_lab.simulator.main import cli
from paxos_twisted_lab.simulator.mutants import MUTANTS
from paxos_twisted_lab.simulator.scenario import Scenario, run_scenario
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import (
    SMALL_CONSTANTS,
    list_simulated_modules,
    make_reduced_limits,
    override_constants,
)
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.swarm import RunResult, SimConfig, generate_plan, run_seed, run_swarm
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.tracing.trace_filter import narrow_description
from paxos_twisted_lab.simulator.world.cluster import PROBE_PROFILE, SimCluster
from paxos_twisted_lab.simulator.world.inspection import get_multipaxos_engine, highest_round_counter
from tests.lab.simulator.digests import ROOT, RUNS, SEEDS, SIM_CONFIGS, compute_digests

pytestmark = pytest.mark.simulation


@pytest.mark.stage("checks")
def test_tracing_does_not_affect_run() -> None:
    for seed in (3, 4):
        plain, traced = run_seed(seed), run_seed(seed, Trace())
        assert (plain.events, plain.slots, plain.virtual_ms) == (traced.events, traced.slots, traced.virtual_ms)


@pytest.mark.stage("checks")
def test_seed_determines_run_in_any_process() -> None:
    """The processes differ in their hash seeds, and in the runs that precede each run."""
    names = [
        f"{engine} {application} seed {seed}" for engine in ADAPTERS for application, seed in (("bank", 0), ("kv", 1))
    ]
    digests = compute_digests(ROOT, names, hash_seed=1)
    assert compute_digests(ROOT, names[::-1], hash_seed=2) == digests
    assert len(set(digests.values())) == len(names)


@pytest.mark.long
def test_every_configuration_and_scenario_is_deterministic() -> None:
    names = [name for name in RUNS if name.endswith("seed 0")]
    with ThreadPoolExecutor() as pool:
        first, second = pool.map(compute_digests, (ROOT, ROOT), (names, names[::-1]), (1, 2))
    assert first == second


@pytest.mark.long
def test_swarm_passes() -> None:
    """Use seeds outside the range that `make sim` covers."""
    summary = run_swarm(range(900_000, 900_020), 1)
    assert not summary.failures, summary.failures[0].error
    assert summary.runs == 20
    assert summary.slots > 1_000
    assert summary.faults > 100
    assert summary.leader_changes > 20


@pytest.mark.parametrize("seed", [2, 3])
@pytest.mark.parametrize("engine", ADAPTERS)
def test_each_engine_passes(engine: str, seed: int) -> None:
    config = SimConfig(engine, nodes=3)
    assert not run_seed(seed, config=config).error, f"paxossim replay {seed}{config.format_options()}"


@pytest.mark.parametrize(
    "seeds",
    [
        pytest.param(SEEDS[:2], id="first", marks=pytest.mark.stage("checks")),
        pytest.param(SEEDS[2:], id="more", marks=pytest.mark.long),
    ],
)
@pytest.mark.parametrize("config", SIM_CONFIGS.values(), ids=SIM_CONFIGS)
def test_each_configuration_passes(config: SimConfig, seeds: range) -> None:
    """Cover every engine, application and cluster size. `make sim ENGINE=… NODES=…` runs more seeds."""
    for seed in seeds:
        assert not run_seed(seed, config=config).error, f"paxossim replay {seed}{config.format_options()}"


@pytest.mark.parametrize(
    "seeds", [pytest.param(range(1), id="first"), pytest.param(range(1, 60), id="more", marks=pytest.mark.long)]
)
def test_no_partitions_mode_survives_crashes_and_membership_changes(seeds: range) -> None:
    config = SimConfig("primary-backup", membership_changes=True, no_partitions=True)
    for seed in seeds:
        assert not run_seed(seed, config=config).error, f"paxossim replay {seed}{config.format_options()}"


def start_cluster(nodes: int, **options: Any) -> SimCluster:
    cluster = SimCluster(0, ClusterSpec(nodes=nodes, **options))
    cluster.start()
    cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
    cluster.run(500)
    return cluster


@pytest.mark.parametrize("uptime_ms", [50, 2000], ids=["trusts a peer", "suspects all peers"])
@pytest.mark.parametrize("policy", ["monarchical", "sticky"])
def test_node_with_disk_of_newer_cluster_does_not_capture_clients(policy: str, uptime_ms: int) -> None:
    """A client that adopted the node's incarnation would reject all healthy nodes as outdated."""
    cluster = start_cluster(3, settings=replace(ADAPTERS["multipaxos"].settings, policy=policy))
    cluster.cut_power(1)
    cluster.ban(1)
    cluster.disk(1).replace_with_foreign()
    cluster.restart(1)
    cluster.run(uptime_ms)
    assert cluster.nodes[1].state.incarnation > cluster.nodes[2].state.incarnation
    (client,) = cluster.add_clients(1, PROBE_PROFILE)
    client.prefer_node(1)
    cluster.run_until(lambda: client.served_count == PROBE_PROFILE.requests, 5000, "the client is served")


def test_restored_copy_may_wait_for_member_that_cannot_start() -> None:
    """A copy needs confirmation from all members, so the final checks must not expect it to be fenced."""
    cluster = start_cluster(5)
    cluster.cut_power(1)
    cluster.ban(1)
    cluster.disk(1).restore(cluster.disk(1).backup())
    cluster.cut_power(2)
    cluster.stops.allowed.add(2)
    cluster.disk(2).image.metadata = b"corrupt"
    cluster.finish()
    assert not cluster.nodes[2].is_running
    assert cluster.nodes[1].driver.status.join_state is JoinState.JOINING


@pytest.mark.parametrize(("requested", "is_spared"), [((1, 2, 4), True), ((2, 3, 4), False)])
def test_nemesis_spares_a_removed_node_that_a_requested_membership_needs(
    requested: tuple[int, ...], is_spared: bool
) -> None:
    """Node 1 has a corrupt log, and node 4 has been removed."""
    cluster = start_cluster(5)
    cluster.operator.set_members((1, 2, 3))
    cluster.run_until(lambda: bool(cluster.membership.completed), 5000, "nodes 4 and 5 are removed")
    nemesis = Nemesis(cluster, FaultMix(), cluster.make_rng("nemesis"), 100, until_ms=0)
    nemesis._corrupted_node = 1
    cluster.operator.set_members(requested)
    assert nemesis._can_lose(4) is not is_spared


@pytest.mark.stage("checks")
def test_final_checks_fail_if_clients_give_up_without_being_served() -> None:
    cluster = SimCluster(1, ClusterSpec(nodes=3))
    cluster.start()
    leader = cluster.wait_for_leader()
    cluster.run(500)
    for node in set(cluster.ids) - {leader}:
        cluster.lose_disk(node)
    with pytest.raises(InvariantError, match="a new client is served"):
        cluster.finish(timeout_ms=40_000)


def test_bare_majority_stays_alone_until_all_faults_are_healed() -> None:
    cluster = start_cluster(5)
    cluster.scheduler.after(10, lambda: cluster.restart(5))
    assert check_bare_majority(cluster, (5, 1, 2, 3, 4))
    assert cluster.get_live_nodes() == [2, 3, 4]
    cluster.finish()
    assert cluster.get_live_nodes() == list(cluster.ids)


def test_bare_majority_must_serve_reads_before_any_write() -> None:
    cluster = start_cluster(3)
    cluster.add_clients(1, WorkloadProfile(reads=False))
    reads = cluster.nodes[1].driver.reads
    reads._awaiting_apply.append((0, PendingReadIndex()))
    reads._await_apply = lambda slot, request: reads._awaiting_apply.append((slot, request))
    with pytest.raises(InvariantError, match=r"each of nodes \[1, 3\] serves a read"):
        check_bare_majority(cluster, (2, 1, 3))


def test_bare_majority_has_a_quorum_of_intact_members_in_every_possible_membership() -> None:
    cluster = start_cluster(5)
    assert choose_majority(cluster, cluster.ids) == [3, 4, 5]
    cluster.lose_disk(5)
    assert choose_majority(cluster, cluster.ids) == [2, 3, 4]
    cluster.disk(4).corrupt(cluster.make_rng("corruption"))
    assert choose_majority(cluster, cluster.ids) == [1, 2, 3]
    cluster.operator.set_members((1, 4, 5))
    assert choose_majority(cluster, cluster.ids) == [1, 2, 3, 5]
    cluster.disk(3).restore(cluster.disk(3).backup())
    assert choose_majority(cluster, cluster.ids) == []


def test_node_that_exits_on_removal_restarts_in_a_healed_cluster_and_can_be_readmitted() -> None:
    cluster = start_cluster(5)
    cluster.pause(5)
    for node in 1, 2, 3, 4:
        cluster.cut_both(node, 5)
    cluster.operator.set_members((1, 2, 3))
    cluster.run(3000)
    cluster.heal_only((1, 2, 5))
    cluster.run_until(lambda: "is fenced" in cluster.nodes[5].stop_reason, 5000, "node 5 learns of its removal")
    cluster.operator.set_members(cluster.ids)
    cluster.run_until(lambda: cluster.membership.epoch == 2, 5000, "node 5 is readmitted")
    (client,) = cluster.add_clients(1, PROBE_PROFILE)
    cluster.run_until(lambda: client.served_count > 0, 10_000, "node 5 completes a quorum")


def test_removed_node_that_stops_for_another_reason_stays_down() -> None:
    cluster = start_cluster(5)
    cluster.operator.set_members((1, 2, 3))
    cluster.run(3000)
    cluster.heal_only(cluster.ids)
    assert 5 in cluster.banned
    cluster.nodes[5].stop("internal error")
    cluster.run(3000)
    assert cluster.nodes[5].stop_reason == "internal error"


def test_operator_gives_up() -> None:
    cluster = start_cluster(3)
    for node in cluster.ids:
        cluster.kill(node)
    cluster.operator.set_members(cluster.ids, patience_ms=500)
    cluster.run(600)
    cluster.finish()
    cluster.run(1000)
    assert not cluster.membership.epoch


def test_generated_plans_cover_edge_cases() -> None:
    plans = [generate_plan(seed) for seed in range(300)]
    assert {plan.nodes for plan in plans} == {3, 5, 7}
    assert {plan.settings.policy for plan in plans} == {"monarchical", "sticky"}
    assert {plan.settings.alpha for plan in plans} >= {1, 3, 8, 64, 1024}
    assert any(plan.mix.corruption for plan in plans)
    assert any(plan.has_maintenance for plan in plans)
    assert all(plan.limits.decisions_buffered >= 2 * plan.settings.alpha for plan in plans)


FIXED_LIMITS = {
    # Properties of the wire and storage formats.
    "ALIAS_SUBSETS_MAX", "CHUNKS_MAX", "CLIENT_ID_MAX", "NODE_ID_MAX", "SNAPSHOT_CHUNK_BYTES_MAX",
    "SECTION_BYTES_MAX", "SLOTS_AHEAD_MAX",
    # Accounting units, and thresholds of free space, which the nemesis varies instead.
    "BYTES_PER_COST_UNIT", "ROW_OVERHEAD_BYTES", "RUN_OVERHEAD_BYTES", "ADMIN_RESERVE_BYTES",
    "DISK_RESERVE_BYTES", "SNAPSHOT_FREE_BYTES_MIN",
    # Properties of links, on which the simulator scales the data instead.
    "BULK_BYTES_MIN", "REPLIES_MAX",
    # Limits on what applications may declare, store and return.
    "COST_MAX", "COUNTER_MAX", "DUE_OPERATIONS_MAX", "EVENT_BYTES_MAX", "NATIVE_COMMAND_BYTES_MAX",
    "REJECTION_CHARACTERS_MAX", "RESULT_BYTES_MAX", "TOPIC_CHARACTERS_MAX", "CALL_DEPTH_MAX", "VALUE_NESTING_MAX",
    "STACK_FRAMES_MAX", "STACK_BYTES_MAX", "NODE_FRAMES_MAX", "_SMALL_BYTES", "_FLOAT_INTEGER_MAX",
    "DECIMAL_EXPONENT_MAX", "_THREAD_STACK_BYTES", "_ATTRIBUTES_BYTES",
    # The length of a logged traceback, and of a call in a trace.
    "_FRAMES_MAX", "DESCRIPTION_CHARACTERS_MAX",
    # Limits on metrics and on features that random runs do not use.
    "SAMPLES_MAX", "USERS_MAX", "idempotency_keys", "idempotency_bytes",
    "idempotency_total_bytes", "PAPER_KEYS_MAX",
}  # fmt: skip


def test_random_runs_make_every_large_limit_small() -> None:
    plans = [generate_plan(seed) for seed in range(100)]
    constants = {
        name: value
        for module in list_simulated_modules()
        for name, value in vars(module).items()
        if type(value) is int and {"MAX", "BYTES"} & set(name.split("_")) and "_MS" not in name and value > 32
    }
    values = [plan.constants | asdict(plan.limits) for plan in plans]
    unchanged = {
        name for name, value in (constants | asdict(LIMITS)).items() if all(v.get(name, value) >= value for v in values)
    }
    assert unchanged <= FIXED_LIMITS


def test_constants_are_overridden_only_during_a_run() -> None:
    def read_constants() -> set[tuple[str, int]]:
        modules = list_simulated_modules()
        return {(name, value) for module in modules for name, value in vars(module).items() if name in SMALL_CONSTANTS}

    original = read_constants()
    with override_constants(SMALL_CONSTANTS):
        assert read_constants() == set(SMALL_CONSTANTS.items())
    assert read_constants() == original


@pytest.mark.stage("checks")
def test_leader_is_stable_without_faults() -> None:
    cluster = SimCluster(1, ClusterSpec(nodes=5))
    cluster.start()
    cluster.add_clients(3)
    cluster.run(20_000)
    assert cluster.leader_changes() == 0
    assert highest_round_counter(cluster) <= 2
    cluster.finish()


@pytest.mark.stage("checks")
def test_memory_stays_bounded() -> None:
    """In-memory logs and rows on disk must not grow with the number of commands."""
    cluster = SimCluster(
        1,
        ClusterSpec(
            nodes=3,
            snapshot_interval_slots=100,
            self_check_interval=16,
            limits=make_reduced_limits(log_retention_slots=50),
        ),
    )
    cluster.start()
    cluster.add_clients(4, WorkloadProfile(requests=10**6, outstanding=8, think_ms=10))
    sizes = []
    for _ in range(3):
        cluster.run(4000)
        rows = max(len(disk.image.rows) for disk in map(cluster.disk, cluster.ids) if disk.image is not None)
        engines = [get_multipaxos_engine(cluster, node) for node in cluster.ids]
        retained = max(
            len(engine.runs) + len(engine.acceptor.votes) + len(engine.learner.tallies) for engine in engines
        )
        sizes.append((rows, retained))
    assert len(cluster.model.results) > 5000
    assert max(rows for rows, _ in sizes) < 1000
    assert max(retained for _, retained in sizes) < 1000
    cluster.finish()


@pytest.mark.parametrize("scenario", SCENARIOS.values(), ids=lambda scenario: f"{scenario.name}: {scenario.properties}")
@pytest.mark.stage("checks")
def test_scenario_passes(scenario: Scenario) -> None:
    """Run a single seed. `paxossim scenario` runs more."""
    assert not run_scenario(scenario, 0).error


@pytest.mark.stage("checks")
def test_swarm_replay_and_scenario_commands() -> None:
    runner = CliRunner()
    swarm = runner.invoke(cli, ["swarm", "--seeds", "4", "--first-seed", "40", "--jobs", "1"])
    assert swarm.exit_code == 0
    assert "4 seeds, 0 failed" in swarm.output
    replay = runner.invoke(cli, ["replay", "40"])
    assert "all invariants held" in replay.output
    assert "sha256" in replay.output
    assert len(runner.invoke(cli, ["replay", "40", "--raw"]).output.splitlines()) > 1000
    output = runner.invoke(cli, ["replay", "40", "--only", "leader, Promise"]).output
    assert re.search(r"(?s)Promise: promises round (\d+) .*becomes leader in round \1\n", output)
    assert "Accept:" not in output
    scenario = runner.invoke(cli, ["scenario", "star", "--seeds", "1"])
    assert "liveness, the hub leads" in scenario.output
    assert runner.invoke(cli, ["scenario", "nonsense"]).exit_code == 2


@pytest.mark.long
def test_mutants_command_prints_short_counterexample() -> None:
    result = CliRunner().invoke(cli, ["mutants", "phase1-minority"])
    assert result.exit_code == 0
    *lines, conclusion = result.stdout.split("\n\n✗ ")
    assert len(lines[0].splitlines()) < 30
    assert "Prepare: requests promises for round" in lines[0]
    assert "Accept: proposes" in lines[0]
    assert "proposes a different value" in conclusion
    slot, rnd = re.findall(r"\d+", conclusion)[:2]
    assert len(re.findall(rf"vote[sd] in slot {slot}, round {rnd}", lines[0])) >= 2, (
        "the trace must show a quorum of votes"
    )


@pytest.mark.long
def test_mutants_command_records_and_prints_counterexample(tmp_path: Path) -> None:
    record_path = tmp_path / "recording.html"
    output = CliRunner().invoke(cli, ["mutants", "learner-minority", "--record", str(record_path)]).stdout
    assert output.startswith("Injected bug: Decide a slot with one vote less")
    assert "Accept to all peers: node" in output
    assert len(re.findall(r"[.?]\s", output)) <= 30
    assert '"rule":"A decision needs the votes of a majority."' in record_path.read_text()


@pytest.mark.long
def test_gallery_counterexamples_include_root_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted_lab.simulator.counterexamples.counterexample.EXTRA_SEARCH_EVENTS", 0)
    causes = {
        "disk-copy-unverified": "gets an older copy of its disk.",
        "read-below-phase-1": "serves a read from its state at slot",
        "learner-mixes-rounds": "delayed by",
        "phase1-binds-nothing": "violates agreement by proposing",
    }
    for entry in list(build_entries(causes, 1)):
        assert entry.recording is not None
        assert 3 < entry.sentences <= 30
        assert any(causes[entry.name] in event.text for event in entry.recording["events"])


@pytest.mark.parametrize(("proposer", "has_voted"), [(1, False), (2, True)])
def test_conflict_description_blames_a_proposer_that_ignored_its_own_vote(proposer: int, has_voted: bool) -> None:
    rounds = 1003, 2000 + proposer
    prepare = TraceLine(5_000_000, proposer, "Prepare", "", rnd=rounds[1])
    votes = [RecordedVote(time_ms=1, node=node, slot=0, count=1, rnd=rounds[0]) for node in (2, 3)]
    counterexample = Mock(lines=[prepare], violation=Mock(rounds=rounds))
    text = _describe_conflict(counterexample, [(0, rounds[0], "a"), (0, rounds[1], "b")], votes)
    assert text.startswith('A quorum (nodes 2 and 3) voted for "a" in slot 0, round 1003')
    assert text.endswith(f"node {proposer}, ignored its own vote.") is has_voted


def test_run_description_is_narrowed_to_failing_slot() -> None:
    proposals = [(2, 2002, "pay 84"), (2, 3001, "pay 9")]
    accept = TraceLine(0, 1, "Accept", "original", slot=0, count=7, rnd=3001)
    learn = TraceLine(0, 2, "Learn", "original", slot=0, count=7, rnd=3001)
    assert narrow_description(accept, proposals) == 'proposes "pay 9" in slot 2, round 3001'
    assert narrow_description(learn, proposals) == "votes in slot 2, round 3001"
    assert narrow_description(learn, [(7, 3001, "pay 9")]) == "original"


@pytest.mark.stage("checks")
def test_replay_prints_and_records_a_run(tmp_path: Path) -> None:
    record_path = tmp_path / "recording.html"
    result = CliRunner().invoke(cli, ["replay", "4711", "--only", "Prepare", "--record", str(record_path)])
    assert result.exit_code == 0, result.output
    assert "Prepare: requests promises" in result.stdout
    assert '"title":"seed 4711"' in record_path.read_text()
    assert (
        "paxossim scenario sutra" in CliRunner().invoke(cli, ["record", str(record_path), "--scenario", "sutra"]).output
    )


@pytest.mark.long
def test_exercise_solution_matches_sheet(monkeypatch: pytest.MonkeyPatch) -> None:
    search = Mock(return_value=find_counterexample(MUTANTS["learner-minority"]))
    monkeypatch.setattr("paxos_twisted_lab.simulator.counterexamples.counterexample.find_counterexample", search)
    result = CliRunner().invoke(cli, ["exercise", "--runs", "1", "--seed", "3"])
    assert result.exit_code == 0
    solution = re.search(r"Solution: 1 ([A-F])\.", result.stderr)
    assert solution is not None
    assert f"- **{solution[1]}** {search.call_args.args[0].rule}\n" in result.stdout
    assert "Accept: proposes" in result.stdout.partition("## Run 1")[2]


def test_membership_changes_option_reconfigures_a_run_that_otherwise_has_none() -> None:
    def run(config: SimConfig, duration_ms: int) -> RunResult:
        no_faults = FaultMix(**dict.fromkeys(FaultMix.__struct_fields__, 0.0))
        plan = replace(generate_plan(1, config), mix=no_faults, has_maintenance=False, duration_ms=duration_ms)
        result = run_seed(1, plan=plan)
        assert not result.error
        return result

    config = SimConfig(nodes=3, membership_changes=True)
    assert config.format_options() == " --nodes 3 --membership-changes"
    assert run(SimConfig(nodes=3), 1000).reconfigurations == 0
    assert run(config, 1000).membership_changes >= 1
    assert run(config, 3).reconfigurations >= 1  # Too short, so the change completes after the faults are healed.


def test_no_annotation_names_an_overridden_constant() -> None:
    """Python evaluates annotations lazily, so a decoder would keep the value of the first seed that uses it."""
    fields = re.compile(rf"^ +\w+: .*Meta\(.*\b({'|'.join(SMALL_CONSTANTS)})\b", re.MULTILINE)
    assert not [name for module in list_simulated_modules() for name in fields.findall(inspect.getsource(module))]
