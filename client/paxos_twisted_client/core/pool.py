"""The connection pool, which keeps at most one connection per node and routes requests to the leader.

Leader discovery proceeds in rounds; see `LeaderFinder`. The first round starts as soon as a
connection is lost, because a redirect to a dead process fails immediately and costs little::

    discover_leader ─> try a node (dial, or reuse an open connection)
                        ├─ handshake done ─> current ── result ─> confirmed; a failure starts a new round
                        ├─ refused, rejected, timeout ─> next node    │
                        └─ redirect, no leader <──────────────────────┘
                             └─> hinted or next node; if none is left, back off and start a new round

If the leader is unreachable, the pool asks another node to forward its requests; see `ForwardingPolicy`. It then dials
the leader only in the background, and returns to it once that succeeds.

A hung leader neither closes its connections nor redirects. The pool leaves it as soon as a follower announces its
successor on a standby connection, and otherwise after the read timeout. An announcement also ends the wait for a dial.

A node that keeps rejecting requests does not redirect either. The pool then runs a round without it; see
`RejectionTimer`.

An overloaded node closes new connections, or queues their handshakes. The pool redials such a node less and less often;
see `DialBackoff`. It cannot tell a queued handshake from a hung node, so it moves on after the dial timeout, which
grows with each failed round; see `AdaptiveTimeouts`. A handshake that the node has answered continues in the
background.

While no node accepts requests, each round sends only one of those that are waiting; see `RetryGate`. Likewise, it moves
only one subscription from node to node; see `SubscriptionMover`.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import count, takewhile
from typing import Any, Final, Literal, NamedTuple

from paxos_twisted.apps.registry import App
from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.sanitize import escape_control_chars
from paxos_twisted.common.types import ClientId, DiscoveryAction, ReconnectCause
from paxos_twisted.protocol.client import (
    FINAL_REJECTIONS,
    LEADER_ONLY,
    Changes,
    Events,
    MembershipUpdate,
    NoLeader,
    OpenWatch,
    OutcomeUnknown,
    Redirect,
    RequestRejected,
    Subscribe,
    Watch,
    WatchCursor,
)
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.connection import NS_PER_S, TIMEOUT_CAUSES, NodeConnection
from paxos_twisted_client.core.dial_backoff import DialBackoff
from paxos_twisted_client.core.forwarding import ForwardingPolicy, ForwardingState
from paxos_twisted_client.core.incarnation import RECOVERED, IncarnationTracker, describe_recovery
from paxos_twisted_client.core.interfaces import ClientIdentity, PoolIO, Timer
from paxos_twisted_client.core.leader_discovery import LeaderFinder
from paxos_twisted_client.core.rejections import RejectionTimer
from paxos_twisted_client.core.retry_gate import RetryGate
from paxos_twisted_client.core.route import Route
from paxos_twisted_client.core.session import Request, Session
from paxos_twisted_client.core.subscription import RangeWatch, Subscriber, Subscription
from paxos_twisted_client.core.subscription_mover import SubscriptionMover
from paxos_twisted_client.core.timeouts import AdaptiveTimeouts, Timeouts
from paxos_twisted_client.core.token_choice import TokenChoice
from paxos_twisted_client.limits import (
    DISCOVERY_STEPS_MAX,
    HOPS_MAX,
    RECONNECT_EVENTS_MAX,
    STANDBY_BACKOFF_RANGE_S,
    STANDBY_CONNECTIONS_MAX,
    STANDBY_DELAY_FACTOR,
    STANDBY_DIAL_DELAY_S,
)

STANDBY_CLIENT_ID: Final = ClientId(0)
"""The client ID in the handshake of a standby connection, which belongs to no session."""


class ReconnectEvent(NamedTuple):
    """A record of the client switching away from a node or failing to reach it."""

    time_ns: int
    address: Address
    cause: ReconnectCause
    text: str
    waited_s: float
    """The time spent waiting for a timeout, or 0 for other causes."""


class DiscoveryStep(NamedTuple):
    """One step of leader discovery, recorded for failover analysis."""

    time_ns: int
    action: DiscoveryAction
    address: str = ""
    cause: ReconnectCause | Literal[""] = ""
    """The reconnect cause of a `LEFT` step."""


@dataclass(slots=True)
class ClusterView:
    """A client's knowledge of the cluster, which outlives any one pool.

    A blocking client has one pool per concurrent call. They share this object across threads, so all values, including
    those of nested objects, are immutable and are replaced in a single assignment.
    """

    addresses: tuple[Address, ...] = ()
    """All known addresses, including discovered ones."""
    leader: Address | None = None
    """The address that most recently started to serve requests."""
    handshake_s: float = 0.0
    """The time that it took to connect to `leader`."""
    reported_revocations: frozenset[str] = frozenset()
    """The nodes whose certificates any node has reported as revoked."""
    witnesses: tuple[Address, ...] = ()
    """The nodes that have not yet been asked to confirm `reported_revocations`."""
    incarnations: IncarnationTracker = field(default_factory=IncarnationTracker)
    forwarding: ForwardingState = field(default_factory=ForwardingState)


class Pool:
    """Connections to one cluster, shared by any number of sessions."""

    def __init__(
        self,
        addresses: Sequence[Address],
        *,
        cluster: str,
        application: str | App,
        timeouts: Timeouts | None = None,
        identity: ClientIdentity | None = None,
        io: PoolIO,
        max_staleness_ms: int | None = None,
        view: ClusterView | None = None,
    ) -> None:
        """Create a pool. It connects on demand.

        Args:
            addresses: The nodes to try, in order. There must be at least one.
            cluster: The cluster name, which is checked in the handshake.
            application: The cluster's application, or its registered name.
            timeouts: The timeouts and backoff settings, or None for the defaults.
            identity: The TLS credentials, or None for plaintext connections.
            io: The sources of time, randomness and connections.
            max_staleness_ms: If set, any node may serve reads that are at most this stale, or arbitrarily stale for
                `ANY_STALENESS`. If None, the leader serves reads.
            view: The knowledge to share with the client's other pools.
        """
        assert addresses
        self.timeouts = timeouts or Timeouts()
        self.now_ns = io.now_ns
        self.call_later = io.call_later
        self.rng = io.rng
        self.lease_clock_ns = io.lease_clock_ns or io.now_ns
        self.max_staleness_ms = max_staleness_ms
        self.codec = Codec(application)
        self.sessions: dict[int, Session] = {}
        self.subscriptions: dict[int, Subscription] = {}
        """The active subscriptions, by ID."""
        self._subscription_ids = count()  # They are not reused, because events may still be in transit.
        rejection_timer = RejectionTimer(self.timeouts, io.rng)
        self._retry_gate = RetryGate[Request](io.now_ns, int(self.timeouts.read_s * NS_PER_S))
        self._route = Route(self.discover_leader, self.explain_delay, rejection_timer, self._retry_gate)
        self._subscription_mover = SubscriptionMover(self.subscriptions, io, self._is_connected_and_idle)
        self.is_confirmed = False  # The current node has returned a result.
        self.reconnects = dict.fromkeys(ReconnectCause, 0)  # Counts by cause.
        self.reconnect_events: deque[ReconnectEvent] = deque(maxlen=RECONNECT_EVENTS_MAX)
        self.steps: deque[DiscoveryStep] = deque(maxlen=DISCOVERY_STEPS_MAX)
        self.last_error = ""  # Human-readable; cleared once a node returns a result.
        self._io = io
        self._configured_addresses = addresses
        self._application = application
        self._cluster = cluster
        self._identity = identity
        self._tokens = TokenChoice(identity)
        self._view = view or ClusterView()
        self.incarnations = self._view.incarnations
        self._incarnation = self.incarnations.latest  # The incarnation to which the sessions belong.
        self._adaptive_timeouts = AdaptiveTimeouts(self.timeouts)
        self._forwarding = ForwardingPolicy(addresses, self._view.forwarding)
        self._advertised_leader: tuple[int, Address] | None = None  # The node and address in the latest redirect.
        self._member_addresses: Sequence[Address] = ()  # As advertised in the latest membership update.
        self._probe_timer: Timer | None = None
        self._dial_backoff = DialBackoff(self.timeouts, io.rng)
        self._finder = LeaderFinder(addresses, self.timeouts, io.rng, self._forwarding.is_usable, self._dial_backoff)
        self._adopt_view()
        self.on_reconnect: Callable[[ReconnectEvent], None] | None = None
        """An observer that is called whenever the pool leaves a node or fails to reach one."""
        self.on_served: Callable[[], None] | None = None
        """An observer that is called before the first result from the current node, and before any events from it."""
        self._connections: dict[Address, NodeConnection] = {}  # At most one per node, dialing or open.
        self._candidate: NodeConnection | None = None  # Becomes `current` when its handshake completes.
        self._standby_limit = STANDBY_CONNECTIONS_MAX if identity is not None and io.runs_while_idle else 0
        self._standby_timer: Timer | None = None
        self._standby_delay_s = STANDBY_DIAL_DELAY_S  # Counts from the next node's first result.
        self._standby_outage_ns = (0, 0)  # Times of the first and latest consecutive standby failures.
        self._backoff_timer: Timer | None = None
        self._rejections: dict[Address, str] = {}
        self._connect_waiters: list[Callable[[], object]] = []
        self.is_closed = False
        self.user_id = 0
        """The ID of the authenticated user, as reported in the handshake."""

    # Public interface

    @property
    def current(self) -> NodeConnection | None:
        """The open connection to the presumed leader."""
        return self._route.current

    def open_session(self) -> Session:
        """Open a session with a random ID. Nothing is sent until its first request."""
        assert not self.is_closed, "the client is closed; use it inside its `with` block"
        session = Session(
            self.user_id, self._route, self.codec, self._adaptive_timeouts, self._io, self._remove_session
        )
        self.sessions[session.client] = session
        return session

    def create_sibling(self) -> Pool:
        """Create another pool for the same client. It keeps no standby connections, to spare the nodes."""
        return Pool(
            self._configured_addresses,
            cluster=self._cluster,
            application=self._application,
            timeouts=self.timeouts,
            identity=self._identity,
            io=self._io._replace(runs_while_idle=False),
            max_staleness_ms=self.max_staleness_ms,
            view=self._view,
        )

    def subscribe(
        self,
        topic: str,
        start: int,
        on_events: Callable[[int, Sequence[Any]], None],
        on_gap: Callable[[int, int], None] | None = None,
        *,
        on_error: Callable[[str, str], None] | None = None,
        timeout_s: float | None = None,
        incarnation: str = "",
    ) -> Subscription:
        """Subscribe to a topic. The subscription continues across failovers.

        Args:
            topic: The name of the topic.
            start: The position of the first event. Negative values count from the end.
            on_events: Called with (first position, events), delivering each event once and in order. The first call has
                no events if none exist yet.
            on_gap: Called with the range (start, stop) of any positions that were evicted before delivery.
            on_error: Called with (error code, message) if the subscription ends because it is rejected, it times out or
                the pool is closed.
            timeout_s: The maximum time to wait for any node to confirm the subscription, or None to keep retrying.
            incarnation: The cluster incarnation that `start` refers to, or "" for that of the first node to reply. The
                subscription fails in any other incarnation.

        Returns:
            The subscription. Close it to unsubscribe.
        """
        subscriber = Subscriber(on_events, on_gap, on_error, timeout_s, incarnation)
        request = Subscribe(topic, start, next(self._subscription_ids))
        return self._add_subscription(Subscription(self._route, self._io, request, subscriber, self.subscriptions.pop))

    def watch(
        self, key: bytes, range_end: bytes, cursor: WatchCursor, subscriber: Subscriber, *, stays_open: bool = False
    ) -> Subscription:
        """Wait for the next changes in a key range, across failovers. See `RangeWatch` and `OpenWatch`."""
        request = (OpenWatch if stays_open else Watch)(next(self._subscription_ids), key, range_end, cursor)
        return self._add_subscription(RangeWatch(self._route, self._io, request, subscriber, self.subscriptions.pop))

    def _add_subscription(self, subscription: Subscription) -> Subscription:
        self.subscriptions[subscription.id] = subscription
        subscription.resubscribe()
        self.discover_leader()
        return subscription

    def connect(self, on_done: Callable[[], object] = lambda: None) -> None:
        """Start leader discovery without sending a request.

        Args:
            on_done: Called when a node accepts the connection without redirecting, when all nodes reject it, or when
                the pool is closed. On failure, `current` is None.
        """
        if self.current is not None:
            on_done()
        else:
            self._connect_waiters.append(on_done)
            self.discover_leader()

    def disconnect(self) -> None:
        """Close the connections of an idle pool. The next request reconnects."""
        self._route.current = self._candidate = None
        self._clear_confirmation()
        for connection in list(self._connections.values()):
            self._drop(connection)
        self._adopt_view()

    def renew(self, session: Session) -> Session:
        """Open a replacement for an expired session. Pending requests complete in the old session."""
        if not session.outstanding:
            session.close()
        if self.current is not None:
            self.switch_to(self.current.address)  # Reconnect, so that the new session gets a recent start slot.
        return self.open_session()

    def switch_to(self, address: Address) -> None:
        """Close the current connection and try `address` first. Requests in flight are resent."""
        connection = self.current
        self._route.current = None
        if connection is not None:
            self._drop(connection)
            self._clear_confirmation()
        self._finder.leader_hint = address
        self.discover_leader()

    def check_revocations(self) -> None:
        """Act on reported revocations. A pool that does not run while idle needs this between requests.

        A revocation counts only once two nodes have reported it. Brief, infrequent calls never complete the handshake
        of a standby connection, so the next request itself starts at another node.
        """
        view = self._view
        if not view.reported_revocations or self._identity is None:
            return
        revoked = self._identity.credentials.revoked
        for connection in list(self._connections.values()):
            connection.close_if_revoked(revoked)
        if (witnesses := view.witnesses) and not view.reported_revocations <= revoked:
            view.witnesses = witnesses[1:]
            self.switch_to(witnesses[0])

    def follow_incarnation(self) -> None:
        """Abandon the sessions and connections of a superseded incarnation, which another pool may have detected."""
        latest = self.incarnations.latest
        if latest == self._incarnation:
            return
        previous, self._incarnation = self._incarnation, latest
        for connection in list(self._connections.values()):
            if self.incarnations.is_outdated(connection.incarnation):
                if connection is self.current:
                    self._route.current = None
                    self._clear_confirmation()
                self._drop(connection)
        if previous:
            # Callbacks may send requests, so they run only after every session has been restarted.
            self._retry_gate.open()
            sessions = list(self.sessions.values())
            aborted = [session.restart(keep_unsent=not self.incarnations.has_results) for session in sessions]
            self.sessions = {session.client: session for session in sessions}
            for session, requests in zip(sessions, aborted, strict=True):
                for request in requests:
                    session.cancel(request, RECOVERED, describe_recovery(latest))
        if self._needs_connection():
            self.discover_leader()

    def explain_delay(self, time_ns: int) -> str:
        """Return a message that lists the latest error for each node since `time_ns`."""
        errors: dict[Address, str] = {}
        for event in reversed(self.reconnect_events):
            if event.time_ns < time_ns:
                break
            errors.setdefault(event.address, event.text)
        for address, error in self._dial_backoff.list_errors(time_ns).items():  # It may not have been dialed since.
            errors.setdefault(address, error)
        return "; ".join(errors.values()) or self.last_error or "no reply"

    def steps_since(self, time_ns: int) -> Sequence[DiscoveryStep]:
        """Return the leader discovery steps taken at or after `time_ns`, oldest first."""
        steps = self.steps
        if not steps or steps[-1].time_ns < time_ns:
            return ()
        return list(takewhile(lambda step: step.time_ns >= time_ns, reversed(steps)))[::-1]

    @property
    def leader(self) -> str:
        """A description of the current node, or "" if there is none."""
        if self.current is None or self.current.welcome is None:
            return ""
        return f"node {self.current.welcome.node} at {self.current.address}"

    def close(self, on_closed: Callable[[], object] = lambda: None) -> None:
        """Fail all requests and subscriptions, close all connections, and call `on_closed` once they are closed."""
        self.is_closed = True
        for call in self._backoff_timer, self._standby_timer, self._probe_timer:
            if call is not None:
                call.cancel()
        self._backoff_timer = self._standby_timer = self._probe_timer = None
        self._subscription_mover.close()
        for subscription in list(self.subscriptions.values()):
            subscription.fail("closed", "the client was closed")
        for session in list(self.sessions.values()):
            session.close()
        connections, self._connections = list(self._connections.values()), {}
        self._route.current = self._candidate = None
        self._notify_connect_waiters()
        remaining = len(connections) + 1

        def count_down() -> None:
            nonlocal remaining
            remaining -= 1
            if not remaining:
                on_closed()

        for connection in connections:
            connection.close(count_down)
        count_down()

    def discover_leader(self) -> None:
        """Start a discovery round, unless the pool is closed, connected or already searching."""
        if self.is_closed or self.current or self._candidate or self._backoff_timer:
            return
        self._finder.tried.clear()
        self._try_next_node()

    # ConnectionObserver

    @property
    def read_staleness_ms(self) -> int:
        """The staleness bound to send with reads.

        A standby connection is used without knowing whether its node leads. Just after a failover, a follower could
        take up to 100 ms to serve a read, so `LEADER_ONLY` makes it redirect the client instead.
        """
        if self.max_staleness_ms is None:
            return LEADER_ONLY if self._standby_limit and not self.is_confirmed else 0
        return self.max_staleness_ms

    def confirm_leader(self, connection: NodeConnection) -> None:
        """End leader discovery, close surplus idle connections and schedule standby connections."""
        self.incarnations.has_results = True
        if self.is_confirmed or connection is not self.current:
            return
        self._adopt_first_incarnation(connection)
        self.is_confirmed = True
        self.last_error = ""
        if self.on_served is not None:
            self.on_served()
        self._finder.confirm_leader(connection.address)
        self._subscription_mover.move_all()
        view = self._view
        now_ns = self.now_ns()
        view.addresses = self._finder.addresses
        view.leader = connection.address
        view.handshake_s = connection.handshake_s
        sent_ns = self.get_oldest_pending_ns(connection)
        self._adaptive_timeouts.record_result(0 if sent_ns is None else (now_ns - sent_ns) / NS_PER_S)
        self._adaptive_timeouts.record_handshake(connection.handshake_s)
        for pooled in self._connections.values():
            pooled.unserved_since_ns = None
        if connection.uses_forwarding:
            self._schedule_probe()
            return
        self._forwarding.record_direct_result()
        others = [other for other in self._connections.values() if other is not connection]
        for other in others[self._standby_limit :]:
            if self.get_oldest_pending_ns(other) is None:
                self._drop(other)
        self._standby_outage_ns = (self.now_ns(),) * 2
        self._schedule_standby_dial(self._standby_delay_s)
        self._standby_delay_s = STANDBY_DIAL_DELAY_S

    def on_open(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Make the candidate the current connection and send pending requests, unless the node is not the leader."""
        self._dial_backoff.reset(connection.address)
        # A node that was started on another cluster's data directory reports that incarnation, but finds no leader.
        is_leaderless = isinstance(leader_hint, NoLeader)
        latest = self.incarnations.latest
        if connection.incarnation == latest:
            self._forwarding.record_reached(connection.address)
        elif connection.incarnation and latest and not self._forwarding.is_trusted(connection.address):
            connection.close_as_foreign()
            return
        elif not is_leaderless:
            self.incarnations.observe(connection.incarnation)
        elif "" < latest < connection.incarnation:
            connection.close_as_foreign()
            return
        if self.incarnations.is_outdated(connection.incarnation):
            connection.close_as_outdated()
            return
        self.follow_incarnation()
        if connection.is_overdue and not self.is_confirmed:
            # The link may be slow. The pool may use this connection later, even if it is trying another node now.
            self._adaptive_timeouts.record_handshake(connection.handshake_s)
            self._postpone_standbys(connection)
            self._adopt_late_connection(connection, leader_hint)
        if connection is not self._candidate:
            if isinstance(leader_hint, Redirect):
                self._leave_deposed_leader(leader_hint)
            self._schedule_probe()
            return  # A standby connection or a probe.
        self._candidate = None
        self._record_step(DiscoveryAction.WELCOME, connection.address)
        self._rejections.clear()
        self._route.current = connection
        if isinstance(leader_hint, Redirect):
            self._retry_gate.on_announcement(leader_hint)
        if connection.user_id != self.user_id:
            self.user_id = connection.user_id
            for client, session in list(self.sessions.items()):
                session.bind_user(self.user_id)
                if session.client != client:
                    self.sessions[session.client] = self.sessions.pop(client)
        if self._forwarding.is_active:
            connection.enable_forwarding()
            if isinstance(leader_hint, Redirect):
                self._record_redirect(leader_hint)
                leader_hint = None
        if leader_hint is not None and self.max_staleness_ms is None:
            if not is_leaderless:  # A nearby node may be partitioned from a distant majority.
                self._adaptive_timeouts.record_redirect(connection.address, connection.handshake_s)
            self._on_not_leader(connection, leader_hint)
        else:
            self._adaptive_timeouts.record_handshake(connection.handshake_s)
            self._send_pending()
            self._notify_connect_waiters()

    def on_slow_handshake(self, connection: NodeConnection, text: str, waited_s: float) -> bool:
        """Try the next node, and let the handshake continue in the background.

        The node has already spent processor time on this handshake, and redialing would waste that work.
        """
        address = connection.address
        if connection is self._candidate:
            self._candidate = None
            self.last_error = text
            self._finder.suspect(address, self.now_ns())
            self._forwarding.record_failed_dial(address, self.now_ns(), was_costly=True)
            if self._finder.leader_hint == address:
                self._finder.leader_hint = None
            self._record_reconnect(connection, ReconnectCause.TIMEOUT_DIAL, text, waited_s)
            if self._needs_connection():
                self._try_next_node()
        return True

    def on_reply(
        self, connection: NodeConnection, reply: RequestRejected | Redirect | NoLeader | OutcomeUnknown
    ) -> None:
        """Handle a reply without a result, or an unsolicited notice (seq 0) that the node is not the leader."""
        if reply.seq != 0:
            self._on_request_reply(connection, reply)
        elif isinstance(reply, Redirect | NoLeader):
            self._on_notice(connection, reply)
        self._retry_gate.send_released()

    def _on_notice(self, connection: NodeConnection, notice: Redirect | NoLeader) -> None:
        if isinstance(notice, Redirect):
            self._retry_gate.on_announcement(notice)
            if connection.uses_forwarding:
                self._record_redirect(notice)
                self._schedule_probe()
                return
            is_current = connection is self.current
            self._prefer_announced_leader(notice)
            if not is_current:
                self._leave_deposed_leader(notice)
                return
        # Requests in flight get their own redirects, except for stale reads, which any node answers.
        is_idle = _get_oldest_pending_ns(self.sessions, connection) is None
        is_starved = isinstance(notice, NoLeader) and RangeWatch in map(type, self.subscriptions.values())
        if is_idle if self.max_staleness_ms is None else is_starved:
            self._on_not_leader(connection, notice)

    def _on_request_reply(
        self, connection: NodeConnection, reply: RequestRejected | Redirect | NoLeader | OutcomeUnknown
    ) -> None:
        session = self.sessions.get(reply.client)
        if session is None:
            return
        if not session.on_reply(connection, reply):
            return
        is_self_redirect = (
            self.is_confirmed and isinstance(reply, Redirect) and reply.address == str(connection.address)
        )
        if isinstance(reply, RequestRejected):
            if reply.reason not in FINAL_REJECTIONS:
                self._on_transient_rejection(connection, reply)
        elif not is_self_redirect:  # A node may redirect to itself after a membership change.
            self._on_not_leader(connection, reply)
        session.send_pending()  # The pool may already have switched to another node.

    def get_oldest_pending_ns(self, connection: NodeConnection) -> int | None:
        oldest_ns = [
            _get_oldest_pending_ns(requesters, connection) for requesters in (self.sessions, self.subscriptions)
        ]
        return min((sent_ns for sent_ns in oldest_ns if sent_ns is not None), default=None)

    def on_events(self, connection: NodeConnection, events: Events[Any] | Changes) -> None:
        self._adopt_first_incarnation(connection)
        self.follow_incarnation()
        if connection.incarnation != self._incarnation:
            return  # The node is outdated, or has not joined yet and may hold a restored state.
        subscription = self.subscriptions.get(events.id)
        if subscription is not None and subscription.connection is connection:
            self.incarnations.has_results = True
            if self.on_served is not None and connection is self.current:
                self.on_served()
            if connection is self.current:
                self._subscription_mover.on_acknowledged()
            subscription.handle_events(events, connection.incarnation)

    def on_members(self, connection: NodeConnection, members: MembershipUpdate) -> None:
        """Learn the members' addresses and disconnect from nodes whose certificates are revoked."""
        with suppress(ValueError):
            self._member_addresses = [parse_address(address) for address in members.addresses]
            self._finder.add_addresses(self._member_addresses)
            self._view.addresses = self._finder.addresses
        if self._identity is not None and members.revoked and connection.principal is not None:
            self._identity.record_revocations(members.revoked, connection.principal.name)
            if reported := set(map(str, members.revoked)) - self._view.reported_revocations:
                self._view.reported_revocations |= reported
                self._view.witnesses = tuple(other for other in self._finder.addresses if other != connection.address)
            for pooled in list(self._connections.values()):
                pooled.close_if_revoked(self._identity.credentials.revoked)
            if not self._standby_limit and set(map(str, members.revoked)) - self._identity.credentials.revoked:
                # A second node must confirm the revocation, so even a pool that runs only during calls needs standbys.
                self._standby_limit = STANDBY_CONNECTIONS_MAX
                self._schedule_standby_dial(0)

    def on_writable(self, connection: NodeConnection) -> None:
        if connection is self.current:
            self._send_pending()

    def on_stalled(self, connection: NodeConnection) -> None:
        if connection is self._direct_leader:
            addresses = [address for address in self._finder.usable_addresses if address not in self._rejections]
            self._dial_missing(addresses, STANDBY_CONNECTIONS_MAX)

    def on_lost(self, connection: NodeConnection, cause: ReconnectCause, text: str, waited_s: float) -> None:
        """Requeue the connection's requests, and continue discovery if the connection was in use."""
        address, text = connection.address, escape_control_chars(text)
        self._connections.pop(address, None)
        has_other_token = False
        if self._identity is not None and connection.rejection and connection.rejection.reason == "certificate":
            has_other_token = self._tokens.advance(address)
            text = self._identity.explain_rejection(text)
        if not self.is_confirmed or connection is self.current:
            self.last_error = text
        if cause in TIMEOUT_CAUSES:
            self._finder.suspect(address, self.now_ns())
        if connection.was_shed:
            self._dial_backoff.record_closed_handshake(address, text, self.now_ns())
        elif connection.rejection is not None and not has_other_token:
            self._rejections[address] = text
        was_active = connection is self.current or connection is self._candidate
        if connection.welcome is None or not self._forwarding.is_trusted(address):
            was_costly = was_active and (cause == ReconnectCause.TIMEOUT_DIAL or address == self._finder.leader_hint)
            self._forwarding.record_failed_dial(address, self.now_ns(), was_costly=was_costly)
            if not was_active:
                self._schedule_probe()
        if connection is self._candidate:
            self._candidate = None
        if connection is self.current:
            self._route.current = None
            self._clear_confirmation()
        if was_active:
            if self._finder.leader_hint == address:
                self._finder.leader_hint = None
            self._record_reconnect(connection, cause, text, waited_s)
        self._detach_connection(connection)
        if not was_active:
            self._send_pending()
            if address not in self._rejections:
                self._schedule_standby_dial(self._next_standby_backoff_s())
        elif self._needs_connection():
            self._try_next_node()

    # Internals

    @property
    def _direct_leader(self) -> NodeConnection | None:
        """The current connection, if it has served requests and is meant to lead to the leader itself."""
        current = self.current
        if current is None or not self.is_confirmed or current.uses_forwarding or self.max_staleness_ms is not None:
            return None
        return current

    def _adopt_late_connection(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Use a connection that has opened after its dial timeout, if the pool is still looking for a node."""
        if self.current is not None or not self._needs_connection():
            return
        can_serve = leader_hint is None or (isinstance(leader_hint, Redirect) and self._forwarding.is_active)
        if not can_serve and self._candidate not in (None, connection):
            return
        self._candidate = connection  # The dial of any other node continues in the background.
        if self._backoff_timer is not None:
            self._backoff_timer.cancel()
            self._backoff_timer = None
            self._record_step(DiscoveryAction.RESUME)
            self._finder.tried.clear()

    def _postpone_standbys(self, late_connection: NodeConnection) -> None:
        """Delay the standby connections, because a slow node is probably working through a storm of clients."""
        duration_s = (self.now_ns() - late_connection.dial_started_ns) / NS_PER_S
        delay_max_s = min(STANDBY_DELAY_FACTOR * duration_s, STANDBY_BACKOFF_RANGE_S[1])
        self._standby_delay_s = delay_max_s * self.rng.uniform(0.5, 1)

    def _prefer_announced_leader(self, notice: Redirect) -> None:
        """During discovery, try a newly elected leader next, even if it was no leader earlier in this round.

        A dial of another node, which may be the unreachable old leader, continues in the background.
        """
        if self.is_confirmed or self._forwarding.is_active or self.max_staleness_ms is not None:
            return
        address = self._record_redirect(notice)
        candidate = self._candidate
        if address is None or (candidate is not None and candidate.address == address):
            return
        self._finder.prefer(address)
        if candidate is not None:
            self._candidate = None
            text = f"node {notice.leader} became the leader during the dial of {candidate.address}"
            self._record_reconnect(candidate, ReconnectCause.REDIRECT, text, 0.0)
            self._try_next_node()

    def _leave_deposed_leader(self, notice: Redirect) -> None:
        """Follow another node's notice of a different leader. It may be stale, so a responsive node takes priority."""
        current = self._direct_leader
        if current is None or self._get_node_at(current.address) == notice.leader:
            return

        def leave() -> None:
            if current is self._direct_leader:
                self._finder.leader_hint = self._record_redirect(notice)
                current.close_as_deposed(notice.leader)

        current.call_when_silent(leave)

    def _on_not_leader(self, connection: NodeConnection, reply: Redirect | NoLeader | OutcomeUnknown) -> None:
        """Switch away from a node that is not the leader, keeping its connection for pending replies and reuse."""
        if connection is not self.current:
            return
        if isinstance(reply, Redirect):
            self._adopt_first_incarnation(connection)
        address = connection.address
        self._route.current = None
        self._clear_confirmation()
        self._subscription_mover.record_departure()
        self._finder.tried.add(address)
        self._finder.leader_hint = None
        if connection.unserved_since_ns is None and not isinstance(reply, Redirect):
            connection.unserved_since_ns = self.now_ns()
        cause = ReconnectCause.NO_LEADER
        if isinstance(reply, Redirect):
            cause = ReconnectCause.REDIRECT
            text = f"{address} redirected to node {reply.leader} at {escape_control_chars(reply.address)}"
            self._finder.leader_hint = self._record_redirect(reply)
            if self._finder.leader_hint is None:
                text = f"{address} redirected to invalid address {reply.address!r}"
        else:
            text = f"{address}: {escape_control_chars(reply.text)}"
            if isinstance(reply, NoLeader):
                self._finder.postpone(address, reply.retry_after_ms, self.now_ns())
        self.last_error = text
        self._record_reconnect(connection, cause, text, 0.0)
        if self._needs_connection():
            self._try_next_node()

    def _on_transient_rejection(self, connection: NodeConnection, reply: RequestRejected) -> None:
        """Look for another node if this one has done nothing but reject requests for too long."""
        address = connection.address
        if connection is self.current and self._route.rejection_timer.record_rejection(address, self.now_ns()):
            self._route.current = None
            self._clear_confirmation()
            self._finder.start_round_without(address)
            self.last_error = f"{address} keeps rejecting requests: {escape_control_chars(reply.text)}"
            self._record_reconnect(connection, ReconnectCause.ERROR, self.last_error, 0.0)
            if self._needs_connection():
                self._try_next_node()
        # The connection to a member stays open, so that returning costs an overloaded leader no handshake. Any other
        # address may be a load balancer, which picks another node only for a new connection. Closing must wait for the
        # last reply, or the requests in flight would end with an unknown outcome instead of a rejection.
        has_left = connection.is_open and connection is not self.current
        may_be_balancer = address not in self._member_addresses
        if has_left and may_be_balancer and _get_oldest_pending_ns(self.sessions, connection) is None:
            self._drop(connection)
            self._send_pending()  # It may have carried subscriptions.

    def _adopt_first_incarnation(self, connection: NodeConnection) -> None:
        """Accept the incarnation of a working node that had no leader during the handshake, if none is known yet."""
        if not self.incarnations.latest:
            self.incarnations.observe(connection.incarnation)
            self._incarnation = connection.incarnation

    def _record_redirect(self, redirect: Redirect) -> Address | None:
        """Remember the leader that a redirect names, and return its address, or None if that is invalid."""
        try:
            address = parse_address(redirect.address)
        except ValueError:
            return None
        self._advertised_leader = redirect.leader, address
        leads_to_other_node = self._get_node_at(address) not in (None, redirect.leader)
        self._forwarding.record_redirect(address, self.now_ns(), leads_to_other_node=leads_to_other_node)
        return address

    def _get_node_at(self, address: Address) -> int | None:
        connection = self._connections.get(address)
        return None if connection is None or connection.welcome is None else connection.welcome.node

    def _schedule_probe(self, delay_s: float = 0.0) -> None:
        if self._probe_timer is not None:
            self._probe_timer.cancel()
            self._probe_timer = None
        if self.current is not None and self.current.uses_forwarding and not self._forwarding.state.is_forced:
            self._probe_timer = self._io.call_later(delay_s, self._probe_leader)

    def _probe_leader(self) -> None:
        """Dial the leader's advertised address in the background, and stop forwarding once it is connected."""
        self._probe_timer = None
        if self.current is None or not self.current.uses_forwarding or self._advertised_leader is None:
            return
        leader, address = self._advertised_leader
        connection = self._connections.get(address)
        if connection is None:
            if delay_s := self._forwarding.get_probe_delay_s(address, self.now_ns()):
                self._schedule_probe(delay_s + self.timeouts.backoff_min_s)
            elif len(self._connections) < HOPS_MAX:
                self._dial(address, STANDBY_CLIENT_ID)
        elif connection is not self.current and self._get_node_at(address) == leader:
            self._forwarding.state.is_needed = False
            self.switch_to(address)

    def _adopt_view(self) -> None:
        self._finder.add_addresses(self._view.addresses)
        self._finder.leader_hint = self._view.leader
        self._adaptive_timeouts.record_handshake(self._view.handshake_s)

    def _remove_session(self, client: int) -> None:
        self.sessions.pop(client, None)

    def _clear_confirmation(self) -> None:
        if self.is_confirmed:
            self.is_confirmed = False
            self._finder.tried.clear()

    def _needs_connection(self) -> bool:
        return not self.is_closed and (
            bool(self._connect_waiters)
            or bool(self.subscriptions)
            or any(session.outstanding for session in self.sessions.values())
        )

    def _try_next_node(self) -> None:
        """Try the next node in this round, or end the round if none is left."""
        now_ns = self.now_ns()
        address = self._finder.choose_next(now_ns)
        if address is None:
            self._end_round(now_ns)
            return
        self._finder.tried.add(address)
        connection = self._connections.get(address)
        if connection is not None and self._should_redial(connection, now_ns):
            self._drop(connection)
            connection = None
        if connection is not None and connection.is_open:
            self._record_step(DiscoveryAction.USE, address)
            self._route.current = connection
            if self._forwarding.is_active:
                connection.enable_forwarding()
            self._send_pending()
            if connection.uses_forwarding:
                self._notify_connect_waiters()
            return
        if connection is not None:  # A standby connection is already dialing.
            self._candidate = connection
            return
        for other in list(self._connections.values())[: max(len(self._connections) + 1 - HOPS_MAX, 0)]:
            if self.get_oldest_pending_ns(other) is None:
                self._drop(other)
        self._record_step(DiscoveryAction.DIAL, address)
        self._candidate = self._dial(address, self._pick_client_id())

    def _should_redial(self, connection: NodeConnection, now_ns: int) -> bool:
        """Return whether to replace a connection, to turn forwarding off or to let a balancer pick another node."""
        if connection.uses_forwarding and not self._forwarding.is_active:
            return True
        if self.incarnations.latest and connection.incarnation not in ("", self.incarnations.latest):
            return True
        since_ns = connection.unserved_since_ns
        return since_ns is not None and now_ns - since_ns >= self._forwarding.redial_after_ns

    def _dial(self, address: Address, client: ClientId) -> NodeConnection:
        token = self._tokens.get(address)
        hello = ClientHello(
            PROTOCOL_VERSION, self._cluster, self.codec.application, client, token, self.codec.schema_digest
        )
        connection = NodeConnection(
            self._io,
            address,
            self,
            codec=self.codec,
            hello=hello,
            timeouts=self._adaptive_timeouts,
            identity=self._identity,
        )
        self._connections[address] = connection
        connection.dial()
        return connection

    def _next_standby_backoff_s(self) -> float:
        """Record a standby connection failure and return the delay before redialing."""
        min_s, max_s = STANDBY_BACKOFF_RANGE_S
        first_ns, last_ns = self._standby_outage_ns
        now_ns = self.now_ns()
        if now_ns - last_ns > 2 * max_s * NS_PER_S:
            first_ns = now_ns
        self._standby_outage_ns = first_ns, now_ns
        return min(max((now_ns - first_ns) / NS_PER_S / 10, min_s), max_s)

    def _schedule_standby_dial(self, delay_s: float) -> None:
        if self._standby_limit and self._standby_timer is None and not self.is_closed:
            self._standby_timer = self._io.call_later(delay_s, self._dial_standbys)

    def _dial_standbys(self) -> None:
        """Connect to other nodes ahead of a failover, because each TLS handshake costs a busy node milliseconds."""
        self._standby_timer = None
        if self.is_confirmed:
            self._dial_missing(self._finder.usable_addresses, self._standby_limit)

    def _dial_missing(self, addresses: Sequence[Address], standby_limit: int) -> None:
        missing = [address for address in addresses if address not in self._connections]
        missing.sort(key=self._dial_backoff.get_end_ns)
        for address in missing[: max(standby_limit + 1 - len(self._connections), 0)]:
            remaining_ns = self._dial_backoff.get_end_ns(address) - self.now_ns()
            if remaining_ns > 0:
                self._schedule_standby_dial(max(remaining_ns / NS_PER_S, STANDBY_DIAL_DELAY_S))
            else:
                self._dial(address, STANDBY_CLIENT_ID)

    def _end_round(self, now_ns: int) -> None:
        """Back off after an unsuccessful round, or fail all requests if every node rejected the handshake."""
        if all(address in self._rejections for address in self._finder.usable_addresses):
            text = "; ".join(dict.fromkeys(self._rejections.values()))
            self._rejections.clear()
            self._notify_connect_waiters()
            for session in list(self.sessions.values()):
                session.fail_all("rejected", text)
            for subscription in list(self.subscriptions.values()):
                subscription.fail("rejected", text)
            return
        for address in self._finder.addresses:  # The configured nodes may be gone while discovered ones work.
            if address not in self._connections and self._forwarding.should_explore(address, now_ns):
                self._dial(address, STANDBY_CLIENT_ID)
        self._adaptive_timeouts.record_failed_round()
        self._backoff_timer = self._io.call_later(self._finder.next_backoff_s(now_ns), self._start_round)
        self._record_step(DiscoveryAction.PAUSE)

    def _start_round(self) -> None:
        self._backoff_timer = None
        self._record_step(DiscoveryAction.RESUME)
        self._finder.tried.clear()
        if self._needs_connection():
            self._try_next_node()

    def _notify_connect_waiters(self) -> None:
        waiters, self._connect_waiters = self._connect_waiters, []
        for on_done in waiters:
            on_done()

    def _send_pending(self) -> None:
        for session in list(self.sessions.values()):
            if session.outstanding:
                session.send_pending()
        self._subscription_mover.follow_pool()

    def _is_connected_and_idle(self) -> bool:
        return self.current is not None and _get_oldest_pending_ns(self.sessions, self.current) is None

    def _drop(self, connection: NodeConnection) -> None:
        self._connections.pop(connection.address, None)
        connection.close()
        self._detach_connection(connection)

    def _detach_connection(self, connection: NodeConnection) -> None:
        for session in list(self.sessions.values()):
            session.on_lost(connection)
        for subscription in list(self.subscriptions.values()):
            subscription.on_lost(connection)

    def _pick_client_id(self) -> ClientId:
        """Return any session's ID for the handshake. Each request carries its own client ID."""
        return ClientId(next(iter(self.sessions), 0))

    def _record_reconnect(self, connection: NodeConnection, cause: ReconnectCause, text: str, waited_s: float) -> None:
        self.reconnects[cause] += 1
        if cause == ReconnectCause.TIMEOUT_DIAL:
            self._adaptive_timeouts.record_dial_timeout(connection.address)
        elif cause in TIMEOUT_CAUSES:
            self._adaptive_timeouts.record_silence(connection.dial_started_ns, self.now_ns())
        elif cause == ReconnectCause.NO_LEADER:
            self._adaptive_timeouts.record_election()
        self._record_step(DiscoveryAction.LEFT, connection.address, cause)
        event = ReconnectEvent(self.now_ns(), connection.address, cause, text, waited_s)
        self.reconnect_events.append(event)
        if self.on_reconnect is not None:
            self.on_reconnect(event)

    def _record_step(
        self, action: DiscoveryAction, address: Address | None = None, cause: ReconnectCause | Literal[""] = ""
    ) -> None:
        self.steps.append(DiscoveryStep(self.now_ns(), action, "" if address is None else str(address), cause))


def _get_oldest_pending_ns(requesters: Mapping[Any, Session | Subscription], connection: NodeConnection) -> int | None:
    send_times = (requester.get_oldest_pending_ns(connection) for requester in requesters.values())
    return min((sent_ns for sent_ns in send_times if sent_ns is not None), default=None)
