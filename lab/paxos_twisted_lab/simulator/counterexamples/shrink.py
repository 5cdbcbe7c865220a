"""Search for a minimal counterexample to a mutant.

The search runs a small cluster in which a proposer may crash after its proposal has reached few peers or none. Delta
debugging then removes crashes and messages, in halves, quarters and so on, for as long as the violation persists.
[Zeller, Hildebrandt: Simplifying and isolating failure-inducing input, IEEE TSE 28(2), 2002]

Removing one event must not perturb the others. Latencies are therefore constant, and each random choice about a message
is seeded by its sender, receiver, type and occurrence number.
"""

import random
import traceback
from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.observability.traces.trace_templates import ROUTINE_MESSAGES
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.checks.invariants import Violation
from paxos_twisted_lab.simulator.mutation import EXCEPTION_FAILURES, Mutant, apply_monitored_mutant
from paxos_twisted_lab.simulator.setup.applications import WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import REDUCED_LIMITS, make_reduced_limits
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.cluster import SimCluster
from paxos_twisted_lab.simulator.world.recorder import Recorder

RUNS_MAX: Final = 40
"""The maximum number of seeds to search."""

EXTRA_RUNS: Final = 4
"""The number of further seeds to try after the first failure. The shortest failing run is then shrunk."""

FIRST_SEEDS: Final = {"any-vrnd": 267, "phase1-minority": 49}
"""Starting seeds that are known to give a simple counterexample, by mutant. The default is 0."""

RUN_DURATION_MS: Final = 900
"""The duration of a run in virtual time."""

SLACK_MS: Final = 50
"""The extra virtual time within which a shrunk run must fail."""

NODES: Final = 3

SHORT_TIMEOUTS: Final = {"heartbeat_ms": 20, "delay_ms": 80, "delta_ms": 0, "phase1_ms": 40, "phase2_ms": 40}
"""Short timeouts, so that several elections fit into one run."""

UNSUPPORTED_STRESS: Final = frozenset({"corruption", "state loss", "frames", "quota", "reads"})
"""Stress profiles (see `make_mutant_plan`) that the small cluster cannot reproduce."""


class StressOverrides(NamedTuple):
    """Adjustments to the small cluster for one stress profile."""

    limits: Limits = REDUCED_LIMITS
    profile: Mapping[str, Any] = {}
    cluster: Mapping[str, Any] = {}


STRESS_OVERRIDES: Final = {
    "snapshots": StressOverrides(
        make_reduced_limits(log_retention_slots=0, chunk_bytes=100, truncate_rows=4),
        cluster={"snapshot_interval_slots": 3},
    ),
    "sessions": StressOverrides(make_reduced_limits(sessions_per_shard=1, shards=1), cluster={"session_ttl_slots": 3}),
}
"""The adjustments by stress profile."""

EventKey = tuple[Any, ...]
"""The key of a removable event.

A message is (source, destination, type, occurrence). A crash after a proposal is ("crash", node, proposal index), and a
power loss after a message is ("power", *message key).
"""

SHRUNK_CASES_FILE: Final = Path(__file__).with_name("shrunk_cases.json")

SHRUNK_CASES: Final[Mapping[str, tuple[int, frozenset[EventKey]]]] = msgspec.json.decode(
    SHRUNK_CASES_FILE.read_bytes(), type=dict[str, tuple[int, frozenset[EventKey]]]
)
"""The seed and the excluded events of each core rule's counterexample, so that the web UI need not search for it.

A change of the protocol's timing can make a case pass. It is then ignored, and a test fails until `make golden` has
replaced it.
"""


class ShrinkResult(NamedTuple):
    """The result of one run of the small cluster."""

    violation: Violation | None
    """The violation, or None if all invariants held."""
    events: tuple[EventKey, ...]
    """The removable events that occurred."""
    end_ms: int = 0
    """The virtual time at which the run ended."""
    recorder: Recorder | None = None
    """The recorder, if the trace requested a recording."""


class FailingCase(NamedTuple):
    """A failing run and the arguments with which `run_small_cluster` reproduces it."""

    seed: int
    excluded: frozenset[EventKey]
    run: ShrinkResult
    is_lenient: bool = True
    """The value of `Invariants.is_lenient` for the run."""


