"""Swarm testing: many short runs, each with a cluster, workload and fault mix derived from its seed.

An experiment scripts one sequence of faults, and runs on any backend. Swarm tests are separate because they overlap
many random faults, including torn writes and others that only a simulator can inject, and check invariants after every
event.
"""

import gc
import multiprocessing
import signal
import time
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from itertools import pairwise
from multiprocessing.pool import Pool
from typing import Any

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.stdio import OutputError
from paxos_twisted.consensus.primary_backup.settings import Mode
from paxos_twisted.protocol.command import SettingsChange
from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted.statemachine.applications.adapter import TIMER_NAME
from paxos_twisted.statemachine.applications.fingerprint import is_custom
from paxos_twisted.statemachine.optional import RequiresLeader, Timestamped, has_deadlines
from paxos_twisted_lab.roles.loader import RoleError
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, Violation
from paxos_twisted_lab.simulator.checks.linearizability import search_order
from paxos_twisted_lab.simulator.devices.wan import Wan
from paxos_twisted_lab.simulator.faults.catch_up import check_catch_up
from paxos_twisted_lab.simulator.faults.clock_skew import ClockStep, generate_clock_steps, schedule_clock_steps
from paxos_twisted_lab.simulator.faults.format_upgrade import (
    check_formats,
    install_old_release,
    schedule_format_upgrade,
)
from paxos_twisted_lab.simulator.faults.majority import check_bare_majority
from paxos_twisted_lab.simulator.faults.nemesis import CRASH_MIX, MAINTENANCE_MIX, FaultMix, Nemesis
from paxos_twisted_lab.simulator.faults.pinned_clients import start_pinned_clients
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import (
    SMALL_CONSTANTS,
    limit_turns,
    make_reduced_limits,
    override_constants,
)
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.environment import make_rng
from paxos_twisted_lab.simulator.world.inspection import get_primary_backup_invariants
from paxos_twisted_lab.simulator.world.recorder import Recorder

TIME_SKIPS = 5
"""Number of jumps to the next timer of a custom application, which may be too far away for a run of a few seconds."""

SEARCH_INTERVAL = 20
"""The general linearizability search runs on seeds that are multiples of this number."""


WAN_INTERVAL = 8
"""On average, one in this many runs has slow or distant links. Such a run takes several times as long."""


PINNED_INTERVAL = 5
"""On average, one in this many runs has a reader and a writer pinned to every node."""


OLD_FORMAT_INTERVAL = 8
"""On average, one in this many runs of a built-in application starts in the oldest format."""


SELF_CHECK_INTERVAL = 16
"""The value of `ClusterSpec.self_check_interval`, which gives about 20 checks per replica and virtual second."""


class SimConfig(msgspec.Struct, frozen=True):
    """The parameters that, together with a seed, determine a run."""

    engine: str = "multipaxos"
    application: str = "bank"
    nodes: int = 0
    """The cluster size, or 0 to derive it from the seed."""
    membership_changes: bool = False
    """Whether every run must complete a reconfiguration, whatever its fault mix."""
    no_partitions: bool = False
    """Whether primary-backup runs in no-partitions mode, with only the faults that this mode survives."""
    slow_links: bool = False
    """Whether every run is on a `Wan`, instead of one in `WAN_INTERVAL`."""

    @property
    def is_supported(self) -> bool:
        """Whether the application can run on the engine."""
        return not (
            self.engine == "epaxos" and isinstance(APPLICATIONS[self.application].state_machine(), RequiresLeader)
        )

    def format_options(self) -> str:
        """Format the non-default values as command-line options, each with a leading space."""
        options = []
        if self.engine != "multipaxos":
            options.append(f" --engine {self.engine}")
        if self.application != "bank":
            options.append(f" --application {APPLICATIONS[self.application].relative_spec}")
        if self.nodes:
            options.append(f" --nodes {self.nodes}")
        if self.membership_changes:
            options.append(" --membership-changes")
        if self.no_partitions:
            options.append(" --no-partitions")
        if self.slow_links:
            options.append(" --slow-links")
        return "".join(options)


DEFAULT_CONFIG = SimConfig()


