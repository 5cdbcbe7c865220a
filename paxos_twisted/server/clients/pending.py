"""Tracking of admitted requests until their replies are routed back to the client."""

import secrets
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from paxos_twisted.common.limits import (
    SESSIONS_PER_CONNECTION_MAX,
)
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import (
    OpReply,
    OutcomeUnknown,
    ReadRequest,
    Redirect,
    Reply,
    make_rejection_reply,
    make_reply,
)
from paxos_twisted.protocol.command import Command, MemberInfo, Rejection
from paxos_twisted.server.clients.interfaces import (
    ReadRun,
    ReplyChannel,
    RequestObserver,
)
from paxos_twisted.server.clients.metrics import ClientMetrics, classify_error, report_application_error
from paxos_twisted.server.clients.reply_delay import ReplyDelay
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import extract_user_id


class ArrivalInfo:
    """The operation name and arrival time of a request, shared within a turn to batch metric updates."""

    __slots__ = ("completed_count", "is_read", "operation", "received_at")

    def __init__(self, operation: str, received_at: float, *, is_read: bool = False) -> None:
        self.operation = operation
        self.received_at = received_at
        self.is_read = is_read
        """Whether the requests are read-only, so that their results are not cached and a retry executes again."""
        self.completed_count = 0
        """Number of successful replies that have not been added to the metrics yet."""


class ConnectedSession:
    """A client session that is connected to this node."""

    __slots__ = ("channel", "pending")

    def __init__(self, channel: ReplyChannel) -> None:
        self.channel = channel
        """The channel that carried the session's latest request."""
        self.pending: dict[int, ArrivalInfo] = {}
        """The requests that await a reply, by sequence number."""


