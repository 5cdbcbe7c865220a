"""Sections that measure the servers with the compiled load generator."""

from functools import partial
from typing import Final

from benchmarks.measure import measure
from benchmarks.results import Metrics
from benchmarks.retry import retry_on_load_error
from benchmarks.runner import Runner
from benchmarks.systems.system import System

OPEN_LOOP_WINDOW: Final = 7
"""Maximum number of requests in flight per connection. Further requests wait, which counts as latency.

The total stays below 500, where a ZooKeeper leader starts to throttle.
"""
SUSTAINED_FRACTION: Final = 0.8
"""A system that serves less than this fraction of the offered load is not offered more."""


def run_capacity(runner: Runner) -> None:
    """Measure closed-loop workloads. The systems take turns, so that noise on the host affects all of them."""
    plan = runner.plan
    with runner.start(runner.create_servers()) as systems:
        for load in plan.loads:
            for system in systems * plan.rounds:
                runner.record(system.title, str(load), partial(measure, system, load, plan.seconds))


def run_latency(runner: Runner) -> None:
    """Raise the offered load until each system saturates."""
    plan = runner.plan
    with runner.start(runner.create_servers()) as systems:
        for rate in plan.rates:
            load = plan.writes._replace(outstanding=OPEN_LOOP_WINDOW, rate=rate)
            for system in systems.copy():
                runner.record(system.title, rate, partial(measure, system, load, 2 * plan.seconds))
                if runner.results.median(system.title, rate, "rate") < SUSTAINED_FRACTION * rate:
                    systems.remove(system)


def run_state(runner: Runner) -> None:
    """Measure writes, memory and restarts as the state grows."""
    for server in runner.create_servers():
        with runner.start([server]) as systems:
            for system in systems:
                for keys, seconds in runner.plan.state_seconds.items():
                    with runner.step(f"{system.title}: fill to {keys:,} keys"):
                        retry_on_load_error(partial(system.fill, keys))
                    load = runner.plan.writes._replace(keys=keys, spans_snapshots=True)
                    measurement = partial(measure, system, load, seconds)
                    runner.record(system.title, keys, partial(retry_on_load_error, measurement))
                    for offset in range(1, system.nodes) if runner.plan.restarts else ():
                        runner.record(system.title, keys, partial(_restart_follower, system, offset))


def _restart_follower(system: System, offset: int) -> Metrics:
    return {"restart_s": system.restart((system.leader() - 1 + offset) % system.nodes + 1)}
