"""The client port, which batches requests for the driver and routes replies to each session's connection.

The data flow is:

    read sockets  →  admit_pending()  →  one batch to the driver  →  decided  →  one reply frame per connection
"""

import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.limits import (
    CLIENT_FRAME_BYTES_MAX,
    CLIENT_TCP_USER_TIMEOUT_S,
    LIMITS,
    Limits,
)
from paxos_twisted.common.principal import AuthenticationError
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import (
    MembershipUpdate,
    NoLeader,
    OpBatchReply,
    OpReply,
    OutcomeUnknown,
    ReadRequest,
    ReadRequestBatch,
    Redirect,
    Reply,
    ReplyBatch,
    RequestBatch,
    RequestRejected,
    Subscribe,
    Unsubscribe,
    make_rejection_reply,
    make_reply,
)
from paxos_twisted.protocol.command import Command, MemberInfo, OpBatch, Rejection, make_request_type
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHello,
    ClientWelcome,
    HandshakeRejected,
    UserWelcome,
)
from paxos_twisted.protocol.json_lines import JsonLineReader
from paxos_twisted.server.clients.admission import OP_BATCH_LABEL, AdmissionController, ClientReadBatch
from paxos_twisted.server.clients.authentication import Authenticator
from paxos_twisted.server.clients.client_stream import RETRY_AFTER_MS, ArrivalInfo, ClientStream, ConnectedSession
from paxos_twisted.server.clients.reply_delay import ReplyDelay
from paxos_twisted.server.clients.subscriptions import SubscriptionManager
from paxos_twisted.server.connections import ConnectionRegistry
from paxos_twisted.server.framing import FrameConnection, set_dead_peer_timeout
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.failures import format_failure
from paxos_twisted.statemachine.users import UserTable

_log = Logger()

BUSY_KEEPALIVE: Final = msgspec.msgpack.encode(ReplyBatch(()))
"""An empty reply batch, which signals that the client's requests are still being processed."""

KEEPALIVE_INTERVAL_S: Final = 0.25
"""Time between busy keepalives to waiting clients. It is below a client failover timeout of 0.5 s."""

LEADER_WAIT_TIMEOUT_S: Final = 0.1
"""Maximum time to queue requests after losing the connection to the leader.

Rejecting them immediately would cause a retry storm that competes with the election for CPU.
"""

SESSION_BYTES: Final = 400
"""Approximate memory usage of a connected session."""

SUBSCRIPTION_BYTES: Final = 700
"""Approximate memory usage of a subscription, excluding its topic name."""


class RequestSink(Protocol):
    """The driver's interface to the client port. Its methods never raise."""

    @property
    def admission_budget(self) -> int:
        """The total cost of the requests that can be admitted now (see `Application.cost`).

        At or below zero, only requests that cost at most `CHEAP_REQUEST_COST_MAX` are admitted, until the deficit
        reaches `CHEAP_RESERVE_COST`.
        """
        ...

    @property
    def is_throttled(self) -> bool:
        """Whether expensive requests are blocked by backpressure, so that cheap ones may overtake them."""
        ...

    @property
    def leader(self) -> NodeId:
        """The known leader, or NO_NODE."""
        ...

    @property
    def is_busy(self) -> bool:
        """Whether requests are slow because of load, which retries on other nodes would only increase."""
        ...

    @property
    def durable_write_no(self) -> int:
        """A counter that increases as disk writes complete."""
        ...

    def on_requests(self, body: bytes, commands: Sequence[Command[Any]], cost: int) -> None:
        """Submit commands with their concatenated encoding and total cost. Each gets exactly one reply."""
        ...

    def on_op_batch(self, raw: bytes, op_batch: OpBatch[Any]) -> None:
        """Submit an `OpBatch` with its encoding. It gets exactly one reply."""
        ...

    def on_reads(self, batch: ClientReadBatch) -> None:
        """Submit reads that bypass the log. The batch is later either completed or rejected."""
        ...


class RequestObserver(Protocol):
    """Observer of client activity. Its methods must not raise."""

    def on_client_connected(self, client: ClientId) -> None:
        """Handle a new client connection."""
        ...

    def on_calls_submitted(self, calls: Sequence[Command[Any] | OpBatch[Any] | ReadRequest[Any]]) -> None:
        """Handle calls that are about to be submitted to the driver."""
        ...

    def on_calls_completed(self, calls: Sequence[Command[Any] | OpBatch[Any] | ReadRequest[Any] | None]) -> None:
        """Handle completed calls, including those received by other nodes. None marks a slot without a call."""
        ...