class RunResult(msgspec.Struct):
    """The outcome and statistics of one run."""

    seed: int
    error: str = ""
    """The failure message, or "" if all invariants held."""
    violation: Violation | None = None
    traceback: str = ""
    """The formatted traceback of the failure."""
    nodes: int = 0
    slots: int = 0
    events: int = 0
    faults: int = 0
    leader_changes: int = 0
    untested: frozenset[str] = frozenset()
    reconfigurations: int = 0
    membership_changes: int = 0
    """The completed reconfigurations that added, removed or replaced a member."""
    format: int = 0
    """The cluster's format at the end."""
    virtual_ms: int = 0
    settled_ms: int = 0
    """The virtual time from healing all faults until the cluster was quiescent."""
    tail: tuple[str, ...] = ()
    """The last lines of the raw trace, if tracing was enabled."""
    notes: tuple[str, ...] = ()
    """The human-readable notes of a scenario."""
    recorder: Recorder | None = None
    """The recorder, if the trace requested a recording."""


SMALL_FRAMES = {
    "run_bytes": 100,
    "window_bytes": 300,
    "catch_up_bytes": 300,
    "unapplied_bytes": 600,
    "frame_bytes": 2000,
}
"""Scaled-down limits at which a few commands fill a window and a few windows fill a frame."""


SMALL_BUFFERS = {
    "log_retention_bytes": 1500,
    "run_bytes": 200,
    "window_bytes": 600,
    "catch_up_bytes": 300,
    "unapplied_bytes": 1000,
}
"""Scaled-down limits at which a few hundred commands fill the retained log, and fewer the out-of-order buffer."""


SMALL_LIMITS = {
    "hash_checkpoint_interval_ms": 300,
    "large_snapshot_bytes": 300,
    "session_window": 16,
    "shard_rows": 2,
    "throttled_cost_per_tick": 1,
}
"""Scaled-down limits that are independent of all others."""


class RunPlan(msgspec.Struct, frozen=True):
    """The cluster, workload and faults of one run."""

    engine: str
    application: str
    nodes: int
    settings: Any
    snapshot_interval_slots: int
    latency_ms: tuple[int, int]
    clients: int
    profile: WorkloadProfile
    mix: FaultMix
    fault_interval_ms: int
    duration_ms: int
    session_ttl_slots: int
    limits: Limits
    reads_use_log: bool
    rules: tuple[FaultRule, ...] = ()
    """Message faults that stay active until the final healing."""
    has_maintenance: bool = False
    """Whether a second nemesis performs membership changes, upgrades and backups."""
    has_mixed_tuning: bool = False
    """Whether timeouts and other tuning values differ between nodes, and change when a node restarts."""
    membership_changes: int = 0
    """The number of membership changes to request in addition to those of the fault mix."""
    settings_changes: int = 0
    """The number of attempts to change the state quota and session TTL through the log."""
    has_last_fault: bool = False
    """Whether a directed fault precedes the liveness check. See `Nemesis.run_last_fault`."""
    no_partitions: bool = False
    """See `SimConfig.no_partitions`. This mode needs particular nodes, so a bare majority does not have to serve."""
    constants: dict[str, int] = {}
    """The entries of `SMALL_CONSTANTS` that are in effect."""
    wan: Wan | None = None
    has_pinned_clients: bool = False
    """Whether every node also has a reader and a writer of its own. See `start_pinned_clients`."""
    clock_steps: tuple[ClockStep, ...] = ()
    """The changes of the hosts' wall clocks."""
    has_format_upgrade: bool = False
    """Whether the cluster starts in the oldest format, and is upgraded during the faults."""


def generate_plan(cluster_seed: int, config: SimConfig = DEFAULT_CONFIG) -> RunPlan:
    """Derive the cluster, network, workload and faults from a seed."""
    plan = generate_lan_plan(cluster_seed, config)
    rng = make_rng(cluster_seed, "wan")
    # The pinned clients come with message faults, which no-partitions mode does not survive.
    if not make_rng(cluster_seed, "has pinned clients").randrange(PINNED_INTERVAL) and not config.no_partitions:
        plan = msgspec.structs.replace(plan, has_pinned_clients=True, reads_use_log=False)
    if not make_rng(cluster_seed, "old format").randrange(OLD_FORMAT_INTERVAL):
        # A custom application may need the latest format, for example for its `on_upgrade`.
        is_built_in = not is_custom(type(APPLICATIONS[config.application].state_machine()))
        plan = msgspec.structs.replace(plan, has_format_upgrade=is_built_in)
    is_wan = not rng.randrange(WAN_INTERVAL) or config.slow_links
    return _adapt_to_wan(plan, Wan.generate(rng, plan.nodes)) if is_wan and not config.no_partitions else plan


