"""What a story is told with: begin, until, strike, mend, prove, pause, expect. The stories are in
`lab/paxos_twisted_lab/experiments`.

    async def story(play):
        load = await play.begin(clients=3)
        await play.until(lambda: load.answered >= 750)
        blow = await play.strike("kill leader")
        await play.mend(blow)
        await play.prove()

Whatever happens is noted in `play.run`, which the terminal, the JSON and the page are drawn from.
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
"""With a majority up, clients must be served again by then: a hundred times longer than it takes."""

QUIET_S: Final = 30.0
"""At rest all nodes hold the same within milliseconds."""

LINKED_S: Final = 3.0
"""A node that has returned is found again by all others within a second. Only pictures wait for it."""

HANDOVER_S: Final = 0.5
"""Whom a leader hands over to is known to all by then."""

POLL_S: Final = 0.005
ASK_S: Final = 0.03
"""Between two looks at the nodes."""


class Show:
    """Where a play is watched. This one shows nothing."""

    is_detailed = False
    """Whether it wants to see the nodes after each step."""

    async def attach(self, load: Load) -> None:
        """Start observing the clients, before they send their first request."""

    def doing(self, what: str) -> contextlib.AbstractContextManager[object]:
        """Something that takes a moment."""
        return contextlib.nullcontext()

    def done(self, what: str, seen: str = "") -> None:
        """A step is done."""

    def said(self, text: str) -> None:
        """Something that is worth a line."""

    def nodes(self, name: str, statuses: Statuses) -> None:
        """The nodes, as they say they are."""

    def proved(self, title: str, play: "Play", checks: Sequence[Check]) -> None:
        """Everything has come to rest, and was judged."""

    def progress(self, play: "Play") -> None:
        """One more fault was mended."""


class Violated(Exception):
    """Something is not as it should be: the story ends here."""


class Play:
    """One story on one cluster."""

    load: Load
    """The clients, from `begin` on."""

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
        """Proofs so far."""
        self._began_ns = world.now_ns()
        self.before: Statuses = {}
        """What the nodes said when the clients began."""

    # What stories are made of

    async def begin(self, clients: int = 3, keys: int = 100, first: NodeId | None = None, **about: Any) -> Load:
        """Start the nodes, and set clients going. They have the habits of the application's users, and `keys` accounts,
        keys, rooms or auctions; see `Load` for what else can be said about them. `first`: who is to lead."""
        application = self.world.config.shared.application
        count = len(self.world.config.members)
        since_ns = self.world.now_ns()
        with self.show.doing(f"Starting {count} nodes ..."):
            await self.world.up()
            while (leader := (await self._leader())[0]) != (first or leader):  # another one may have been faster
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
        """Wait until something is so.

        Raises:
            ClusterError: it is not, in time.
        """

        async def ask() -> bool:
            return is_done()

        await self._until(ask, timeout_s, trouble, POLL_S)

    def pause(self, seconds: float) -> "Deferred[None]":
        """Let time pass."""
        return deferLater(self.world.clock, seconds)  # type: ignore[arg-type]

    def draw(self) -> str:
        """Something to strike with, from the catalogue."""
        return faults.draw(self.rng, self.world.config.shared.engine, lambda fault: not self.world.cannot(fault))

    async def strike(self, name: str, *, until_served: bool = False) -> Strike:
        """Do what the catalogue calls `name`, and wait until every client is served again, if enough nodes are left; or
        for as long as it stands there, unless `until_served`.

        Raises:
            Cannot: there is no such fault, or not in this world.
            ClusterError: clients are not served.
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
        self.record.add_events(await self.world.events())  # a node that dies takes them with it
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
        """Undo it, and wait until all nodes are ready and every client is served.

        Raises:
            ClusterError: they are not.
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
        """Bring everything to rest, read it all, and judge what happened since the last time. Then go on.

        Args:
            forget: keep nothing of what was proved: for stories without end.

        Raises:
            Violated: something is not as it should be. The world's folder holds what is known of it.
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
        """Back the cluster up while clients write, make a second one of the backup, and compare their states.

        Raises:
            Violated: they differ.
            ClusterError: it cannot be done.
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
        """What the running nodes say when nothing moves any more; or after a while, if that does not come."""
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
        """Note what is promised of the waits, and how often leadership may move. Nothing where nobody leads."""
        if not self.is_leaderless:
            self.note(no_worse_than(self.scene, median_ms, worst_ms, changes))

    # For those who watch

    @property
    def seconds(self) -> float:
        """Since the beginning."""
        return self._since_s(self._began_ns)

    def note(self, checks: Sequence[Check]) -> None:
        """Take checks into the report: of each name the latest, unless an earlier one was worse."""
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
        """Whether clients were set going."""
        return hasattr(self, "load")

    def finish(self) -> Run:
        """Bring the report up to date."""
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

    # Inside

    def _since_s(self, time_ns: int) -> float:
        return (self.world.now_ns() - time_ns) / 1e9

    def _is_other(self, before: tuple[int, int], now: tuple[int, int]) -> bool:
        """Whether leadership has moved. A primary begins an epoch also when only its backups change."""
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
        """Nodes that were struck and not mended."""
        blows = [strike.blow for strike in self.scene.strikes if strike.blow.mended_ns is None]
        return {node for blow in blows for node in blow.fault.nodes}

    async def _keep_film(self, strike: Strike) -> None:
        """Of the longest wait so far."""
        if strike.gap_ms >= self.scene.worst_ms:
            self.scene.film = await self.world.film() or self.scene.film

    async def _leader(self) -> tuple[NodeId, int]:
        """Who leads, and its round; the running nodes must agree about it. Without leaders: any node, and 0."""
        if self.is_leaderless:
            return self.rng.choice(self.world.config.members), 0
        found: list[tuple[NodeId, int]] = []

        async def is_known() -> bool:
            statuses = await self.world.status()
            down = self._down()  # one that is cut off may take itself for the leader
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
    """The worse one."""
    return one if verdict_of([one, other]) is one.verdict else other


async def perform(play: Play, story: Callable[[Play], Awaitable[Any]]) -> Run:
    """Play a story to its end, whatever happens, and return the report."""
    name = "the story ran to its end"
    try:
        await story(play)
        play.note([Check(name, Verdict.OK, "")])
    except Violated:
        pass
    except (ClusterError, LoadError) as error:
        # Once clients were served, a cluster that does not come back to life breaks a promise.
        is_broken = play.is_begun and not isinstance(error, Cannot)
        play.note([Check(name, Verdict.VIOLATION if is_broken else Verdict.UNKNOWN, str(error))])
    finally:
        run = play.finish()
        if play.is_begun:
            await play.load.close()
    return run
