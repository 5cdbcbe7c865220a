"""Linearizable reads that bypass the log, using the ReadIndex protocol [rule 39].

A read passes through these stages::

    batched ──> read index requested ──> waiting for that slot to be applied ──> executed

Reads that arrive while a request is in flight share the next one. They cannot use the current one, because a new leader
may have been elected and acknowledged writes since it was sent. On a long link, the next request does not wait for the
reply, and each reply also completes all earlier requests. See `paxos_twisted.consensus.read_index`.

A client may allow bounded staleness. The last completed request bounds this replica's staleness, so such reads keep
working for a while without a quorum.
"""

from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Protocol

from paxos_twisted.common.types import NO_NODE, NodeId, Round, Slot
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.read_index import (
    ConfirmLeader,
    ConfirmLeaderReply,
    LeaderClaim,
    ReadIndex,
    ReadIndexMessage,
    ReadIndexReply,
)
from paxos_twisted.protocol.client import ANY_STALENESS, ReadRequest, Reply
from paxos_twisted.replica.interfaces import Network
from paxos_twisted.replica.status import ReplicaStatus
from paxos_twisted.statemachine.replicated_state import ReplicatedState

RETRANSMIT_TIMEOUT_MS = 40
"""Time, beyond a round trip, after which a request is resent. Leadership confirmations then go to all voters."""

REQUESTS_MAX = 16
"""Maximum number of requests in flight. They are spread over two round trips."""

REQUEST_INTERVAL_MS_MIN = 5
"""Minimum time between overlapping requests. On a LAN, batching saves more time than overlapping would."""

REFRESH_INTERVAL_MS = 250
"""Interval at which an idle node refreshes its read index, to serve bounded-staleness reads locally."""


class ReadBatch(Protocol):
    """Reads that arrived together and share a staleness bound."""

    max_staleness_ms: int
    """The staleness bound, as in `ReadRequestBatch`."""
    cost: int

    @property
    def reads(self) -> Sequence[ReadRequest[Any]]:
        """The read requests."""
        ...

    def send_results(self, results: Sequence[Any]) -> None:
        """Send one result per read. The result of a failed read is a `Rejection`.

        If there are fewer results than reads, they belong to the first reads, which are removed from the batch.
        """
        ...

    def redirect(self, make_redirect: Callable[[int, int], Reply]) -> None:
        """Decline the reads, sending each client the reply from `make_redirect(client, seq)`."""
        ...


class PendingReadIndex:
    """One read index request, shared by the local reads and peer requests that arrived before it was sent."""

    __slots__ = ("claim", "confirmations", "leader", "peer_requests", "reads", "request_id", "resend_at_ms", "sent_ms")

    def __init__(self) -> None:
        self.reads: list[ReadBatch] = []
        self.peer_requests: dict[NodeId, int] = {}
        """The request ID of each peer that is waiting for the read index."""
        self.request_id = 0
        self.sent_ms = 0
        self.resend_at_ms = 0
        self.leader = NO_NODE
        self.claim: LeaderClaim | None = None
        """The claim being confirmed, or None if the request went to the leader."""
        self.confirmations: list[NodeId] = []

    def merge(self, earlier: PendingReadIndex) -> None:
        """Take over an earlier request, for which this one's read index is also valid."""
        self.reads[:0] = earlier.reads
        self.peer_requests = earlier.peer_requests | self.peer_requests


