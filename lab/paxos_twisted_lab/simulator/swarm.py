"""Swarm testing: many short runs, each with a cluster, workload and fault mix derived from its seed."""

import multiprocessing
import signal
import time
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from multiprocessing.pool import Pool
from typing import Any

import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.stdio import OutputError
from paxos_twisted.server.peers.faults import Rule
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster, stream_of
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.linearizability import parts_of_series, search_order
from paxos_twisted_lab.simulator.nemesis import LIFE, Mix, Nemesis
from paxos_twisted_lab.simulator.reduced_limits import small
from paxos_twisted_lab.simulator.trace import Trace

SEARCH_EVERY = 20
"""The general linearizability search runs on seeds that are multiples of this number."""


SELF_CHECK_EVERY = 16
"""The value of `SimCluster.self_check_interval`, which gives about 20 checks per replica and virtual second."""


class World(msgspec.Struct, frozen=True):
    """The parameters that, together with a seed, determine a run."""

    engine: str = "multipaxos"
    application: str = "bank"
    nodes: int = 0
    """The cluster size, or 0 to derive it from the seed."""

    def options(self) -> str:
        """Format the non-default values as command-line options, each with a leading space."""
        words = []
        if self.engine != "multipaxos":
            words.append(f" --engine {self.engine}")
        if self.application != "bank":
            words.append(f" --application {APPLICATIONS[self.application].typed}")
        if self.nodes:
            words.append(f" --nodes {self.nodes}")
        return "".join(words)


MULTIPAXOS_BANK = World()


class Run(msgspec.Struct):
    """The outcome and statistics of one run."""

    seed: int
    error: str = ""
    """The failure message, or "" if all invariants held."""
    where: str = ""
    """The formatted traceback of the failure."""
    nodes: int = 0
    slots: int = 0
    events: int = 0
    faults: int = 0
    leader_changes: int = 0
    virtual_ms: int = 0
    settled_ms: int = 0
    """The virtual time from healing all faults until the cluster was quiescent."""
    tail: tuple[str, ...] = ()
    """The last lines of the raw trace, if tracing was enabled."""
    told: tuple[str, ...] = ()
    """The human-readable notes of a scenario."""


SMALL_FRAMES = {"run_bytes": 100, "window_bytes": 300, "catch_up_bytes": 300, "ahead_bytes": 600, "frame_bytes": 2000}
"""Scaled-down limits at which a few commands fill a window and a few windows fill a frame."""


SMALL_ROOM = {"log_kept_bytes": 1500, "run_bytes": 200, "window_bytes": 600, "catch_up_bytes": 300, "ahead_bytes": 1000}
"""Scaled-down limits at which a few hundred commands fill the retained log, and fewer the out-of-order buffer."""


class Plan(msgspec.Struct, frozen=True):
    """The cluster, workload and faults of one run."""

    engine: str
    application: str
    nodes: int
    settings: Any
    snapshot_every: int
    latency_ms: tuple[int, int]
    clients: int
    habits: Habits
    mix: Mix
    pause_ms: int
    duration_ms: int
    session_expiry: int
    limits: Limits
    reads_take_slots: bool
    rules: tuple[Rule, ...] = ()
    """Message faults that stay active until the final healing."""
    has_life: bool = False
    """Whether a second nemesis performs membership changes, upgrades and backups."""


