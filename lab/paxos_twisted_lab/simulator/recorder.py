"""Records a simulated run as a film."""

from bisect import insort
from collections.abc import Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

import msgspec

from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Slot
from paxos_twisted.consensus.multipaxos import messages as paxos
from paxos_twisted.consensus.primary_backup.messages import ViewPart
from paxos_twisted.consensus.records import Held, Record, Voted
from paxos_twisted.observability.message_metadata import FAMILY, HEARTBEAT, LEADS_TO
from paxos_twisted.observability.recording import Call, Event, Film, Message, State, Vote, role_of
from paxos_twisted.observability.trace_formatter import in_words
from paxos_twisted.observability.trace_templates import DAILY, UNSEEN
from paxos_twisted.observability.trace_types import CHANGE, DECIDED, FAULT, READ, Line
from paxos_twisted.protocol.command import Command, array_of
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted_lab.simulator.adapters.multipaxos import MultiPaxosInvariants
from paxos_twisted_lab.simulator.message_trace import Story
from paxos_twisted_lab.simulator.trace_filter import RETURN

if TYPE_CHECKING:
    from paxos_twisted_lab.simulator.cluster import Cluster

UNTOLD: Final = (DECIDED, READ, "link_up", "link_lost", "joined")
"""What the pictures show anyway."""


def kind_of(line: Line) -> str:
    """What kind of event it is in a film."""
    if line.kind not in (FAULT, CHANGE) or line.text.startswith("is asked"):
        return line.kind
    return "return" if RETURN.search(line.text) else "fault"


class Numbered(bytes):
    """An encoded message that knows its place in the film."""

    number = 0