class ReadCoordinator:
    """Coordinator of one node's ReadIndex requests and pending reads.

    Args:
        node: This node's ID.
        engine: Provides the current leader and round.
        state: The state to read from.
        network: Transport to peers.
        clock: Returns monotonic time in milliseconds. It must count a suspend, or a host that wakes up would serve its
            old state as fresh.
        work_clock: Returns the time in seconds by which work is budgeted.
        wall_time_ms: Returns the cluster time, for applications that use timestamps.
        knows_time: Returns whether that time is known, or the application does not need it.
        read_status: Returns the status from which redirects are built.
        last_request_id: Initial value of the request counter. It must be random, so that replies to an earlier
            boot do not match.
    """

    def __init__(  # noqa: PLR0913 - one parameter per collaborator
        self,
        *,
        node: NodeId,
        engine: Engine,
        state: ReplicatedState,
        network: Network,
        clock: Callable[[], int],
        work_clock: Callable[[], float],
        wall_time_ms: Callable[[], int],
        knows_time: Callable[[], bool],
        read_status: Callable[[], ReplicaStatus],
        last_request_id: int,
    ) -> None:
        self.pending_cost = 0
        """Total cost of the pending reads."""
        self.reads_served = 0
        """Number of reads served so far."""
        self.round_trip_ms = 0
        """The duration of the last completed read index request."""
        self._node = node
        self._engine = engine
        self._state = state
        self._network = network
        self._clock = clock
        self._work_clock = work_clock
        self._wall_time_ms = wall_time_ms
        self._knows_time = knows_time
        self._read_status = read_status
        self._next_request = PendingReadIndex()  # Collects newly arrived reads.
        self._in_flight: list[PendingReadIndex] = []  # Oldest first.
        self._preferred_voters: tuple[NodeId, ...] = ()  # Voters that confirmed the last request are tried first.
        self._last_request_id = last_request_id
        self._awaiting_apply: deque[tuple[Slot, PendingReadIndex]] = deque()  # (read index, request)
        self._ready: deque[ReadBatch] = deque()
        self._fresh_as_of_ms: int | None = None  # The state includes all writes acknowledged before this time.
        self._last_barrier_ms = -1

    # Inputs

    def submit(self, batch: ReadBatch) -> None:
        """Queue reads, skipping the read index if the local state is fresh enough."""
        self.pending_cost += batch.cost
        if batch.max_staleness_ms and self.is_fresh(batch.max_staleness_ms):
            self._ready.append(batch)
        else:
            # The read must not join a request that is in flight. Suppose that the leader has answered that request with
            # slot 10, and acknowledges a write in slot 11 while the answer travels. A read that arrives now must see
            # the write, but would be served as soon as slot 10 is applied [rule 40].
            self._next_request.reads.append(batch)

    def on_message(self, message: ReadIndexMessage) -> None:
        """Handle a ReadIndex protocol message from a peer."""
        match message:
            case ConfirmLeader():
                # Suppose that node 1 still believes that it leads, while this node has helped node 3 to win a higher
                # round and to decide a write. A confirmation would give node 1 its quorum, and it would serve reads
                # that miss the write.
                if self._engine.round <= message.rnd:
                    self._network.send((message.sender,), ConfirmLeaderReply(self._node, message.request_id))
            case ConfirmLeaderReply():
                self._on_confirm_leader_reply(message)
            case ReadIndex():
                self._on_read_index(message)
            case _:
                if (request := self._find_request(message.request_id)) is not None and request.claim is None:
                    self._complete_request(request, message.slot)

    def on_tick(self) -> None:
        """Retry an overdue request, or refresh the read index if none is in flight."""
        now_ms = self._clock()
        if not self._in_flight:
            if not self._is_fresh_after(max(now_ms - REFRESH_INTERVAL_MS, self._last_barrier_ms)):
                self._start_request()
        elif now_ms >= self._in_flight[0].resend_at_ms:
            self._preferred_voters = ()
            engine = self._engine
            latest = self._in_flight[-1]
            if engine.leader == latest.leader and _claim_key(engine.leader_claim) == _claim_key(latest.claim):
                self._send(latest)  # Keep the request ID, so that a slow reply to the first attempt still counts.
                self._in_flight[0].resend_at_ms = latest.resend_at_ms
            else:
                self._restart_requests()

    def start_barrier(self) -> Callable[[], bool]:
        """Refresh the read index soon, and return a test of whether all writes acknowledged so far are applied."""
        self._last_barrier_ms = self._clock()
        return partial(self._is_fresh_after, self._last_barrier_ms)

    def flush(self, budget_s: float) -> None:
        """Start the next request, and execute ready reads for about `budget_s` seconds, but at least one."""
        if self._in_flight and self._engine.leader not in (self._in_flight[0].leader, NO_NODE):
            self._restart_requests()
        if (self._next_request.reads or self._next_request.peer_requests) and self._may_start_request():
            self._start_request()
        awaiting_apply = self._awaiting_apply
        applied = self._state.applied
        ready = self._ready
        # The read index says which writes a read must see, but this node may not have applied them yet. A client that
        # wrote in slot 11 through the leader would otherwise read the state of slot 10 here [rule 40].
        # A node that has just started would answer with its own clock, and might report a valid lease as expired.
        while awaiting_apply and awaiting_apply[0][0] <= applied and self._knows_time():
            request = awaiting_apply.popleft()[1]
            # The read index covers only the writes that were acknowledged before the request was sent. If the age
            # counted from now, a reply that was delayed for ten seconds would make a state that old look fresh.
            self._fresh_as_of_ms = max(request.sent_ms, self._fresh_as_of_ms or 0)
            ready += request.reads
        if ready:
            deadline_s = self._work_clock() + budget_s
            self._execute(ready.popleft(), deadline_s)
            while ready and self._work_clock() < deadline_s:
                self._execute(ready.popleft(), deadline_s)

    def abort_pending(self) -> None:
        """Redirect all pending reads."""
        requests = [*self._in_flight, *(request for _, request in self._awaiting_apply)]
        self._next_request.reads += [*self._ready, *(batch for pending in requests for batch in pending.reads)]
        self._in_flight.clear()
        self._awaiting_apply.clear()
        self._ready.clear()
        self._redirect_queued()

    @property
    def is_idle(self) -> bool:
        """Whether no read, and no request for a read index, is queued or in progress."""
        queued = self._next_request
        return not (self._in_flight or self._awaiting_apply or self._ready or queued.reads or queued.peer_requests)

    @property
    def has_ready_reads(self) -> bool:
        """Whether reads are ready but have not been executed yet."""
        return bool(self._ready)

    def is_fresh(self, max_staleness_ms: int) -> bool:
        """Return whether the state is known to include all writes acknowledged more than `max_staleness_ms` ago.

        A follower that is cut off keeps its last state indefinitely, and would return results of any age without this
        check. The age is measured on this node's monotonic clock alone, so clocks need not agree [rules 41, 42].
        """
        return max_staleness_ms == ANY_STALENESS or (
            self._fresh_as_of_ms is not None and self._clock() - self._fresh_as_of_ms <= max_staleness_ms
        )

    # Internals

    def _is_fresh_after(self, time_ms: int) -> bool:
        return self._fresh_as_of_ms is not None and self._fresh_as_of_ms > time_ms

    def _execute(self, batch: ReadBatch, deadline_s: float) -> None:
        """Execute a batch. If it proves slow or its results large, the rest goes to the back of the queue."""
        read = self._state.read
        wall_time_ms = self._wall_time_ms
        state = self._state
        work_clock = self._work_clock
        max_extra_cost = state.extra_cost + state.limits.batch_cost
        results = []
        for request in batch.reads:
            results.append(read(request.op, request.client, wall_time_ms))
            if work_clock() >= deadline_s or state.extra_cost >= max_extra_cost:
                break
        self.reads_served += len(results)
        if len(results) < len(batch.reads):
            self._ready.append(batch)
        else:
            self.pending_cost -= batch.cost
        batch.send_results(results)

    def _may_start_request(self) -> bool:
        if not self._in_flight:
            return True
        links = self._engine.links
        latest = self._in_flight[-1]
        round_trip_ms = links.round_trip_ms((latest.leader,)) if latest.claim is None else links.quorum_round_trip_ms()
        interval_ms = max(2 * round_trip_ms // REQUESTS_MAX, REQUEST_INTERVAL_MS_MIN)
        return len(self._in_flight) < REQUESTS_MAX and self._clock() - latest.sent_ms >= interval_ms

    def _start_request(self) -> None:
        """Close the current batch and request a read index for it."""
        claim = self._engine.leader_claim
        leader = self._engine.leader
        if claim is None and leader in (NO_NODE, self._node):
            self._redirect_queued()
            return
        request, self._next_request = self._next_request, PendingReadIndex()
        self._last_request_id += 1
        request.request_id = self._last_request_id
        request.sent_ms = self._clock()
        request.claim = claim
        request.leader = leader
        self._in_flight.append(request)
        # A leader cannot trust its own state, because it may have been replaced without noticing, as during a partition
        # or a long pause. It would miss the writes that its successor has acknowledged. It may skip the confirmation
        # only if its claim needs no peer, as in a cluster of one node [rule 39].
        if claim is not None and not claim.required_acks:
            self._complete_request(request, claim.slot)
        else:
            self._send(request)

    def _restart_requests(self) -> None:
        """Replace the in-flight requests after a change of leadership."""
        while self._in_flight:
            self._next_request.merge(self._in_flight.pop())
        self._preferred_voters = ()
        self._start_request()

    def _send(self, request: PendingReadIndex) -> None:
        message: ReadIndex | ConfirmLeader
        receivers = self._preferred_voters
        claim = request.claim
        if claim is None:
            receivers = (request.leader,)
            message = ReadIndex(self._node, self._engine.round, request.request_id)
        else:
            message = ConfirmLeader(self._node, claim.rnd, request.request_id)
            if len(receivers) != claim.required_acks or not set(receivers) <= set(claim.voters):
                receivers = claim.voters
        request.resend_at_ms = self._clock() + RETRANSMIT_TIMEOUT_MS + self._engine.links.round_trip_ms(receivers)
        self._network.send(receivers, message)

    def _find_request(self, request_id: int) -> PendingReadIndex | None:
        return next((request for request in self._in_flight if request.request_id == request_id), None)

    def _on_confirm_leader_reply(self, message: ConfirmLeaderReply) -> None:
        # A confirmation counts only for the request that it answers. A delayed one shows that the sender followed this
        # leader at some earlier time, and it may have helped to elect another one before these reads arrived.
        if (request := self._find_request(message.request_id)) is None or (claim := request.claim) is None:
            return
        # A retransmission makes a voter reply twice. If both replies counted, a leader of five nodes could serve reads
        # with one follower, while the other three acknowledge writes under a new leader.
        if message.sender in claim.voters and message.sender not in request.confirmations:
            request.confirmations.append(message.sender)
            if len(request.confirmations) == claim.required_acks:
                self._preferred_voters = tuple(request.confirmations)
                self._complete_request(request, claim.slot)

    def _on_read_index(self, message: ReadIndex) -> None:
        """Handle a follower's request, which also counts as its leadership confirmation for that request."""
        claim = self._engine.leader_claim
        if claim is None:
            return  # The sender retries once it knows the current leader.
        # The follower sent this request after its reads arrived, so its round is as good as a confirmation. If that
        # round is higher, the follower may have helped a new leader to decide writes that `claim.slot` does not cover.
        # Counting it would let the follower serve its reads without those writes.
        is_confirmation = message.sender in claim.voters and message.rnd <= claim.rnd
        if claim.required_acks <= int(is_confirmation):
            self._network.send((message.sender,), ReadIndexReply(self._node, message.request_id, claim.slot))
        else:
            # As with local reads, a request in flight may have been confirmed before the follower's reads arrived.
            self._next_request.peer_requests[message.sender] = message.request_id

    def _complete_request(self, request: PendingReadIndex, slot: Slot) -> None:
        """Complete a request and all earlier ones. Every write acknowledged before it is at or below `slot`."""
        # Later requests stay in flight. Their reads may have arrived after a write beyond `slot` was acknowledged, and
        # would miss that write if this reply completed them too.
        index = self._in_flight.index(request)
        for earlier in reversed(self._in_flight[:index]):
            request.merge(earlier)
        del self._in_flight[: index + 1]
        self.round_trip_ms = self._clock() - request.sent_ms
        for peer, request_id in request.peer_requests.items():
            self._network.send((peer,), ReadIndexReply(self._node, request_id, slot))
        self._await_apply(slot, request)

    def _await_apply(self, slot: Slot, request: PendingReadIndex) -> None:
        """Queue a completed request, merging it with earlier ones whose read indexes are no lower.

        A read index is also valid for all earlier reads. Theirs may include slots that were lost with a failed leader,
        and that only new writes would fill.
        """
        awaiting_apply = self._awaiting_apply
        while awaiting_apply and awaiting_apply[-1][0] >= slot:
            request.reads[:0] = awaiting_apply.pop()[1].reads
        # Refreshes must not pile up on a node that cannot apply. The oldest stays, so that a lagging node reaches one.
        if len(awaiting_apply) > 1 and not awaiting_apply[-1][1].reads:
            awaiting_apply.pop()
        awaiting_apply.append((slot, request))

    def _redirect_queued(self) -> None:
        request, self._next_request = self._next_request, PendingReadIndex()
        for batch in request.reads:
            self.pending_cost -= batch.cost
            batch.redirect(self._read_status().make_redirect)


def _claim_key(claim: LeaderClaim | None) -> tuple[Round, tuple[NodeId, ...]] | None:
    return None if claim is None else (claim.rnd, claim.voters)