def draw_plan(cluster_seed: int, world: World = MULTIPAXOS_BANK) -> Plan:
    """Derive the cluster, workload and faults from a seed."""
    rng = stream_of(cluster_seed, "plan")
    rand = rng.random
    drawn = (3, 3, 3, 5, 5, 7)[int(rand() * 6)]
    nodes = world.nodes or drawn
    subject = SUBJECTS[world.engine]
    settings = subject.draw_settings(rand)
    alpha = subject.window(settings)
    low = 1 + int(rand() * 3)
    requests = int(100 + rand() * 200) * 3 // (nodes + 1)
    clients = 2 + int(rand() * 4)
    mix = Mix().drawn(rng, stream_of(cluster_seed, "forgetful disks"))
    if rand() < 0.12 and subject.survives_rot(settings):
        mix = msgspec.structs.replace(mix, rot=0.6)
    # Separate generators keep these choices from affecting the rest of the plan. Their names are part of the seed.
    rand_series = stream_of(cluster_seed, "series").random
    series_share = (0.0, 0.05, 0.3, 0.8)[int(rand_series() * 4)]
    if APPLICATIONS[world.application].state_machine().series_type is None:
        series_share = 0.0
    plan = Plan(
        engine=world.engine,
        application=world.application,
        nodes=nodes,
        settings=settings,
        snapshot_every=(15, 40, 100, 100_000)[int(rand() * 4)],
        latency_ms=(low, low + int(rand() * 8)),
        clients=clients,
        habits=Habits(
            requests=requests // clients,
            # With alpha = 1, more concurrent requests would queue for longer than the client timeout.
            outstanding=min((1, 1, 4, 16)[int(rand() * 4)], 4 if alpha == 1 else 16),
            think_ms=10 + int(rand() * 90),
            timeout_ms=300 + int(rand() * 500),
            accounts=2 + int(rand() * 8),
            series_share=series_share,
            # With alpha = 1, a long batch would block the log for longer than the client timeout.
            series_length_max=20 if alpha > 1 else 4,
            own_share=0.0 if subject.has_leader else (0.0, 0.5, 0.9, 1.0)[int(rand() * 4)],
            give_up_share=(0.03, 0.03, 0.3)[int(rand() * 3)],
            hasty_share=0.3,
            takes_old=True,
        ),
        mix=mix,
        pause_ms=50 + int(rand() * 350),
        duration_ms=1500 + int(rand() * 1500),
        session_expiry=(40, 10_000_000, 10_000_000)[int(rand() * 3)],
        limits=small(
            sessions_per_shard=(1, 64, 64, 64)[int(rand() * 4)],
            slots_kept=(0, 10, 40, 10_000)[int(rand() * 4)],
            run_bytes=(60, 200, 2**20, 2**20)[int(rand() * 4)],
            catch_up_bytes=(60, 300, 2**20)[int(rand() * 3)],
            slots_behind=(15, 60, 10_000)[int(rand() * 3)],
            decisions_buffered=(2 * alpha, 100_000, 100_000)[int(rand() * 3)],
            piece_bytes=(40, 400)[int(rand() * 2)],
            truncate_rows=(4, 16)[int(rand() * 2)],
            proposals=(100, 100_000, 100_000, 100_000)[int(rand() * 4)],
            writes_queued_bytes=(2000, 2**27, 2**27, 2**27)[int(rand() * 4)],
        ),
        reads_take_slots=rand() < 0.2,
        has_life=stream_of(cluster_seed, "has life").random() < 0.2,
    )
    rand_prices = stream_of(cluster_seed, "prices").random
    prices = {
        "price_at_once": (1, 5, 20, 1024)[int(rand_prices() * 4)],
        "price_open": (20, 4096)[int(rand_prices() * 2)],
        "state_mib": (0.0003, 0.001, 512, 512)[int(rand_prices() * 4)],
        "sessions_visited": (3, 8192)[int(rand_prices() * 2)],
    }
    plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **prices))
    if stream_of(cluster_seed, "answers").random() < 0.25:
        plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, session_bytes=100))
    if stream_of(cluster_seed, "room").random() < 0.3:
        plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **SMALL_ROOM))
    if stream_of(cluster_seed, "frames").random() < 0.25:
        plan = msgspec.structs.replace(plan, limits=msgspec.structs.replace(plan.limits, **SMALL_FRAMES))
    return plan