def find_minimal_case(mutant: Mutant) -> FailingCase | None:
    """Find and shrink a failing run, or return None if the small cluster does not expose the mutant.

    A run with visible consequences is preferred to one that only breaches a protocol rule.
    """
    if mutant.scenario or mutant.stress in UNSUPPORTED_STRESS:
        return None
    if mutant.name in SHRUNK_CASES:
        seed, excluded = SHRUNK_CASES[mutant.name]
        if (run := run_small_cluster(mutant, seed, excluded)).violation:
            return FailingCase(seed, excluded, run)
    rule_breaches: list[FailingCase] = []
    visible_failures: list[FailingCase] = []
    first_seed = FIRST_SEEDS.get(mutant.name, 0)
    for seed in range(first_seed, first_seed + RUNS_MAX):
        if visible_failures and seed > visible_failures[0].seed + EXTRA_RUNS:
            break
        if (run := run_small_cluster(mutant, seed, is_lenient=False)).violation:
            rule_breaches.append(FailingCase(seed, frozenset(), run, is_lenient=False))
            if (run := run_small_cluster(mutant, seed)).violation:
                visible_failures.append(FailingCase(seed, frozenset(), run))
    failing = visible_failures or [case for case in rule_breaches if case.seed <= rule_breaches[0].seed + EXTRA_RUNS]
    return shrink_case(mutant, min(failing, key=lambda case: len(case.run.events))) if failing else None