class DurationHistogram(Protocol):
    """A histogram of durations in seconds."""

    def observe(self, value: float, count: int = 1) -> None:
        """Record `count` observations of `value`."""
        ...


class ClientMetrics(Protocol):
    """The metrics that the client port updates."""

    client_requests: dict[tuple[str, str], int]
    """Reply counts by (operation, outcome)."""
    client_redirects: dict[str, int]
    """Redirect counts by trigger: "connect" or "request"."""
    subscriptions: int
    subscription_events: int
    application_failures: dict[str, int]
    """Application exception counts by activity."""

    @property
    def client_request_duration(self) -> Mapping[str, DurationHistogram]:
        """Histograms of the time from a request's arrival to its result, by operation."""
        ...


class ClientPort:
    """The server side of the client protocol. Implements the driver's `ReplySink` interface.

    Args:
        local_node: The properties against which handshakes are checked.
        application: The replicated application.
        addresses: The host:port of every node, for redirects.
        connections: The node's connection registry.
        request_sink: The receiver of admitted requests.
        applied_slot: Returns the log position at which new sessions start, normally the last applied slot.
        metrics: The metrics to update.
        reply_delay: An optional artificial delay for replies.
        supports_read_index: Whether clients may send reads that bypass the log.
        users: The user table. If None, only the operator can connect.
        limits: The admission and session limits.
    """

    def __init__(
        self,
        *,
        local_node: LocalNode,
        application: Application,
        addresses: Mapping[NodeId, str],
        connections: ConnectionRegistry,
        request_sink: RequestSink,
        applied_slot: Callable[[], Slot],
        metrics: ClientMetrics,
        reply_delay: ReplyDelay | None = None,
        supports_read_index: bool = False,
        users: UserTable | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        self.local_node = local_node
        self._limits = limits
        self.application = application
        self.connections = connections
        self.request_sink = request_sink
        self.streams: dict[ClientStream, None] = {}
        """All client connections, as an ordered set."""
        self.sessions: dict[int, ConnectedSession] = {}
        """The connected sessions, keyed by `client_id ^ hash_mask`."""
        self.hash_mask = secrets.randbits(62)
        """Random mask that prevents hash flooding, since clients choose their own IDs."""
        self.is_draining = False
        """Whether new requests are rejected because of shutdown, an epoch transition or a cluster conflict."""
        self.cluster_conflict = ""
        """Description of a conflicting cluster that takes precedence, or an empty string."""
        self.is_removed: Callable[[], bool] = lambda: False
        """Predicate for whether the node has left the cluster, and so no longer learns of revocations."""
        frame_type = make_request_type(application.op_type, application.op_batch_type)
        frame_type |= RequestBatch[application.op_type]  # type: ignore[name-defined]
        self.encode = msgspec.msgpack.Encoder().encode
        self.supports_read_index = supports_read_index
        if supports_read_index:
            frame_type |= ReadRequestBatch[application.op_type]  # type: ignore[name-defined]
        self.metrics = metrics
        self.subscriptions: SubscriptionManager | None = None
        """The subscription manager, or None if the application publishes no events."""
        if application.event_type is not None:
            frame_type |= Subscribe | Unsubscribe
            schedule_flush = connections.turn.schedule_flush
            self.subscriptions = SubscriptionManager(
                application, self.encode, schedule_flush, lambda: request_sink.leader, metrics
            )
        self.frame_type = frame_type
        """The union of the message types that clients may send."""
        self.decode = msgspec.msgpack.Decoder(frame_type).decode
        self.reply_delay = reply_delay
        self.observer: RequestObserver | None = None
        self.users = users or UserTable()
        self.users.on_change = self._reauthorize_streams
        self.authenticator = Authenticator(self.users, connections.clock)
        connections.limiter.external_memory_usage = self._memory_usage
        self.addresses = addresses
        self._members = MembershipUpdate((), self._revoked_nodes())
        self._applied_slot = applied_slot
        self.admission = AdmissionController(self, limits)
        self.admit_pending = self.admission.admit_pending
        self._turn = connections.turn
        self._lost_leader = NO_NODE  # Cleared when the link to that node is restored.
        self._last_keepalive_at = 0.0
        self._has_replied = False  # Whether a reply was sent since the last keepalive check.
        self._last_durable_write_no = 0  # The value of `durable_write_no` at the last keepalive check.

    @property
    def draining_reason(self) -> str:
        """The explanation that clients receive while the port is draining."""
        node = self.local_node.node
        return (
            f"node {node} is not serving: {self.cluster_conflict}"
            if self.cluster_conflict
            else f"node {node} is stopping; try another node"
        )

    def accept_client(self, connection: FrameConnection, hello: ClientHello) -> ClientStream | None:
        """Complete a client's handshake and return its stream, or reject the connection and return None."""
        rejection = self.local_node.check_client(hello)
        is_paused = self.admission.is_paused
        if rejection is None and self.is_draining and not is_paused:
            rejection = HandshakeRejected("full", self.draining_reason)
        user_id = 0
        try:
            user_id = self.authenticator.authenticate(connection.principal, hello.token)
        except AuthenticationError as error:
            rejection = HandshakeRejected("certificate", str(error))
        if rejection is not None:
            self.connections.record_rejection("client", rejection.reason, f"{connection.address}: {rejection.text}")
            connection.finish(self.encode(rejection))
            return None
        limiter = self.connections.limiter
        use_operator_pool = (
            connection.principal is not None and not user_id and len(limiter.operators) < limiter.operators.capacity
        )
        limiter.admit(connection, limiter.operators if use_operator_pool else limiter.clients, user_id)
        connection.reader.bytes_max = CLIENT_FRAME_BYTES_MAX
        if isinstance(connection.reader, JsonLineReader):
            connection.reader.decode = msgspec.json.Decoder(self.frame_type).decode
        set_dead_peer_timeout(connection, CLIENT_TCP_USER_TIMEOUT_S)
        node = self.local_node.node
        welcome_fields = (
            PROTOCOL_VERSION,
            self.local_node.cluster,
            node,
            self._applied_slot(),
            self._limits.session_window,
            self.supports_read_index,
        )
        connection.send(
            self.encode(UserWelcome(*welcome_fields, user_id) if user_id else ClientWelcome(*welcome_fields))
        )
        if self._members.addresses or self._members.revoked:
            connection.send(self.encode(self._members))
        client = ClientId(hello.client)
        # While paused, the redirect is deferred to the first request.
        if self.request_sink.leader != node and not is_paused:
            hint = self.make_redirect(client, 0)
            if type(hint) is Redirect:
                self.metrics.client_redirects["connect"] += 1
            connection.send(self.encode(hint))
        if self.observer is not None:
            self.observer.on_client_connected(client)
        stream = ClientStream(self, connection, hello, user_id)
        self.streams[stream] = None
        return stream

    def make_redirect(self, client: ClientId, seq: int) -> Redirect | NoLeader:
        """Build a non-leader's reply: a redirect to the leader, or `NoLeader` if none is known."""
        leader = self.request_sink.leader
        if leader == NO_NODE:
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.local_node.node} has no leader")
        return Redirect(client, seq, leader, self.addresses[leader])

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """Pause requests when the link to the leader is lost, until it is restored or another leader is elected."""
        if state is LinkState.UP:
            if node == self._lost_leader:
                self._lost_leader = NO_NODE
        elif node == self.request_sink.leader != self._lost_leader:
            self._lost_leader = node
            self.admission.pause(
                lambda: self.request_sink.leader not in (NO_NODE, self._lost_leader), LEADER_WAIT_TIMEOUT_S
            )

    def announce_members(self, members: Sequence[MemberInfo]) -> None:
        """Announce the member addresses to all current and future clients."""
        self._broadcast_members(tuple(member.address for member in sorted(members, key=lambda member: member.node)))

    def _broadcast_members(self, addresses: tuple[str, ...]) -> None:
        members = MembershipUpdate(addresses, self._revoked_nodes())
        if members != self._members:
            self._members = members
            for stream in self.streams:
                stream.connection.send(self.encode(members))

    def _revoked_nodes(self) -> tuple[int, ...]:
        """Return the IDs of revoked nodes, excluding members, since a restored cluster may reuse a revoked ID."""
        return tuple(node for node in self.users.revoked_nodes() if node not in self.addresses)

    def _reauthorize_streams(self) -> None:
        """Close the connections whose credentials or subscriptions are invalid after a user table change."""
        for stream in list(self.streams):
            try:
                if (
                    self.authenticator.authenticate(stream.connection.principal, stream.token, is_recheck=True)
                    != stream.user_id
                ):
                    raise AuthenticationError("the user was deleted and recreated")
                if self.subscriptions is not None and not all(
                    map(stream.can_subscribe, self.subscriptions.subscribers.get(stream, ()))
                ):
                    raise AuthenticationError("permission for an active subscription was revoked")
            except AuthenticationError as error:
                stream.is_closed = True
                self.connections.record_rejection("client", "certificate", f"{stream.connection.address}: {error}")
                stream.connection.finish()
        self._broadcast_members(self._members.addresses)

    def is_connected(self, client: int) -> bool:
        """Return whether a session is connected to this node."""
        return client ^ self.hash_mask in self.sessions

    def remove_stream(self, stream: ClientStream) -> None:
        """Release the queued requests, subscriptions and sessions of a closed connection."""
        if stream in self.streams:
            del self.streams[stream]
        self.admission.remove_stream(stream)
        if self.subscriptions is not None:
            self.subscriptions.remove_subscriber(stream)
        sessions = self.sessions
        for client in stream.client_ids:
            session = sessions.get(client ^ self.hash_mask)
            if session is not None and session.stream is stream:
                del sessions[client ^ self.hash_mask]

    def _memory_usage(self) -> Iterator[tuple[FrameConnection, int]]:
        """Yield (connection, bytes) for queued requests, sessions and subscriptions."""
        yield from self.admission.memory_usage()
        for stream in self.streams:
            yield stream.connection, SESSION_BYTES * len(stream.client_ids)
        if self.subscriptions is not None:
            for subscriber, topics in self.subscriptions.subscribers.items():
                assert isinstance(subscriber, ClientStream)
                yield subscriber.connection, sum(SUBSCRIPTION_BYTES + 4 * len(topic) for topic in topics)

    # Replies

    def send_results(self, commands: Sequence[Command[Any] | OpBatch[Any] | None], results: Sequence[Any]) -> None:
        """Send the results of applied commands to the clients connected to this node. This never raises."""
        sessions, hash_mask = self.sessions, self.hash_mask
        if not sessions:
            return
        if self.observer is not None:
            self.observer.on_calls_completed(commands)
        classify, is_delayed = self._classify_result, self.reply_delay is not None
        completed: list[ArrivalInfo] = []
        streams_to_flush: list[ClientStream] = []
        last_client: int = -1
        session: ConnectedSession | None = None
        for command, result in zip(commands, results, strict=True):
            if command is None:
                continue
            client = command.client
            if client != last_client:
                last_client, session = client, sessions.get(client ^ hash_mask)
                if session is not None:
                    stream, pending, replies = session.stream, session.pending, session.stream.buffered_replies
            if session is None:
                continue
            seq = command.seq
            arrival = pending.get(seq)
            is_read = arrival is not None and arrival.is_read
            if type(result) is Rejection or type(command) is OpBatch or is_delayed or is_read:
                self.reply(client, make_reply(command, result))
                continue
            reply = OpReply(client, seq, result)
            if not stream.accepts_batches:
                stream.send(reply)
            else:
                if not replies:
                    streams_to_flush.append(stream)
                replies.append(reply)
            if arrival is not None:  # None for a duplicate of a request that already got its reply.
                del pending[seq]
                if classify(result) == "ok":
                    if not arrival.completed_count:
                        completed.append(arrival)
                    arrival.completed_count += 1
                else:
                    self._record_results(arrival, "rejected", 1)
        if session is not None:
            self._has_replied = True
        for arrival in completed:
            self._record_results(arrival, "ok", arrival.completed_count)
            arrival.completed_count = 0
        for stream in streams_to_flush:
            stream.flush_replies()

    def send_read_results(self, batch: ClientReadBatch, results: Sequence[Any]) -> None:
        """Send the results of a read batch, and update the metrics."""
        if self.observer is not None:
            self.observer.on_calls_completed(batch.reads)
        self._has_replied = True
        op_name, classify = self.application.op_name, self._classify_result
        counts: dict[tuple[str, str, float], int] = {}
        streams_to_flush: list[ClientStream] = []
        for read, stream, received_at, result in zip(
            batch.reads, batch.streams, batch.arrival_times, results, strict=True
        ):
            if stream.is_closed:
                continue
            operation = op_name(read.op)
            if type(result) is Rejection:
                self.reject_read(stream, operation, make_rejection_reply(read.client, read.seq, result))
                continue
            reply = OpReply(read.client, read.seq, result)
            if not stream.accepts_batches:
                stream.send(reply, is_read=True)
            else:
                if not stream.buffered_replies:
                    streams_to_flush.append(stream)
                stream.buffered_replies.append(reply)
            key = operation, classify(result), received_at
            counts[key] = counts.get(key, 0) + 1
        for stream in streams_to_flush:
            stream.flush_replies(are_reads=True)
        for (operation, outcome, received_at), count in counts.items():
            self.metrics.client_request_duration[operation].observe(self._turn.now - received_at, count)
            self.metrics.client_requests[operation, outcome] += count

    def reject_read(self, stream: ClientStream, operation: str, reply: Reply) -> None:
        """Send an error or redirect in reply to a read."""
        if not stream.is_closed:
            stream.send(reply)
            self._record_error(operation, reply)

    def send_busy_keepalives(self) -> None:
        """Send keepalives to clients whose requests are delayed only by load. Call this on every tick.

        Without keepalives, clients would time out and retry on other nodes. Every command would then be decided twice,
        which doubles the load.

        Keepalives are sent only while this node makes progress, since otherwise another node may do better. Progress
        means that replies were sent, or that disk writes completed while requests were queued, as happens during a
        snapshot.
        """
        now = self.connections.clock.seconds()
        if now - self._last_keepalive_at < KEEPALIVE_INTERVAL_S:
            return
        self._last_keepalive_at = now
        request_sink = self.request_sink
        has_written = request_sink.durable_write_no != self._last_durable_write_no
        is_progressing = self._has_replied or (has_written and bool(self.admission.queued_frames))
        self._has_replied, self._last_durable_write_no = False, request_sink.durable_write_no
        if not is_progressing or not request_sink.is_busy or request_sink.leader != self.local_node.node:
            return
        # These connections have requests that are not admitted yet.
        waiting_streams = dict.fromkeys(self.admission.queued_frames)
        for session in self.sessions.values():
            oldest = next(iter(session.pending.values()), None)
            if oldest is not None and now - oldest.received_at >= KEEPALIVE_INTERVAL_S / 2:
                waiting_streams[session.stream] = None
        for stream in waiting_streams:
            if not stream.is_blocked:
                stream.connection.send(BUSY_KEEPALIVE)

    def _record_results(self, arrival: ArrivalInfo, outcome: str, count: int) -> None:
        operation = arrival.operation
        self.metrics.client_request_duration[operation].observe(self._turn.now - arrival.received_at, count)
        self.metrics.client_requests[operation, outcome] += count

    def _classify_result(self, result: Any) -> str:
        try:
            return self.application.outcome(result)
        except Exception as error:
            self.on_application_error(error, result)
            return "rejected"

    def on_application_error(self, error: Exception, context: object) -> None:
        """Count and log an exception from an application hook that inspects a request or result."""
        self.metrics.application_failures["reply"] += 1
        _log.error("application raised an exception (reply): {text}", text=format_failure(error, context))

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

    def abort_pending(self, detail: str, redirect_target: MemberInfo | None = None) -> None:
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
        reply = session.stream.send(reply, is_read=arrival is not None and arrival.is_read)
        if arrival is None:
            return
        if type(reply) is OpReply or type(reply) is OpBatchReply:
            is_op_batch = arrival.operation == OP_BATCH_LABEL
            self._record_results(arrival, "ok" if is_op_batch else self._classify_result(reply.result), 1)
            return
        self._record_error(arrival.operation, reply)

    def _record_error(self, operation: str, reply: Reply) -> None:
        """Count a reply that carries no result."""
        outcome = _classify_error(reply)
        if outcome == "redirected":
            self.metrics.client_redirects["request"] += 1
        self.metrics.client_requests[operation, outcome] += 1


def operation_labels(application: Application) -> tuple[str, ...]:
    """Return all values of the metrics' operation label for an application."""
    return application.op_names if application.op_batch_type is None else (*application.op_names, OP_BATCH_LABEL)


def _classify_error(reply: Reply) -> str:
    """Return the metrics' outcome label for a reply that carries no result."""
    match reply:
        case RequestRejected(reason="overloaded"):
            return "overloaded"
        case RequestRejected(reason="disk-full"):
            return "disk_full"
        case RequestRejected():
            return "failed"
        case Redirect():
            return "redirected"
        case NoLeader():
            return "no_leader"
        case _:
            return "unknown"
