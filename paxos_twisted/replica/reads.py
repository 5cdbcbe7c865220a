"""Reads that take no slot, no record and no other replica's time, and are linearizable all the same.

    reads ──> gathered ──> asked ───────────────> located ──────────> answered
              (of a turn)  where to read, from    what must be here
                           the leader             is applied

All reads that come while a question is under way share the next one. What a question finds out says nothing about reads
that came after it was asked: meanwhile another leader may have been elected, and may have answered writes.
[`paxos_twisted.consensus.read_index`; docs/protocol-rules.md, rule 39]

A caller that is content with an older state says how old it may be. The last question tells how fresh this replica is,
so such reads go on for a while when no majority is there.
"""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NodeId, Round, Slot
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.read_index import Confirm, Confirmed, Lead, ReadFrom, ReadingMessage, Where
from paxos_twisted.protocol.client import ANY_AGE, Read, Reply
from paxos_twisted.replica.interfaces import Network
from paxos_twisted.statemachine.replicated_state import ReplicatedState

AGAIN_MS = 40
"""A question without an answer is repeated after this time, and to everybody."""

FRESH_MS = 250
"""A node asks so often without any reads how far decisions go, for those that may be old."""


class Asked(Protocol):
    """Reads that came together."""

    age_ms: int
    """As in `paxos_twisted.protocol.client.Reads`."""
    price: int

    @property
    def reads(self) -> Sequence[Read[Any]]:
        """What is asked."""
        ...

    def answer(self, results: Sequence[Any]) -> None:
        """Tell the results; those of reads at which the application has failed are refusals."""
        ...

    def turn_away(self, direction: Callable[[int, int], Reply]) -> None:
        """They cannot be answered here. `direction(client, seq)` says why, and where to go."""
        ...


class Question:
    """Reads, and questions of other nodes, that came in a certain time and share what is found out after it."""

    __slots__ = ("number", "others", "reads", "sent_ms")

    def __init__(self) -> None:
        self.reads: list[Asked] = []
        self.others: list[tuple[NodeId, int]] = []
        """Who else wants to know, and the number of its question."""
        self.number = 0
        self.sent_ms = 0


