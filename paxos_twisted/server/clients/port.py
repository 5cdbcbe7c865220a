"""The native client port, which accepts connections and connects them to the request pipeline.

ClientProtocol  →  AdmissionController  →  driver  →  PendingRequests  →  ClientProtocol
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import msgspec

from paxos_twisted.common.limits import (
    CLIENT_FRAME_BYTES_MAX,
    CLIENT_TCP_USER_TIMEOUT_S,
    LIMITS,
    Limits,
)
from paxos_twisted.common.principal import AuthenticationError
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId
from paxos_twisted.protocol.client import (
    MembershipUpdate,
    Redirect,
    ReplyBatch,
)
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHello,
    ClientWelcome,
    HandshakeRejected,
    UserWelcome,
    encode_welcome,
)
from paxos_twisted.protocol.json_lines import JsonLineReader
from paxos_twisted.server.clients.admission import AdmissionController
from paxos_twisted.server.clients.authentication import Authenticator
from paxos_twisted.server.clients.availability import Availability
from paxos_twisted.server.clients.codec import RequestCodec
from paxos_twisted.server.clients.denials import wait_until_current
from paxos_twisted.server.clients.events import EventContext, EventSource, EventSourceFactory
from paxos_twisted.server.clients.interfaces import (
    RequestSink,
)
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.protocol import ClientProtocol, Login
from paxos_twisted.server.clients.subscriptions import SubscriptionManager
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection, set_dead_peer_timeout
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.statemachine.metadata import ApplicationMetadata, StateMetadata
from paxos_twisted.statemachine.optional import get_topics
from paxos_twisted.statemachine.replicated_state import ReplicatedState

BUSY_KEEPALIVE: Final = msgspec.msgpack.encode(ReplyBatch(()))
"""An empty reply batch, which signals that the client's requests are still being processed."""

KEEPALIVE_INTERVAL_S: Final = 0.25
"""Time between busy keepalives to waiting clients. It is below a client failover timeout of 0.5 s."""

SESSION_BYTES: Final = 400
"""Approximate memory usage of a connected session."""