class PendingRequests:
    """The map from (client, sequence number) to a reply channel. Implements the driver's `ReplySink` interface.

    It knows no wire format, so all client APIs of a node share one instance.

    Args:
        application: The application, which names operations and classifies results.
        metrics: The metrics to update.
        turn: The source of the time at which requests complete.
        reply_delay: An optional artificial delay for replies.
    """

    def __init__(
        self,
        application: StateMachine,
        metrics: ClientMetrics,
        turn: TurnScheduler,
        reply_delay: ReplyDelay | None = None,
    ) -> None:
        self.metrics = metrics
        self.reply_delay = reply_delay
        self.sessions: dict[int, ConnectedSession] = {}
        """The connected sessions, keyed by `client_id ^ hash_mask`."""
        self.hash_mask = secrets.randbits(62)
        """Random mask that prevents hash flooding, since clients choose their own IDs."""
        self.progress_count = 0
        """A counter that increases as results are sent."""
        self.observer: RequestObserver | None = None
        self._application = application
        self._turn = turn
        self._client_ids: defaultdict[ReplyChannel, set[int]] = defaultdict(set)
        self._latest_arrivals: dict[str, ArrivalInfo] = {}  # By operation.

    def observe(self, observer: RequestObserver) -> None:
        """Report client activity to `observer` from now on, instead of any earlier observer."""
        self.observer = observer

    # Sessions

    def attach_session(self, channel: ReplyChannel, client: int) -> ConnectedSession | None:
        """Route a session's replies to `channel`.

        Returns:
            The session, or None if it belongs to another user or exceeds the session limit. In both cases the channel
            is failed.
        """
        if extract_user_id(client) != channel.user_id:
            channel.fail(f"session {client} belongs to another user")
            return None
        client_ids = self._client_ids[channel]
        if client not in client_ids and len(client_ids) >= SESSIONS_PER_CONNECTION_MAX:
            channel.fail(f"too many sessions on one connection (limit {SESSIONS_PER_CONNECTION_MAX})")
            return None
        client_ids.add(client)
        session = self.sessions.get(client ^ self.hash_mask)
        if session is None:
            session = self.sessions[client ^ self.hash_mask] = ConnectedSession(channel)
        session.channel = channel
        return session

    def remove_channel(self, channel: ReplyChannel) -> None:
        """Forget a closed channel's sessions, except those that have moved to another channel."""
        for client in self._client_ids.pop(channel, ()):
            session = self.sessions.get(client ^ self.hash_mask)
            if session is not None and session.channel is channel:
                del self.sessions[client ^ self.hash_mask]

    def is_connected(self, client: int) -> bool:
        """Return whether a session is connected to this node."""
        return client ^ self.hash_mask in self.sessions

    def is_waiting(self, client: int) -> bool:
        """Return whether a session is connected to this node and awaits a reply from it."""
        session = self.sessions.get(client ^ self.hash_mask)
        return session is not None and bool(session.pending)

    def count_sessions(self, channel: ReplyChannel) -> int:
        """Return the number of sessions that have used `channel`."""
        return len(self._client_ids.get(channel, ()))

    def find_waiting(self, now: float, wait_s: float) -> Iterator[ReplyChannel]:
        """Yield the channel of each session that has awaited a reply for at least `wait_s`."""
        for session in self.sessions.values():
            oldest = next(iter(session.pending.values()), None)
            if oldest is not None and now - oldest.received_at >= wait_s:
                yield session.channel

    # Requests

    def add_commands(self, channel: ReplyChannel, commands: Sequence[Command[Any]], received_at: float) -> bool:
        """Track commands, and return whether all of their sessions could be attached to `channel`."""
        application = self._application
        arrivals = self._latest_arrivals
        last_client = -1
        for command in commands:
            client = command.client
            if client != last_client:  # A run has long stretches from one client, for which one lookup is enough.
                session = self.sessions.get(client ^ self.hash_mask)
                if session is None or session.channel is not channel:
                    session = self.attach_session(channel, client)
                    if session is None:
                        return False
                last_client = client
                pending = session.pending
            operation = application.op_name(command.op)
            is_read = type(command.op) in application.read_types
            arrival = arrivals.get(operation)
            if arrival is None or arrival.received_at != received_at or arrival.is_read != is_read:
                assert operation in self.metrics.client_request_duration
                arrival = arrivals[operation] = ArrivalInfo(operation, received_at, is_read=is_read)
            pending[command.seq] = arrival
        return True

    def check_reads(self, channel: ReplyChannel, reads: Sequence[ReadRequest[Any]]) -> bool:
        """Return whether `channel` may submit these operations as reads, and fail it otherwise."""
        for read in reads:
            if channel.user_id and extract_user_id(read.client) != channel.user_id:
                channel.fail(f"session {read.client} belongs to another user")
                return False
            if not self._application.is_read(read.op):
                channel.fail("read request contains an operation that may write")
                return False
        return True

    def reject(self, channel: ReplyChannel, reply: Reply) -> None:
        """Answer a command that will not be submitted."""
        if not channel.is_closed and self.attach_session(channel, reply.client) is not None:
            self.reply(reply.client, reply)

    def on_application_error(self, channel: ReplyChannel, error: Exception, request: object) -> None:
        """Report that the application raised an exception while inspecting a request, and fail its channel."""
        report_application_error(self.metrics, error, request)
        channel.fail(f"application {self._application.name!r} failed to process the request")

    # Replies

    def send_results(self, commands: Sequence[Command[Any] | None], results: Sequence[Any]) -> None:
        """Send the results of applied commands to the clients connected to this node. This never raises."""
        sessions = self.sessions
        hash_mask = self.hash_mask
        if not sessions:
            return
        if self.observer is not None:
            self.observer.on_calls_completed(commands)
        classify = self._classify_result
        is_delayed = self.reply_delay is not None
        completed: list[ArrivalInfo] = []
        batches: defaultdict[ReplyChannel, list[OpReply[Any]]] = defaultdict(list)
        last_client: int = -1
        session: ConnectedSession | None = None
        for command, result in zip(commands, results, strict=True):
            if command is None:
                continue
            client = command.client
            if client != last_client:
                last_client = client
                session = sessions.get(client ^ hash_mask)
                if session is not None:
                    channel, pending = session.channel, session.pending
            if session is None:
                continue
            seq = command.seq
            arrival = pending.get(seq)
            is_read = arrival is not None and arrival.is_read
            if type(result) is Rejection or is_delayed or is_read:
                self.reply(client, make_reply(command, result))
                continue
            reply = OpReply(client, seq, result)
            if not channel.accepts_batches:
                channel.send(reply)
            else:
                batches[channel].append(reply)
            if arrival is not None:  # None for a duplicate of a request that already got its reply.
                del pending[seq]
                if classify(result) == "ok":
                    if not arrival.completed_count:
                        completed.append(arrival)
                    arrival.completed_count += 1
                else:
                    self._record_results(arrival, "rejected", 1)
        if session is not None:
            self.progress_count += 1
        for arrival in completed:
            self._record_results(arrival, "ok", arrival.completed_count)
            arrival.completed_count = 0
        for channel, replies in batches.items():
            channel.send_batch(replies)

    def send_read_results(self, batch: ClientReadBatch, results: Sequence[Any]) -> None:
        """Send the results of a read batch, and update the metrics."""
        if self.observer is not None:
            self.observer.on_calls_completed(batch.reads)
        self.progress_count += 1
        op_name = self._application.op_name
        classify = self._classify_result
        counts: dict[tuple[str, str, float], int] = {}
        batches: defaultdict[ReplyChannel, list[OpReply[Any]]] = defaultdict(list)
        for read, channel, received_at, result in zip(
            batch.reads, batch.channels, batch.arrival_times, results, strict=True
        ):
            if channel.is_closed:
                continue
            operation = op_name(read.op)
            if type(result) is Rejection:
                self.reject_read(channel, read, make_rejection_reply(read.client, read.seq, result))
                continue
            reply = OpReply(read.client, read.seq, result)
            if not channel.accepts_batches:
                channel.send(reply, is_read=True)
            else:
                batches[channel].append(reply)
            key = operation, classify(result), received_at
            counts[key] = counts.get(key, 0) + 1
        for channel, replies in batches.items():
            channel.send_batch(replies, are_reads=True)
        for (operation, outcome, received_at), count in counts.items():
            self.metrics.client_request_duration[operation].observe(self._turn.now - received_at, count)
            self.metrics.client_requests[operation, outcome] += count

    def reject_read(self, channel: ReplyChannel, read: ReadRequest[Any], reply: Reply) -> None:
        """Send an error or redirect in reply to a read."""
        if not channel.is_closed:
            channel.send(reply)
            self._record_error(self._application.op_name(read.op), reply)

    def reply(self, client: int, reply: Reply) -> None:
        """Send a reply if the client is connected, after the reply delay if one applies. This never raises."""
        session = self.sessions.get(client ^ self.hash_mask)
        if session is None:
            return
        reply_delay = self.reply_delay
        if reply_delay is not None and type(reply) is OpReply and not reply_delay.is_full:
            arrival = session.pending.get(reply.seq)
            if arrival is not None and arrival.operation in reply_delay.operations:
                reply_delay.put(lambda: self._send_reply_now(client, reply))
                return
        self._send_reply_now(client, reply)

    def abort_all(self, detail: str, redirect_target: MemberInfo | None = None) -> None:
        """Fail all pending requests so that clients retry them.

        Args:
            detail: The explanation to send when the outcome is unknown.
            redirect_target: The member to redirect to instead. Pass it only if no pending request was applied.
        """
        if self.reply_delay is not None:
            self.reply_delay.flush()
        for key, session in list(self.sessions.items()):
            client = ClientId(key ^ self.hash_mask)
            for seq in list(session.pending):
                self._send_reply_now(
                    client,
                    Redirect(client, seq, redirect_target.node, redirect_target.address)
                    if redirect_target
                    else OutcomeUnknown(client, seq, detail),
                )

    def _send_reply_now(self, client: int, reply: Reply) -> None:
        session = self.sessions.get(client ^ self.hash_mask)
        if session is None:
            return
        arrival = session.pending.pop(reply.seq, None)
        reply = session.channel.send(reply, is_read=arrival is not None and arrival.is_read)
        if arrival is None:
            return
        if type(reply) is OpReply:
            self._record_results(arrival, self._classify_result(reply.result), 1)
            return
        self._record_error(arrival.operation, reply)

    def _record_error(self, operation: str, reply: Reply) -> None:
        """Count a reply that carries no result."""
        outcome = classify_error(reply)
        if outcome == "redirected":
            self.metrics.client_redirects["request"] += 1
        self.metrics.client_requests[operation, outcome] += 1

    def _record_results(self, arrival: ArrivalInfo, outcome: str, count: int) -> None:
        operation = arrival.operation
        self.metrics.client_request_duration[operation].observe(self._turn.now - arrival.received_at, count)
        self.metrics.client_requests[operation, outcome] += count

    def _classify_result(self, result: Any) -> str:
        try:
            return self._application.outcome(result)
        except Exception as error:
            report_application_error(self.metrics, error, result)
            return "rejected"


