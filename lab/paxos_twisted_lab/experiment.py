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
from collections.abc import Awaitable, Callable, Sequence
from datetime import UTC, datetime
from random import Random
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from paxos_twisted.admin.admin_client import NodeStatus, who_leads
from paxos_twisted.admin.consistency_check import (
    LEADERLESS,
    Check,
    Statuses,
    Verdict,
    is_quiet,
    judge,
    verdict_of,
)
from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab import faults
from paxos_twisted_lab.backend import Cannot, ClusterError, World
from paxos_twisted_lab.checkers import Counts, answered_all, linearizable, no_worse_than, took_effect_once
from paxos_twisted_lab.faults import HANDOVER, Fault
from paxos_twisted_lab.load import Load, LoadError
from paxos_twisted_lab.report.analysis import Record, depict
from paxos_twisted_lab.report.model import Run, Scenario, Strike
from paxos_twisted_lab.windowed_checker import Judge

SERVED_S: Final = 30.0
"""Time within which a cluster with a quorum must serve clients again. It is about 100 times the typical value."""

QUIET_S: Final = 30.0
"""Maximum time to wait for idle nodes to converge, which normally takes milliseconds."""

LINKED_S: Final = 3.0
"""Maximum time to wait for all peer connections before displaying the node table."""

HANDOVER_S: Final = 0.5
"""Time allowed for all nodes to learn of a leadership transfer."""

POLL_S: Final = 0.005
ASK_S: Final = 0.03
"""Interval between status requests to the nodes."""


class Show:
    """An observer of an experiment's progress. The base class ignores all events."""

    is_detailed = False
    """Whether the reporter displays every step, including node statuses."""

    async def attach(self, load: Load) -> None:
        """Start observing the clients, before they send their first request."""

    def doing(self, what: str) -> contextlib.AbstractContextManager[object]:
        """Return a context manager that indicates that a step is in progress."""
        return contextlib.nullcontext()

    def done(self, what: str, seen: str = "") -> None:
        """Report a completed step."""

    def said(self, text: str) -> None:
        """Report an informational message."""

    def nodes(self, name: str, statuses: Statuses) -> None:
        """Report the status of each node."""

    def proved(self, title: str, play: "Play", checks: Sequence[Check]) -> None:
        """Report the results of `Experiment.verify`."""

    def progress(self, play: "Play") -> None:
        """Report that a fault has been healed."""


class Violated(Exception):
    """A check found a violation, which ends the experiment."""