def run_seed(seed: int, trace: Trace | None = None, plan: Plan | None = None, world: World = MULTIPAXOS_BANK) -> Run:
    """Run one seed and return the result, including any failure. `plan` overrides the seed's own plan."""
    plan = plan or draw_plan(seed, world)
    run = Run(seed, nodes=plan.nodes)
    cluster = Cluster(
        seed,
        nodes=plan.nodes,
        engine=plan.engine,
        application=plan.application,
        settings=plan.settings,
        snapshot_every=plan.snapshot_every,
        session_expiry=plan.session_expiry,
        latency_ms=plan.latency_ms,
        self_check_every=SELF_CHECK_EVERY,
        reads_take_slots=plan.reads_take_slots,
        limits=plan.limits,
        trace=trace,
    )
    try:
        cluster.start()
        if cluster.stream("beginning").random() < 0.8:  # Otherwise clients and faults overlap with the bootstrap.
            cluster.run_until(cluster.serves, 2000, "a new cluster begins")
        cluster.add_clients(plan.clients, plan.habits)
        for rule in plan.rules:
            cluster.add_rule(rule)
        until_ms = cluster.scheduler.now_ms + plan.duration_ms
        nemesis = Nemesis(cluster, plan.mix, cluster.stream("nemesis"), plan.pause_ms, until_ms)
        if plan.has_life:
            Nemesis(cluster, LIFE, cluster.stream("life"), 100, until_ms)
        cluster.run(plan.duration_ms)
        run.faults = nemesis.faults
        run.settled_ms = cluster.finish()
        # The checker's model does not cover the hypothetical next format.
        if seed % SEARCH_EVERY == 0 and cluster.model.application.format == NEWEST:
            history = parts_of_series(cluster.history, cluster.workload.application().series_type)
            search_order(history, cluster.workload.checker())
    except OutputError:  # The trace output was closed.
        raise
    except Exception as error:  # Report any exception as a failure of this seed.
        run.error = str(error) if isinstance(error, Violation) else f"CRASH: {error!r}"
        run.where = traceback.format_exc()
    run.slots = len(cluster.model.results)
    run.events = cluster.scheduler.events
    run.leader_changes = cluster.leader_changes()
    run.virtual_ms = cluster.scheduler.now_ms
    if trace is not None:
        run.tail = tuple(trace.tail)
    return run


class Summary(msgspec.Struct):
    """Aggregate statistics of the runs so far."""

    runs: int = 0
    slots: int = 0
    events: int = 0
    faults: int = 0
    leader_changes: int = 0
    virtual_ms: int = 0
    settled_max_ms: int = 0
    settled_max_seed: int = 0
    seconds: float = 0.0
    failures: list[Run] = []

    def add(self, run: Run) -> None:
        """Add one run to the totals."""
        self.runs += 1
        self.slots += run.slots
        self.events += run.events
        self.faults += run.faults
        self.leader_changes += run.leader_changes
        self.virtual_ms += run.virtual_ms
        if run.settled_ms > self.settled_max_ms:
            self.settled_max_ms, self.settled_max_seed = run.settled_ms, run.seed
        if run.error:
            self.failures.append(run)

    def text(self) -> str:
        """Format the totals on one line."""
        rate = self.runs / self.seconds if self.seconds else 0.0
        return (
            f"{self.runs} seeds, {len(self.failures)} failed, {rate:.1f} seeds/s, {self.slots} slots, "
            f"{self.faults} faults, {self.leader_changes} leader changes, {self.events} events, "
            f"{self.virtual_ms / 1000:.0f} s of virtual time, slowest recovery {self.settled_max_ms} ms "
            f"(seed {self.settled_max_seed})"
        )


def run_swarm(
    seeds: range,
    jobs: int,
    on_run: Callable[[Run, Summary], None] | None = None,
    failures_max: int = 10,
    world: World = MULTIPAXOS_BANK,
) -> Summary:
    """Run the seeds on `jobs` processes, stopping after `failures_max` failures."""
    summary = Summary()
    start = time.perf_counter()
    for run in _runs(seeds, jobs, world):
        summary.add(run)
        summary.seconds = time.perf_counter() - start
        if on_run is not None:
            on_run(run, summary)
        if len(summary.failures) >= failures_max:
            break
    return summary


def _runs(seeds: range, jobs: int, world: World) -> Iterator[Run]:
    run = partial(run_seed, world=world)
    if jobs == 1:
        yield from map(run, seeds)
        return
    with workers(jobs) as pool:
        yield from pool.imap(run, seeds, chunksize=8)


def workers(count: int) -> Pool:
    """Create a pool of forked workers, which inherit any active patches and do not receive SIGINT."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        return multiprocessing.get_context("fork").Pool(count)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