def generate_lan_plan(cluster_seed: int, config: SimConfig = DEFAULT_CONFIG) -> RunPlan:
    """Derive the cluster, workload and faults from a seed, for a local network."""
    rng = make_rng(cluster_seed, "plan")
    rand = rng.random
    random_size = (3, 3, 3, 5, 5, 7)[int(rand() * 6)]
    nodes = config.nodes or random_size
    adapter = ADAPTERS[config.engine]
    settings = adapter.generate_settings(rand)
    alpha = adapter.window_size(settings)
    min_latency_ms = 1 + int(rand() * 3)
    requests = int(100 + rand() * 200) * 3 // (nodes + 1)
    clients = 2 + int(rand() * 4)
    mix = FaultMix().randomize(rng, make_rng(cluster_seed, "forgetful disks"))
    if rand() < 0.12:
        mix = msgspec.structs.replace(mix, corruption=0.6)
    plan = RunPlan(
        engine=config.engine,
        application=config.application,
        nodes=nodes,
        settings=settings,
        snapshot_interval_slots=(15, 40, 100, 100_000)[int(rand() * 4)],
        latency_ms=(min_latency_ms, min_latency_ms + int(rand() * 8)),
        clients=clients,
        profile=WorkloadProfile(
            requests=requests // clients,
            # With alpha = 1, more concurrent requests would queue for longer than the client timeout.
            outstanding=min((1, 1, 4, 16)[int(rand() * 4)], 4 if alpha == 1 else 16),
            think_ms=10 + int(rand() * 90),
            timeout_ms=300 + int(rand() * 500),
            accounts=2 + int(rand() * 8),
            private_key_share=0.0 if adapter.has_leader else (0.0, 0.5, 0.9, 1.0)[int(rand() * 4)],
            restart_share=(0.03, 0.03, 0.3)[int(rand() * 3)],
            short_timeout_share=0.3,
            allow_stale_reads=True,
        ),
        mix=mix,
        fault_interval_ms=50 + int(rand() * 350),
        duration_ms=1500 + int(rand() * 1500),
        session_ttl_slots=(40, 10_000_000, 10_000_000)[int(rand() * 3)],
        limits=make_reduced_limits(
            sessions_per_shard=(1, 64, 64, 64)[int(rand() * 4)],
            log_retention_slots=(0, 10, 40, 10_000)[int(rand() * 4)],
            run_bytes=(60, 200, 2**20, 2**20)[int(rand() * 4)],
            catch_up_bytes=(60, 300, 2**20)[int(rand() * 3)],
            candidate_lag_slots=(15, 60, 10_000)[int(rand() * 3)],
            decisions_buffered=(2 * alpha, 100_000, 100_000)[int(rand() * 3)],
            chunk_bytes=(40, 400)[int(rand() * 2)],
            truncate_rows=(1, 4, 16)[int(rand() * 3)],
            conflict_keys=make_rng(cluster_seed, "conflict keys").choice((1, 10, 500_000)),
            proposals=(100, 100_000, 100_000, 100_000)[int(rand() * 4)],
            writes_queued_bytes=(2000, 2**27, 2**27, 2**27)[int(rand() * 4)],
        ),
        reads_use_log=rand() < 0.2,
        has_mixed_tuning=make_rng(cluster_seed, "mixed tuning").random() < 0.25,
        membership_changes=2 if config.membership_changes else 0,
        settings_changes=make_rng(cluster_seed, "settings changes").choice((0, 0, 0, 8)),
        has_maintenance=make_rng(cluster_seed, "has life").random() < 0.2,
        has_last_fault=make_rng(cluster_seed, "failing minority").random() < 0.5,
    )
    rand_costs = make_rng(cluster_seed, "prices").random
    cost_limits = {
        **limit_turns((1, 5, 20, 1024)[int(rand_costs() * 4)]),
        "inflight_cost": (20, 4096)[int(rand_costs() * 2)],
        "state_quota_mib": (0.0003, 0.001, 512, 512)[int(rand_costs() * 4)],
        "sessions_per_barrier": (3, 8192)[int(rand_costs() * 2)],
        "replay_budget_s": (0.001, 4.0, 4.0, 4.0)[int(rand_costs() * 4)],
    }
    plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **cost_limits))
    if make_rng(cluster_seed, "answers").random() < 0.25:
        plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, session_bytes=100))
    if make_rng(cluster_seed, "room").random() < 0.3:
        plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **SMALL_BUFFERS))
    if make_rng(cluster_seed, "frames").random() < 0.25:
        plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **SMALL_FRAMES))
    if make_rng(cluster_seed, "proxy").random() < 0.1:
        profile = msgspec.structs.replace(plan.profile, proxy_to=tuple(range(1, nodes + 1)))
        plan = msgspec.structs.replace(plan, profile=profile)
    if config.no_partitions:
        plan = _adapt_to_no_partitions(plan, cluster_seed)
    elif _uses_cluster_time(config.application):  # In no-partitions mode, a node may serve alone with a wrong clock.
        steps = generate_clock_steps(make_rng(cluster_seed, "clock steps"), nodes, plan.duration_ms)
        plan = msgspec.structs.replace(plan, clock_steps=steps)
    rng = make_rng(cluster_seed, "small limits")
    share = rng.choice((0.0, 0.2, 0.6))
    limits = {name: value for name, value in SMALL_LIMITS.items() if rng.random() < share}
    constants = {name: value for name, value in SMALL_CONSTANTS.items() if rng.random() < share}
    return msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **limits), constants=constants)


