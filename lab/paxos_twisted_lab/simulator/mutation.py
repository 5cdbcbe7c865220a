"""Mutation testing: disable one safety rule in the production code and check that the simulator detects it.

A mutant patches production classes in the current process. It is caught when a run violates one of the invariants that
it declares. Any other failure is an error, because a patch that no longer fits the code also fails. A surviving mutant
reveals an ineffective checker or an untested rule. The mutants are defined in `paxos_twisted_lab.simulator.mutants`.
"""

import inspect
import traceback
from collections.abc import Callable, Iterator, Set
from contextlib import ExitStack, contextmanager
from typing import Any, cast

import msgspec
from twisted.logger import ILogObserver, LogEvent, LogLevel, eventAsText, globalLogPublisher

from paxos_twisted.server.peers.faults import FaultRule
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.checks.invariants import Violation
from paxos_twisted_lab.simulator.faults.nemesis import FaultMix
from paxos_twisted_lab.simulator.scenario import run_scenario
from paxos_twisted_lab.simulator.scenario_catalog import SCENARIOS
from paxos_twisted_lab.simulator.setup.reduced_limits import REDUCED_LIMITS, limit_turns, make_reduced_limits
from paxos_twisted_lab.simulator.swarm import SMALL_FRAMES, RunPlan, RunResult, SimConfig, generate_lan_plan, run_seed
from paxos_twisted_lab.simulator.tracing.trace import Trace

Patch = Callable[[Callable[[Any, str, Any], None]], None]

EXCEPTION_FAILURES = frozenset({"crash", "application-error"})
"""The values of `Violation.invariant` that stand for an unexpected exception. They never catch a mutant."""

PROGRAMMING_ERRORS = (AttributeError, LookupError, NameError, TypeError)
"""The exceptions that a patch raises when it no longer fits the production code."""


class BrokenMutantError(Exception):
    """A run with a mutant failed in a way that the mutant does not declare."""


class Mutant(msgspec.Struct, frozen=True):
    """A safety rule and the patch that disables it."""

    name: str
    rule: str
    """A one-sentence statement of the rule."""
    patch: Patch
    """Called with a `setattr`-like function. Its docstring describes the faulty behavior at the start of a replay."""
    caught_by: Set[str] | None
    """The invariants that may catch the mutant, or None for a user's custom roles, in which any failure is a result."""
    seeds_max: int = 100
    """The number of seeds within which the mutant must be caught."""
    stress: str = ""
    """The stress profile that biases its runs, or "" for none. See `make_mutant_plan`."""
    scenario: str = ""
    """The scenario to run instead of random plans, or ""."""
    engine: str = "multipaxos"
    nodes: int = 0
    """The cluster size, or 0 to derive it from the seed."""
    application: str = "bank"
    consequence: str = ""
    """An explanation to show instead of the violation message, where that message is unclear by itself."""

    def __post_init__(self) -> None:
        if self.caught_by is not None and (not self.caught_by or self.caught_by & EXCEPTION_FAILURES):
            raise ValueError(f"mutant {self.name} must be caught by invariants, not by {sorted(self.caught_by)}")

    def check_violation(self, violation: Violation | None, details: str) -> None:
        """Raise `BrokenMutantError`, ending with `details`, if the mutant does not declare the violated invariant."""
        if violation is not None and self.caught_by is not None and violation.invariant not in self.caught_by:
            raise BrokenMutantError(
                f"mutant {self.name} fails with {violation.invariant} instead of "
                f"{' or '.join(sorted(self.caught_by))}; repair its patch or its declaration\n{details}"
            )

    @property
    def config(self) -> SimConfig:
        """The simulation configuration for this mutant's runs."""
        return SimConfig(self.engine, self.application, nodes=self.nodes)


LEADER_CHURN_MIX = FaultMix(**dict.fromkeys(FaultMix.__struct_fields__, 0.0) | {"leader_churn": 5.0, "messages": 1.0})

MUTANTS: dict[str, Mutant] = {}


def mutant(
    name: str, rule: str, seeds_max: int = 100, stress: str = "", *, caught_by: Set[str], **fields: Any
) -> Callable[[Patch], Patch]:
    """Return a decorator that registers a patch as a mutant. The arguments are the fields of `Mutant`."""

    def register(patch: Patch) -> Patch:
        MUTANTS[name] = Mutant(name, rule, patch, frozenset(caught_by), seeds_max, stress, **fields)
        return patch

    return register