class Play:
    """One run of an experiment script against one cluster."""

    load: Load
    """The clients. This attribute is set by `start`."""

    def __init__(self, world: World, name: str, title: str, seed: int, show: Show | None = None) -> None:
        shared = world.config.shared
        self.world = world
        self.show = show or Show()
        self.rng = Random(seed)
        self.is_leaderless = shared.engine in LEADERLESS
        self.scene = Scenario(name, title, about={"seed": seed})
        settings = world.config.path.read_text("utf-8") if world.config.path else ""
        self.run = Run(name, title, [self.scene], {**world.facts(), "seed": str(seed)}, settings)
        addresses = {address: int(node) for node, address in world.config.addresses.items()}
        members = [int(node) for node in world.config.members]
        self.record = Record(members, addresses, is_leaderless=self.is_leaderless, uncertainty_ns=world.uncertainty_ns)
        self.windows = 0
        """Number of completed calls to `verify`."""
        self._began_ns = world.now_ns()
        self.before: Statuses = {}
        """Node statuses from just before the clients started."""

    # Scripting API

    async def begin(self, clients: int = 3, keys: int = 100, first: NodeId | None = None, **about: Any) -> Load:
        """Start the nodes, then start clients that run the application's workload.

        Args:
            clients: The number of clients.
            keys: The number of accounts, keys, rooms or auctions to use.
            initial_leader: The node that must be the leader at the start, or None for any node.
            **options: Additional arguments for `Load`.
        """
        application = self.world.config.shared.application
        count = len(self.world.config.members)
        since_ns = self.world.now_ns()
        with self.show.doing(f"Starting {count} nodes ..."):
            await self.world.up()
            # Another node may have won the first election.
            while (leader := (await self._leader())[0]) != (first or leader):
                await self.world.strike(Fault(HANDOVER, (leader,)))
                await self.pause(HANDOVER_S)
        self.before = await self.world.status()
        known = [status for status in self.before.values() if isinstance(status, NodeStatus)]
        self._judge = Judge(application, is_new=not any(status.commands.slots for status in known))
        pids = ", ".join(str(status.pid) for status in known if status.pid)
        self.run.facts["processes"] = pids
        seen = f"ready after {self._since_s(since_ns):.1f} s{pids and f'; process ids {pids}'}"
        self.show.done(self.world.facts()["nodes"].replace(",", " nodes,", 1), seen)
        await self._show_nodes()
        self.load = Load(self.world, clients=clients, keys=keys, rng=Random(self.rng.getrandbits(64)), **about)
        if clients:
            each = f", {self.load.requests:,} requests each" if self.load.requests else ""
            self.show.done(f"{clients} clients of the {application}{each}")
        await self.show.attach(self.load)
        self.load.run()
        return self.load

    async def until(
        self, is_done: Callable[[], bool], timeout_s: float = 600.0, trouble: str = "still waiting"
    ) -> None:
        """Wait until `condition` returns True.

        Raises:
            ClusterError: The timeout expired.
        """

        async def ask() -> bool:
            return is_done()

        await self._until(ask, timeout_s, trouble, POLL_S)

    def pause(self, seconds: float) -> "Deferred[None]":
        """Return a Deferred that fires after `seconds` on the backend's clock."""
        return deferLater(self.world.clock, seconds)  # type: ignore[arg-type]

    def draw(self) -> str:
        """Return the name of a random fault that the backend supports."""
        return faults.draw(self.rng, self.world.config.shared.engine, lambda fault: not self.world.cannot(fault))

    async def strike(self, name: str, *, until_served: bool = False) -> Strike:
        """Inject a fault, and wait until every client is served again if a quorum remains.

        Args:
            name: The name of the fault in `paxos_twisted_lab.faults`.
            until_served: Wait for the clients even if the fault has its own duration. By default, this method waits for
                that duration instead.

        Raises:
            UnsupportedFaultError: The fault is unknown, or the backend does not support it.
            ClusterError: The clients did not recover in time.
        """
        try:
            harm = faults.harm(self.world.config.shared.engine, name)
        except KeyError:
            raise Cannot(f"there is no fault {name!r}; there are: {', '.join(faults.HARMS)}") from None
        leader, rnd = await self._leader()
        victims = self._victims(harm.target, leader)
        options = dict(harm.options)
        if harm.target == faults.MAJORITY:
            options["apart_s"] = self.rng.uniform(0, faults.TURN_S)
        fault = Fault(harm.kind, victims, options)
        if why := self.world.cannot(fault):
            raise Cannot(why)
        self.record.add_events(await self.world.events())  # A crash would discard the node's event log.
        blow = await self.world.strike(fault)
        before = self.load.answers()
        self.record.blows.append(blow)
        at = datetime.fromtimestamp(date_ns(blow.begun_ns) / 1e9, UTC).strftime("%H:%M:%S.%f")[:-3]
        strike = Strike(name, at, blow, (int(leader), rnd))
        self.scene.strikes.append(strike)
        if harm.hold_s is not None and not until_served:
            await self.pause(self.rng.uniform(*harm.hold_s))
        elif len(self._down()) <= (len(self.world.config.members) - 1) // 2:
            await self._until_served(before)
            strike.gap_ms = self.load.longest_wait_ms(blow.begun_ns)
            strike.is_served = True
            await self._keep_film(strike)
            strike.leader_changed = self._is_other(strike.led, await self._leader())
        nodes = ", ".join(map(str, victims))
        waited = f"clients have waited for {strike.gap_ms:.0f} ms" if strike.gap_ms else ""
        self.show.done(f"{name.capitalize()}: node {nodes}", waited)
        return strike

    async def mend(self, strike: Strike) -> None:
        """Undo a fault, and wait until the nodes are ready and every client is served.

        Raises:
            ClusterError: The cluster did not recover in time.
        """
        before, since_ns = self.load.answers(), self.world.now_ns()
        nodes = ", ".join(map(str, strike.blow.fault.nodes))
        with self.show.doing(f"Starting node {nodes} again ..."):
            await self.world.mend(strike.blow)
            await self._until_served(before)
            if strike.is_served:
                strike.repair_gap_ms = self.load.longest_wait_ms(since_ns)
            else:
                strike.gap_ms = self.load.longest_wait_ms(strike.blow.begun_ns)
                await self._keep_film(strike)
            now = await self._leader()
        strike.leader_changed = self._is_other(strike.led, now)
        self.record.add_events(await self.world.events())
        self.show.done(f"Node {nodes} is back", f"ready after {self._since_s(since_ns):.1f} s")
        await self._show_nodes()
        self.show.progress(self)

    async def prove(self, title: str = "What the clients were promised", *, forget: bool = False) -> None:
        """Pause the clients, read the whole state, check the history since the last call, and resume.

        Args:
            title: The heading for the results.
            discard: Drop the collected timing data afterward, to bound memory use in long runs.

        Raises:
            CheckFailedError: A check found a violation. The history is saved in the backend's directory.
        """
        load = self.load
        await load.rest()
        checks = []
        if load.requests:
            wanted = load.requests * len(load.clients)
            checks.append(answered_all(sum(load.answers()), wanted, load.refused, load.unknown))
        with self.show.doing("Comparing the nodes, checking what the clients were told ..."):
            if load.history.operations:
                readings = await load.audit()
                window = load.take()
                self._judge.keep_evidence(self.world.folder, window)
                seen = self._judge.check(window, readings)
                verdict = Verdict(seen.outcome.value)
                checks.append(linearizable(verdict, seen.operations, len(load.clients), seen.text))
            statuses = await self.quiet()
            self.record.add_events(await self.world.events())
            unknown = load.unknown + load.rereads
            if load.clients:
                checks.append(took_effect_once(self.before, statuses, Counts(load.answered - load.reads, unknown)))
            checks += judge(statuses)
        self.windows += 1
        self.note(checks)
        self.show.proved(title, self, checks)
        if verdict_of(checks) is Verdict.VIOLATION:
            self.scene.film = await self.world.film()
            raise Violated
        if forget:
            self.record.forget()
            load.forget()
        load.run()

    async def restore(self) -> None:
        """Take a backup under load, restore it into a second cluster, and compare the state digests.

        Raises:
            CheckFailedError: The digests differ.
            ClusterError: The backup or the restore failed.
        """
        with self.show.doing("Restoring a backup as a second cluster ..."):
            digests = await self.world.restored()
        if digests is not None:
            verdict = Verdict.OK if digests[0] == digests[1] else Verdict.VIOLATION
            self.note(
                [
                    Check(
                        "a restored backup has the state of the cluster",
                        verdict,
                        " and ".join(one[:12] for one in digests),
                    )
                ]
            )
            if verdict is Verdict.VIOLATION:
                raise Violated

    async def quiet(self) -> Statuses:
        """Return the healthy nodes' statuses once they are stable, show a violation, or the timeout expires."""
        since_ns = self.world.now_ns()
        before: Statuses = {}
        while True:
            now = {node: status for node, status in (await self.world.status()).items() if node not in self._down()}
            if (
                is_quiet(before, now)
                or self._since_s(since_ns) > QUIET_S * self.world.crowd()
                or verdict_of(judge(now)) is Verdict.VIOLATION
            ):
                return now
            before = now
            await self.pause(ASK_S)

    def expect(
        self, *, median_ms: float | None = None, worst_ms: float | None = None, changes: int | None = None
    ) -> None:
        """Check outage durations and leader changes against limits. Do nothing for a leaderless engine."""
        if not self.is_leaderless:
            self.note(no_worse_than(self.scene, median_ms, worst_ms, changes))

    # Reporting

    @property
    def seconds(self) -> float:
        """Seconds since the experiment was created."""
        return self._since_s(self._began_ns)

    def note(self, checks: Sequence[Check]) -> None:
        """Add checks to the report. If a name is repeated, keep the check with the worse verdict."""
        known = {check.name: check for check in self.scene.checks}
        for check in checks:
            before = known.get(check.name)
            known[check.name] = (
                check if before is None or before.verdict is Verdict.OK else verdict_first(before, check)
            )
        self.scene.checks = list(known.values())
        self.scene.verdict = verdict_of(self.scene.checks)

    @property
    def is_begun(self) -> bool:
        """Whether the clients have been created."""
        return hasattr(self, "load")

    def finish(self) -> Run:
        """Update the report and return it. This may be called more than once."""
        scene = self.scene
        if self.is_begun:
            load = self.load
            scene.clients, scene.reconnects = load.statistics(), load.reconnects()
            scene.counts = {
                "answered": load.answered,
                "refused": load.refused,
                "unknown": load.unknown,
                "checked": self._judge.checked,
                "windows": self.windows,
            }
            self.record.calls = load.calls
        scene.seconds = round(self.seconds, 3)
        depict(self.record, scene)
        scene.gap_ms = scene.worst_ms if scene.strikes else None
        if not self.is_leaderless:
            scene.leader_changes = sum(strike.leader_changed for strike in scene.strikes)
        return self.run

    # Helpers

    def _since_s(self, time_ns: int) -> float:
        return (self.world.now_ns() - time_ns) / 1e9

    def _is_other(self, before: tuple[int, int], now: tuple[int, int]) -> bool:
        """Compare two `(leader, round)` pairs.

        Primary-backup ignores the round, because a new view also starts when only the backups change.
        """
        if self.is_leaderless:
            return False
        return before[0] != now[0] if self.world.config.shared.engine == "primary-backup" else before != now

    def _victims(self, target: str, leader: NodeId) -> tuple[NodeId, ...]:
        others = [node for node in self.world.config.members if node != leader]
        self.rng.shuffle(others)
        count = {faults.LEADER: 0, faults.MAJORITY: len(others) // 2, faults.ALL: len(others)}
        if target in (faults.FOLLOWER, faults.FOLLOWERS):
            return tuple(others[: 1 if target == faults.FOLLOWER else 2])
        return (leader, *others[: count[target]])

    def _down(self) -> set[NodeId]:
        """Return the nodes that are affected by an unhealed fault."""
        blows = [strike.blow for strike in self.scene.strikes if strike.blow.mended_ns is None]
        return {node for blow in blows for node in blow.fault.nodes}

    async def _keep_film(self, strike: Strike) -> None:
        """Save a recording if this fault caused the longest outage so far."""
        if strike.gap_ms >= self.scene.worst_ms:
            self.scene.film = await self.world.film() or self.scene.film

    async def _leader(self) -> tuple[NodeId, int]:
        """Wait until the healthy nodes agree on a leader, and return its ID and round.

        For a leaderless engine, return a random node and round 0.
        """
        if self.is_leaderless:
            return self.rng.choice(self.world.config.members), 0
        found: list[tuple[NodeId, int]] = []

        async def is_known() -> bool:
            statuses = await self.world.status()
            down = self._down()  # A partitioned node may still consider itself the leader.
            asked = [status for node, status in statuses.items() if node not in down] or statuses.values()
            known = [status for status in asked if isinstance(status, NodeStatus)]
            leading = who_leads(known)
            found[:] = [(leading, status.round) for status in known if leading == status.node]
            return leading is not None and all(status.leader == leading for status in known)

        await self._until(is_known, SERVED_S, "the nodes do not agree on a leader", ASK_S)
        return found[0]

    async def _until_served(self, before: Sequence[int]) -> None:
        load = self.load
        await self.until(
            lambda: load.is_resting or load.all_served_since(before),
            SERVED_S,
            "a majority is up, but a client is not served",
        )

    async def _until(
        self, is_done: Callable[[], Awaitable[bool]], timeout_s: float, trouble: str, poll_s: float
    ) -> None:
        since_ns = self.world.now_ns()
        while not await is_done():
            if self._since_s(since_ns) >= timeout_s * self.world.crowd():
                raise ClusterError(f"{trouble} after {timeout_s:g} s")
            await self.pause(poll_s)

    async def _show_nodes(self) -> None:
        if not self.show.is_detailed:
            return
        statuses: list[Statuses] = []

        async def is_linked() -> bool:
            statuses[:] = [await self.world.status()]
            known = [status for status in statuses[0].values() if isinstance(status, NodeStatus)]
            return all(peer.up and not peer.suspected for status in known for peer in status.peers.values())

        with contextlib.suppress(ClusterError):
            await self._until(is_linked, LINKED_S, "", ASK_S)
        self.show.nodes(self.world.config.shared.cluster, statuses[0])


def verdict_first(one: Check, other: Check) -> Check:
    """Return the check with the worse verdict, preferring `first` on a tie."""
    return one if verdict_of([one, other]) is one.verdict else other


async def perform(play: Play, story: Callable[[Play], Awaitable[Any]]) -> Run:
    """Run a script and return its report, recording cluster and load errors as failed checks."""
    name = "the story ran to its end"
    try:
        await story(play)
        play.note([Check(name, Verdict.OK, "")])
    except Violated:
        pass
    except (ClusterError, LoadError) as error:
        # Once the cluster has started, a failure to recover is a liveness violation.
        is_broken = play.is_begun and not isinstance(error, Cannot)
        play.note([Check(name, Verdict.VIOLATION if is_broken else Verdict.UNKNOWN, str(error))])
    finally:
        run = play.finish()
        if play.is_begun:
            await play.load.close()
    return run