class ClientReadBatch:
    """Reads from any number of clients that arrived in one turn. Implements `ReadBatch`."""

    __slots__ = ("_pending", "arrival_times", "channels", "cost", "max_staleness_ms", "reads")

    def __init__(self, pending: PendingRequests, max_staleness_ms: int) -> None:
        self._pending = pending
        self.max_staleness_ms = max_staleness_ms
        self.cost = 0
        self.reads: list[ReadRequest[Any]] = []
        self.channels: list[ReplyChannel] = []
        """The channel on which each read arrived."""
        self.arrival_times: list[float] = []
        """The arrival time of each read."""

    def add(self, channel: ReplyChannel, run: ReadRun, received_at: float) -> None:
        """Append reads whose replies go to `channel`."""
        count = len(run.reads)
        self.reads += run.reads
        self.channels += (channel,) * count
        self.arrival_times += (received_at,) * count
        self.cost += run.cost

    def send_results(self, results: Sequence[Any]) -> None:
        """Send each result to the client that requested it. Reads without a result remain in the batch."""
        completed = self
        count = len(results)
        if count < len(self.reads):
            completed = ClientReadBatch(self._pending, self.max_staleness_ms)
            completed.reads, self.reads = self.reads[:count], self.reads[count:]
            completed.channels, self.channels = self.channels[:count], self.channels[count:]
            completed.arrival_times, self.arrival_times = self.arrival_times[:count], self.arrival_times[count:]
        self._pending.send_read_results(completed, results)

    def redirect(self, make_redirect: Callable[[int, int], Reply]) -> None:
        """Reject every read with a reply built from its client ID and sequence number."""
        for read, channel in zip(self.reads, self.channels, strict=True):
            self._pending.reject_read(channel, read, make_redirect(read.client, read.seq))
