"""The registry and runner for the scripted scenarios in `paxos_twisted_lab.simulator.scenarios`."""

import traceback
from collections.abc import Callable
from typing import Any

import msgspec

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.stdio import OutputError
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.applications import Habits
from paxos_twisted_lab.simulator.cluster import Cluster, describe, stream_of
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.reduced_limits import SMALL
from paxos_twisted_lab.simulator.swarm import Run
from paxos_twisted_lab.simulator.trace import Trace

Story = Callable[["Stage"], None]


class Scenario(msgspec.Struct, frozen=True):
    """A scripted sequence of faults and the properties that it tests."""

    number: int
    name: str
    must_hold: str
    """A summary of the properties under test. The general invariants are always checked as well."""
    story: Story
    limits: Limits
    engine: str = "multipaxos"
    application: str = "bank"


SCENARIOS: dict[str, Scenario] = {}


def scenario(
    number: int,
    name: str,
    must_hold: str,
    limits: Limits = SMALL,
    *,
    engine: str = "multipaxos",
    application: str = "bank",
) -> Callable[[Story], Story]:
    """Return a decorator that registers a script as a scenario."""

    def register(story: Story) -> Story:
        SCENARIOS[name] = Scenario(number, name, must_hold, story, limits, engine, application)
        return story

    return register


class Stage:
    """The context of a scenario script, which creates the cluster and provides assertions."""

    def __init__(self, seed: int | str, trace: Trace | None, scenario: Scenario) -> None:
        self.seed = seed
        self.scenario = scenario
        self.trace = trace
        self.cluster: Cluster | None = None
        self.told: list[str] = []
        """Human-readable notes about what the run demonstrated."""
        self.rng = stream_of(seed, "story")

    def make(self, nodes: int, *, changes: dict[str, Any] | None = None, waits: bool = True, **options: Any) -> Cluster:
        """Create and start the scenario's cluster.

        Args:
            nodes: The cluster size.
            overrides: Engine settings to change.
            wait: Whether to run until the cluster can serve clients.
            **options: Further arguments for `SimCluster`.
        """
        subject = SUBJECTS[self.scenario.engine]
        cluster = Cluster(
            self.seed,
            nodes=nodes,
            engine=self.scenario.engine,
            application=self.scenario.application,
            limits=self.scenario.limits,
            settings=msgspec.structs.replace(subject.settings, **(changes or {})),
            trace=self.trace,
            **options,
        )
        self.cluster = cluster
        cluster.start()
        if not waits:
            return cluster
        cluster.run_until(cluster.serves, 5000, "all nodes have met, and serve")
        return cluster

    def check(self, holds: bool, text: str) -> None:
        """Assert a scenario-specific condition.

        Raises:
            InvariantError: The condition is false.
        """
        if not holds:
            where = describe(self.cluster) if self.cluster is not None else ""
            raise Violation(f"STORY: {text}. {where}")

    def tell(self, text: str) -> None:
        """Add a note to the output of `paxossim scenario`."""
        self.told.append(text)

    def progress(self, cluster: Cluster, requests: int = 5, bound_ms: int | None = None) -> int:
        """Run until `requests` more requests succeed, and return the elapsed virtual milliseconds."""
        goal = cluster.answered() + requests
        return cluster.run_until(
            lambda: cluster.answered() >= goal,
            bound_ms or cluster.liveness_ms(),
            f"{requests} more requests are answered",
        )


LOAD = Habits(requests=100_000, think_ms=60, accounts=6)
"""A workload that lasts until the scenario ends."""

PIPELINED = Habits(requests=100_000, think_ms=60, accounts=6, outstanding=8)


def run_scenario(one: Scenario, seed: int | str, trace: Trace | None = None) -> Run:
    """Run a scenario with one seed, and return the result, including any failure."""
    stage = Stage(f"{one.name}/{seed}", trace, one)
    run = Run(seed if isinstance(seed, int) else 0)
    try:
        one.story(stage)
    except OutputError:  # The trace output was closed.
        raise
    except Exception as error:  # Report any exception as a failure of this run.
        run.error = str(error) if isinstance(error, Violation) else f"CRASH: {error!r}"
        run.where = traceback.format_exc()
    cluster = stage.cluster
    if cluster is not None:
        run.nodes = len(cluster.ids)
        run.slots = len(cluster.model.results)
        run.events = cluster.scheduler.events
        run.leader_changes = cluster.leader_changes()
        run.virtual_ms = cluster.scheduler.now_ms
    if trace is not None:
        run.tail = tuple(trace.tail)
    run.told = tuple(stage.told)
    return run
