"""Cluster lifetimes, progress output and result recording for one section of the benchmark."""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click

from benchmarks.clusters import run_system
from benchmarks.load import LoadError
from benchmarks.measure import measure
from benchmarks.plan import Plan
from benchmarks.results import Case, Metrics, Record, Results
from benchmarks.sample import format_number, has_leveled_off
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.paxos_cluster import EtcdApplication, PaxosTwisted
from benchmarks.systems.system import System, WireSystem
from benchmarks.systems.zookeeper import ZooKeeper
from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted_lab.harness.backend import ClusterError


class Runner:
    """The context in which a section runs.

    Args:
        plan: The section's parameters.
        path: The file to which the results are saved after every step.
        started_at: The monotonic time at which the whole run started.
    """

    def __init__(self, plan: Plan, path: Path, started_at: float) -> None:
        self.plan = plan
        self.results = Results()
        self._checkouts = (None, plan.baseline) if plan.baseline else (None,)
        self._path = path
        self._started_at = started_at

    def create_ours(self, **options: Any) -> list[PaxosTwisted]:
        """Return a cluster of this checkout, and one of the baseline if there is one."""
        options.setdefault("config", self.plan.config)
        return [PaxosTwisted(baseline=checkout, **options) for checkout in self._checkouts]

    def create_etcd_servers(self) -> list[WireSystem]:
        """Return a cluster of each system that serves the etcd API, at any of its nodes."""
        return [*(EtcdApplication(baseline=checkout, config=self.plan.config) for checkout in self._checkouts), Etcd()]

    def create_servers(self, timeout_ms: int | None = None) -> list[WireSystem]:
        """Return a cluster of each system that has a client protocol."""
        return [*self.create_ours(timeout_ms=timeout_ms), Etcd(timeout_ms=timeout_ms), ZooKeeper(timeout_ms=timeout_ms)]

    @contextmanager
    def start[SystemT: System](self, systems: Sequence[SystemT], *, warm_up: bool = True) -> Iterator[list[SystemT]]:
        """Run the systems that are selected and installed, and yield those that started."""
        running = []
        with ExitStack() as stack:
            for system in systems:
                if system.name not in self.plan.systems:
                    continue
                if reason := system.unavailable_reason():
                    self.skip(reason)
                    continue
                with self.step(f"{system.title}: start"), ExitStack() as starting:
                    self.results.environment.append(
                        f"{system.title} {system.version()}: {'; '.join(system.settings())}"
                    )
                    starting.enter_context(run_system(system, self.plan.directory))
                    if warm_up:
                        self._warm_up(system)
                    stack.push(starting.pop_all())
                    running.append(system)
            yield running

    def _warm_up(self, system: System) -> None:
        seconds = system.warm_up_s * self.plan.warm_up_factor
        rates: list[float] = []
        while len(rates) < system.warm_ups_max and not has_leveled_off(rates):
            rates.append(measure(system, self.plan.writes, seconds)["rate"])
        if len(rates) > 1:
            self.results.environment.append(
                f"{system.title} warmed up for {len(rates) * seconds:g} s, from {rates[0]:,.0f} to {rates[-1]:,.0f} "
                f"writes/s, and {'leveled off' if has_leveled_off(rates) else 'was still getting faster'}"
            )

    def skip(self, reason: str) -> None:
        """Report that something is not measured because it is not installed."""
        click.echo(f"Skipped: {reason}")
        self.results.environment.append(f"Skipped: {reason}")

    @contextmanager
    def step(self, label: str) -> Iterator[None]:
        """Show a progress line. If the step fails, record the failure and continue after it."""
        minutes, seconds = divmod(int(time.monotonic() - self._started_at), 60)
        click.echo(f"{minutes:3}:{seconds:02} {label}", nl=False)
        try:
            yield
        except (LoadError, ClusterError, NodeError, OSError, click.ClickException) as error:
            click.echo(f"  FAILED: {error}", nl=False)
            self.results.failures.append(f"{label}: {error}")
        finally:
            click.echo()
            self.results.save(self._path)

    def record(self, system: str, case: Case, measurement: Callable[[], Metrics]) -> None:
        """Take one measurement as a step."""
        with self.step(f"{system}: {case}"):
            metrics = measurement()
            self.results.records.append(Record(system, case, metrics))
            name, value = next(iter(metrics.items()))
            click.echo(f"  {name}={format_number(value)}", nl=False)
