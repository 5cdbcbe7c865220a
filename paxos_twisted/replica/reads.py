"""Linearizable reads that bypass the log, using the ReadIndex protocol. [rule 39]

A read passes through these stages::

    batched ──> read index requested ──> waiting for that slot to be applied ──> executed

Reads that arrive while a request is in flight share the next one. They cannot use the current one, because a new leader
may have been elected and acknowledged writes since it was sent. See `paxos_twisted.consensus.read_index`.

A client may allow bounded staleness. The last completed request bounds this replica's staleness, so such reads keep
working for a while without a quorum.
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
"""Time after which an unanswered request is resent. Leadership confirmations then go to all voters."""

FRESH_MS = 250
"""Interval at which an idle node refreshes its read index, to serve bounded-staleness reads locally."""


class Asked(Protocol):
    """Reads that arrived together and share a staleness bound."""

    age_ms: int
    """The staleness bound, as in `ReadRequestBatch`."""
    price: int

    @property
    def reads(self) -> Sequence[Read[Any]]:
        """The read requests."""
        ...

    def answer(self, results: Sequence[Any]) -> None:
        """Send one result per read. The result of a failed read is a `Rejection`."""
        ...

    def turn_away(self, direction: Callable[[int, int], Reply]) -> None:
        """Decline the reads, sending each client the reply from `make_redirect(client, seq)`."""
        ...


class Question:
    """One read index request, shared by the local reads and peer requests that arrived before it was sent."""

    __slots__ = ("number", "others", "reads", "sent_ms")

    def __init__(self) -> None:
        self.reads: list[Asked] = []
        self.others: list[tuple[NodeId, int]] = []
        """The `(node, request ID)` of each peer waiting for the read index."""
        self.number = 0
        self.sent_ms = 0


class Reads:
    """Coordinator of one node's ReadIndex requests and pending reads.

    Args:
        node: This node's ID.
        engine: Provides the current leader and round.
        state: The state to read from.
        network: Transport to peers.
        clock: Returns monotonic time in milliseconds.
        wall_time_ms: Returns the cluster time, for applications that use timestamps.
        make_redirect: Builds the reply for a `(client, seq)` that this node cannot serve.
        last_request_id: Initial value of the request counter. It must be random, so that replies to an earlier
            incarnation do not match.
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
        """Total cost of the pending reads."""
        self.answered = 0
        """Number of reads served so far."""
        self.sealed_round = NO_ROUND
        """The round in which this node proposed a reconfiguration. It issues no more read indexes in that round."""
        self._node = node
        self._engine = engine
        self._state = state
        self._network = network
        self._clock = clock
        self._date_ms = date_ms
        self._direction = direction
        self._next = Question()  # Collects newly arrived reads.
        self._open: Question | None = None
        self._lead: Lead | None = None  # The claim being confirmed, or None if the request went to the leader.
        self._leader = NO_NODE
        self._sent_ms = 0
        self._votes: list[NodeId] = []
        self._quick: tuple[NodeId, ...] = ()  # Voters that confirmed the last request are tried first.
        self._number = number
        self._located: deque[tuple[Slot, Question]] = deque()  # (read index, request)
        self._ready: deque[Asked] = deque()
        self._fresh_ms: int | None = None  # The state includes all writes acknowledged before this time.

    # Inputs

    def take(self, asked: Asked) -> None:
        """Queue reads, skipping the read index if the local state is fresh enough."""
        self.price += asked.price
        if asked.age_ms and self._is_fresh(asked.age_ms):
            self._ready.append(asked)
        else:
            self._next.reads.append(asked)

    def on_message(self, message: ReadingMessage) -> None:
        """Handle a ReadIndex protocol message from a peer."""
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
        """Retry an overdue request, or refresh the read index if none is in flight."""
        now_ms = self._clock()
        asked = self._open
        if asked is not None and now_ms - self._sent_ms >= AGAIN_MS:
            self._quick = ()
            if self._engine.leader == self._leader and _term(self._where()) == _term(self._lead):
                self._send()  # Keep the request ID, so that a slow reply to the first attempt still counts.
            else:
                self._open = None
                self._next.reads[:0] = asked.reads
                self._next.others[:0] = asked.others
                self._ask()
        elif asked is None and (self._fresh_ms is None or now_ms - self._fresh_ms >= FRESH_MS):
            self._ask()

    def flush(self, price_max: int) -> int:
        """Start the next request, execute ready reads up to about `max_cost`, and return their cost."""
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
        """Redirect all pending reads at the end of an epoch."""
        questions = [self._open, *(question for _, question in self._located)]
        self._next.reads += [*self._ready, *(asked for one in questions if one is not None for asked in one.reads)]
        self._open = None
        self._located.clear()
        self._ready.clear()
        self._turn_away()

    @property
    def is_behind(self) -> bool:
        """Whether reads are ready but have not been executed yet."""
        return bool(self._ready)

    # Internals

    def _where(self) -> Lead | None:
        """Return this node's leader claim, or None if it may not issue read indexes."""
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
        """Close the current batch and request a read index for it."""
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
        """Handle a follower's request, which also counts as its leadership confirmation for that request."""
        lead = self._where()
        if lead is None:
            return  # The sender retries once it knows the current leader.
        is_vote = message.sender in lead.voters and message.rnd <= lead.rnd
        if lead.needed <= int(is_vote):
            self._network.send((message.sender,), ReadFrom(self._node, message.number, lead.slot))
        else:
            self._next.others.append((message.sender, message.number))

    def _locate(self, slot: Slot) -> None:
        """Complete the in-flight request. Every write acknowledged before it was sent is at or below `slot`."""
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