def _uses_cluster_time(application: str) -> bool:
    state_machine = APPLICATIONS[application].state_machine()
    return isinstance(state_machine, Timestamped) or has_deadlines(state_machine)


def _adapt_to_wan(plan: RunPlan, wan: Wan) -> RunPlan:
    """Slow the faults down, so that the cluster makes progress between faults."""
    factor = 1 + wan.round_trip_ms / 200
    return msgspec.structs.replace(
        plan,
        wan=wan,
        fault_interval_ms=int(factor**1.5 * plan.fault_interval_ms),
        duration_ms=int(factor * plan.duration_ms),
    )


def _adapt_to_no_partitions(plan: RunPlan, seed: int) -> RunPlan:
    rng = make_rng(seed, "crashes")
    return msgspec.structs.replace(
        plan,
        no_partitions=True,
        settings=msgspec.structs.replace(plan.settings, mode=Mode.NO_PARTITIONS),
        mix=CRASH_MIX.randomize(rng, rng),
        has_last_fault=False,
        # The cluster often waits for a particular node, so it needs more time to make the same progress.
        fault_interval_ms=3 * plan.fault_interval_ms // 2,
        duration_ms=2 * plan.duration_ms,
    )


def run_seed(
    seed: int, trace: Trace | None = None, plan: RunPlan | None = None, config: SimConfig = DEFAULT_CONFIG
) -> RunResult:
    """Run one seed and return the result, including any failure. `plan` overrides the seed's own plan."""
    plan = plan or generate_plan(seed, config)
    with override_constants(plan.constants):
        return _run_plan(seed, plan, trace)


