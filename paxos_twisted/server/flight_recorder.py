"""Ring buffers of a node's recent messages, events and client calls, for the live UI.

The recorder is always on, so that incidents can be inspected afterwards. To keep it cheap, it stores raw fields and
builds segments only on request, and once per second for a sample.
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
"""Capacity of the message buffer (about 4 MB): a second or two at full load, or several minutes when idle."""

CALLS_KEPT: Final = 10_000
"""Capacity of the call buffer, which covers more than one second."""

CALL_NS: Final = 10_000_000
SECOND_NS: Final = 1_000_000_000
"""While nobody looks, one call is noted for each `CALL_NS`. What is not used of that is saved up for a second."""

RARE: Final = ("election", "phase 1")
"""Message families whose surrounding traffic is always included in a sample."""

CLIENTS_SHOWN: Final = 8
"""Approximate number of clients to record. Those with the lowest IDs are chosen, so all nodes agree."""

ABOUT_PEERS: Final = {
    "link_refused": ("fault", "Node {node} is dead."),
    "suspected": ("lost", ""),
    "silent": ("fault", "Node {node} is silent."),
    "restored": ("return", "Node {node} is heard again."),
    "started": ("return", "Node {node} is started."),
}
"""UI event kind and message template by event name. The text does not depend on the reporting node.

A lost connection has no text. The UI uses it as the time of the crash if it cannot reach that node either.
"""

SHOWN_ANYWAY: Final = frozenset({"link_up", "link_lost", "joined", "leader"})
"""Events that are omitted because the diagrams or other events already convey them."""

Mark = tuple[int, tuple[str, int, int]]
"""A monotonic time in nanoseconds, and the node's (role, leader, round) at that time."""

log = Logger()


class Tape:
    """Recorder of one node's peer messages and client calls. Implements `RequestObserver`."""

    def __init__(self, parts: Parts, happenings: Happenings) -> None:
        driver, links = parts.driver, parts.links
        self._driver = driver
        self._node = driver.node
        self._port = parts.clients
        self._happenings = happenings
        self._engine = driver.engine
        self._told = self._sampled = time.monotonic_ns(), self._role_now()
        self._turns: deque[int] = deque(maxlen=ROWS_MAX)
        self._messages: deque[tuple[int, NodeId | tuple[NodeId, ...], Any, int | None]]
        self._messages = deque(maxlen=MESSAGES_KEPT)
        self._calls: deque[Noted] = deque(maxlen=CALLS_KEPT)
        self._open: dict[int, list[int]] = {}  # Client ID -> sequence numbers that await a reply.
        self._due_ns = 0
        self._links = links
        self._listen(links)
        parts.clients.listener = self

    # Recording

    def _listen(self, links: PeerLinks) -> None:
        """Record sent and received messages. The hooks are on the hot path, so they use only local lookups."""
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
        """Record a client connection, which may indicate a failover from another node."""
        if client & OWN_MAX <= self._highest():
            self._calls.append((time.monotonic_ns(), client, -1, None))
            self._due_ns = 0  # Always record the next call, which ends the client's outage.

    def _highest(self) -> int:
        port = self._port  # Count connections too, because read-only clients have no session.
        return OWN_MAX // max(len(port.callers) // CLIENTS_SHOWN, len(port.streams) // CLIENTS_SHOWN, 1)

    def on_asked(self, calls: Sequence[Any]) -> None:
        """Record incoming calls. Of consecutive calls from one client, only the first is recorded."""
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
                    if len(waiting) >= CALLS_KEPT:  # Drop the entries of clients that left without a reply.
                        waiting.clear()
                    waiting[client] = mine = []
                elif len(mine) >= LIMITS.session_window:
                    del mine[0]
                mine.append(call.seq)
                self._calls.append((now_ns, client, call.seq, None))
                if now_ns > self._told[0] + SECOND_NS:
                    self._due_ns = max(self._due_ns, now_ns - SECOND_NS) + CALL_NS

    def on_answered(self, calls: Sequence[Any]) -> None:
        """Record completed calls, treating each client's earlier calls as completed or abandoned."""
        waiting = self._open
        if not waiting:
            return
        is_ordered = self._driver.is_ordered and type(calls[0]) is not Read
        slot = self._driver.state.applied - len(calls)  # These are the most recently applied commands.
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

    # Export

    def reel(self) -> Reel:
        """Return everything recorded since the previous segment.

        A long segment is truncated to the newest `ROWS_MAX` messages plus as many older ones, excluding heartbeats.
        """
        start, self._told = self._told, (time.monotonic_ns(), self._role_now())
        rows = _since(start[0], self._messages)
        if len(rows) > ROWS_MAX:  # After a long pause in polling, most older rows are heartbeats.
            others = [row for row in rows[:-ROWS_MAX] if FAMILY.get(type(row[2])) != "heartbeat"]
            rows = others[-ROWS_MAX:] + rows[-ROWS_MAX:]
        return self._reel(start, self._told, rows, _since(start[0], self._calls)[-2 * ROWS_MAX :], [])

    def sample(self, *, goes_on: bool = False) -> Reel:
        """Return a downsampled segment that covers the time since the previous sample.

        Args:
            peek: If true, the next sample covers this interval again.
        """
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
        """Return the active message fault rules in text form."""
        return [] if self._links.faults is None else [format_rule(rule) for rule in self._links.faults.rules]

    def story(self) -> list[Event]:
        """Return all retained events, with timestamps in microseconds since the Unix epoch."""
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
    """Return the entries recorded after `start_ns`, oldest first."""
    return list(takewhile(lambda one: one[0] > start_ns, reversed(noted)))[::-1]


def _name(client: int) -> str:
    """Abbreviate a client ID as `paxosctl watch` does. The prefix is too short to allow impersonation."""
    return f"{client:016x}"[:4]


def _keeper(kind: type, on_turn: Callable[[int], None]) -> Callable[[Any], tuple[Any, ...]] | None:
    """Return a function that reduces a message of type `kind` to a compact tuple, or None to store it as is.

    The tuple has the type, followed by either the numeric fields (without command payloads) or a description.
    `on_rare_message` is called with the time of each message in `RARE_FAMILIES`.
    """

    def in_words(message: Any) -> tuple[Any, ...]:
        if FAMILY.get(kind) in RARE:
            on_turn(time.monotonic_ns())
        return kind, _words(message)

    if kind in UNSEEN:
        return _forget
    if FAMILY.get(kind) not in NUMBERED:
        return in_words
    carries = {"values", "body"} & set(kind.__struct_fields__)  # type: ignore[attr-defined]
    return _numbers(kind) if carries and kind is not Learn else None  # A Learn is never sent with its values.


def _forget(_: Any) -> tuple[Any, ...]:
    return ()


@cache
def _numbers(kind: type) -> Callable[[Any], tuple[Any, ...]]:
    """Return a function that extracts a message's type and numeric fields."""
    fields = fields_of(kind).values()
    return attrgetter("__class__", *fields) if fields else lambda message: (kind,)


def _words(message: Any) -> str:
    """Describe a message, falling back to its type name so that a formatting bug cannot stop the node."""
    try:
        return sentence(getattr(message, "message", message), "the next view")
    except Exception:
        log.failure("there are no words for a message")
        return type(message).__name__
