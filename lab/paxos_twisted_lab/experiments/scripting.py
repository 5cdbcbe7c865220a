"""The scripting API for fault injection experiments.

An experiment script is a coroutine function. The built-in ones are in `paxos_twisted_lab.experiments`::

    async def script(experiment):
        load = await experiment.start(clients=3)
        await experiment.wait_until(lambda: load.completed >= 750)
        fault = await experiment.inject("kill-leader")
        await experiment.heal(fault)
        await experiment.verify()

Results accumulate in `Experiment.report`, from which the terminal, JSON and HTML output is generated.
"""

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from random import Random
from typing import Any, Final

lazy from twisted.internet import task
lazy from twisted.internet.defer import Deferred

from paxos_twisted.admin.admin_client import find_leader
from paxos_twisted.admin.consistency_check import (
    LEADERLESS_ENGINES,
    CheckResult,
    Statuses,
    Verdict,
    check_consistency,
    is_quiescent,
    overall_verdict,
)
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.clock import to_wall_time_ns
from paxos_twisted.common.time_format import format_time
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.experiments.checkers import (
    CommandCounts,
    check_all_completed,
    check_exactly_once,
    check_leader_changes,
    check_limits,
    count_leader_changes,
    make_linearizability_check,
)
from paxos_twisted_lab.harness import faults
from paxos_twisted_lab.harness.backend import Backend, ClusterError, UnsupportedFaultError
from paxos_twisted_lab.harness.faults import LEADER_TRANSFER, Fault
from paxos_twisted_lab.harness.host_load import HostSample, find_longest_lag_s, measure_load, parse_reactor_lag
from paxos_twisted_lab.harness.windowed_checker import WindowedChecker
from paxos_twisted_lab.report.analysis import Observations, analyze, measure_outage
from paxos_twisted_lab.report.model import FaultImpact, Report, ScenarioResult
lazy from paxos_twisted_lab.harness import load as loads

RECOVERY_TIMEOUT_S: Final = 30.0
"""Time within which a cluster with a quorum must serve clients again. It is about 100 times the typical value."""

QUIESCENCE_TIMEOUT_S: Final = 30.0
"""Maximum time to wait for idle nodes to converge, which normally takes milliseconds."""

PEER_CONNECT_TIMEOUT_S: Final = 3.0
"""Maximum time to wait for all peer connections before displaying the node table."""

LEADER_TRANSFER_WAIT_S: Final = 0.5
"""Time allowed for all nodes to learn of a leadership transfer."""

POLL_INTERVAL_S: Final = 0.005
STATUS_POLL_INTERVAL_S: Final = 0.03
"""Interval between status requests to the nodes."""


class Reporter:
    """An observer of an experiment's progress. The base class ignores all events."""

    is_detailed = False
    """Whether the reporter displays every step, including node statuses."""

    async def attach(self, load: loads.Load) -> None:
        """Start observing the clients, before they send their first request."""

    def track_step(self, description: str) -> contextlib.AbstractContextManager[object]:
        """Return a context manager that indicates that a step is in progress."""
        return contextlib.nullcontext()

    def on_step(self, description: str, detail: str = "") -> None:
        """Report a completed step."""

    def content(self, text: str) -> None:
        """Report an informational message."""

    def on_statuses(self, name: str, statuses: Statuses) -> None:
        """Report the status of each node."""

    def on_verified(self, title: str, experiment: Experiment, checks: Sequence[CheckResult]) -> None:
        """Report the results of `Experiment.verify`."""

    def on_injected(self, experiment: Experiment) -> None:
        """Report that a fault has been injected."""

    def on_healed(self, experiment: Experiment) -> None:
        """Report that a fault has been healed."""


class CheckFailedError(Exception):
    """A check found a violation, which ends the experiment."""