class Recorder:
    """Give it to a `Trace`. When the run has ended, `film` is complete."""

    def __init__(self, title: str, *, has_heartbeats: bool = True) -> None:
        self.lines: list[Line] = []
        """The whole run in sentences."""
        self._title = title
        self._has_heartbeats = has_heartbeats
        self._cluster: Cluster
        self._film: Film
        self._struck_ms = 0
        self._said = ""  # the message that is being sent, in words
        self._heard: dict[tuple[int, type, int], int] = {}  # (node, kind, slot) -> number of the newest message
        self._states: dict[int, State] = {}

    def watch(self, cluster: "Cluster") -> Story:
        """Record this cluster. Returns what has to be told of everything."""
        self._cluster = cluster
        self._film = Film(self._title, cluster.subject.name, cluster.workload.name, cluster.ids, 0)
        cluster.network.film = self
        return Story(cluster, self._tell)

    @property
    def _now(self) -> int:
        return self._cluster.scheduler.now_ms

    def _tell(self, line: Line) -> None:
        """A sentence: of a message that is about to leave, or of something that has happened."""
        self.lines.append(line)
        if line.to:
            self._said = line.text
        elif line.kind not in UNTOLD and not self._is_known(line):
            self._film.events.append(Event(self._now, line.node, kind_of(line), f"Node {line.node} {line.text}."))
            self.look()

    def _is_known(self, line: Line) -> bool:
        """A node that looks for a dead one again and again finds nobody each time."""
        said = [event.text for event in self._film.events if event.kind == line.kind and event.t > self._struck_ms]
        if line.kind == FAULT:
            self._struck_ms = self._now
        return line.kind == "link_refused" and f"Node {line.node} {line.text}." in said

    # ---- the network

    def sent(self, src: NodeId, dst: NodeId, message: Any, payload: bytes) -> bytes:
        """A message leaves. Returns it with its number."""
        if isinstance(message, UNSEEN):
            return payload
        if isinstance(message, ViewPart):  # Multi-Paxos, deciding who is primary
            message = message.message
        kind, slot = type(message), getattr(message, "slot", -1)
        is_daily = isinstance(message, DAILY)
        if is_daily and not self._has_heartbeats:
            return payload
        causes = [
            self._heard.get((src, cause, slot if kind is paxos.Learn else -1), -1) for cause in LEADS_TO.get(kind, ())
        ]
        numbered = Numbered(payload)
        numbered.number = len(self._film.messages)
        self._film.messages.append(
            Message(
                self._now,
                src,
                dst,
                kind.__name__,
                "heartbeat" if is_daily else FAMILY.get(kind, "catch-up"),
                HEARTBEAT if is_daily else self._said,
                slot,
                getattr(message, "count", 0),
                getattr(message, "rnd", getattr(message, "crnd", -1)),
                max(causes, default=-1),
            )
        )
        self.look()
        return numbered

    def take_back(self) -> Message:
        """The newest message does not leave yet."""
        return self._film.messages.pop()

    def send_later(self, message: Message, payload: bytes) -> bytes:
        """Now it leaves. Returns it with its number."""
        numbered = Numbered(payload)
        numbered.number = len(self._film.messages)
        self._film.messages.append(msgspec.structs.replace(message, sent_ms=self._now))
        return numbered

    def arrived(self, payload: bytes) -> None:
        """A message has come, and somebody is there to read it."""
        if isinstance(payload, Numbered):
            message = self._film.messages[payload.number]
            message.took_ms, message.is_lost = self._now - message.sent_ms, False
            kind = KINDS.get(message.kind)
            if kind is not None:
                self._heard[message.dst, kind, message.slot] = self._heard[message.dst, kind, -1] = payload.number

    def linked(self, src: NodeId, dst: NodeId, *, is_heard: bool) -> None:
        """One direction is cut, or mended."""
        self._film.links.append((self._now, dst, src, is_heard))

    # ---- nodes

    def durable(self, node: NodeId, records: Sequence[Record]) -> None:
        """Records are on a disk."""
        for record in records:
            if isinstance(record, Voted | Held):
                self._film.votes.append(Vote(self._now, node, record.slot, record.count, record.header.rnd))
        self.look()

    def look(self) -> None:
        """Note what has changed in the nodes."""
        for node, machine in self._cluster.nodes.items():
            engine, state = machine.engine, machine.state
            if engine is not None and state is not None:
                is_shut_out = machine.driver is not None and machine.driver.participation.standing.forgotten
                role = "frozen" if machine.is_frozen else "shut out" if is_shut_out else role_of(engine, node)
                now = State(self._now, node, role, engine.leader, engine.round, engine.adu, state.applied)
            else:
                now = State(self._now, node, "down", NO_NODE, -1, -1, -1)
            before = self._states.get(node)
            if before is None or (before.role, before.leader, before.rnd, before.adu, before.applied) != (
                now.role, now.leader, now.rnd, now.adu, now.applied,
            ):  # fmt: skip
                self._states[node] = now
                self._film.states.append(now)

    def tell(self, time_ms: int, node: int, kind: str, text: str) -> None:
        """Something that no node says, now or a moment ago."""
        insort(self._film.events, Event(time_ms, node, kind, text), key=attrgetter("t"))

    def proposals(self, slot: Slot) -> list[tuple[int, int, str]]:
        """What was proposed in a slot of Multi-Paxos: (slot, round, in words)."""
        seen = self._cluster.invariants
        if not isinstance(seen, MultiPaxosInvariants):
            return []
        application = self._cluster.workload.application()
        state = ReplicatedState(application, 1)
        return [
            (slot, rnd, in_words(application, state.decoder.decode(array_of(value, 1)), 1).strip('"'))
            for (at, rnd), value in seen.proposed.items()
            if at == slot
        ]

    def film(self) -> Film:
        """The film so far."""
        cluster, film = self._cluster, self._film
        film.end_ms = self._now
        users: dict[int, int] = {}
        application = cluster.workload.application()
        film.calls.clear()
        for one in cluster.history.operations:
            client = users.setdefault(one.client, len(users))
            place = cluster.model.first.get((one.client, one.seq))
            end_ms = None if one.end is None else one.end // 1_000_000
            asked = Command(ClientId(one.client), Slot(-1), one.seq, 1, one.op)
            is_series = isinstance(one.op, tuple)
            what = f"a series of {len(one.op)}" if is_series else in_words(application, [asked], 1).strip('"')
            slot = -1 if place is None else place[0]
            film.calls.append(Call(client, one.seq, what, one.call // 1_000_000, end_ms, slot))
        film.clients = len(users)
        film.start_ms = max(min((call.begun_ms for call in film.calls), default=0) - 30, 0)  # before that, nodes meet
        return film


KINDS: Final = {kind.__name__: kind for kinds in LEADS_TO.values() for kind in kinds}