@contextmanager
def apply_mutant(mutation: Mutant) -> Iterator[None]:
    """Apply the mutant's patch for the duration of the context."""
    with ExitStack() as stack:

        def set_attribute(target: Any, name: str, value: Any) -> None:
            stack.callback(setattr, target, name, getattr(target, name))
            setattr(target, name, value)

        mutation.patch(set_attribute)
        yield


@contextmanager
def apply_monitored_mutant(mutation: Mutant) -> Iterator[None]:
    """Apply the mutant's patch, and watch for exceptions that the production code handles.

    A node survives many exceptions by closing a connection or using a default. The run may then violate a declared
    invariant, such as liveness, for a reason that has nothing to do with the mutant's rule.

    Raises:
        BrokenMutantError: A patched function raised one of `PROGRAMMING_ERRORS`, or a node or client logged an error.
    """
    errors: list[str] = []

    def monitor(value: Any) -> Any:
        if isinstance(value, property):
            return value.getter(monitor(value.fget))
        if not inspect.isfunction(value):
            return value

        def monitored(*args: Any, **kwargs: Any) -> Any:
            try:
                return value(*args, **kwargs)
            except PROGRAMMING_ERRORS:
                errors.append(traceback.format_exc())
                raise

        return monitored

    def patch(set_attribute: Callable[[Any, str, Any], None]) -> None:
        try:
            mutation.patch(lambda target, name, value: set_attribute(target, name, monitor(value)))
        except PROGRAMMING_ERRORS as error:
            raise BrokenMutantError(f"mutant {mutation.name} cannot be applied: {error!r}; repair its patch") from error

    def on_log(event: LogEvent) -> None:
        if event.get("log_namespace", "").startswith("paxos_twisted") and event["log_level"] >= LogLevel.error:
            errors.append(eventAsText(event, includeTimestamp=False))

    observer = cast(ILogObserver, on_log)
    globalLogPublisher.addObserver(observer)
    try:
        with apply_mutant(msgspec.structs.replace(mutation, patch=patch)):
            yield
    finally:
        globalLogPublisher.removeObserver(observer)
    if errors and mutation.caught_by is not None:
        raise BrokenMutantError(f"mutant {mutation.name} causes an exception; repair its patch\n{errors[0]}")


