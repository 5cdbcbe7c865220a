"""Admission control: submit client requests fairly and within the driver's budget.

read ready sockets  →  admit_pending()  →  one batch to the driver
                           └─ requests over the budget wait in a per-user `FairQueue`
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf
from typing import Any, Final, cast

from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.limits import (
    CHEAP_REQUEST_COST_MAX,
    CHEAP_RESERVE_COST,
    LIMITS,
    Limits,
)
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import (
    LEADER_ONLY,
)
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.server.clients.availability import Availability
from paxos_twisted.server.clients.fair_queue import FairQueue, QueuedFrame, UsageTracker
from paxos_twisted.server.clients.interfaces import (
    CommandRun,
    DecodedRequest,
    FrameSource,
    Payload,
    PeerSource,
    QueueSource,
    ReadRun,
    Request,
    RequestSink,
    RequestSource,
)
from paxos_twisted.server.clients.pending import ClientReadBatch, PendingRequests
from paxos_twisted.server.net.turn import TurnScheduler

BATCH_COST_MAX: Final = 1024
"""Approximate maximum cost to submit before checking the driver's budget again."""

FRAMES_PER_TURN_MAX: Final = 32
"""Maximum number of frames to parse from a connection before it has to wait in the fair queue.

One read can contain 6000 frames and one turn can read thousands of connections, so parsing them all could take seconds.
The bundled clients batch their requests into a single frame.
"""

DECODE_BYTES_PER_COST: Final = 64
"""Number of request bytes that take as long to decode and split as one typical command takes to process."""

SPLIT_COST: Final = 64
"""Target cost of the frames into which an expensive frame is split. Each has at least one request."""

PAUSE_TIMEOUT_S: Final = 0.25
"""Maximum time to pause requests for a membership change. It is below a client failover timeout of 0.5 s."""


LEADER_WAIT_TIMEOUT_S: Final = 0.1
"""Maximum time to queue requests after losing the connection to the leader.

Rejecting them immediately would cause a retry storm that competes with the election for CPU.
"""


class _Batch:
    """The commands that are passed to the driver together, and the work that it took to collect them."""

    __slots__ = ("bodies", "commands", "decode_cost", "forwarded_cost", "local_cost")

    def __init__(self) -> None:
        self.bodies: list[bytes] = []
        self.commands: list[Command[Any]] = []
        self.local_cost = 0
        """The cost of the commands, and of the requests that were read or rejected on this node."""
        self.forwarded_cost = 0
        """The cost of the commands on their way from a follower to the leader, at either end."""
        self.decode_cost = 0
        """The cost of decoding frames. It uses this turn's time, but none of the driver's budget."""


def _measure(payload: Payload) -> int:
    """Return the bytes that a waiting request occupies, unless its source accounts for them."""
    return 0 if isinstance(payload, DecodedRequest) else len(payload)