class Experiment:
    """One run of an experiment script against one cluster."""

    load: loads.Load
    """The clients. This attribute is set by `start`."""

    def __init__(
        self,
        backend: Backend,
        name: str,
        title: str,
        seed: int,
        reporter: Reporter | None = None,
        *,
        is_disposable: bool = False,
    ) -> None:
        """Prepare a run. Unless the cluster was created for it and `is_disposable`, the load preserves its data."""
        self._is_disposable = is_disposable
        shared = backend.config.shared
        self.backend = backend
        self.reporter = reporter or Reporter()
        self.rng = Random(seed)
        self.is_leaderless = shared.engine in LEADERLESS_ENGINES
        self.scenario = ScenarioResult(name, title, metadata={"seed": seed})
        self.report = Report(
            name, title, [self.scenario], {**backend.describe_environment(), "seed": str(seed)}, backend.config.text
        )
        addresses = {address: int(node) for node, address in backend.config.addresses.items()}
        members = [int(node) for node in backend.config.members]
        self.observations = Observations(
            members, addresses, is_leaderless=self.is_leaderless, uncertainty_ns=backend.uncertainty_ns
        )
        self.windows = 0
        """Number of completed calls to `verify`."""
        self._start_ns = backend.now_ns()
        self.initial_statuses: Statuses = {}
        """Node statuses from just before the clients started."""
        self._initial_metrics: Mapping[NodeId, str] = {}
        self._initial_host_samples: Mapping[str, HostSample] = {}
        self._counted_leader_changes: int | None = None

    # Scripting API

    async def start(
        self, clients: int = 3, keys: int = 100, initial_leader: NodeId | None = None, **options: Any
    ) -> loads.Load:
        """Start the nodes, then start clients that run the application's workload.

        Args:
            clients: The number of clients.
            keys: The number of accounts, keys, rooms or auctions to use.
            initial_leader: The node that must be the leader at the start, or None for any node.
            **options: Additional arguments for `Load`.
        """
        application = self.backend.config.shared.application
        count = len(self.backend.config.members)
        start_ns = self.backend.now_ns()
        with self.reporter.track_step(f"Starting {count} nodes ..."):
            await self.backend.start_nodes()
            # Another node may have won the first election.
            while (leader := (await self._wait_for_leader())[0]) != (initial_leader or leader):
                await self.backend.inject(Fault(LEADER_TRANSFER, (leader,)))
                await self.sleep(LEADER_TRANSFER_WAIT_S)
        self.initial_statuses = await self.backend.fetch_statuses()
        reachable = [status for status in self.initial_statuses.values() if isinstance(status, NodeStatus)]
        self._checker = WindowedChecker(application, is_new=not any(status.commands.slots for status in reachable))
        pids = ", ".join(str(status.pid) for status in reachable if status.pid)
        self.report.environment["processes"] = pids
        detail = f"ready after {self._seconds_since(start_ns):.1f} s{pids and f'; PIDs {pids}'}"
        self.reporter.on_step(self.backend.describe_environment()["nodes"].replace(",", " nodes,", 1), detail)
        await self._report_statuses()
        rng = Random(self.rng.getrandbits(64))
        self.load = loads.Load(
            self.backend, clients=clients, keys=keys, rng=rng, is_disposable=self._is_disposable, **options
        )
        if clients:
            request_suffix = f", {self.load.requests:,} requests each" if self.load.requests else ""
            self.reporter.on_step(f"{clients} {application} clients{request_suffix}")
        await self.reporter.attach(self.load)
        self._initial_metrics = await self.backend.fetch_metrics(self.backend.config.members)
        self._initial_host_samples = await self.backend.sample_hosts()
        self.load.run()
        return self.load

    async def wait_until(
        self, condition: Callable[[], bool], timeout_s: float = 600.0, error_message: str = "still waiting"
    ) -> None:
        """Wait until `condition` returns True.

        Raises:
            ClusterError: The timeout expired.
        """

        async def poll() -> bool:
            return condition()

        await self._poll_until(poll, timeout_s, error_message, POLL_INTERVAL_S)

    def sleep(self, seconds: float) -> Deferred[None]:
        """Return a Deferred that fires after `seconds` on the backend's clock."""
        return task.deferLater(self.backend.clock, seconds)

    @property
    def tolerated_failures(self) -> int:
        """The number of nodes that may be down while the others keep serving."""
        config = self.backend.config
        return config.shared.count_tolerated_failures(len(config.members))

    def choose_fault(self) -> str:
        """Return the name of a random fault that the backend supports."""
        return faults.choose_fault(
            self.rng, self.backend.config.shared.engine, lambda fault: not self.backend.unsupported_reason(fault)
        )

    async def inject(
        self, name: str, *, until_served: bool = False, observe_s: float = 0.0, resume: bool = False
    ) -> FaultImpact:
        """Inject a fault, and wait until every client is served again if a quorum remains.

        Args:
            name: The name of the fault in `paxos_twisted_lab.harness.faults`.
            until_served: Wait for the clients even if the fault has its own duration. By default, this method waits for
                that duration instead.
            observe_s: The time for which waits still count toward the outage once the clients have been served. It is
                meant for faults that cause no failover, but can delay any request.
            resume: Resume paused clients as soon as the fault is injected.

        Raises:
            UnsupportedFaultError: The fault is unknown, or the backend does not support it.
            ClusterError: The clients did not recover in time.
        """
        try:
            spec = faults.get_fault_spec(self.backend.config.shared.engine, name)
        except KeyError:
            raise UnsupportedFaultError(f"unknown fault {name!r}; choose from {', '.join(faults.FAULTS)}") from None
        with self.load.reserve_requests():
            leader, rnd = await self._wait_for_leader()
            # A crash would discard the node's event log and recording.
            self.observations.add_events(await self.backend.fetch_events())
            await self.backend.save_recordings()
            has_stalled = self.load.is_at_limit
        if has_stalled:  # Run the clients for a while, so that the fault does not hit an idle cluster.
            with self.load.reserve_requests():
                await self.wait_until(lambda: self.load.is_at_limit or self.load.is_paused, RECOVERY_TIMEOUT_S)
        targets = self._choose_targets(spec.target, leader)
        options = dict(spec.options)
        if spec.target == faults.MAJORITY:
            options["stagger_s"] = self.rng.uniform(0, faults.TAKEOVER_WINDOW_S)
        fault = Fault(spec.kind, targets, options)
        if reason := self.backend.unsupported_reason(fault):
            raise UnsupportedFaultError(reason)
        with self.load.reserve_requests():  # A separate block, so that requests are in flight when the fault begins.
            injected = await self.backend.inject(fault)
        if resume:
            self.load.run()
        reply_counts = self.load.count_replies()
        timestamp = format_time(to_wall_time_ns(injected.start_ns) / 1e6, "milliseconds")
        impact = FaultImpact(name, timestamp, injected, (int(leader), rnd))
        self.scenario.faults.append(impact)
        self.observations.impacts.append(impact)
        self.reporter.on_injected(self)
        if spec.duration_s is not None and not until_served:
            await self.sleep(self.rng.uniform(*spec.duration_s))
        elif len(self._faulted_nodes()) <= self.tolerated_failures:
            await self._wait_until_served(reply_counts)
            if observe_s:
                await self.sleep(observe_s)
                await self._wait_until_served(self.load.count_replies())
            served_ns = self.backend.now_ns()
            impact.leader_changed = self._has_leader_changed(impact.previous_leader, await self._wait_for_leader())
            if impact.leader_changed:  # The old leader may have kept serving for a while, as with a full disk.
                await self._wait_until_served(self.load.count_replies())
                served_ns = self.backend.now_ns()
            impact.is_served = True
            await self._measure_outage(impact, served_ns)
        elif observe_s:  # The fault affects a majority, so `heal` measures the outage.
            await self.sleep(observe_s)
        nodes = ", ".join(map(str, targets))
        detail = f"outage: {impact.outage_text}" if impact.gap_ms else ""
        self.reporter.on_step(f"Injected {name}: node {nodes}", detail)
        return impact

    async def heal(self, impact: FaultImpact) -> None:
        """Undo a fault, and wait until the nodes are ready and every client is served.

        Raises:
            ClusterError: The cluster did not recover in time.
        """
        reply_counts = self.load.count_replies()
        start_ns = self.backend.now_ns()
        nodes = ", ".join(map(str, impact.injected.fault.nodes))
        with self.reporter.track_step(f"Recovering node {nodes} ..."):
            await self.backend.heal(impact.injected)
            await self._wait_until_served(reply_counts)
            if not impact.is_served:
                await self._measure_outage(impact, self.backend.now_ns())
            await self._wait_for_monarch()
            current = await self._wait_for_leader()
            if impact.is_served:
                await self._wait_until_served(self.load.count_replies())
                impact.heal_gap_ms = self.load.longest_wait_ms(start_ns, self.backend.now_ns())
        impact.leader_changed = self._has_leader_changed(impact.previous_leader, current)
        self.observations.add_events(await self.backend.fetch_events())
        self.reporter.on_step(f"Node {nodes} recovered", f"ready after {self._seconds_since(start_ns):.1f} s")
        await self._report_statuses()
        self.reporter.on_healed(self)

    async def record_load(self) -> None:
        """Record how busy the hosts have been since the start, and the reactor lag of the nodes that kept running."""
        scenario = self.scenario
        backend = self.backend
        scenario.hosts = measure_load(self._initial_host_samples, await backend.sample_hosts())
        injected = [impact.injected.fault for impact in scenario.faults]
        stopped = {node for fault in injected if fault.kind in faults.UNRESPONSIVE_FAULTS for node in fault.nodes}
        metrics = await backend.fetch_metrics([node for node in self._initial_metrics if node not in stopped])
        lag_s = find_longest_lag_s(
            (parse_reactor_lag(self._initial_metrics[node]), parse_reactor_lag(text)) for node, text in metrics.items()
        )
        scenario.reactor_lag_ms = None if lag_s is None else round(lag_s * 1000)

    async def verify(
        self, title: str = "Correctness checks", *, discard: bool = False, resume: bool = True
    ) -> Statuses:
        """Pause the clients, read the whole state, check the history since the last call, and resume.

        Args:
            title: The heading for the results.
            discard: Drop the collected timing data afterward, to bound memory use in long runs.
            resume: Whether to resume the clients.

        Returns:
            The statuses of the healthy nodes while the clients were paused.

        Raises:
            CheckFailedError: A check found a violation. The history is saved in the backend's directory.
        """
        load = self.load
        await load.pause()
        checks = []
        if load.requests:
            expected = load.requests * len(load.clients)
            checks.append(check_all_completed(sum(load.count_replies()), expected, load.rejected, load.unknown))
        with self.reporter.track_step("Checking the history and comparing the replicas ..."):
            if load.history.operations:
                earlier_reads = load.verification_reads
                final_reads = await load.audit()
                window = load.take_history()
                self._checker.save_history(self.backend.directory / self.scenario.history_name, window)
                result = self._checker.check(window, final_reads)
                checks.append(
                    make_linearizability_check(result, load.active_clients, load.verification_reads - earlier_reads)
                )
            statuses = await self.wait_quiescent()
            self.observations.add_events(await self.backend.fetch_events())
            unknown = load.unknown + load.read_retries
            if load.clients:
                checks.append(
                    check_exactly_once(
                        self.initial_statuses, statuses, CommandCounts(load.completed - load.reads, unknown)
                    )
                )
            checks += check_consistency(statuses)
        self.windows += 1
        self.add_checks(checks)
        self.reporter.on_verified(title, self, checks)
        if overall_verdict(checks) is Verdict.VIOLATION:
            self.scenario.recording = await self.backend.export_recording()
            raise CheckFailedError
        if discard:
            analyze(self.observations, self.scenario)  # The statistics need the phases of every outage.
            self.observations.clear()
            load.clear_timelines()
        if resume:
            load.run()
        return statuses

    async def verify_backup(self) -> None:
        """Take a backup under load, restore it into a second cluster, and compare the state digests.

        Raises:
            CheckFailedError: The digests differ.
            ClusterError: The backup or the restore failed.
        """
        with self.reporter.track_step("Restoring a backup as a second cluster ..."):
            digests = await self.backend.back_up_and_restore()
        if digests is not None:
            verdict = Verdict.OK if digests[0] == digests[1] else Verdict.VIOLATION
            self.add_checks(
                [
                    CheckResult(
                        "the restored cluster matches the backup",
                        verdict,
                        " and ".join(digest[:12] for digest in digests),
                    )
                ]
            )
            if verdict is Verdict.VIOLATION:
                raise CheckFailedError

    async def wait_quiescent(self) -> Statuses:
        """Return the healthy nodes' statuses once they are stable, show a violation, or the timeout expires.

        Raises:
            ClusterError: A node has stopped because its state is wrong.
        """
        start_ns = self.backend.now_ns()
        before: Statuses = {}
        while True:
            current = {
                node: status
                for node, status in (await self.backend.fetch_statuses()).items()
                if node not in self._faulted_nodes()
            }
            stopped = [node for node, status in current.items() if not isinstance(status, NodeStatus)]
            for event in await self.backend.fetch_events() if stopped else ():
                if event.event == "diverged" and event.peer in stopped and event.time_ns >= self._start_ns:
                    raise ClusterError(f"the state of node {event.peer} differs from that of node {event.node}")
            if (
                is_quiescent(before, current)
                or self._seconds_since(start_ns) > QUIESCENCE_TIMEOUT_S * self.backend.load_factor()
                or overall_verdict(check_consistency(current)) is Verdict.VIOLATION
            ):
                return current
            before = current
            await self.sleep(STATUS_POLL_INTERVAL_S)

    async def wait_connected(self) -> Statuses:
        """Return the statuses once no node suspects a peer or lacks a connection, or after a short timeout."""
        statuses: list[Statuses] = []

        async def is_fully_connected() -> bool:
            statuses[:] = [await self.backend.fetch_statuses()]
            reachable = [status for status in statuses[0].values() if isinstance(status, NodeStatus)]
            return all(peer.up and not peer.suspected for status in reachable for peer in status.peers.values())

        with contextlib.suppress(ClusterError):
            await self._poll_until(is_fully_connected, PEER_CONNECT_TIMEOUT_S, "", STATUS_POLL_INTERVAL_S)
        return statuses[0]

    def expect(
        self,
        *,
        median_ms: float | None = None,
        worst_ms: float | None = None,
        changes: int | None = None,
        derivation: str = "",
        healing_ms: float | None = None,
    ) -> None:
        """Check outage durations and leader changes against limits. Do nothing for a leaderless engine.

        `derivation` explains the value of `worst_ms` in the report. That limit also applies at healing, unless
        `healing_ms` is given. Both `median_ms` and `worst_ms` also apply to waits that took longer than a failover.
        """
        if not self.is_leaderless:
            # Events that arrived after a fault was measured can change which wait is its outage. The report takes them
            # into account, so the checks must too.
            analyze(self.observations, self.scenario)
            self.scenario.limit_ms = worst_ms
            self.add_checks(
                check_limits(self.scenario, median_ms, worst_ms, changes, derivation, healing_ms=healing_ms)
            )

    def expect_leader_changes(self, statuses: Statuses, minimum: int, maximum: int) -> None:
        """Check the number of leader changes that the nodes saw from the start until `statuses` were fetched."""
        if not self.is_leaderless:
            faulted = {node for impact in self.scenario.faults for node in impact.injected.fault.nodes}
            self._counted_leader_changes = count_leader_changes(self.initial_statuses, statuses, faulted)
            self.add_checks([check_leader_changes(self._counted_leader_changes, minimum, maximum)])

    # Reporting

    @property
    def elapsed_s(self) -> float:
        """Seconds since the experiment was created."""
        return self._seconds_since(self._start_ns)

    def add_checks(self, checks: Sequence[CheckResult]) -> None:
        """Add checks to the report. If a name is repeated, keep the check with the worse verdict."""
        by_name = {check.name: check for check in self.scenario.checks}
        for check in checks:
            previous = by_name.get(check.name)
            by_name[check.name] = (
                check if previous is None or previous.verdict is Verdict.OK else pick_worse(previous, check)
            )
        self.scenario.checks = list(by_name.values())
        self.scenario.verdict = overall_verdict(self.scenario.checks)

    @property
    def is_started(self) -> bool:
        """Whether the clients have been created."""
        return hasattr(self, "load")

    def save_unchecked_history(self) -> None:
        """Save the operations since the last call to `verify`, if there are any."""
        if self.is_started and self.load.history.operations:
            self._checker.save_history(self.backend.directory / self.scenario.history_name, self.load.history)

    def finish(self) -> Report:
        """Update the report and return it. This may be called more than once."""
        scenario = self.scenario
        if self.is_started:
            load = self.load
            scenario.clients = load.statistics()
            scenario.reconnects = load.reconnects()
            scenario.counts = {
                "completed": load.completed,
                "rejected": load.rejected,
                "unknown": load.unknown,
                "checked": self._checker.checked,
                "windows": self.windows,
            }
            self.observations.timelines = load.timelines
        scenario.seconds = round(self.elapsed_s, 3)
        if self._counted_leader_changes is not None:
            scenario.leader_changes = self._counted_leader_changes
        elif not self.is_leaderless:
            scenario.leader_changes = sum(impact.leader_changed for impact in scenario.faults)
        analyze(self.observations, scenario)
        return self.report

    # Helpers

    def _seconds_since(self, time_ns: int) -> float:
        return (self.backend.now_ns() - time_ns) / 1e9

    def _has_leader_changed(self, before: tuple[int, int], current: tuple[int, int]) -> bool:
        """Compare two `(leader, round)` pairs.

        Primary-backup ignores the round, because a new view also starts when only the backups change.
        """
        if self.is_leaderless:
            return False
        return before[0] != current[0] if self.backend.config.shared.engine == "primary-backup" else before != current

    def _choose_targets(self, target: str, leader: NodeId) -> tuple[NodeId, ...]:
        followers = [node for node in self.backend.config.members if node != leader]
        self.rng.shuffle(followers)
        count = {faults.LEADER: 0, faults.MAJORITY: len(followers) // 2, faults.ALL: len(followers)}
        if target in (faults.FOLLOWER, faults.TWO_FOLLOWERS):
            return tuple(followers[: 1 if target == faults.FOLLOWER else 2])
        return (leader, *followers[: count[target]])

    def _faulted_nodes(self) -> set[NodeId]:
        """Return the nodes that are affected by an unhealed fault."""
        injected_faults = [impact.injected for impact in self.scenario.faults if impact.injected.healed_ns is None]
        return {node for injected in injected_faults for node in injected.fault.nodes}

    async def _measure_outage(self, impact: FaultImpact, served_ns: int) -> None:
        """Measure a fault's outage, which has ended, and save a recording if it is the longest so far."""
        impact.served_ns = served_ns
        self.observations.timelines = self.load.timelines
        self.observations.add_events(await self.backend.fetch_events())
        measure_outage(impact, self.observations)
        if impact.gap_ms >= self.scenario.worst_ms:
            self.scenario.recording = await self.backend.export_recording() or self.scenario.recording

    async def _wait_for_leader(self) -> tuple[NodeId, int]:
        """Wait until the healthy nodes agree on a leader, and return its ID and round.

        For a leaderless engine, return a random node and round 0.
        """
        if self.is_leaderless:
            return self.rng.choice(self.backend.config.members), 0
        leaders: list[tuple[NodeId, int]] = []

        async def has_agreed_leader() -> bool:
            statuses = await self.backend.fetch_statuses()
            faulted = self._faulted_nodes()  # A partitioned node may still consider itself the leader.
            candidates = [status for node, status in statuses.items() if node not in faulted] or statuses.values()
            reachable = [status for status in candidates if isinstance(status, NodeStatus)]
            leader = find_leader(reachable)
            leaders[:] = [(leader, status.round) for status in reachable if leader == status.node]
            return leader is not None and all(status.leader == leader for status in reachable)

        await self._poll_until(
            has_agreed_leader, RECOVERY_TIMEOUT_S, "the nodes do not agree on a leader", STATUS_POLL_INTERVAL_S
        )
        return leaders[0]

    async def _wait_for_monarch(self) -> None:
        """Under the monarchical policy, wait until the highest healthy ID, or a higher one, leads."""
        config = self.backend.config
        if config.shared.engine != "multipaxos" or config.settings.policy != "monarchical":
            return
        monarch = max(set(config.members) - self._faulted_nodes(), default=0)

        async def is_leading() -> bool:
            return (await self._wait_for_leader())[0] >= monarch  # Some faults, such as a delay, depose no leader.

        problem = f"node {monarch} has not reclaimed leadership"
        await self._poll_until(is_leading, RECOVERY_TIMEOUT_S, problem, STATUS_POLL_INTERVAL_S)

    async def _wait_until_served(self, reply_counts: Sequence[int]) -> None:
        load = self.load
        await self.wait_until(
            lambda: load.is_paused or load.all_served_since(reply_counts),
            RECOVERY_TIMEOUT_S,
            "a quorum is available, but a client has not been served",
        )

    async def _poll_until(
        self, condition: Callable[[], Awaitable[bool]], timeout_s: float, error_message: str, poll_s: float
    ) -> None:
        start_ns = self.backend.now_ns()
        while not await condition():
            if self._seconds_since(start_ns) >= timeout_s * self.backend.load_factor():
                raise ClusterError(f"{error_message} after {timeout_s:g} s")
            await self.sleep(poll_s)

    async def _report_statuses(self) -> None:
        if self.reporter.is_detailed:
            self.reporter.on_statuses(self.backend.config.shared.cluster, await self.wait_connected())


def pick_worse(first: CheckResult, second: CheckResult) -> CheckResult:
    """Return the check with the worse verdict, preferring `first` on a tie."""
    return first if overall_verdict([first, second]) is first.verdict else second


async def run_script(experiment: Experiment, script: Callable[[Experiment], Awaitable[Any]]) -> Report:
    """Run a script and return its report, recording cluster and load errors as failed checks."""
    name = "the experiment ran to completion"
    try:
        await script(experiment)
        experiment.add_checks([CheckResult(name, Verdict.OK, "")])
    except CheckFailedError:
        pass
    except (ClusterError, loads.LoadError) as error:
        # Once the cluster has started, a failure to recover is a liveness violation.
        is_violation = experiment.is_started and not isinstance(error, UnsupportedFaultError)
        experiment.add_checks([CheckResult(name, Verdict.VIOLATION if is_violation else Verdict.UNKNOWN, str(error))])
        experiment.save_unchecked_history()
    finally:
        report = experiment.finish()
        if experiment.is_started:
            await experiment.load.close()
    return report