def make_mutant_plan(mutation: Mutant, seed: int) -> RunPlan:
    """Return the seed's plan, biased toward the conditions that expose the mutant."""
    plan = msgspec.structs.replace(
        generate_lan_plan(seed, mutation.config),
        has_maintenance=False,
        has_mixed_tuning=False,
        settings_changes=0,
        constants={},
    )
    plan = msgspec.structs.replace(plan, profile=msgspec.structs.replace(plan.profile, proxy_to=()))
    if mutation.stress == "corruption":
        return msgspec.structs.replace(plan, mix=FaultMix(corruption=4.0), fault_interval_ms=120)
    if mutation.stress == "snapshots":
        limits = make_reduced_limits(log_retention_slots=0, chunk_bytes=100, truncate_rows=4)
        mix = msgspec.structs.replace(plan.mix, kill=3.0, partition=4.0)
        return msgspec.structs.replace(plan, snapshot_interval_slots=10, limits=limits, mix=mix, fault_interval_ms=120)
    if mutation.stress == "late promises":
        rules = (
            FaultRule(kinds=("Promise",), reorder=0.5, reorder_ms=90),
            FaultRule(kinds=("Promise",), reorder=0.5, reorder_ms=300),
            FaultRule(kinds=("Promise",), duplicate=0.7, duplicate_ms=800),
        )
        return msgspec.structs.replace(
            make_mutant_plan(msgspec.structs.replace(mutation, stress="partial broadcast"), seed), nodes=3, rules=rules
        )
    if mutation.stress == "partial broadcast" and not ADAPTERS[mutation.engine].has_leader:
        # Command leaders crash after a partial broadcast, while other replicas propose interfering commands.
        mix = msgspec.structs.replace(LEADER_CHURN_MIX, partial_broadcast=6.0, leader_churn=0.0, kill=1.0)
        profile = msgspec.structs.replace(
            plan.profile,
            outstanding=4,
            think_ms=5,
            accounts=2,
            private_key_share=0.0,
            requests=2 * plan.profile.requests,
        )
        return msgspec.structs.replace(
            plan, nodes=5, profile=profile, mix=mix, fault_interval_ms=60, limits=REDUCED_LIMITS
        )
    if mutation.stress == "partial broadcast":
        settings = msgspec.structs.replace(plan.settings, alpha=max(8, plan.settings.alpha))
        profile = msgspec.structs.replace(plan.profile, outstanding=4, think_ms=5, requests=2 * plan.profile.requests)
        return msgspec.structs.replace(
            plan,
            nodes=5,
            settings=settings,
            profile=profile,
            mix=LEADER_CHURN_MIX,
            fault_interval_ms=300,
            limits=REDUCED_LIMITS,
        )
    if mutation.stress == "sessions":
        limits = msgspec.structs.replace(plan.limits, sessions_per_shard=1, shards=2)
        mix = msgspec.structs.replace(plan.mix, messages=8.0, partition=4.0)
        return msgspec.structs.replace(
            plan, limits=limits, session_ttl_slots=10, clients=6, mix=mix, fault_interval_ms=80
        )
    if mutation.stress == "frames":
        # Change leaders repeatedly while many proposals are in flight.
        limits = msgspec.structs.replace(plan.limits, **SMALL_FRAMES | {"frame_bytes": 900})
        settings = msgspec.structs.replace(plan.settings, alpha=64)
        profile = msgspec.structs.replace(plan.profile, outstanding=8, think_ms=1, requests=100)
        mix = msgspec.structs.replace(LEADER_CHURN_MIX, leader_churn=6.0, messages=2.0, partition=2.0)
        return msgspec.structs.replace(
            plan, nodes=3, clients=12, settings=settings, profile=profile, mix=mix, fault_interval_ms=60, limits=limits
        )
    if mutation.stress == "state loss":
        return msgspec.structs.replace(
            plan, mix=FaultMix(lost_disk=2.0, old_disk=4.0, power=3.0), fault_interval_ms=150
        )
    if mutation.stress == "reads":
        # Partition leaders from their peers, but not from clients.
        profile = msgspec.structs.replace(plan.profile, think_ms=5, accounts=2, private_key_share=0.0)
        mix = msgspec.structs.replace(LEADER_CHURN_MIX, leader_churn=3.0, partition=6.0, messages=2.0, kill=1.0)
        return msgspec.structs.replace(plan, profile=profile, clients=6, mix=mix, fault_interval_ms=100)
    if mutation.stress == "client crashes":
        # Depose leaders, and make clients give up before the next election.
        profile = msgspec.structs.replace(plan.profile, restart_share=0.5, outstanding=4, think_ms=5, requests=200)
        mix = msgspec.structs.replace(LEADER_CHURN_MIX, leader_churn=0.0, partition=4.0, pause=4.0, messages=0.0)
        return msgspec.structs.replace(plan, profile=profile, mix=mix, fault_interval_ms=80)
    if mutation.stress == "quota":
        # New accounts exceed the quota between two measurements, and a restarted node replays them in larger groups.
        limits = msgspec.structs.replace(plan.limits, state_quota_mib=0.001, shards=64, **limit_turns(20))
        profile = msgspec.structs.replace(plan.profile, accounts=50, outstanding=4)
        return msgspec.structs.replace(plan, limits=limits, profile=profile, mix=FaultMix(kill=4.0))
    if mutation.stress == "crashes":
        return msgspec.structs.replace(plan, mix=FaultMix(kill=4.0, power=4.0, power_all=1.0), fault_interval_ms=100)
    return plan


def find_failing_run(
    mutation: Mutant, first_seed: int = 0, seeds_max: int | None = None
) -> tuple[int, RunResult] | None:
    """Run seeds until one catches the mutant. Return (number of runs, failing run), or None if it survives.

    Raises:
        BrokenMutantError: A run failed in a way that the mutant does not declare.
    """
    for count in range(1, (seeds_max or mutation.seeds_max) + 1):
        run = run_mutated(mutation, first_seed + count - 1)
        if run.error:
            return count, run
    return None


def run_mutated(mutation: Mutant, seed: int, trace: Trace | None = None) -> RunResult:
    """Run one seed with the mutant applied.

    Raises:
        BrokenMutantError: The run failed in a way that the mutant does not declare.
    """
    with apply_monitored_mutant(mutation):
        run = run_baseline(mutation, seed, trace)
    mutation.check_violation(run.violation, f"Seed {seed}: {run.traceback}")
    return run


def run_baseline(mutation: Mutant, seed: int, trace: Trace | None = None) -> RunResult:
    """Run the mutant's plan or scenario for one seed without applying its patch."""
    if mutation.scenario:
        return run_scenario(SCENARIOS[mutation.scenario], seed, trace)
    return run_seed(seed, trace, make_mutant_plan(mutation, seed))