class Reads:
    """The reads of one node.

    Args:
        clock: milliseconds, of a clock that nobody can set.
        date_ms: the date, for applications that want to know it.
        direction: where a client should go that cannot be served here.
        number: of the first question, less one. Drawn at random: no answer to an earlier life of this node may fit.
    """

    def __init__(
        self,
        *,
        node: NodeId,
        engine: Engine,
        state: ReplicatedState,
        network: Network,
        clock: Callable[[], int],
        date_ms: Callable[[], int],
        direction: Callable[[int, int], Reply],
        number: int,
    ) -> None:
        self.price = 0
        """What the reads cost together that wait here."""
        self.answered = 0
        """Reads, since the start."""
        self.sealed_round = NO_ROUND
        """A leader of this round has proposed that others become members, and answers no reads any more."""
        self._node = node
        self._engine = engine
        self._state = state
        self._network = network
        self._clock = clock
        self._date_ms = date_ms
        self._direction = direction
        self._next = Question()  # gathers what comes
        self._open: Question | None = None  # was asked
        self._lead: Lead | None = None  # that others are confirming; None: the leader was asked
        self._leader = NO_NODE
        self._sent_ms = 0  # when the question was sent last
        self._votes: list[NodeId] = []
        self._quick: tuple[NodeId, ...] = ()  # who confirmed the last one: they are asked first
        self._number = number
        self._located: deque[tuple[Slot, Question]] = deque()  # answered once that slot is applied
        self._ready: deque[Asked] = deque()
        self._fresh_ms: int | None = None  # the state has everything that was answered before

    # Inputs

    def take(self, asked: Asked) -> None:
        """A client wants to know something."""
        self.price += asked.price
        if asked.age_ms and self._is_fresh(asked.age_ms):
            self._ready.append(asked)
        else:
            self._next.reads.append(asked)

    def on_message(self, message: ReadingMessage) -> None:
        """Another node asks, or answers."""
        match message:
            case Confirm():
                if self._engine.round <= message.rnd:
                    self._network.send((message.sender,), Confirmed(self._node, message.number))
            case Confirmed():
                self._on_confirmed(message)
            case Where():
                self._on_where(message)
            case ReadFrom():
                if self._open is not None and self._lead is None and message.number == self._open.number:
                    self._locate(message.slot)

    def on_tick(self) -> None:
        """Time goes on."""
        now_ms = self._clock()
        asked = self._open
        if asked is not None and now_ms - self._sent_ms >= AGAIN_MS:
            self._quick = ()
            if self._engine.leader == self._leader and _term(self._where()) == _term(self._lead):
                self._send()  # whoever was asked may be far away: an answer to the first question counts
            else:
                self._open = None
                self._next.reads[:0] = asked.reads
                self._next.others[:0] = asked.others
                self._ask()
        elif asked is None and (self._fresh_ms is None or now_ms - self._fresh_ms >= FRESH_MS):
            self._ask()

    def flush(self, price_max: int) -> int:
        """Ask what is to be asked, and answer what can be, for about `price_max` at most. Returns its price."""
        if self._open is None and (self._next.reads or self._next.others):
            self._ask()
        located, applied, ready = self._located, self._state.applied, self._ready
        while located and located[0][0] <= applied:
            question = located.popleft()[1]
            self._fresh_ms = max(question.sent_ms, self._fresh_ms or 0)
            ready += question.reads
        price = 0
        while ready and price < price_max:
            asked = ready.popleft()
            price += asked.price
            self._answer(asked)
        self.price -= price
        return price

    def give_up(self) -> None:
        """The log has ended: whoever waits here has to ask again."""
        questions = [self._open, *(question for _, question in self._located)]
        self._next.reads += [*self._ready, *(asked for one in questions if one is not None for asked in one.reads)]
        self._open = None
        self._located.clear()
        self._ready.clear()
        self._turn_away()

    @property
    def is_behind(self) -> bool:
        """More could be answered now."""
        return bool(self._ready)

    # Inside

    def _where(self) -> Lead | None:
        """Where to read, if this node leads."""
        lead = self._engine.lead
        return None if lead is None or lead.rnd == self.sealed_round else lead

    def _is_fresh(self, age_ms: int) -> bool:
        return age_ms == ANY_AGE or (self._fresh_ms is not None and self._clock() - self._fresh_ms <= age_ms)

    def _answer(self, asked: Asked) -> None:
        read, date_ms = self._state.read, self._date_ms
        results = [read(one.op, one.client, date_ms) for one in asked.reads]
        self.answered += len(results)
        asked.answer(results)

    def _ask(self) -> None:
        """Close what was gathered, and find out where to read."""
        lead, leader = self._where(), self._engine.leader
        if lead is None and leader in (NO_NODE, self._node):
            self._turn_away()
            return
        question, self._next = self._next, Question()
        self._number += 1
        question.number, question.sent_ms = self._number, self._clock()
        self._open, self._lead, self._leader = question, lead, leader
        self._votes.clear()
        if lead is not None and not lead.needed:
            self._locate(lead.slot)
        else:
            self._send()

    def _send(self) -> None:
        self._sent_ms = self._clock()
        lead = self._lead
        if lead is None:
            self._network.send((self._leader,), Where(self._node, self._engine.round, self._number))
            return
        is_known = len(self._quick) == lead.needed and set(self._quick) <= set(lead.voters)
        whom = self._quick if is_known else lead.voters
        self._network.send(whom, Confirm(self._node, lead.rnd, self._number))

    def _on_confirmed(self, message: Confirmed) -> None:
        lead, question = self._lead, self._open
        if lead is None or question is None or message.number != question.number:
            return
        if message.sender in lead.voters and message.sender not in self._votes:
            self._votes.append(message.sender)
            if len(self._votes) == lead.needed:
                self._quick = tuple(self._votes)
                self._locate(lead.slot)

    def _on_where(self, message: Where) -> None:
        """Whoever asks confirms by that, for its own question."""
        lead = self._where()
        if lead is None:
            return  # it will hear who leads, and ask again
        is_vote = message.sender in lead.voters and message.rnd <= lead.rnd
        if lead.needed <= int(is_vote):
            self._network.send((message.sender,), ReadFrom(self._node, message.number, lead.slot))
        else:
            self._next.others.append((message.sender, message.number))

    def _locate(self, slot: Slot) -> None:
        """Everything that was answered before the open question was asked stands in `slot` at the latest."""
        question, self._open, self._lead = self._open, None, None
        assert question is not None
        for other, number in question.others:
            self._network.send((other,), ReadFrom(self._node, number, slot))
        self._located.append((slot, question))

    def _turn_away(self) -> None:
        question, self._next = self._next, Question()
        for asked in question.reads:
            self.price -= asked.price
            asked.turn_away(self._direction)


def _term(lead: Lead | None) -> tuple[Round, tuple[NodeId, ...]] | None:
    return None if lead is None else (lead.rnd, lead.voters)
