"""The registry and runner for the scripted scenarios in `paxos_twisted_lab.simulator.scenario_catalog`."""

import traceback
from collections.abc import Callable
from typing import Any

import msgspec

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.stdio import OutputError
from paxos_twisted_lab.roles.loader import RoleError
from paxos_twisted_lab.simulator.adapters import ADAPTERS
from paxos_twisted_lab.simulator.checks.invariants import InvariantError, Violation
from paxos_twisted_lab.simulator.setup.applications import Workload, WorkloadProfile
from paxos_twisted_lab.simulator.setup.reduced_limits import REDUCED_LIMITS
from paxos_twisted_lab.simulator.setup.spec import ClusterSpec
from paxos_twisted_lab.simulator.swarm import RunResult
from paxos_twisted_lab.simulator.tracing.trace import Trace
from paxos_twisted_lab.simulator.world.cluster import SimCluster, describe
from paxos_twisted_lab.simulator.world.environment import make_rng

type Script = Callable[[Harness], None]


class Scenario(msgspec.Struct, frozen=True):
    """A scripted sequence of faults and the properties that it tests."""

    name: str
    properties: str
    """A summary of the properties under test. The general invariants are always checked as well."""
    script: Script
    limits: Limits
    engine: str = "multipaxos"
    application: str | Workload = "bank"


SCENARIOS: dict[str, Scenario] = {}


def scenario(
    name: str,
    properties: str,
    limits: Limits = REDUCED_LIMITS,
    *,
    engine: str = "multipaxos",
    application: str | Workload = "bank",
) -> Callable[[Script], Script]:
    """Return a decorator that registers a script as a scenario."""

    def register(script: Script) -> Script:
        SCENARIOS[name] = Scenario(name, properties, script, limits, engine, application)
        return script

    return register


class Harness:
    """The context of a scenario script, which creates the cluster and provides assertions."""

    def __init__(self, seed: int | str, trace: Trace | None, scenario: Scenario) -> None:
        self.seed = seed
        self.scenario = scenario
        self.trace = trace
        self.cluster: SimCluster | None = None
        self.notes: list[str] = []
        """Human-readable notes about what the run demonstrated."""
        self.rng = make_rng(seed, "story")  # This label is part of the seed.

    def start_cluster(
        self, nodes: int, *, overrides: dict[str, Any] | None = None, wait: bool = True, **options: Any
    ) -> SimCluster:
        """Create and start the scenario's cluster.

        Args:
            nodes: The cluster size.
            overrides: Engine settings to change.
            wait: Whether to run until the cluster can serve clients.
            **options: Further arguments for `ClusterSpec`.
        """
        adapter = ADAPTERS[self.scenario.engine]
        cluster = SimCluster(
            self.seed,
            ClusterSpec(
                nodes=nodes,
                engine=self.scenario.engine,
                application=self.scenario.application,
                limits=self.scenario.limits,
                settings=msgspec.structs.replace(adapter.settings, **(overrides or {})),
                **options,
            ),
            self.trace,
        )
        self.cluster = cluster
        cluster.start()
        if not wait:
            return cluster
        cluster.run_until(cluster.is_serving, 5000, "the cluster is serving")
        return cluster

    def check(self, condition: bool, text: str) -> None:
        """Assert a scenario-specific condition.

        Raises:
            InvariantError: The condition is false.
        """
        if not condition:
            cluster_state = describe(self.cluster) if self.cluster is not None else ""
            raise InvariantError("scenario", f"expected that {text}. {cluster_state}")

    def add_note(self, text: str) -> None:
        """Add a note to the output of `paxossim scenario`."""
        self.notes.append(text)

    def wait_for_replies(self, cluster: SimCluster, requests: int = 5, timeout_ms: int | None = None) -> int:
        """Run until `requests` more requests succeed, and return the elapsed virtual milliseconds."""
        target = cluster.count_replies() + requests
        return cluster.run_until(
            lambda: cluster.count_replies() >= target,
            timeout_ms or cluster.liveness_timeout_ms(),
            f"{requests} more requests succeed",
        )


LOAD = WorkloadProfile(requests=100_000, think_ms=60, accounts=6)
"""A workload that lasts until the scenario ends."""

PIPELINED = WorkloadProfile(requests=100_000, think_ms=60, accounts=6, outstanding=8)


def run_scenario(definition: Scenario, seed: int | str, trace: Trace | None = None) -> RunResult:
    """Run a scenario with one seed, and return the result, including any failure."""
    harness = Harness(f"{definition.name}/{seed}", trace, definition)
    run = RunResult(seed if isinstance(seed, int) else 0)
    try:
        definition.script(harness)
    except OutputError:  # The trace output was closed.
        raise
    except Exception as error:  # Report any exception as a failure of this run.
        run.error = str(error) if isinstance(error, InvariantError | RoleError) else f"crash: {error!r}"
        run.violation = Violation.from_exception(error)
        run.traceback = traceback.format_exc()
    cluster = harness.cluster
    if cluster is not None:
        run.nodes = len(cluster.ids)
        run.recorder = cluster.env.recorder
        run.slots = len(cluster.model.results)
        run.events = cluster.scheduler.events
        run.leader_changes = cluster.leader_changes()
        run.virtual_ms = cluster.scheduler.now_ms
    if trace is not None:
        run.tail = tuple(trace.tail)
    run.notes = tuple(harness.notes)
    return run