def _run_plan(seed: int, plan: RunPlan, trace: Trace | None) -> RunResult:
    run = RunResult(seed, nodes=plan.nodes)
    cluster = SimCluster(
        seed,
        ClusterSpec(
            nodes=plan.nodes,
            engine=plan.engine,
            application=plan.application,
            settings=plan.settings,
            snapshot_interval_slots=plan.snapshot_interval_slots,
            session_ttl_slots=plan.session_ttl_slots,
            latency_ms=plan.latency_ms,
            wan=plan.wan,
            self_check_interval=SELF_CHECK_INTERVAL,
            reads_use_log=plan.reads_use_log,
            has_mixed_tuning=plan.has_mixed_tuning,
            limits=plan.limits,
        ),
        trace,
    )
    if plan.no_partitions:
        get_primary_backup_invariants(cluster).is_safe = True
    initial_members = {cluster.disk(node).storage_id for node in cluster.ids}
    try:
        schedule_clock_steps(cluster, plan.clock_steps)
        if plan.has_format_upgrade:
            install_old_release(cluster)
        cluster.start()
        # In the other runs, clients and faults overlap with the bootstrap.
        if plan.has_format_upgrade or cluster.make_rng("beginning").random() < 0.8:
            cluster.run_until(cluster.is_serving, 2000 + cluster.wan_allowance_ms(), "the cluster bootstraps")
        cluster.add_clients(plan.clients, plan.profile)
        if plan.has_pinned_clients:
            start_pinned_clients(cluster, plan.profile, plan.duration_ms)
        for rule in plan.rules:
            cluster.add_rule(rule)
        until_ms = cluster.scheduler.now_ms + plan.duration_ms
        nemesis = Nemesis(cluster, plan.mix, cluster.make_rng("nemesis"), plan.fault_interval_ms, until_ms)
        if plan.has_maintenance:
            interval_ms = 100 + (plan.wan.reconfiguration_ms // 2 if plan.wan else 0)
            Nemesis(cluster, MAINTENANCE_MIX, cluster.make_rng("life"), interval_ms, until_ms)
        if plan.has_format_upgrade:
            schedule_format_upgrade(cluster, plan.duration_ms)
        _schedule_settings_changes(cluster, plan)
        if cluster.model.is_custom:
            for delay_ms in cluster.make_rng("timers").sample(range(plan.duration_ms), TIME_SKIPS):
                cluster.scheduler.after(delay_ms, cluster.skip_to_timer)
        for delay_ms in cluster.make_rng("membership").sample(
            range(plan.duration_ms * 2 // 3), plan.membership_changes
        ):
            nemesis.schedule_membership_change(delay_ms, may_lose_disk=not plan.no_partitions)
        cluster.run(plan.duration_ms)
        expendable = nemesis.rank_nodes()
        if plan.has_last_fault:
            nemesis.run_last_fault(expendable[: (plan.nodes - 1) // 2], plan.profile)
        if not plan.no_partitions:
            check_bare_majority(cluster, expendable)
        # A replaced disk has the latest format. Peers in an older one refuse its handshake until the epoch changes.
        if (plan.membership_changes or plan.has_format_upgrade) and not cluster.membership.completed:
            _complete_reconfiguration(cluster)
        run.faults = nemesis.faults
        run.settled_ms = cluster.finish()
        check_formats(cluster)
        if plan.wan is not None:
            check_catch_up(cluster)
        # The checker's model does not cover the hypothetical next format.
        if seed % SEARCH_INTERVAL == 0 and cluster.model.application.format <= LATEST_FORMAT:
            search_order(cluster.history, cluster.workload.get_checker_model())
    except OutputError:  # The trace output was closed.
        raise
    except Exception as error:  # Report any exception as a failure of this seed.
        run.error = str(error) if isinstance(error, InvariantError | RoleError) else f"crash: {error!r}"
        run.violation = Violation.from_exception(error)
        run.traceback = traceback.format_exc()
    run.recorder = cluster.env.recorder
    run.slots = len(cluster.model.results)
    if cluster.model.is_custom:
        application = cluster.model.application
        unused = set() if has_deadlines(application) else {TIMER_NAME}
        run.untested = frozenset(application.op_names) - cluster.model.succeeded - unused
    run.format = cluster.model.application.format
    run.events = cluster.scheduler.events
    run.leader_changes = cluster.leader_changes()
    memberships = [{member.storage_id for member in change.members} for change in cluster.membership.completed]
    run.reconfigurations = len(memberships)
    run.membership_changes = sum(old != new for old, new in pairwise([initial_members, *memberships]))
    run.virtual_ms = cluster.scheduler.now_ms
    if trace is not None:
        run.tail = tuple(trace.tail)
    return run


def _complete_reconfiguration(cluster: SimCluster) -> None:
    """Check that a reconfiguration completes once the faults that prevented it are healed."""
    cluster.heal_all()
    if not cluster.membership.epoch:
        cluster.operator.set_members(cluster.ids)
    timeout_ms = 2 * cluster.liveness_timeout_ms()  # One recovery in each epoch.
    cluster.run_until(lambda: bool(cluster.membership.completed), timeout_ms, "a reconfiguration completes")


def _schedule_settings_changes(cluster: SimCluster, plan: RunPlan) -> None:
    rng = cluster.make_rng("settings")
    for index in range(plan.settings_changes):
        change = SettingsChange(str(index), rng.choice((0, 300, 1000, 2**29)), rng.choice((0, 40, 10_000_000)))
        request = partial(cluster.operator.change_settings, change, rng.choice(cluster.ids))
        cluster.scheduler.after(rng.randrange(plan.duration_ms), request)


class SwarmSummary(msgspec.Struct):
    """Aggregate statistics of the runs so far."""

    runs: int = 0
    slots: int = 0
    events: int = 0
    faults: int = 0
    leader_changes: int = 0
    reconfigurations: int = 0
    membership_changes: int = 0
    """The completed reconfigurations that added, removed or replaced a member."""
    virtual_ms: int = 0
    settled_max_ms: int = 0
    settled_max_seed: int = 0
    seconds: float = 0.0
    failures: list[RunResult] = []
    untested: frozenset[str] = frozenset()
    """The methods of a custom application that have not succeeded in any run."""

    def add(self, run: RunResult) -> None:
        """Add one run to the totals."""
        self.untested = self.untested & run.untested if self.runs else run.untested
        self.runs += 1
        self.slots += run.slots
        self.events += run.events
        self.faults += run.faults
        self.leader_changes += run.leader_changes
        self.reconfigurations += run.reconfigurations
        self.membership_changes += run.membership_changes
        self.virtual_ms += run.virtual_ms
        if run.settled_ms > self.settled_max_ms:
            self.settled_max_ms, self.settled_max_seed = run.settled_ms, run.seed
        if run.error:
            self.failures.append(run)

    def format(self) -> str:
        """Format the totals on one line."""
        rate = self.runs / self.seconds if self.seconds else 0.0
        return (
            f"{self.runs} seeds, {len(self.failures)} failed, {rate:.1f} seeds/s, {self.slots} slots, "
            f"{self.faults} faults, {self.leader_changes} leader changes, {self.reconfigurations} reconfigurations "
            f"({self.membership_changes} changed the members), {self.events} events, "
            f"{self.virtual_ms / 1000:.0f} s of virtual time, slowest recovery {self.settled_max_ms} ms "
            f"(seed {self.settled_max_seed})"
        )


def run_swarm(
    seeds: range,
    jobs: int,
    on_run: Callable[[RunResult, SwarmSummary], None] | None = None,
    failures_max: int = 10,
    config: SimConfig = DEFAULT_CONFIG,
) -> SwarmSummary:
    """Run the seeds on `jobs` processes, stopping after `failures_max` failures."""
    summary = SwarmSummary()
    start = time.perf_counter()
    for run in _run_seeds(seeds, jobs, config):
        summary.add(run)
        summary.seconds = time.perf_counter() - start
        if on_run is not None:
            on_run(run, summary)
        if len(summary.failures) >= failures_max:
            break
    return summary


def _run_seeds(seeds: range, jobs: int, config: SimConfig) -> Iterator[RunResult]:
    run = partial(run_seed, config=config)
    if jobs == 1:
        yield from map(run, seeds)
        return
    with make_worker_pool(jobs) as pool:
        yield from pool.imap(run, seeds, chunksize=8)


def _tune_garbage_collector() -> None:
    """Collect less often. Most objects that a run allocates stay reachable until it ends."""
    gc.freeze()
    gc.set_threshold(200_000, 2, 2)


def make_worker_pool(count: int) -> Pool:
    """Create a pool of forked workers, which inherit any active patches and do not receive SIGINT."""
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        return multiprocessing.get_context("fork").Pool(count, _tune_garbage_collector)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)