class ClientPort:
    """The set of native client connections: handshakes, reauthorization, announcements and keepalives.

    Args:
        local_node: The properties against which handshakes are checked.
        state: The source of the application, the users and the log position at which new sessions start.
        addresses: The host:port of every node, for redirects.
        connections: The node's connection registry.
        request_sink: The receiver of admitted requests.
        pending: The table through which the driver replies.
        supports_read_index: Whether clients may send reads that bypass the log.
        limits: The admission and session limits.
        make_event_source: Creates the source of events, if an extension provides one instead of topics.
    """

    def __init__(  # noqa: PLR0913
        self,
        *,
        local_node: LocalNode,
        state: ReplicatedState,
        addresses: Mapping[NodeId, str],
        connections: ConnectionRegistry,
        request_sink: RequestSink,
        pending: PendingRequests,
        supports_read_index: bool = False,
        limits: Limits = LIMITS,
        make_event_source: EventSourceFactory | None = None,
    ) -> None:
        application = state.application
        turn = connections.turn
        self.application: ApplicationMetadata = application
        self.local_node = local_node
        self.connections = connections
        self.request_sink = request_sink
        self.pending = pending
        self.users = state.users
        self.streams: dict[ClientProtocol, None] = {}
        """All client connections, as an ordered set."""
        self.codec = RequestCodec(application, supports_read_index=supports_read_index)
        self.authenticator = Authenticator(self.users, connections.clock, local_node.identity)
        self.availability = Availability(local_node.node, addresses)
        self.admission = AdmissionController(request_sink, pending, self.availability, turn, connections.clock, limits)
        self.subscriptions: EventSource | None = None
        """The source of events, or None if the application has none."""
        if make_event_source is not None:
            context = EventContext(state, connections.clock, local_node.node, lambda: request_sink.leader)
            self.subscriptions = make_event_source(context)
        elif (topics := get_topics(application)) is not None:
            self.subscriptions = SubscriptionManager(
                topics,
                self.codec.encode,
                turn.schedule_flush,
                lambda: request_sink.leader,
                pending.metrics,
                self.users,
            )
        self.on_users_changed: Callable[[], None] = lambda: None
        """Hook with which another client API reauthorizes its calls. It must not raise."""
        self.on_leader_elected: Callable[[], None] = lambda: None
        """Hook with which another client API resubmits its requests. It must not raise."""
        self._leader = NO_NODE
        self._has_seen_leader = False
        self._state: StateMetadata = state
        self._limits = limits
        self._members = MembershipUpdate((), self._revoked_nodes())
        self._last_keepalive_at = 0.0
        self._last_progress_count = self._last_durable_write_no = 0  # As of the last keepalive check.

    def attach(self) -> None:
        """Make this the port that follows changes of the state and reports its memory usage to the limiter."""
        self._state.on_incarnation_change = self._close_streams
        self.users.on_change = self._reauthorize_streams
        self.connections.limiter.external_memory_usage = self._memory_usage

    def accept_client(self, connection: FrameConnection, hello: ClientHello) -> ClientProtocol | None:
        """Complete a client's handshake and return its stream, or reject the connection and return None."""
        rejection = self.local_node.check_client(hello)
        is_paused = self.admission.is_paused
        if rejection is None and self.availability.is_draining and not is_paused:
            rejection = HandshakeRejected("full", self.availability.draining_reason)
        user_id = 0
        try:
            user_id = self.authenticator.authenticate(connection.principal, hello.token)
        except AuthenticationError:
            connection.pause_reading()
            deny = partial(self._deny, connection, hello.token)
            wait_until_current(connection, self.availability, self.connections.clock, deny)
            return None
        if rejection is not None:
            self._reject(connection, rejection)
            return None
        self.connections.limiter.admit_client(connection, user_id, is_verified=connection.principal is not None)
        connection.reader.bytes_max = CLIENT_FRAME_BYTES_MAX
        if isinstance(connection.reader, JsonLineReader):
            connection.reader.decode = self.codec.decode_json
        set_dead_peer_timeout(connection, CLIENT_TCP_USER_TIMEOUT_S)
        node = self.local_node.node
        welcome_fields = (
            PROTOCOL_VERSION,
            self.local_node.cluster,
            node,
            self._state.session_start,
            self._limits.session_window,
            self.codec.supports_read_index,
            self._state.incarnation,
            self.local_node.leader_timeout_ms,
        )
        contract = self.codec.contract
        schema = None if contract is None or hello.schema in ("", contract.public_digest) else contract.public_schema
        welcome = UserWelcome(*welcome_fields, user_id, schema) if user_id else ClientWelcome(*welcome_fields, schema)
        connection.send(encode_welcome(welcome))
        if self._members.addresses or self._members.revoked:
            connection.send(self.codec.encode(self._members))
        client = ClientId(hello.client)
        # While paused, the redirect is deferred to the first request. Clients take the absence of a hint as evidence
        # that the incarnation is that of a working cluster, so this requires that the node has had a leader.
        if self.request_sink.leader != node and not (is_paused and self._has_seen_leader):
            hint = self.availability.make_redirect(self.request_sink.leader, client, 0)
            if type(hint) is Redirect:
                self.pending.metrics.client_redirects["connect"] += 1
            connection.send(self.codec.encode(hint))
        if self.pending.observer is not None:
            self.pending.observer.on_client_connected(client)
        stream = ClientProtocol(
            connection,
            Login(client, user_id, hello.token),
            codec=self.codec,
            admission=self.admission,
            pending=self.pending,
            subscriptions=self.subscriptions,
            connections=self.connections,
            on_closed=self.streams.pop,
        )
        self._announce_new_leader()  # Otherwise, the new client could receive the same redirect twice.
        self.streams[stream] = None
        return stream

    def _deny(self, connection: FrameConnection, token: str, is_current: bool) -> None:
        """Reject credentials that have failed once. Clients retry after "full", but not after "certificate"."""
        log_text = ""
        try:
            self.authenticator.authenticate(connection.principal, token)
            rejection = HandshakeRejected("full", "the node has only just learned of these credentials; try again")
        except AuthenticationError as error:
            rejection = HandshakeRejected("certificate", str(error))
            log_text = error.log_text
            if not is_current:
                rejection = HandshakeRejected("full", f"{error}, according to a node that is not ready")
        self._reject(connection, rejection, log_text)

    def _reject(self, connection: FrameConnection, rejection: HandshakeRejected, log_text: str = "") -> None:
        self.connections.record_rejection(
            "client", rejection.reason, f"{connection.address}: {log_text or rejection.text}"
        )
        connection.finish(self.codec.encode(rejection))

    def admit_pending(self) -> None:
        """Announce a new leader, and submit the pending requests. Call this before and after each flush."""
        self._announce_new_leader()
        self.admission.admit_pending()

    def _announce_new_leader(self) -> None:
        """Notify all clients of a leader change, because a hung leader cannot redirect them itself."""
        if (leader := self.request_sink.leader) != self._leader:
            self._leader = leader
            self._has_seen_leader = True
            if leader in self.availability.addresses:
                for stream in list(self.streams):
                    stream.announce_leader(leader)
                self.on_leader_elected()

    def announce_members(self, members: Sequence[MemberInfo]) -> None:
        """Announce the member addresses to all current and future clients."""
        self._broadcast_members(tuple(member.address for member in sorted(members, key=lambda member: member.node)))

    def _broadcast_members(self, addresses: tuple[str, ...]) -> None:
        members = MembershipUpdate(addresses, self._revoked_nodes())
        if members != self._members:
            self._members = members
            for stream in self.streams:
                stream.connection.send(self.codec.encode(members))

    def _revoked_nodes(self) -> tuple[int, ...]:
        """Return the IDs of revoked nodes, excluding members, since a restored cluster may reuse a revoked ID."""
        return tuple(node for node in self.users.revoked_nodes() if node not in self.availability.addresses)

    def _close_streams(self) -> None:
        """Make all clients reconnect, so that none is served by an incarnation that its handshake did not name."""
        for stream in list(self.streams):
            stream.is_closed = True
            stream.connection.finish()

    def _reauthorize_streams(self) -> None:
        """Close the connections whose credentials or subscriptions are invalid after a user table change."""
        for stream in list(self.streams):
            try:
                if (
                    self.authenticator.authenticate(stream.connection.principal, stream.token, is_recheck=True)
                    != stream.user_id
                ):
                    raise AuthenticationError("the user was deleted and recreated")
                if self.subscriptions is not None and not self.subscriptions.is_authorized(stream):
                    raise AuthenticationError("permission for an active subscription was revoked")
            except AuthenticationError as error:
                stream.is_closed = True
                self.connections.record_rejection(
                    "client", "certificate", f"{stream.connection.address}: {error.log_text}"
                )
                stream.connection.finish()
        self._broadcast_members(self._members.addresses)
        self.on_users_changed()

    def _memory_usage(self) -> Iterator[tuple[FrameConnection, int]]:
        """Yield (connection, bytes) for queued requests, sessions and subscriptions."""
        for source, size in self.admission.memory_usage():
            if isinstance(source, ClientProtocol):
                yield source.connection, size
        for stream in self.streams:
            yield stream.connection, SESSION_BYTES * self.pending.count_sessions(stream)
            if self.subscriptions is not None:
                yield stream.connection, self.subscriptions.measure(stream)

    def _update_forwarding_streams(self) -> None:
        """Announce the leader to clients that enabled request forwarding after the last election."""
        leader = self.request_sink.leader
        if leader not in self.availability.addresses:
            return
        for stream in self.streams:
            if stream.uses_forwarding:
                stream.announce_leader(leader)

    def send_busy_keepalives(self) -> None:
        """Send keepalives to clients whose requests are delayed only by load. Call this on every tick.

        Without keepalives, clients would time out and retry on other nodes. Every command would then be decided twice,
        which doubles the load.

        Keepalives are sent only while this node makes progress, since otherwise another node may do better. Progress
        means that replies were sent, or that disk writes completed while requests were queued, as happens during a
        snapshot. Bulk data that is moving on a slow peer link is both load and progress. So is a request that is still
        arriving on a slow client link.

        At the same interval, a follower updates the clients that use forwarding.
        """
        now = self.connections.clock.seconds()
        if now - self._last_keepalive_at < KEEPALIVE_INTERVAL_S:
            return
        self._last_keepalive_at = now
        request_sink = self.request_sink
        is_leader = request_sink.leader == self.local_node.node
        if not is_leader:
            self._update_forwarding_streams()
        has_written = request_sink.durable_write_no != self._last_durable_write_no
        has_replied = self.pending.progress_count != self._last_progress_count
        is_progressing = has_replied or (has_written and bool(self.admission.queued_frames))
        self._last_progress_count = self.pending.progress_count
        self._last_durable_write_no = request_sink.durable_write_no
        is_loaded = is_progressing and (request_sink.is_busy or self.admission.is_limiting_users)
        waiting: list[object] = [stream for stream in self.streams if stream.check_upload_progress()]
        if is_loaded or request_sink.is_transferring:
            waiting += (*self.admission.queued_frames, *self.pending.find_waiting(now, KEEPALIVE_INTERVAL_S / 2))
        for stream in dict.fromkeys(waiting):
            if isinstance(stream, ClientProtocol) and not stream.is_blocked and (is_leader or stream.uses_forwarding):
                stream.connection.send(BUSY_KEEPALIVE)
