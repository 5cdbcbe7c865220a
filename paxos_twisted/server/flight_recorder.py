"""The last messages, events and calls of a node, for the live page, which makes a film of those of all nodes.

It always runs, so that one can look at what happened a moment ago. So it notes numbers; words are made for who looks,
and once a second for a sample.
"""

import time
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from functools import cache
from itertools import takewhile
from operator import attrgetter
from typing import Any, Final, cast

from twisted.logger import Logger

from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, ClientId, NodeId
from paxos_twisted.consensus.multipaxos.messages import Learn
from paxos_twisted.observability.event_log import Happening, Happenings
from paxos_twisted.observability.message_metadata import FAMILY, NUMBERED, fields_of, kind_of
from paxos_twisted.observability.recording import Event, role_of
from paxos_twisted.observability.recording_segment import Reel
from paxos_twisted.observability.trace_templates import UNSEEN, event_sentence, sentence
from paxos_twisted.protocol.client import Read
from paxos_twisted.server.assemble import Parts
from paxos_twisted.server.peers.faults import format_rule
from paxos_twisted.server.peers.manager import PeerLinks
from paxos_twisted.server.recording_sampler import ROWS_MAX, Gap, Noted, some_calls, some_messages
from paxos_twisted.statemachine.users import OWN_MAX

MESSAGES_KEPT: Final = 20_000
"""A second or two of a node at full load, some minutes of an idle one. They take 4 MB."""

CALLS_KEPT: Final = 10_000
"""More than a second has."""

CALL_NS: Final = 10_000_000
SECOND_NS: Final = 1_000_000_000
"""While nobody looks, one call is noted for each `CALL_NS`. What is not used of that is saved up for a second."""

RARE: Final = ("election", "phase 1")
"""Families of messages around which a sample keeps all others."""

CLIENTS_SHOWN: Final = 8
"""Of many more clients only some are shown: those with the lowest ids, so that all nodes choose the same ones."""

ABOUT_PEERS: Final = {
    "link_refused": ("fault", "Node {node} is dead."),
    "suspected": ("lost", ""),
    "silent": ("fault", "Node {node} is silent."),
    "restored": ("return", "Node {node} is heard again."),
    "started": ("return", "Node {node} is started."),
}
"""What everybody should notice: its kind, and a sentence that is the same whichever node tells it. That a connection is
lost is no news by itself; but if the page does not reach the node either, that was when it died."""

SHOWN_ANYWAY: Final = frozenset({"link_up", "link_lost", "joined", "leader"})
"""Events that the pictures tell, or other events."""

Mark = tuple[int, tuple[str, int, int]]
"""A moment, and the node's role, leader and round then."""

log = Logger()