def shrink_case(mutant: Mutant, best: FailingCase) -> FailingCase:
    """Remove events by delta debugging for as long as the same invariant is violated."""
    assert best.run.violation is not None
    invariant = best.run.violation.invariant
    size = max(len(best.run.events) // 2, 1)
    while True:
        offset = 0
        is_shorter = False
        while offset < len(best.run.events):
            excluded = best.excluded | frozenset(best.run.events[offset : offset + size])
            run = run_small_cluster(
                mutant, best.seed, excluded, end_ms=best.run.end_ms + SLACK_MS, is_lenient=best.is_lenient
            )
            if run.violation and run.violation.invariant == invariant and len(run.events) < len(best.run.events):
                best, is_shorter = best._replace(excluded=excluded, run=run), True
            else:
                offset += size
        if size == 1 and not is_shorter:
            return best
        size = max(size // 2, 1)


def run_small_cluster(
    mutant: Mutant,
    seed: int,
    excluded: frozenset[EventKey] = frozenset(),
    trace: Trace | None = None,
    end_ms: int = RUN_DURATION_MS,
    *,
    is_lenient: bool = True,
) -> ShrinkResult:
    """Run the small cluster with the mutant applied and the `excluded` events suppressed.

    A lenient run continues past a breach of the protocol, so it may end in any invariant, or in a node's own assertion.

    Raises:
        BrokenMutantError: The run failed in a way that the mutant does not declare.
    """
    overrides = STRESS_OVERRIDES.get(mutant.stress, StressOverrides())
    with apply_monitored_mutant(mutant):
        simulation = _SmallSimulation(mutant, seed, excluded, trace, overrides)
        simulation.cluster.invariants.is_lenient = is_lenient
        return simulation.run(end_ms)


class _SmallSimulation:
    """Three nodes and a few clients. A majority is always up, but its composition changes."""

    def __init__(
        self,
        mutant: Mutant,
        seed: int,
        excluded: frozenset[EventKey],
        trace: Trace | None,
        overrides: StressOverrides,
    ) -> None:
        self._mutant = mutant
        self._seed = seed
        self._excluded = excluded
        self._message_counts: Counter[EventKey] = Counter()
        self._proposals: dict[tuple[NodeId, int], int] = {}
        """Maps (node, slot) to the index of that proposal within the run."""
        self._events: list[EventKey] = []
        self._down_node: NodeId | None = None
        is_slow = self._make_rng("disks").random() < 0.3
        self._power_loss_probability = 0.3 if is_slow else 0.0
        """The probability that a node loses power between sending a message and its next fsync."""
        self.cluster = SimCluster(
            f"small {seed}",
            ClusterSpec(
                nodes=NODES,
                engine=mutant.engine,
                application=mutant.application,
                settings=msgspec.structs.replace(ADAPTERS[mutant.engine].settings, **SHORT_TIMEOUTS),
                latency_ms=(1, 1),
                disk_ms=(4, 4) if is_slow else (1, 1),
                self_check_interval=1_000_000,
                limits=overrides.limits,
                **overrides.cluster,
            ),
            trace,
        )
        self.cluster.network.filter = self._filter_message
        rng = random.Random(f"world {seed}")
        self._crash_probability = rng.choice((0.1, 0.3, 0.6))
        self._clients = rng.randrange(2, 5)
        self._profile = WorkloadProfile(
            requests=12, think_ms=rng.choice((5, 20)), timeout_ms=200, accounts=2, **overrides.profile
        )

    def run(self, end_ms: int) -> ShrinkResult:
        cluster = self.cluster
        violation = None
        try:
            cluster.start()
            cluster.add_clients(self._clients, self._profile)
            while cluster.scheduler.now_ms < end_ms and not all(client.is_done for client in cluster.clients):
                cluster.run(min(SLACK_MS, end_ms - cluster.scheduler.now_ms))
        except Exception as error:
            violation = Violation.from_exception(error)
            if not (cluster.invariants.is_lenient and isinstance(error, AssertionError)):
                self._mutant.check_violation(violation, f"Small cluster, seed {self._seed}: {traceback.format_exc()}")
            if violation.invariant in EXCEPTION_FAILURES:  # An exception is not a counterexample.
                return ShrinkResult(None, ())
        return ShrinkResult(violation, tuple(self._events), cluster.scheduler.now_ms, cluster.env.recorder)

    def _make_rng(self, *name: object) -> random.Random:
        """Create a random generator that depends only on the seed and `name`."""
        return random.Random(f"{self._seed} {name}")

    def _filter_message(self, src: NodeId, dst: NodeId, message: Any) -> int | None:
        """Return None to drop a message or 0 to deliver it, possibly scheduling a power loss for its sender."""
        if isinstance(message, ROUTINE_MESSAGES) or not self.cluster.network.links[src, dst].is_up:
            return 0
        kind = type(message).__name__
        self._message_counts[src, dst, kind] += 1
        message_key = (src, dst, kind, self._message_counts[src, dst, kind])
        if message_key in self._excluded or (
            kind in self.cluster.adapter.proposal_kinds and dst in self._choose_missed_peers(src, message.slot)
        ):
            return None
        self._events.append(message_key)
        power_key = ("power", *message_key)
        rng = self._make_rng(*message_key)
        if (
            kind not in self.cluster.adapter.proposal_kinds
            and rng.random() < self._power_loss_probability
            and power_key not in self._excluded
        ):
            self._events.append(power_key)
            self.cluster.scheduler.after(2, partial(self._fail_node, src, rng, self.cluster.cut_power))
        return 0

    def _choose_missed_peers(self, src: NodeId, slot: int) -> tuple[NodeId, ...]:
        """Choose the peers that miss a proposal, and schedule the crash that accompanies the loss."""
        is_new = (src, slot) not in self._proposals
        index = self._proposals.setdefault((src, slot), len(self._proposals))
        rng = self._make_rng(src, index)
        crash_key = ("crash", src, index)
        if crash_key in self._excluded or rng.random() >= self._crash_probability:
            return ()
        others = [node for node in self.cluster.ids if node != src]
        missed = tuple(rng.sample(others, rng.randrange(NODES)))
        victim = src if rng.random() < 0.8 else rng.choice(others)
        if is_new:
            self._events.append(crash_key)
            self.cluster.scheduler.after(rng.randrange(1, 6), partial(self._fail_node, victim, rng))
        return missed

    def _fail_node(self, node: NodeId, rng: random.Random, inject: Callable[[NodeId], object] | None = None) -> None:
        """Take a node down until a random delay has passed or another node fails."""
        cluster = self.cluster
        previous = self._down_node
        if previous != node:
            (inject or rng.choice((cluster.kill, cluster.kill, cluster.cut_power, cluster.pause)))(node)
            self._down_node = node
            if previous is not None:
                self._recover_node(previous)
            if rng.random() < 0.7:
                cluster.scheduler.after(rng.randrange(1, 120), partial(self._recover_node, node))

    def _recover_node(self, node: NodeId) -> None:
        if self._down_node == node:
            self._down_node = None
        self.cluster.resume(node)
        self.cluster.restart(node)
