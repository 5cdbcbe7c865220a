"""Many short random runs: one seed, one cluster, one mix of faults. A failing seed says how to replay itself."""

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
"""Every so many seeds the general linearizability search runs, too."""


SELF_CHECK_EVERY = 16
"""See `Cluster.self_check_every`. Every replica is checked some twenty times a virtual second."""


class World(msgspec.Struct, frozen=True):
    """What is simulated: a seed means one run of one world."""

    engine: str = "multipaxos"
    application: str = "bank"
    nodes: int = 0
    """0: drawn from the seed."""

    def options(self) -> str:
        """As on the command line, as far as they are not the defaults."""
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
    """What became of one seed."""

    seed: int
    error: str = ""
    """Empty: everything held. Else the violation, first."""
    where: str = ""
    """Traceback of the error."""
    nodes: int = 0
    slots: int = 0
    events: int = 0
    faults: int = 0
    leader_changes: int = 0
    virtual_ms: int = 0
    settled_ms: int = 0
    """Virtual time from the last fault's end until everything was answered and all nodes were level."""
    tail: tuple[str, ...] = ()
    """The end of the trace, when there was one."""
    told: tuple[str, ...] = ()
    """What a named scenario has to say to people."""


SMALL_FRAMES = {"run_bytes": 100, "window_bytes": 300, "catch_up_bytes": 300, "ahead_bytes": 600, "frame_bytes": 2000}
"""As if a few commands filled a window, and a few windows a frame, in the proportions of real nodes."""


SMALL_ROOM = {"log_kept_bytes": 1500, "run_bytes": 200, "window_bytes": 600, "catch_up_bytes": 300, "ahead_bytes": 1000}
"""As if a few hundred commands filled what a log may take, and fewer what a node may keep for later."""


class Plan(msgspec.Struct, frozen=True):
    """What a seed means."""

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
    """Message faults from the beginning until everything is healed."""
    has_life: bool = False
    """Beside the faults members and versions change, and backups are restored."""


def draw_plan(cluster_seed: int, world: World = MULTIPAXOS_BANK) -> Plan:
    """Draw cluster, load and faults from a seed."""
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
    # From a source of its own: whatever else a seed means does not depend on it.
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
            # With one slot at a time, more than this would wait longer than clients have patience.
            outstanding=min((1, 1, 4, 16)[int(rand() * 4)], 4 if alpha == 1 else 16),
            think_ms=10 + int(rand() * 90),
            timeout_ms=300 + int(rand() * 500),
            accounts=2 + int(rand() * 8),
            series_share=series_share,
            # With few slots at a time long series would fill them for longer than clients have patience.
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
    """Run one seed and report; what goes wrong in the cluster is not raised. `plan`: another than the seed's own."""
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
        if cluster.stream("beginning").random() < 0.8:  # else clients and faults come while it begins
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
        if seed % SEARCH_EVERY == 0 and cluster.model.application.format == NEWEST:  # it knows no other
            history = parts_of_series(cluster.history, cluster.workload.application().series_type)
            search_order(history, cluster.workload.checker())
    except OutputError:  # nobody reads the trace any more
        raise
    except Exception as error:  # whatever it is, it belongs to this seed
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
    """A swarm so far."""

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
        """Count one run."""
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
        """One line for people."""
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
    """Run all seeds on `jobs` processes; give up after `failures_max` failures."""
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
    """Processes that run what runs here, also where something is replaced. Ctrl-C reaches only this one."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
    try:
        return multiprocessing.get_context("fork").Pool(count)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