class Tape:
    """Notes what passes through the parts of a node. [paxos_twisted.server.clients.port.Listener]"""

    def __init__(self, parts: Parts, happenings: Happenings) -> None:
        driver, links = parts.driver, parts.links
        self._driver = driver
        self._node = driver.node
        self._port = parts.clients
        self._happenings = happenings
        self._engine = driver.engine
        self._told = self._sampled = time.monotonic_ns(), self._role_now()  # where the next reel and sample begin
        self._turns: deque[int] = deque(maxlen=ROWS_MAX)  # when rare messages came or left
        self._messages: deque[tuple[int, NodeId | tuple[NodeId, ...], Any, int | None]]
        self._messages = deque(maxlen=MESSAGES_KEPT)
        self._calls: deque[Noted] = deque(maxlen=CALLS_KEPT)
        self._open: dict[int, list[int]] = {}  # client -> seq of its newest calls that have no answer
        self._due_ns = 0  # no calls are noted before
        self._links = links
        self._listen(links)
        parts.clients.listener = self

    # Noting

    def _listen(self, links: PeerLinks) -> None:
        """Note each message. This is done some thousand times a second, so it is written for speed."""
        keepers = {kind: _keeper(kind, self._turns.append) for kind in links.kinds}
        note, engine, receive, now_ns = self._messages.append, self._engine, links.receive, time.monotonic_ns

        def sent(receivers: tuple[NodeId, ...], message: Any) -> None:
            keep = keepers[type(message)]
            if keep is None:
                note((now_ns(), receivers, message, engine.adu))
            elif keep is not _forget:
                note((now_ns(), receivers, keep(message), engine.adu))

        def received(sender: NodeId, message: Any) -> None:
            keep = keepers[type(message)]
            if keep is None:
                note((now_ns(), sender, message, None))
            elif keep is not _forget:
                note((now_ns(), sender, keep(message), None))
            receive(sender, message)

        links.on_send.append(sent)
        links.receive = received

    def on_came(self, client: ClientId) -> None:
        """A client has connected: maybe another node did not answer it."""
        if client & OWN_MAX <= self._highest():
            self._calls.append((time.monotonic_ns(), client, -1, None))
            self._due_ns = 0  # what it asks next ends its wait

    def _highest(self) -> int:
        port = self._port  # who only reads has no session
        return OWN_MAX // max(len(port.callers) // CLIENTS_SHOWN, len(port.streams) // CLIENTS_SHOWN, 1)

    def on_asked(self, calls: Sequence[Any]) -> None:
        """Clients ask for something. Of the calls that one of them makes at once, the first stands for all."""
        now_ns = time.monotonic_ns()
        if now_ns < self._due_ns:
            return
        waiting, highest, client = self._open, self._highest(), None
        for call in calls:
            if call.client == client:
                continue
            client = call.client
            if client & OWN_MAX <= highest:
                mine = waiting.get(client)
                if mine is None:
                    if len(waiting) >= CALLS_KEPT:  # many have gone without an answer
                        waiting.clear()
                    waiting[client] = mine = []
                elif len(mine) >= LIMITS.session_window:
                    del mine[0]
                mine.append(call.seq)
                self._calls.append((now_ns, client, call.seq, None))
                if now_ns > self._told[0] + SECOND_NS:
                    self._due_ns = max(self._due_ns, now_ns - SECOND_NS) + CALL_NS

    def on_answered(self, calls: Sequence[Any]) -> None:
        """These are answered, wherever they were asked. What a client has asked before, it has given up, or its answer
        comes at the same time."""
        waiting = self._open
        if not waiting:
            return
        is_ordered = self._driver.is_ordered and type(calls[0]) is not Read
        slot = self._driver.state.applied - len(calls)  # they were applied just now
        now_ns = time.monotonic_ns()
        for call in calls:
            slot += 1
            if call is None:
                continue
            mine = waiting.get(call.client)
            if mine is not None and call.seq in mine:
                if len(mine) > 1 and (later := [seq for seq in mine if seq > call.seq]):
                    waiting[call.client] = later
                else:
                    del waiting[call.client]
                self._calls.append((now_ns, call.client, call.seq, slot if is_ordered else NO_SLOT))

    # Telling

    def reel(self) -> Reel:
        """What was noted since the last one. Of much, the newest messages, and as many older ones that are no
        heartbeats."""
        start, self._told = self._told, (time.monotonic_ns(), self._role_now())
        rows = _since(start[0], self._messages)
        if len(rows) > ROWS_MAX:  # nobody has looked for long; heartbeats would be most of it
            others = [row for row in rows[:-ROWS_MAX] if FAMILY.get(type(row[2])) != "heartbeat"]
            rows = others[-ROWS_MAX:] + rows[-ROWS_MAX:]
        return self._reel(start, self._told, rows, _since(start[0], self._calls)[-2 * ROWS_MAX :], [])

    def sample(self, *, goes_on: bool = False) -> Reel:
        """Some of what was noted since the last sample. `goes_on`: the next one will tell of this time, too."""
        start, end = self._sampled, (time.monotonic_ns(), self._role_now())
        if not goes_on:
            self._sampled = end
        suspicions = [one.time_ns for one in self._happenings.since(start[0]) if one.event == "suspected"]
        turns = [*suspicions, *(turn_ns for turn_ns in self._turns if turn_ns > start[0])]
        rows, gaps = some_messages(_since(start[0], self._messages), start[0], turns)
        return self._reel(start, end, rows, some_calls(_since(start[0], self._calls), gaps), gaps)

    def _reel(self, start: Mark, end: Mark, rows: list[Any], calls: list[Noted], gaps: list[Gap]) -> Reel:
        start_ns, end_ns = start[0], end[0]
        port, ahead_ns = self._port, date_ns(0)
        kinds: dict[type, int] = {}
        messages: list[Any] = []
        decided: list[tuple[int, int]] = []
        before = NO_SLOT - 1
        for noted_ns, others, kept, adu in rows:
            kind, *numbers = kept if type(kept) is tuple else _numbers(cast(Hashable, type(kept)))(kept)
            at = (noted_ns - start_ns) // 1000
            messages.append((at, others, kinds.setdefault(kind, len(kinds)), *numbers))
            if adu is not None and adu != before:
                before = adu
                decided.append((at, adu))
        decided.append(((end_ns - start_ns) // 1000, self._engine.adu))
        happenings = self._happenings.since(start_ns)
        return Reel(
            node=self._node,
            start=(start_ns + ahead_ns) // 1000,
            end=(end_ns + ahead_ns) // 1000,
            kinds=[kind_of(kind) for kind in kinds],
            messages=messages,
            roles=self._roles(happenings, start, end),
            decided=decided,
            events=self._events(happenings, start_ns),
            calls=[((at_ns - start_ns) // 1000, _name(client), seq, ends) for at_ns, client, seq, ends in calls],
            waiting=[_name(client) for client in self._open if port.is_here(client)],
            answers=sum(
                count for (_, outcome), count in port.metrics.client_requests.items() if outcome in ("ok", "rejected")
            ),
            clients=len(port.streams),
            gaps=[((from_ns - start_ns) // 1000, (to_ns - start_ns) // 1000) for from_ns, to_ns in gaps],
        )

    def faults(self) -> list[str]:
        """The rules for this node's messages, if somebody has ordered any."""
        return [] if self._links.faults is None else [format_rule(rule) for rule in self._links.faults.rules]

    def story(self) -> list[Event]:
        """All events that are kept, with dates: microseconds since 1970."""
        return self._events(self._happenings.since(0), -date_ns(0))

    def _events(self, happenings: list[Happening], zero_ns: int) -> list[Event]:
        events = (self._event(one, zero_ns) for one in happenings)
        return [event for event in events if event is not None]

    def _roles(self, happenings: list[Happening], start: Mark, end: Mark) -> list[tuple[int, str, int, int]]:
        start_ns, roles = start[0], [(0, *start[1])]
        for one in happenings:
            at = (one.time_ns - start_ns) // 1000
            if one.event in ("campaign", "phase1"):
                roles.append((at, "candidate", NO_NODE, NO_ROUND))
            elif one.event == "leader":
                leads = one.peer == self._node
                roles.append((at, "leader" if leads else "follower", one.peer or NO_NODE, one.rnd or NO_ROUND))
        return [*roles, ((end[0] - start_ns) // 1000, *end[1])]

    def _role_now(self) -> tuple[str, int, int]:
        engine = self._engine
        return role_of(engine, self._node), engine.leader, engine.round

    def _event(self, happening: Happening, zero_ns: int) -> Event | None:
        name = "silent" if (happening.event, happening.cause) == ("suspected", "timeout") else happening.event
        if name in SHOWN_ANYWAY and not (name == "leader" and happening.peer == self._node):
            return None
        node, kind, text = int(self._node), name, f"Node {self._node} {event_sentence(happening, self._node)}."
        if name in ABOUT_PEERS:
            node = happening.peer or node
            kind, text = ABOUT_PEERS[name]
            text = text.format(node=node)
        return Event((happening.time_ns - zero_ns) // 1000, node, kind, text)


def _since(start_ns: int, noted: deque[Any]) -> list[Any]:
    """The entries after a moment."""
    return list(takewhile(lambda one: one[0] > start_ns, reversed(noted)))[::-1]


def _name(client: int) -> str:
    """As `paxosctl watch` calls it: nobody could speak for a client with so little of its id."""
    return f"{client:016x}"[:4]


def _keeper(kind: type, on_turn: Callable[[int], None]) -> Callable[[Any], tuple[Any, ...]] | None:
    """What to keep of a message: None: itself; else its type and numbers, without the commands that it carries, or its
    words. `on_turn` is told the time of each rare one."""

    def in_words(message: Any) -> tuple[Any, ...]:
        if FAMILY.get(kind) in RARE:
            on_turn(time.monotonic_ns())
        return kind, _words(message)

    if kind in UNSEEN:
        return _forget
    if FAMILY.get(kind) not in NUMBERED:
        return in_words
    carries = {"values", "body"} & set(kind.__struct_fields__)  # type: ignore[attr-defined]
    return _numbers(kind) if carries and kind is not Learn else None  # a Learn never leaves a node with its values


def _forget(_: Any) -> tuple[Any, ...]:
    return ()


@cache
def _numbers(kind: type) -> Callable[[Any], tuple[Any, ...]]:
    """Takes from a message its type and its numbers, see `Kind.numbers`."""
    fields = fields_of(kind).values()
    return attrgetter("__class__", *fields) if fields else lambda message: (kind,)


def _words(message: Any) -> str:
    """What it says. A mistake in a sentence must not stop a node."""
    try:
        return sentence(getattr(message, "message", message), "the next view")
    except Exception:
        log.failure("there are no words for a message")
        return type(message).__name__