class AdmissionController:
    """The scheduler of all client requests on a node. It knows no codec or socket.

    Args:
        request_sink: The receiver of admitted requests, which also sets the budget.
        pending: The table in which admitted requests await their replies.
        availability: Whether the node is serving.
        turn: The scheduler that calls `admit_pending` around each flush.
        clock: The clock for arrival times and pauses.
        limits: The per-turn cost limits.
    """

    def __init__(
        self,
        request_sink: RequestSink,
        pending: PendingRequests,
        availability: Availability,
        turn: TurnScheduler,
        clock: IReactorTime,
        limits: Limits = LIMITS,
    ) -> None:
        self.availability = availability
        self._request_sink = request_sink
        self._pending = pending
        self._turn = turn
        self._clock = clock
        self._limits = limits
        self._lost_leader = NO_NODE  # Cleared when the link to that node is restored.
        self._incoming: deque[tuple[QueueSource, Payload, float]] = deque()  # (source, payload, arrival time)
        self._read_batches: dict[int, ClientReadBatch] = {}  # This turn's reads, by maximum staleness.
        self._has_full_read_batch = False
        self._queue = FairQueue()
        self._usage = UsageTracker()
        self._last_read_turn = -1  # The clock is read once per turn, for the first frame.
        self.arrival_time = 0.0
        """The arrival time of the frames read in this turn."""
        self._budget_turn = -1  # The turn to which `_turn_budget` applies.
        self._turn_budget = 0
        self._pause: tuple[Callable[[], bool], float] | None = None  # (resume condition, deadline)

    def pause(self, can_resume: Callable[[], bool], timeout_s: float = PAUSE_TIMEOUT_S) -> None:
        """Queue all requests until `can_resume` returns true or the timeout expires.

        A short pause is cheaper than rejection, which makes clients cycle through the nodes and then back off.
        Admission resumes in the first turn after the pause.
        """
        if not self.is_paused:
            self._pause = can_resume, self._clock.seconds() + timeout_s

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Pause requests when the link to the leader is lost, until it is restored or another leader is elected."""
        if state is LinkState.UP:
            if node == self._lost_leader:
                self._lost_leader = NO_NODE
        elif node == self._request_sink.leader and node != self._lost_leader:
            # Each failed attempt to reconnect reports the link again. Only the first one may pause the clients.
            self._lost_leader = node
            self.pause(lambda: self._request_sink.leader not in (NO_NODE, self._lost_leader), LEADER_WAIT_TIMEOUT_S)

    @property
    def is_paused(self) -> bool:
        """Whether a pause is in effect."""
        pause = self._pause
        if pause is not None and (pause[0]() or self._clock.seconds() >= pause[1]):
            self._pause = None
        return self._pause is not None

    @property
    def is_limiting_users(self) -> bool:
        """Whether heavy users' requests may be waiting for the sake of light users."""
        return bool(self._usage.heavy_users and self._queue.frames)

    @property
    def queued_frames(self) -> Mapping[QueueSource, Sequence[QueuedFrame]]:
        """The frames in the fair queue, by source."""
        return self._queue.frames

    def memory_usage(self) -> Iterator[tuple[QueueSource, int]]:
        """Yield (source, bytes) for the frames that have not been admitted yet."""
        for source, payload, _ in self._incoming:
            yield source, _measure(payload)
        for source, frames in self.queued_frames.items():
            yield source, sum(_measure(frame.payload) for frame in frames)

    def remove_source(self, source: RequestSource) -> None:
        """Drop the queued frames and the sessions of a closed source."""
        self._pending.remove_channel(source)
        self._queue.remove_source(source)

    def on_frames(self, source: FrameSource, frames: Iterator[bytes], received_at: float | None = None) -> int:
        """Buffer a client's frames until the end of the turn.

        Args:
            source: The origin of the frames.
            frames: The frame payloads.
            received_at: The arrival time, if the frames were read in an earlier turn.

        Returns:
            The number of frames taken. At `FRAMES_PER_TURN_MAX` the source is queued, and must offer the remaining
            frames when its queue has drained.
        """
        if received_at is None:
            received_at = self._note_arrival()
        count = 0
        for payload in frames:
            self._incoming.append((source, payload, received_at))
            count += 1
            if count == FRAMES_PER_TURN_MAX:
                self._enqueue_incoming()
                break
        return count

    def on_decoded(self, source: RequestSource, request: DecodedRequest) -> None:
        """Buffer a request that needs no decoding until the end of the turn."""
        self._incoming.append((source, request, self._note_arrival()))

    def _note_arrival(self) -> float:
        """Return the arrival time of this turn's requests, and make sure that the turn ends with their admission."""
        if self._last_read_turn != self._turn.turn_count:
            self._last_read_turn = self._turn.turn_count
            self.arrival_time = self._clock.seconds()
            self._turn.schedule_flush()
        return self.arrival_time

    def enqueue_forwarded(self, run: ForwardedRun) -> None:
        """Buffer a follower's run, which competes for the budget like a frame from its user."""
        self._incoming.append((PeerSource(run.sender, run.user_id), run, self._turn.now))

    def admit_pending(self) -> None:
        """Submit pending requests as far as the driver's budget allows.

        This runs before and after each flush. A separate per-turn budget bounds the total work, because splitting
        frames and rejecting requests use CPU without consuming the driver's budget.
        """
        queue = self._queue
        request_sink = self._request_sink
        usage = self._usage
        if self._budget_turn != self._turn.turn_count:
            self._budget_turn = self._turn.turn_count
            self._turn_budget = self._limits.inflight_cost
        while self._incoming or queue.frames:
            # A pause also exhausts the reserve, so that it holds back cheap requests too.
            budget = (
                -CHEAP_RESERVE_COST if self._pause is not None and self.is_paused else request_sink.admission_budget
            )
            usage.update(self._turn.now, request_sink.quorum_latency_s)
            heavy_budget = usage.inflight_cost_max - request_sink.inflight_cost if usage.heavy_users else inf
            # New requests may skip the fair queue only if it is empty and all of them might be admitted at once.
            if queue.frames or budget <= 0 or heavy_budget <= 0 or self._turn_budget <= 0:
                self._enqueue_incoming()
            if self._turn_budget <= 0:
                self._turn.schedule_flush()
                return
            if budget <= -CHEAP_RESERVE_COST or (heavy_budget <= 0 and queue.next_user_id in usage.heavy_users):
                return
            # A reserve beyond the budget keeps cheap requests, such as lease renewals, from waiting behind scans.
            cheap_only = budget <= 0
            if cheap_only and request_sink.is_throttled:
                queue.prioritize_cheap(CHEAP_REQUEST_COST_MAX)
            if cheap_only and queue.next_cost > CHEAP_REQUEST_COST_MAX:
                return
            if cheap_only:
                budget += CHEAP_RESERVE_COST
            # A light user is next even if the heavy ones have no budget. With a cost of 0, this loop would never end.
            batch_cost = min(budget, BATCH_COST_MAX, max(heavy_budget, 1))
            self._admit_batch(batch_cost, cheap_only=cheap_only)

    def _enqueue_incoming(self) -> None:
        """Move new frames to the fair queue, with an estimated cost."""
        while self._incoming:
            source, payload, received_at = self._incoming.popleft()
            estimated_cost = min(SPLIT_COST // 4 + _measure(payload) // 32, self._limits.batch_cost)
            if type(payload) is ForwardedRun:
                estimated_cost = payload.cost
            self._queue.add(source, QueuedFrame(payload, received_at, estimated_cost))

    def _admit_batch(self, budget: float, *, cheap_only: bool) -> None:
        """Take requests up to a total cost of about `budget`, and pass them to the driver as one batch."""
        batch = _Batch()
        while batch.local_cost + batch.forwarded_cost < budget and batch.decode_cost < self._turn_budget:
            entry = self._take_next(cheap_only)
            if entry is None:
                break
            source, (payload, received_at, estimated_cost) = entry
            if type(source) is PeerSource:
                self._admit_from_peer(batch, source, payload)
            elif source.is_closed:
                self._queue.remove_source(source)
            else:
                self._admit_from_client(batch, source, payload, received_at, estimated_cost)
        self._submit(batch)

    def _take_next(self, cheap_only: bool) -> tuple[QueueSource, tuple[Payload, float, int]] | None:
        """Remove the request whose turn it is, and return it with its source, arrival time and estimated cost."""
        queue = self._queue
        while queue.frames:
            if cheap_only and queue.next_cost > CHEAP_REQUEST_COST_MAX:
                return None
            if (entry := queue.pop()) is not None:
                return entry
        if not self._incoming:
            return None
        # Nobody is waiting, so the request is split only if it would exceed a whole batch.
        source, payload, received_at = self._incoming.popleft()
        return source, (payload, received_at, self._limits.batch_cost)

    def _admit_from_peer(self, batch: _Batch, source: PeerSource, run: Payload) -> None:
        assert isinstance(run, ForwardedRun)
        batch.forwarded_cost += run.cost
        self._usage.costs[source.user_id] += run.cost
        self._request_sink.on_forwarded(run, is_draining=self.availability.is_draining)

    def _admit_from_client(
        self, batch: _Batch, source: RequestSource, payload: Any, received_at: float, estimated_cost: int
    ) -> None:
        """Decode a request, and route it unless it costs more than its place in the queue has paid for."""
        request = None
        try:
            if isinstance(payload, DecodedRequest):
                request = payload.make_run()
            else:
                batch.decode_cost += len(payload) // DECODE_BYTES_PER_COST
                request = source.decode(payload)  # type: ignore[attr-defined]  # Only a `FrameSource` offers frames.
            if request is None:
                batch.decode_cost += 1  # Otherwise, a flood of tiny frames that need no reply would be free.
            elif request.cost > estimated_cost:
                self._requeue(source, payload, request, received_at)
            else:
                self._route(batch, source, request, received_at)
        except Exception as error:  # The application's `cost` or `is_read` has failed, which must not stop the node.
            self._pending.on_application_error(source, error, request or payload)
        if self._has_full_read_batch:
            self._submit_reads()

    def _route(self, batch: _Batch, source: RequestSource, request: Request, received_at: float) -> None:
        """Send a request to the leader, to the reads or into the batch, or reject it if the node is draining."""
        self._usage.costs[source.user_id] += request.cost
        if source.uses_forwarding and isinstance(request, CommandRun) and self._is_serving_follower:
            batch.forwarded_cost += request.cost
            self._forward(source, request, received_at)
            return
        batch.local_cost += request.cost
        if isinstance(request, ReadRun):
            self._admit_reads(source, request, received_at)
        elif self.availability.is_draining:
            self._reject_draining(source, request.commands)
        elif self._pending.add_commands(source, request.commands, received_at):
            batch.bodies.append(request.body)
            batch.commands += request.commands

    def _submit(self, batch: _Batch) -> None:
        """Charge a batch to this turn, and pass its reads and commands to the driver."""
        self._queue.commit_pop()
        self._turn_budget -= batch.decode_cost + batch.local_cost + batch.forwarded_cost
        if self._read_batches:
            self._submit_reads()
        if batch.commands:
            if self._pending.observer is not None:
                self._pending.observer.on_calls_submitted(batch.commands)
            self._request_sink.on_requests(b"".join(batch.bodies), batch.commands, batch.local_cost)

    @property
    def _is_serving_follower(self) -> bool:
        availability = self.availability
        return self._request_sink.leader not in (NO_NODE, availability.node) and not availability.is_draining

    def _forward(self, source: RequestSource, run: CommandRun, received_at: float) -> None:
        if self._pending.add_commands(source, run.commands, received_at):
            if self._pending.observer is not None:
                self._pending.observer.on_calls_submitted(run.commands)
            self._request_sink.forward(run.body, run.commands, run.cost)

    def _requeue(self, source: RequestSource, payload: Any, request: Request, received_at: float) -> None:
        """Return a request whose cost was underestimated to the queue, in parts with exact costs."""
        # The checks come before the split, so that a frame with one invalid call is refused as a whole.
        if isinstance(request, ReadRun):
            is_valid = self._pending.check_reads(source, request.reads)
        else:
            clients = {command.client for command in request.commands}
            is_valid = all(self._pending.attach_session(source, client) for client in clients)
        if is_valid:
            is_frame = not isinstance(payload, DecodedRequest)
            parts = cast(FrameSource, source).split(payload, request) if is_frame else [(payload, request.cost)]
            self._queue.requeue(source, [QueuedFrame(part, received_at, cost) for part, cost in parts])
            # The source's later frames must line up behind these parts.
            self._enqueue_incoming()

    def _admit_reads(self, source: RequestSource, run: ReadRun, received_at: float) -> None:
        """Add reads to the batch for their staleness bound."""
        if not self._pending.check_reads(source, run.reads):
            return
        max_staleness_ms = run.max_staleness_ms
        if source.uses_forwarding and max_staleness_ms == LEADER_ONLY:
            max_staleness_ms = 0
        elif max_staleness_ms == LEADER_ONLY:
            leader = self._request_sink.leader
            max_staleness_ms = 0
            if leader != self.availability.node:
                for read in run.reads:
                    redirect = self.availability.make_redirect(leader, read.client, read.seq)
                    self._pending.reject_read(source, read, redirect)
                return
        batch = self._read_batches.get(max_staleness_ms)
        if batch is None:
            batch = self._read_batches[max_staleness_ms] = ClientReadBatch(self._pending, max_staleness_ms)
        batch.add(source, run, received_at)
        self._has_full_read_batch = batch.cost >= SPLIT_COST

    def _submit_reads(self) -> None:
        batches, self._read_batches = self._read_batches, {}
        self._has_full_read_batch = False
        for batch in batches.values():
            if self.availability.is_draining:
                batch.redirect(self.availability.make_draining_reply)
            else:
                if self._pending.observer is not None:
                    self._pending.observer.on_calls_submitted(batch.reads)
                self._request_sink.on_reads(batch)

    def _reject_draining(self, source: RequestSource, calls: Sequence[Command[Any]]) -> None:
        for call in calls:
            self._pending.reject(source, self.availability.make_draining_reply(call.client, call.seq))
