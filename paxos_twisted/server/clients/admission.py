"""Admission control: validate client requests, estimate their cost and submit them within the driver's budget.

read ready sockets  →  admit_pending()  →  one batch to the driver
                           └─ requests over the budget wait in a per-user `FairQueue`
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Any, Final

from paxos_twisted.common.limits import (
    BATCH_OPS_PER_COST_UNIT,
    BYTES_PER_COST_UNIT,
    CHEAP_REQUEST_COST_MAX,
    CHEAP_RESERVE_COST,
    COMMAND_BYTES_MAX,
    Limits,
)
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import (
    LEADER_ONLY,
    NoLeader,
    ReadRequest,
    ReadRequestBatch,
    Reply,
    RequestBatch,
    RequestRejected,
    encode_read_batch,
    encode_request_batch,
    extract_run,
)
from paxos_twisted.protocol.command import Command, OpBatch, split_run
from paxos_twisted.server.clients.client_stream import RETRY_AFTER_MS, ArrivalInfo, ClientStream
from paxos_twisted.server.clients.fair_queue import FairQueue, QueuedFrame
from paxos_twisted.server.framing import FrameConnection
from paxos_twisted.statemachine.application import get_cost_function
from paxos_twisted.statemachine.users import extract_user_id

if TYPE_CHECKING:
    from paxos_twisted.server.clients.port import ClientPort

OP_BATCH_LABEL: Final = "series"
"""The operation label under which metrics report an `OpBatch` request."""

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


class ClientReadBatch:
    """Reads from any number of clients that arrived in one turn. Implements `ReadBatch`."""

    __slots__ = ("arrival_times", "cost", "max_staleness_ms", "port", "reads", "streams")

    def __init__(self, port: "ClientPort", max_staleness_ms: int) -> None:
        self.port = port
        self.max_staleness_ms = max_staleness_ms
        self.cost = 0
        self.reads: list[ReadRequest[Any]] = []
        self.streams: list[ClientStream] = []
        """The connection on which each read arrived."""
        self.arrival_times: list[float] = []
        """The arrival time of each read."""

    def send_results(self, results: Sequence[Any]) -> None:
        """Send each result to the client that requested it."""
        self.port.send_read_results(self, results)

    def redirect(self, make_redirect: Callable[[int, int], Reply]) -> None:
        """Reject every read with a reply built from its client ID and sequence number."""
        for read, stream in zip(self.reads, self.streams, strict=True):
            self.port.reject_read(stream, self.port.application.op_name(read.op), make_redirect(read.client, read.seq))


class AdmissionController:
    """The stage of a client port that validates, queues and submits requests."""

    def __init__(self, port: "ClientPort", limits: Limits) -> None:
        self._port = port
        self._limits = limits
        self._op_cost = get_cost_function(port.application)
        self._turn = port.connections.turn
        self._incoming: deque[tuple[ClientStream, bytes, float]] = deque()  # (stream, payload, arrival time)
        self._read_batches: dict[int, ClientReadBatch] = {}  # This turn's reads, by maximum staleness.
        self._queue = FairQueue()
        self._last_read_turn = -1  # The clock is read once per turn, for the first frame.
        self._first_read_at = 0.0
        self._budget_turn = -1  # The turn to which `_turn_budget` applies.
        self._turn_budget = 0
        self._pause: tuple[Callable[[], bool], float] | None = None  # (resume condition, deadline)

    def pause(self, can_resume: Callable[[], bool], timeout_s: float = PAUSE_TIMEOUT_S) -> None:
        """Queue all requests until `can_resume` returns true or the timeout expires.

        A short pause is cheaper than rejection, which makes clients cycle through the nodes and then back off.
        Admission resumes in the first turn after the pause.
        """
        if not self.is_paused:
            self._pause = can_resume, self._port.connections.clock.seconds() + timeout_s

    @property
    def is_paused(self) -> bool:
        """Whether a pause is in effect."""
        pause = self._pause
        if pause is not None and (pause[0]() or self._port.connections.clock.seconds() >= pause[1]):
            self._pause = None
        return self._pause is not None

    @property
    def queued_frames(self) -> Mapping[ClientStream, Sequence[QueuedFrame]]:
        """The frames in the fair queue, by connection."""
        return self._queue.frames

    def memory_usage(self) -> Iterator[tuple[FrameConnection, int]]:
        """Yield (connection, bytes) for the frames that have not been admitted yet."""
        for stream, payload, _ in self._incoming:
            yield stream.connection, len(payload)
        for stream, frames in self.queued_frames.items():
            yield stream.connection, sum(len(frame.payload) for frame in frames)

    def remove_stream(self, stream: ClientStream) -> None:
        """Drop the queued frames of a closed connection."""
        self._queue.remove_stream(stream)

    def on_frames(self, stream: ClientStream, frames: Iterator[bytes], received_at: float | None = None) -> None:
        """Buffer a client's frames until the end of the turn.

        Args:
            stream: The client's connection.
            frames: The frame payloads.
            received_at: The arrival time, if the frames were read in an earlier turn.
        """
        if received_at is None:
            if self._last_read_turn != self._turn.turn_count:
                self._last_read_turn = self._turn.turn_count
                self._first_read_at = self._port.connections.clock.seconds()
                self._turn.schedule_flush()
            received_at = self._first_read_at
        count = 0
        for payload in frames:
            self._incoming.append((stream, payload, received_at))
            count += 1
            if count == FRAMES_PER_TURN_MAX:
                stream.unparsed_frames = frames, received_at
                self._enqueue_incoming()  # The stream stops reading, and resumes parsing when its queue drains.
                break
        if count:
            stream.mark_active()

    def admit_pending(self) -> None:
        """Submit pending requests as far as the driver's budget allows.

        This runs before and after each flush. A separate per-turn budget bounds the total work, because splitting
        frames and rejecting requests use CPU without consuming the driver's budget.
        """
        queue, request_sink = self._queue, self._port.request_sink
        if self._budget_turn != self._turn.turn_count:
            self._budget_turn, self._turn_budget = self._turn.turn_count, self._limits.inflight_cost
        while self._incoming or queue.frames:
            budget = (
                -CHEAP_RESERVE_COST if self._pause is not None and self.is_paused else request_sink.admission_budget
            )
            if queue.frames or budget <= 0 or self._turn_budget <= 0:
                self._enqueue_incoming()
            if self._turn_budget <= 0:
                self._turn.schedule_flush()
                return
            if budget <= -CHEAP_RESERVE_COST:
                return
            cheap_only = budget <= 0
            if cheap_only and request_sink.is_throttled:
                queue.prioritize_cheap(CHEAP_REQUEST_COST_MAX)
            if cheap_only and queue.next_cost > CHEAP_REQUEST_COST_MAX:
                return
            self._admit_batch(min(budget + CHEAP_RESERVE_COST * cheap_only, BATCH_COST_MAX), cheap_only=cheap_only)

    def _enqueue_incoming(self) -> None:
        """Move new frames to the fair queue, with an estimated cost."""
        while self._incoming:
            stream, payload, received_at = self._incoming.popleft()
            estimated_cost = min(SPLIT_COST // 4 + len(payload) // 32, self._limits.apply_cost_per_turn)
            self._queue.add(stream, QueuedFrame(payload, received_at, estimated_cost))

    def _admit_batch(self, budget: int, *, cheap_only: bool) -> None:
        """Validate requests up to a total cost of about `budget`, and pass them to the driver as one batch."""
        incoming, sessions, decode = self._incoming, self._port.sessions, self._port.decode
        operation_name, read_types = self._port.application.op_name, self._port.application.read_types
        queue, queued_frames, op_cost, mask = self._queue, self._queue.frames, self._op_cost, self._port.hash_mask
        arrivals_by_op: dict[str, ArrivalInfo] = {}
        bodies: list[bytes] = []
        commands: list[Command[Any]] = []
        total_cost = decode_cost = 0
        op_batch: OpBatch[Any] | None = None
        while total_cost < budget and decode_cost < self._turn_budget:
            if queued_frames:
                if cheap_only and queue.next_cost > CHEAP_REQUEST_COST_MAX:
                    break
                entry = queue.pop()
                if entry is None:
                    continue
                stream, (body, received_at, estimated_cost) = entry
            elif incoming:
                stream, body, received_at = incoming.popleft()
                estimated_cost = self._limits.apply_cost_per_turn
            else:
                break
            if stream.is_closed:
                queue.remove_stream(stream)
                continue
            decode_cost += len(body) // DECODE_BYTES_PER_COST
            try:
                message = decode(body)
                if type(message) is RequestBatch:
                    body = extract_run(body)
            except Exception as error:  # Any decoding error on untrusted input is a protocol error.
                stream.fail(f"invalid request for application {self._port.application.name!r}: {error}")
                continue
            frame_commands: Sequence[Command[Any]]
            if type(message) is Command:
                frame_commands = (message,)
            elif type(message) is RequestBatch:
                stream.accepts_batches = True
                frame_commands = message.commands
            elif type(message) is ReadRequestBatch:
                total_cost += self._admit_reads(stream, body, message, received_at, estimated_cost)
                continue
            elif type(message) is OpBatch:
                op_batch = message
                break
            else:
                decode_cost += 1
                stream.update_subscription(message)
                continue
            try:
                size = len(body)
                cost = size // BYTES_PER_COST_UNIT
                if op_cost is None:
                    cost += len(frame_commands)
                else:
                    for command in frame_commands:
                        cost += op_cost(command.op)
                if cost > estimated_cost:
                    if all(stream.attach_session(client) for client in {command.client for command in frame_commands}):
                        is_single = type(message) is Command
                        encoded_requests = split_run(body, len(frame_commands))
                        queue.requeue(
                            stream,
                            [QueuedFrame(body, received_at, cost)]
                            if is_single
                            else self._split_frame(encoded_requests, frame_commands, received_at, encode_request_batch),
                        )
                        self._enqueue_incoming()
                    continue
                total_cost += cost
                if self._port.is_draining or size > COMMAND_BYTES_MAX:
                    body, frame_commands = self._filter_commands(stream, body, frame_commands)
                last_client = -1
                for command in frame_commands:
                    client = command.client
                    if client != last_client:
                        session = sessions.get(client ^ mask)
                        if session is None or session.stream is not stream:
                            session = stream.attach_session(client)
                            if session is None:
                                break
                        last_client, pending = client, session.pending
                    operation = operation_name(command.op)
                    is_read = type(command.op) in read_types
                    arrival = arrivals_by_op.get(operation)
                    if arrival is None or arrival.received_at != received_at or arrival.is_read != is_read:
                        assert operation in self._port.metrics.client_request_duration
                        arrival = arrivals_by_op[operation] = ArrivalInfo(operation, received_at, is_read=is_read)
                    pending[command.seq] = arrival
                else:
                    bodies.append(body)
                    commands += frame_commands
            except Exception as error:
                self._port.on_application_error(error, frame_commands)
                stream.fail(f"application {self._port.application.name!r} failed to process the request")
        queue.commit_pop()
        self._turn_budget -= decode_cost + total_cost
        if self._read_batches:
            self._submit_reads()
        if commands:
            if self._port.observer is not None:
                self._port.observer.on_calls_submitted(commands)
            self._port.request_sink.on_requests(b"".join(bodies), commands, total_cost)
        if op_batch is not None:  # An OpBatch can be very slow, so earlier commands are submitted first.
            self._admit_op_batch(stream, body, op_batch, received_at)

    def _admit_reads(
        self, stream: ClientStream, body: bytes, message: ReadRequestBatch[Any], received_at: float, estimated_cost: int
    ) -> int:
        """Add reads to this turn's batch, and return their cost, or 0 if they were invalid or requeued."""
        reads, cost = message.reads, len(body) // BYTES_PER_COST_UNIT
        try:
            for read in reads:
                cost += 1 if self._op_cost is None else self._op_cost(read.op)
                if stream.user_id and extract_user_id(read.client) != stream.user_id:
                    stream.fail(f"session {read.client} belongs to another user")
                    return 0
                if not self._port.application.is_read(read.op):
                    stream.fail("read request contains an operation that may write")
                    return 0
            if cost > estimated_cost:
                frames = [QueuedFrame(body, received_at, cost)]
                if len(reads) > 1:
                    encoded_requests = [self._port.encode(read) for read in reads]
                    frames = self._split_frame(
                        encoded_requests, reads, received_at, partial(encode_read_batch, message.max_staleness_ms)
                    )
                self._queue.requeue(stream, frames)
                self._enqueue_incoming()
                return 0
        except Exception as error:
            self._port.on_application_error(error, reads)
            stream.fail(f"application {self._port.application.name!r} failed to process the request")
            return 0
        port = self._port
        if message.max_staleness_ms == LEADER_ONLY and port.request_sink.leader != port.local_node.node:
            for read in reads:
                port.reject_read(stream, port.application.op_name(read.op), port.make_redirect(read.client, read.seq))
            return cost
        max_staleness_ms = 0 if message.max_staleness_ms == LEADER_ONLY else message.max_staleness_ms
        batch = self._read_batches.get(max_staleness_ms)
        if batch is None:
            batch = self._read_batches[max_staleness_ms] = ClientReadBatch(port, max_staleness_ms)
        batch.reads += reads
        if len(reads) == 1:
            batch.streams.append(stream)
            batch.arrival_times.append(received_at)
        else:
            stream.accepts_batches = True
            batch.streams += (stream,) * len(reads)
            batch.arrival_times += (received_at,) * len(reads)
        batch.cost += cost
        if batch.cost >= SPLIT_COST:
            self._submit_reads()
        return cost

    def _submit_reads(self) -> None:
        batches, self._read_batches = self._read_batches, {}
        for batch in batches.values():
            if self._port.is_draining:
                batch.redirect(self._make_draining_reply)
            else:
                if self._port.observer is not None:
                    self._port.observer.on_calls_submitted(batch.reads)
                self._port.request_sink.on_reads(batch)

    def _split_frame(
        self,
        encoded_requests: Sequence[bytes],
        commands: Sequence[Command[Any] | ReadRequest[Any]],
        received_at: float,
        build_frame: Callable[[Sequence[bytes]], bytes],
    ) -> list[QueuedFrame]:
        """Split a batch of requests into frames that each cost about `SPLIT_COST`."""
        op_cost = self._op_cost
        costs = [1] * len(encoded_requests) if op_cost is None else [op_cost(command.op) for command in commands]
        split_points: list[int] = []
        cost = 0
        for index, (encoded, request_cost) in enumerate(zip(encoded_requests, costs, strict=True)):
            cost += request_cost + len(encoded) // BYTES_PER_COST_UNIT
            if cost > SPLIT_COST and index:
                split_points.append(index)
                cost = request_cost
        frames: list[QueuedFrame] = []
        for start, stop in pairwise((0, *split_points, len(encoded_requests))):
            body = build_frame(
                encoded_requests[start:stop]
            )  # Charge for the whole frame, so that it is not split again.
            frames.append(QueuedFrame(body, received_at, sum(costs[start:stop]) + len(body) // BYTES_PER_COST_UNIT))
        return frames

    def _admit_op_batch(self, stream: ClientStream, body: bytes, op_batch: OpBatch[Any], received_at: float) -> None:
        session = self._port.sessions.get(op_batch.client ^ self._port.hash_mask)
        if session is None or session.stream is not stream:
            session = stream.attach_session(op_batch.client)
        if session is None:
            return
        if self._port.is_draining or len(body) > COMMAND_BYTES_MAX:
            self._reject(op_batch.client, op_batch.seq, len(body))
            return
        session.pending[op_batch.seq] = ArrivalInfo(OP_BATCH_LABEL, received_at)
        self._turn_budget -= len(op_batch.ops) // BATCH_OPS_PER_COST_UNIT
        if self._port.observer is not None:
            self._port.observer.on_calls_submitted((op_batch,))
        self._port.request_sink.on_op_batch(body, op_batch)

    def _filter_commands(
        self, stream: ClientStream, body: bytes, commands: Sequence[Command[Any]]
    ) -> tuple[bytes, Sequence[Command[Any]]]:
        """Reject oversized commands, or all commands while draining.

        Returns:
            The encoded and decoded remaining commands. Both are empty if the stream was closed.
        """
        encoded_requests: list[bytes] = []
        accepted: list[Command[Any]] = []
        for encoded, command in zip(split_run(body, len(commands)), commands, strict=True):
            if len(encoded) <= COMMAND_BYTES_MAX and not self._port.is_draining:
                encoded_requests.append(encoded)
                accepted.append(command)
                continue
            if stream.attach_session(command.client) is None:
                return b"", ()
            self._reject(command.client, command.seq, len(encoded))
        return b"".join(encoded_requests), accepted

    def _reject(self, client: ClientId, seq: int, size: int) -> None:
        reply: Reply
        if size > COMMAND_BYTES_MAX:
            reply = RequestRejected(
                client, seq, "invalid", f"request is too large: {size} bytes (limit {COMMAND_BYTES_MAX})"
            )
        else:
            reply = self._make_draining_reply(client, seq)
        self._port.reply(client, reply)

    def _make_draining_reply(self, client: int, seq: int) -> Reply:
        return NoLeader(ClientId(client), seq, RETRY_AFTER_MS, self._port.draining_reason)
