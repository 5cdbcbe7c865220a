"""A simulated cluster that somebody plays with. Time stands still until there is an order.

Where the player is the network, Prepare, Promise, Accept and Learn wait on their links until he delivers or loses them.
"""

from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Annotated, Any, Final, NamedTuple

import msgspec
from msgspec import Meta

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.limits import NODES_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.multipaxos.messages import Accept, Learn, Prepare, Promise
from paxos_twisted.observability.recording import Film, Message
from paxos_twisted.protocol.command import Command
from paxos_twisted_lab.simulator.adapters import SUBJECTS
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants, MultiPaxosSubject
from paxos_twisted_lab.simulator.applications import Habits, Workload
from paxos_twisted_lab.simulator.clients import User
from paxos_twisted_lab.simulator.cluster import Cluster
from paxos_twisted_lab.simulator.invariants import Violation
from paxos_twisted_lab.simulator.mutation import Mutant, applied
from paxos_twisted_lab.simulator.network import Link
from paxos_twisted_lab.simulator.recorder import Recorder
from paxos_twisted_lab.simulator.trace import Trace

EVENTS_MAX: Final = 30_000
"""Of the simulator, in one game: some hundred orders. Each is answered with the film so far."""

KEPT: Final = (Prepare, Promise, Accept, Learn)

CALM_MS: Final = 100
"""So much of the film is before the first order; and who waits, waits at least so long."""

NEVER_MS: Final = 10**7

STEP_MS: Final = 12
"""A message comes, its receiver writes something to its disk, and answers."""

NEXT_MS: Final = 500
"""Who is the network waits so long for the next message. After a death somebody has begun to ask for promises."""

SERVED_MS: Final = 1500
"""Else time passes until all clients are answered, but not longer."""

SOME: Final = 5
"""Who asks all the time is served again when he has so many answers."""

ACCOUNT: Final = 1

STRIKES: Final[Mapping[str, Callable[[Cluster, NodeId], object]]] = {
    "kill": Cluster.kill,
    "start": Cluster.restart,
    "freeze": Cluster.freeze,
    "thaw": Cluster.thaw,
}
"""What can be done to a node, by the order that does it."""


class Setup(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The cluster with which a game begins."""

    engine: str = "multipaxos"
    nodes: Annotated[int, Meta(ge=1, le=NODES_MAX)] = 3
    clients: Annotated[int, Meta(ge=0, le=8)] = 0
    """Who ask for one transaction after the other."""
    network: bool = False
    """The player is the network."""
    asks_again: bool = True
    """A client without an answer asks another node. Else it waits for ever where it has asked."""
    settings: dict[str, Any] = {}
    """Of the engine, where they differ from the usual ones."""

    def __post_init__(self) -> None:
        if self.engine not in SUBJECTS:
            raise ValueError(f"there is no engine {self.engine!r}; there are {', '.join(SUBJECTS)}")
        if unknown := self.settings.keys() - set(SUBJECTS[self.engine].settings.__struct_fields__):
            raise ValueError(f"{self.engine} has no setting {min(unknown)!r}")
        if self.network and self.engine != MultiPaxosSubject.name:
            raise ValueError(f"one can be the network of {MultiPaxosSubject.name} only")


class Kept(NamedTuple):
    """A message that waits on its link."""

    link: Link
    payload: bytes
    told: Message


class Game:
    """One cluster. `rule`: it is switched off."""

    def __init__(self, title: str, setup: Setup, rule: Mutant | None = None) -> None:
        self.setup = setup
        self.kept: dict[int, Kept] = {}
        """By their numbers, oldest first."""
        self.harm = ""
        """The contradiction, if there is one: the game is over."""
        self._is_over = False
        self._kept_count = 0
        self._cut: set[NodeId] = set()
        self._askers: list[User] = []
        self._rule = rule
        self._recorder = Recorder(title, has_heartbeats=False)
        with self._without_rule():
            self.cluster = self._made()
            self.cluster.run_until(self.cluster.serves, 10_000, "the cluster serves")
            self._add_clients(setup.clients, requests=10**6)
            self.cluster.run(CALM_MS)
        if setup.network:
            self.cluster.network.keep = self._keep
        self._start_ms = self.cluster.scheduler.now_ms - CALM_MS
        self._first = self.cluster.leader()

    def _made(self) -> Cluster:
        settings = SUBJECTS[self.setup.engine].settings
        if self.setup.network:  # nobody repeats anything, and one slot is decided after the other
            settings = msgspec.structs.replace(settings, phase1_ms=NEVER_MS, phase2_ms=NEVER_MS, alpha=1, thrifty=False)
        workload = Workload("bank")
        workload.draw = lambda rand, habits, client: BankOp(DEPOSIT, ACCOUNT, 10 * (client + 1))
        cluster = Cluster(
            "game",
            nodes=self.setup.nodes,
            engine=self.setup.engine,
            application=workload,
            settings=msgspec.structs.replace(settings, **self.setup.settings),
            latency_ms=(3, 5),
            trace=Trace(0, film=self._recorder),
        )
        cluster.invariants.is_patient = True
        cluster.start()
        return cluster

    def _without_rule(self) -> AbstractContextManager[None]:
        return nullcontext() if self._rule is None else applied(self._rule)

    def _add_clients(self, count: int, requests: int = 1) -> list[User]:
        timeout_ms = NEVER_MS if self.setup.network else 400
        habits = Habits(requests=requests, think_ms=20, timeout_ms=timeout_ms, give_up_share=0)
        return self.cluster.add_clients(count, habits)

    # Orders

    def obey(self, order: str) -> None:
        """Do something, and let time pass until it has had its effect.

            ask, kill, start, freeze, thaw, cut, mend, wipe NODE
                a number, leader, follower, dead, frozen, or first: who led at the beginning
            deliver, lose MESSAGE
                its number; or Accept, or Accept 3>1: the oldest one that is meant
            ask all, wait, admit

        Raises:
            ValueError: that cannot be done.
        """
        verb, _, what = order.partition(" ")
        if self.harm or self._is_over:
            raise ValueError("This game is over. Begin again.")
        if self.cluster.scheduler.events > EVENTS_MAX:
            raise ValueError("This game has become too long. Begin again.")
        with self._without_rule():
            try:
                self._do(verb, what)
                self._let_time_pass(STEP_MS if verb in ("deliver", "lose") else NEXT_MS)
            except Violation as violation:
                code, _, text = str(violation).partition(": ")
                self.harm = "A deposit was paid in twice." if code == "XO" else f"{text[:1].upper()}{text[1:]}."
                self._tell("broken", self.harm)
            except AssertionError as error:  # engines check themselves
                if self._rule is None:
                    raise
                self._is_over = True
                raise ValueError("A node has noticed by itself that a rule is missing, and stopped.") from error
        self._tell_answers()

    def _do(self, verb: str, what: str) -> None:
        cluster, network = self.cluster, self.cluster.network
        if verb == "deliver":
            one = self._taken(what)
            network.let_go(one.link, self._recorder.send_later(one.told, one.payload))
        elif verb == "lose":
            one = self._taken(what)
            self._recorder.send_later(msgspec.structs.replace(one.told, took_ms=network.latency_ms), one.payload)
        elif verb == "ask":
            for node in cluster.ids if what == "all" else [self._node(what)]:
                (user,) = self._add_clients(1)
                user.aim(node)
                if not self.setup.asks_again:
                    cluster.unreachable.update((user.number, other) for other in cluster.ids if other != node)
                self._askers.append(user)
                self._tell("asked", f"{_name(user)} asks node {node} to put {_amount(user)} into the account.")
        elif verb == "admit":
            epoch, end_ms = cluster.membership.epoch, cluster.scheduler.now_ms + SERVED_MS
            cluster.operator.set_members(cluster.ids)
            while cluster.membership.epoch == epoch and cluster.scheduler.now_ms < end_ms:
                cluster.run(STEP_MS)
        elif verb in ("cut", "mend"):
            self._cut_off(self._node(what), is_cut=verb == "cut")
        elif verb == "wipe":
            cluster.lose_disk(self._node(what))
        elif verb in STRIKES:
            STRIKES[verb](cluster, self._node(what))
        elif verb == "wait":
            cluster.run(CALM_MS)
        else:
            raise ValueError(f"there is no order {verb!r}")
        is_there = {node for node in cluster.ids if cluster.nodes[node].is_running}
        self.kept = {number: one for number, one in self.kept.items() if {one.told.src, one.told.dst} <= is_there}

    def _cut_off(self, node: NodeId, *, is_cut: bool) -> None:
        network = self.cluster.network
        for src, dst in network.links:
            if node in (src, dst):
                (network.cut if is_cut else network.mend)(src, dst)
        (self._cut.add if is_cut else self._cut.discard)(node)
        text = f"Node {node} is cut off from the others." if is_cut else f"Node {node} reaches the others again."
        self._tell("fault" if is_cut else "return", text, node)

    def _node(self, what: str) -> NodeId:
        cluster = self.cluster
        leader, running = cluster.leader(), [node for node in cluster.ids if cluster.nodes[node].is_running]
        meant: dict[str, list[NodeId]] = {
            "leader": [] if leader is None else [leader],
            "first": [] if self._first is None else [self._first],
            "follower": [node for node in running if node != leader],
            "frozen": [node for node in running if cluster.nodes[node].is_frozen],
            "dead": [node for node in cluster.ids if node not in running],
            **{str(node): [node] for node in cluster.ids},
        }
        if not meant.get(what):
            raise ValueError(f"there is no node {what!r} now")
        return meant[what][0]

    # The network

    def _keep(self, link: Link, message: Any, payload: bytes) -> bool:
        if not isinstance(message, KEPT):
            return False
        self._kept_count += 1
        self.kept[self._kept_count] = Kept(link, payload, self._recorder.take_back())
        return True

    def _taken(self, what: str) -> Kept:
        for number, one in self.kept.items():
            if what in (str(number), one.told.kind, f"{one.told.kind} {one.told.src}>{one.told.dst}"):
                return self.kept.pop(number)
        raise ValueError(f"no message {what!r} is under way")

    # Time

    def _let_time_pass(self, next_ms: int) -> None:
        cluster, seen = self.cluster, self._kept_count
        end_ms = cluster.scheduler.now_ms + (next_ms if self.setup.network else SERVED_MS)
        waiting = [user for user in cluster.clients if not user.is_done]
        wanted = {user: 1 if user in self._askers else user.answered_count + SOME for user in waiting}
        cluster.run(STEP_MS)
        while cluster.scheduler.now_ms < end_ms and self._kept_count == seen:
            is_served = all(user.answered_count >= count for user, count in wanted.items())
            if not self.setup.network and is_served and self._is_calm():
                break
            cluster.run(STEP_MS)

    def _is_calm(self) -> bool:
        """Whether all nodes that can speak with a majority know the same, and follow the same one; or there is none."""
        machines = [self.cluster.nodes[node] for node in self.cluster.live() if node not in self._cut]
        engines = {one.node: one.engine for one in machines if one.engine is not None and not one.is_frozen}
        engines = {node: engine for node, engine in engines.items() if getattr(engine, "role", "") != "diverged"}
        if len(engines) <= self.setup.nodes // 2:
            return True
        reached = [engine.adu for engine in engines.values()]
        if max(reached) - min(reached) > self.setup.clients:  # somebody has to catch up
            return False
        if not self.cluster.subject.has_leader:
            return all(engine.leader == node for node, engine in engines.items())
        leaders = {engine.leader for engine in engines.values()}
        return len(leaders) == 1 and leaders <= engines.keys()

    def _tell(self, kind: str, text: str, node: int = 0, time_ms: int | None = None) -> None:
        self._recorder.tell(self.cluster.scheduler.now_ms if time_ms is None else time_ms, node, kind, text)

    def _tell_answers(self) -> None:
        for user in [user for user in self._askers if user.is_done]:
            self._askers.remove(user)
            asked = self.cluster.history.find(user.client, 1)
            assert asked is not None and asked.end is not None
            said = "gives up. It cannot know whether its money has arrived."
            if asked.result is not None:
                said = f"has its answer: the account holds {asked.result.balance}."
            self._tell("answered", f"{_name(user)} {said}", time_ms=asked.end // 1_000_000)

    # What the player sees

    def can(self, node: NodeId) -> list[str]:
        """What makes sense at this node."""
        machine = self.cluster.nodes[node]
        if not machine.is_running:
            return ["start"]
        if machine.is_frozen:
            return ["thaw"]
        return ["ask", "kill", "freeze", "mend" if node in self._cut else "cut", "wipe"]

    def proposals(self) -> list[tuple[int, int, str]]:
        """(slot, round, value) of all that was proposed."""
        evidence = self.cluster.invariants
        assert isinstance(evidence, MultiPaxosInvariants)
        names = {user.client: _name(user).lower() for user in self.cluster.clients}
        found = []
        for (slot, rnd), value in sorted(evidence.proposed.items()):
            command = msgspec.msgpack.decode(value, type=Command[BankOp] | None)
            text = "nothing" if command is None else f"{command.op.amount} from {names[command.client]}"
            found.append((slot, rnd, text))
        return found

    def film(self) -> Film:
        """From the moment on at which the game began."""
        film = self._recorder.film()
        film.start_ms = self._start_ms
        return film


def _name(user: User) -> str:
    return f"Client {user.number + 1}"


def _amount(user: User) -> int:
    return 10 * (user.number + 1)
