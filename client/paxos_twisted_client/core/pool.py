"""The connection pool, which keeps at most one connection per node and routes requests to the leader.

The pool is always in one `PoolState`::

                   ┌─────────────── a connection to the next node is already open ───────┐
                   │                                                                     v
    BACKING_OFF <─ IDLE ── dial the next node ──> DIALING ── handshake done ──> CONNECTED ── first result ──> SERVING
         │         ^  ^                              │                              │                           │
         └─ timer ─┘  └──────────────────────────────┴───────── `_leave`, with a cause ─────────────────────────┘

It stays idle only while nothing needs a connection. Otherwise, it goes on to the next node of the round, and backs off
when none is left; see `LeaderFinder`. The first round starts as soon as a connection is lost, because a redirect to a
dead process fails immediately and costs little. A handshake proves only that a node is running, so the search ends with
the first result. `NodeTrust` decides whether a node may be used at all.

If the leader is unreachable, the pool asks another node to forward its requests; see `ForwardingPolicy`. It then dials
the leader only in the background, and returns to it once that succeeds; see `LeaderProbe`.

A hung leader neither closes its connections nor redirects. The pool leaves it as soon as a follower announces its
successor on a standby connection (see `StandbyDialer`), and otherwise after the read timeout. An announcement also ends
the wait for a dial.

A node that keeps rejecting requests does not redirect either. The pool then runs a round without it; see
`RejectionTimer`.

An overloaded node closes new connections, or queues their handshakes. The pool redials such a node less and less often;
see `DialBackoff`. It cannot tell a queued handshake from a hung node, so it moves on after the dial timeout, which
grows with each failed round; see `AdaptiveTimeouts`. A handshake that the node has answered continues in the
background.

While no node accepts requests, each round sends only one of those that are waiting; see `RetryGate`. Likewise, it moves
only one subscription from node to node; see `SubscriptionMover`.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import count
from typing import Any, Final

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
from paxos_twisted_client.core.cluster_view import ClusterView
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.connection import NS_PER_S, TIMEOUT_CAUSES, NodeConnection
from paxos_twisted_client.core.dial_backoff import DialBackoff
from paxos_twisted_client.core.discovery_log import DiscoveryLog, ReconnectEvent
from paxos_twisted_client.core.forwarding import ForwardingPolicy
from paxos_twisted_client.core.incarnation import RECOVERED, describe_recovery
from paxos_twisted_client.core.interfaces import ClientIdentity, PoolIO, Timer
from paxos_twisted_client.core.leader_discovery import LeaderFinder
from paxos_twisted_client.core.leader_probe import LeaderProbe
from paxos_twisted_client.core.node_trust import NodeTrust, Verdict
from paxos_twisted_client.core.rejections import RejectionTimer
from paxos_twisted_client.core.retry_gate import RetryGate
from paxos_twisted_client.core.route import Route
from paxos_twisted_client.core.session import Request, Session
from paxos_twisted_client.core.standbys import StandbyDialer
from paxos_twisted_client.core.subscription import RangeWatch, Subscriber, Subscription
from paxos_twisted_client.core.subscription_mover import SubscriptionMover
from paxos_twisted_client.core.timeouts import AdaptiveTimeouts, Timeouts
from paxos_twisted_client.core.token_choice import TokenChoice
from paxos_twisted_client.limits import (
    HOPS_MAX,
)

STANDBY_CLIENT_ID: Final = ClientId(0)
"""The client ID in the handshake of a standby connection, which belongs to no session."""


class PoolState(Enum):
    """How far a pool has got in finding a node that serves it."""

    IDLE = auto()
    """It has chosen no node."""
    DIALING = auto()
    """It waits for the handshake with the chosen node."""
    CONNECTED = auto()
    """It sends requests to the chosen node, which has yet to return a result."""
    SERVING = auto()
    """The chosen node has returned a result."""
    BACKING_OFF = auto()
    """It has tried every node in this round, and waits for the next one."""
    CLOSED = auto()
    """It has been closed, which can happen in any state and is final."""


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
        self.log = DiscoveryLog(io.now_ns)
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
        self._trust = NodeTrust(self._view, self._forwarding, identity)
        self._member_addresses: Sequence[Address] = ()  # As advertised in the latest membership update.
        self._dial_backoff = DialBackoff(self.timeouts, io.rng)
        self._finder = LeaderFinder(addresses, self.timeouts, io.rng, self._forwarding.is_usable, self._dial_backoff)
        self._adopt_view()
        self.on_reconnect: Callable[[ReconnectEvent], None] | None = None
        """An observer that is called whenever the pool leaves a node or fails to reach one."""
        self.on_served: Callable[[], None] | None = None
        """An observer that is called before the first result from the current node, and before any events from it."""
        self._connections: dict[Address, NodeConnection] = {}  # At most one per node, dialing or open.
        self._standbys = StandbyDialer(
            io, self._connections.keys(), self._dial_backoff, self._list_standby_addresses, self._dial_in_background
        )
        if identity is not None and io.runs_while_idle:
            self._standbys.enable()
        self._probe = LeaderProbe(
            io,
            self._route,
            self._connections,
            self._forwarding,
            margin_s=self.timeouts.backoff_min_s,
            dial=self._dial_in_background,
            on_reached=self.switch_to,
        )
        self.state = PoolState.IDLE
        self._chosen: NodeConnection | None = None  # Set while dialing, connected or serving.
        self._backoff_timer: Timer | None = None  # Set while backing off.
        self._rejections: dict[Address, str] = {}
        self._connect_waiters: list[Callable[[], object]] = []
        self.user_id = 0
        """The ID of the authenticated user, as reported in the handshake."""

    # Public interface

    @property
    def current(self) -> NodeConnection | None:
        """The open connection to the presumed leader."""
        return self._route.current

    @property
    def leader(self) -> str:
        """A description of the current node, or "" if there is none."""
        if self.current is None or self.current.welcome is None:
            return ""
        return f"node {self.current.welcome.node} at {self.current.address}"

    @property
    def is_closed(self) -> bool:
        """Whether `close` has been called."""
        return self.state is PoolState.CLOSED

    def open_session(self) -> Session:
        """Open a session with a random ID. Nothing is sent until its first request."""
        assert not self.is_closed, "the client is closed; use it inside its `with` block"
        session = Session(
            self.user_id, self._route, self.codec, self._adaptive_timeouts, self._io, self._remove_session
        )
        self.sessions[session.client] = session
        return session

    def renew(self, session: Session) -> Session:
        """Open a replacement for an expired session. Pending requests complete in the old session."""
        if not session.outstanding:
            session.close()
        if self.current is not None:
            self.switch_to(self.current.address)  # Reconnect, so that the new session gets a recent start slot.
        return self.open_session()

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
        if self._chosen is not None:
            self._leave(None)
        for connection in list(self._connections.values()):
            self._drop(connection)
        self._adopt_view()

    def switch_to(self, address: Address) -> None:
        """Close the current connection and try `address` first. Requests in flight are resent."""
        if (connection := self.current) is not None:
            self._leave(None)
            self._drop(connection)
        self._finder.leader_hint = address
        self.discover_leader()

    def explain_delay(self, time_ns: int) -> str:
        """Return a message that lists the latest error for each node since `time_ns`."""
        errors = self.log.list_errors(time_ns)
        for address, error in self._dial_backoff.list_errors(time_ns).items():  # It may not have been dialed since.
            errors.setdefault(address, error)
        return "; ".join(errors.values()) or self.last_error or "no reply"

    def close(self, on_closed: Callable[[], object] = lambda: None) -> None:
        """Fail all requests and subscriptions, close all connections, and call `on_closed` once they are closed."""
        self._enter(PoolState.CLOSED)
        self._standbys.close()
        self._probe.cancel()
        self._subscription_mover.close()
        for subscription in list(self.subscriptions.values()):
            subscription.fail("closed", "the client was closed")
        for session in list(self.sessions.values()):
            session.close()
        connections = list(self._connections.values())
        self._connections.clear()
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

    # Changing state. Only `_enter` assigns it, and `_leave` is the only way from a chosen node back to idle.

    def _enter(self, state: PoolState, chosen: NodeConnection | None = None) -> None:
        """Change the state, together with everything that belongs to it."""
        if self._backoff_timer is not None:
            self._backoff_timer.cancel()
            self._backoff_timer = None
        self.state = state
        self._chosen = chosen
        self._route.current = None if state is PoolState.DIALING else chosen

    def _leave(self, cause: ReconnectCause | None, text: str = "", waited_s: float = 0.0) -> None:
        """Give up the chosen node, and become idle. Its connection stays, for pending replies and for reuse.

        Args:
            cause: What went wrong, or None if the client leaves of its own accord, which is not reported.
            text: The explanation for the user.
            waited_s: The time spent waiting for a timeout.
        """
        connection = self._chosen
        assert connection is not None
        if self.state is PoolState.SERVING:  # The last search succeeded, so the next one is a new round.
            self._finder.tried.clear()
        self._enter(PoolState.IDLE)
        if cause is None:
            return
        if cause == ReconnectCause.TIMEOUT_DIAL:
            self._adaptive_timeouts.record_dial_timeout(connection.address)
        elif cause in TIMEOUT_CAUSES:
            self._adaptive_timeouts.record_silence(connection.dial_started_ns, self.now_ns())
        elif cause == ReconnectCause.NO_LEADER:
            self._adaptive_timeouts.record_election()
        event = self.log.record_reconnect(connection.address, cause, text, waited_s)
        if self.on_reconnect is not None:
            self.on_reconnect(event)

    # Trying nodes in rounds

    def discover_leader(self) -> None:
        """Start a discovery round, unless the pool is closed, connected or already searching."""
        if self.state is PoolState.IDLE:
            self._finder.tried.clear()
            self._try_next_node()

    def _continue_round(self) -> None:
        """Try the next node if anything needs a connection, unless a callback has already resumed the search."""
        if self.state is PoolState.IDLE and self._needs_connection():
            self._try_next_node()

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
            self.log.record_step(DiscoveryAction.USE, address)
            self._enter(PoolState.CONNECTED, connection)
            if self._forwarding.is_active:
                connection.enable_forwarding()
            self._send_pending()
            if connection.uses_forwarding:
                self._notify_connect_waiters()
            return
        if connection is not None:  # A standby connection is already dialing.
            self._enter(PoolState.DIALING, connection)
            return
        for other in list(self._connections.values())[: max(len(self._connections) + 1 - HOPS_MAX, 0)]:
            if self.get_oldest_pending_ns(other) is None:
                self._drop(other)
        self.log.record_step(DiscoveryAction.DIAL, address)
        self._enter(PoolState.DIALING, self._dial(address, self._pick_client_id()))

    def _should_redial(self, connection: NodeConnection, now_ns: int) -> bool:
        """Return whether to replace a connection, to turn forwarding off or to let a balancer pick another node."""
        if connection.uses_forwarding and not self._forwarding.is_active:
            return True
        if self.incarnations.latest and connection.incarnation not in ("", self.incarnations.latest):
            return True
        since_ns = connection.unserved_since_ns
        return since_ns is not None and now_ns - since_ns >= self._forwarding.redial_after_ns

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
                self._dial_in_background(address)
        self._adaptive_timeouts.record_failed_round()
        self._enter(PoolState.BACKING_OFF)
        self._backoff_timer = self._io.call_later(self._finder.next_backoff_s(now_ns), self._start_round)
        self.log.record_step(DiscoveryAction.PAUSE)

    def _start_round(self) -> None:
        self._backoff_timer = None
        self._resume()
        self._continue_round()

    def _resume(self) -> None:
        """End the backoff, and begin a new round."""
        self._enter(PoolState.IDLE)
        self.log.record_step(DiscoveryAction.RESUME)
        self._finder.tried.clear()

    def _adopt_view(self) -> None:
        self._finder.add_addresses(self._view.addresses)
        self._finder.leader_hint = self._view.leader
        self._adaptive_timeouts.record_handshake(self._view.handshake_s)

    # From a handshake to the first result. The public methods from here on implement `ConnectionObserver`.

    def on_open(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Use a connection whose handshake is done, if its node is trusted and the pool is waiting for it."""
        self._dial_backoff.reset(connection.address)
        match self._trust.judge(connection, is_leaderless=isinstance(leader_hint, NoLeader)):
            case Verdict.FOREIGN:
                connection.close_as_foreign()
                return
            case Verdict.OUTDATED:
                connection.close_as_outdated()
                return
        self.follow_incarnation()
        if connection.is_overdue and self.state is not PoolState.SERVING:
            # The link may be slow. The pool may use this connection later, even if it is trying another node now.
            self._adaptive_timeouts.record_handshake(connection.handshake_s)
            self._standbys.on_slow_handshake(connection.dial_started_ns)
            self._adopt_late_connection(connection, leader_hint)
        if connection is self._chosen and self.state is PoolState.DIALING:
            self._use_new_connection(connection, leader_hint)
        else:  # A standby connection or a probe.
            if isinstance(leader_hint, Redirect):
                self._leave_deposed_leader(leader_hint)
            self._probe.schedule()

    def _adopt_late_connection(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Use a connection that has opened after its dial timeout, if the pool is still looking for a node."""
        if self.current is not None or not self._needs_connection():
            return
        can_serve = leader_hint is None or (isinstance(leader_hint, Redirect) and self._forwarding.is_active)
        if not can_serve and self._chosen not in (None, connection):
            return
        if self.state is PoolState.BACKING_OFF:
            self._resume()
        self._enter(PoolState.DIALING, connection)  # The dial of any other node continues in the background.

    def _use_new_connection(self, connection: NodeConnection, leader_hint: Redirect | NoLeader | None) -> None:
        """Send the pending requests to the chosen node, unless its handshake says that it cannot serve them."""
        self._enter(PoolState.CONNECTED, connection)
        self.log.record_step(DiscoveryAction.WELCOME, connection.address)
        self._rejections.clear()
        if isinstance(leader_hint, Redirect):
            self._retry_gate.on_announcement(leader_hint)
        if connection.user_id != self.user_id:
            self._bind_user(connection.user_id)
        if self._forwarding.is_active:
            connection.enable_forwarding()
            if isinstance(leader_hint, Redirect):
                self._probe.record_redirect(leader_hint)
                leader_hint = None
        if leader_hint is not None and self.max_staleness_ms is None:
            if isinstance(leader_hint, Redirect):  # A nearby node without a leader may be cut off from a distant one.
                self._adaptive_timeouts.record_redirect(connection.address, connection.handshake_s)
            self._on_not_leader(connection, leader_hint)
        else:
            self._adaptive_timeouts.record_handshake(connection.handshake_s)
            self._send_pending()
            self._notify_connect_waiters()

    def _bind_user(self, user_id: int) -> None:
        """Give the sessions IDs that embed the user's, which only a handshake reveals."""
        self.user_id = user_id
        for client, session in list(self.sessions.items()):
            session.bind_user(user_id)
            if session.client != client:
                self.sessions[session.client] = self.sessions.pop(client)

    def _notify_connect_waiters(self) -> None:
        waiters, self._connect_waiters = self._connect_waiters, []
        for on_done in waiters:
            on_done()

    @property
    def read_staleness_ms(self) -> int:
        """The staleness bound to send with reads.

        A standby connection is used without knowing whether its node leads. Just after a failover, a follower could
        take up to 100 ms to serve a read, so `LEADER_ONLY` makes it redirect the client instead.
        """
        if self.max_staleness_ms is None:
            return LEADER_ONLY if self._standbys.limit and self.state is not PoolState.SERVING else 0
        return self.max_staleness_ms

    def confirm_leader(self, connection: NodeConnection) -> None:
        """End leader discovery, close surplus idle connections and schedule standby connections."""
        self.incarnations.has_results = True
        if self.state is not PoolState.CONNECTED or connection is not self._chosen:
            return
        self._adopt_first_incarnation(connection)
        self._enter(PoolState.SERVING, connection)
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
            self._probe.schedule()
            return
        self._forwarding.record_direct_result()
        others = [other for other in self._connections.values() if other is not connection]
        for other in others[self._standbys.limit :]:
            if self.get_oldest_pending_ns(other) is None:
                self._drop(other)
        self._standbys.on_served()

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

    # Reasons to leave a node

    def on_lost(self, connection: NodeConnection, cause: ReconnectCause, text: str, waited_s: float) -> None:
        """Requeue the connection's requests, and continue discovery if the connection was in use."""
        address = connection.address
        self._connections.pop(address, None)
        text = self._record_failure(connection, cause, escape_control_chars(text))
        if connection is self._chosen:
            self.last_error = text
            if self._finder.leader_hint == address:
                self._finder.leader_hint = None
            self._leave(cause, text, waited_s)
            self._detach_connection(connection)
            self._continue_round()
        else:
            if self.state is not PoolState.SERVING:
                self.last_error = text
            self._detach_connection(connection)
            self._send_pending()
            if address not in self._rejections:
                self._standbys.on_lost()

    def _record_failure(self, connection: NodeConnection, cause: ReconnectCause, text: str) -> str:
        """Tell the policies how a connection has ended, and return the explanation for the user."""
        address = connection.address
        has_other_token = False
        if self._identity is not None and connection.rejection and connection.rejection.reason == "certificate":
            has_other_token = self._tokens.advance(address)
            text = self._identity.explain_rejection(text)
        if cause in TIMEOUT_CAUSES:
            self._finder.suspect(address, self.now_ns())
        if connection.was_shed:
            self._dial_backoff.record_closed_handshake(address, text, self.now_ns())
        elif connection.rejection is not None and not has_other_token:
            self._rejections[address] = text
        if connection.welcome is None or not self._forwarding.is_trusted(address):
            is_chosen = connection is self._chosen
            was_costly = is_chosen and (cause == ReconnectCause.TIMEOUT_DIAL or address == self._finder.leader_hint)
            self._forwarding.record_failed_dial(address, self.now_ns(), was_costly=was_costly)
            if not is_chosen:
                self._probe.schedule()
        return text

    def on_slow_handshake(self, connection: NodeConnection, text: str, waited_s: float) -> bool:
        """Try the next node, and let the handshake continue in the background.

        The node has already spent processor time on this handshake, and redialing would waste that work.
        """
        address = connection.address
        if connection is self._chosen:
            self.last_error = text
            self._finder.suspect(address, self.now_ns())
            self._forwarding.record_failed_dial(address, self.now_ns(), was_costly=True)
            if self._finder.leader_hint == address:
                self._finder.leader_hint = None
            self._leave(ReconnectCause.TIMEOUT_DIAL, text, waited_s)
            self._continue_round()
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

    def _on_request_reply(
        self, connection: NodeConnection, reply: RequestRejected | Redirect | NoLeader | OutcomeUnknown
    ) -> None:
        session = self.sessions.get(reply.client)
        if session is None:
            return
        if not session.on_reply(connection, reply):
            return
        names_sender = isinstance(reply, Redirect) and reply.address == str(connection.address)
        is_self_redirect = names_sender and self.state is PoolState.SERVING
        if isinstance(reply, RequestRejected):
            if reply.reason not in FINAL_REJECTIONS:
                self._on_transient_rejection(connection, reply)
        elif not is_self_redirect:  # A node may redirect to itself after a membership change.
            self._on_not_leader(connection, reply)
        session.send_pending()  # The pool may already have switched to another node.

    def _on_notice(self, connection: NodeConnection, notice: Redirect | NoLeader) -> None:
        if isinstance(notice, Redirect):
            self._retry_gate.on_announcement(notice)
            if connection.uses_forwarding:
                self._probe.record_redirect(notice)
                self._probe.schedule()
                return
            is_current = connection is self.current
            self._prefer_announced_leader(notice)
            if not is_current:
                self._leave_deposed_leader(notice)
                return
        if self._should_leave_on_notice(connection, notice):
            self._on_not_leader(connection, notice)

    def _should_leave_on_notice(self, connection: NodeConnection, notice: Redirect | NoLeader) -> bool:
        if self.max_staleness_ms is None:
            # Requests in flight get their own redirects, and the pool leaves then.
            return _get_oldest_pending_ns(self.sessions, connection) is None
        # Any node answers stale reads. But one without a leader learns of no changes, so a watch would starve there.
        return isinstance(notice, NoLeader) and RangeWatch in map(type, self.subscriptions.values())

    def _on_not_leader(self, connection: NodeConnection, reply: Redirect | NoLeader | OutcomeUnknown) -> None:
        """Switch away from a node that is not the leader, keeping its connection for pending replies and reuse."""
        if connection is not self.current:
            return
        if isinstance(reply, Redirect):
            self._adopt_first_incarnation(connection)
        address = connection.address
        self._subscription_mover.record_departure()
        self._finder.leader_hint = None
        if connection.unserved_since_ns is None and not isinstance(reply, Redirect):
            connection.unserved_since_ns = self.now_ns()
        cause = ReconnectCause.NO_LEADER
        if isinstance(reply, Redirect):
            cause = ReconnectCause.REDIRECT
            text = f"{address} redirected to node {reply.leader} at {escape_control_chars(reply.address)}"
            self._finder.leader_hint = self._probe.record_redirect(reply)
            if self._finder.leader_hint is None:
                text = f"{address} redirected to invalid address {reply.address!r}"
        else:
            text = f"{address}: {escape_control_chars(reply.text)}"
            if isinstance(reply, NoLeader):
                self._finder.postpone(address, reply.retry_after_ms, self.now_ns())
        self.last_error = text
        self._leave(cause, text)
        self._finder.tried.add(address)
        self._continue_round()

    def _on_transient_rejection(self, connection: NodeConnection, reply: RequestRejected) -> None:
        """Look for another node if this one has done nothing but reject requests for too long."""
        address = connection.address
        if connection is self.current and self._route.rejection_timer.record_rejection(address, self.now_ns()):
            self.last_error = f"{address} keeps rejecting requests: {escape_control_chars(reply.text)}"
            self._leave(ReconnectCause.ERROR, self.last_error)
            self._finder.start_round_without(address)
            self._continue_round()
        # The connection to a member stays open, so that returning costs an overloaded leader no handshake. Any other
        # address may be a load balancer, which picks another node only for a new connection. Closing must wait for the
        # last reply, or the requests in flight would end with an unknown outcome instead of a rejection.
        has_left = connection.is_open and connection is not self.current
        may_be_balancer = address not in self._member_addresses
        if has_left and may_be_balancer and _get_oldest_pending_ns(self.sessions, connection) is None:
            self._drop(connection)
            self._send_pending()  # It may have carried subscriptions.

    # A hung leader, and the announcement of its successor

    def on_stalled(self, connection: NodeConnection) -> None:
        """Dial the other nodes, even without standbys. A connection reports a stall before its read timeout."""
        if connection is self._direct_leader:
            addresses = [address for address in self._finder.usable_addresses if address not in self._rejections]
            self._standbys.on_leader_stalled(addresses)

    def _leave_deposed_leader(self, notice: Redirect) -> None:
        """Follow another node's notice of a different leader. It may be stale, so a responsive node takes priority.

        A silent leader's connection is closed, and `on_lost` then leaves it as it would after a read timeout.
        """
        current = self._direct_leader
        if current is None or (current.welcome is not None and current.welcome.node == notice.leader):
            return

        def close_current() -> None:
            if current is self._direct_leader:
                self._finder.leader_hint = self._probe.record_redirect(notice)
                current.close_as_deposed(notice.leader)

        current.call_when_silent(close_current)

    def _prefer_announced_leader(self, notice: Redirect) -> None:
        """During discovery, try a newly elected leader next, even if it was no leader earlier in this round.

        A dial of another node, which may be the unreachable old leader, continues in the background.
        """
        if self.state is PoolState.SERVING or self._forwarding.is_active or self.max_staleness_ms is not None:
            return
        address = self._probe.record_redirect(notice)
        dialed = self._chosen.address if self._chosen is not None and self.state is PoolState.DIALING else None
        if address is None or address == dialed:
            return
        self._finder.prefer(address)
        if dialed is not None:
            self._leave(ReconnectCause.REDIRECT, f"node {notice.leader} became the leader during the dial of {dialed}")
            if self.state is PoolState.IDLE:
                self._try_next_node()

    @property
    def _direct_leader(self) -> NodeConnection | None:
        """The current connection, if it has served requests and is meant to lead to the leader itself."""
        current = self.current
        if current is None or self.state is not PoolState.SERVING:
            return None
        return None if current.uses_forwarding or self.max_staleness_ms is not None else current

    # Members, revocations and incarnations

    def on_members(self, connection: NodeConnection, members: MembershipUpdate) -> None:
        """Learn the members' addresses and disconnect from nodes whose certificates are revoked."""
        with suppress(ValueError):
            self._member_addresses = [parse_address(address) for address in members.addresses]
            self._finder.add_addresses(self._member_addresses)
            self._view.addresses = self._finder.addresses
        if self._trust.record_revocations(connection, members, self._finder.addresses):
            self._trust.close_revoked(self._connections.values())
            if not (self._trust.are_confirmed(members.revoked) or self.is_closed):
                # A second node must confirm the revocation, so even a pool that runs only during calls needs standbys.
                self._standbys.enable_now()

    def check_revocations(self) -> None:
        """Act on reported revocations. A pool that does not run while idle needs this between requests.

        A revocation counts only once two nodes have reported it. Brief, infrequent calls never complete the handshake
        of a standby connection, so the next request itself starts at another node.
        """
        if self._view.reported_revocations:
            self._trust.close_revoked(self._connections.values())
            if (witness := self._trust.take_witness()) is not None:
                self.switch_to(witness)

    def follow_incarnation(self) -> None:
        """Abandon the sessions and connections of a superseded incarnation, which another pool may have detected."""
        latest = self.incarnations.latest
        if latest == self._incarnation:
            return
        previous, self._incarnation = self._incarnation, latest
        for connection in list(self._connections.values()):
            if self.incarnations.is_outdated(connection.incarnation):
                if connection is self.current:
                    self._leave(None)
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

    def _adopt_first_incarnation(self, connection: NodeConnection) -> None:
        """Accept the incarnation of a working node that had no leader during the handshake, if none is known yet."""
        if not self.incarnations.latest:
            self.incarnations.observe(connection.incarnation)
            self._incarnation = connection.incarnation

    # Connections and the requests on them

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

    def _dial_in_background(self, address: Address) -> None:
        self._dial(address, STANDBY_CLIENT_ID)

    def _list_standby_addresses(self) -> Sequence[Address]:
        return self._finder.usable_addresses if self.state is PoolState.SERVING else ()

    def _pick_client_id(self) -> ClientId:
        """Return any session's ID for the handshake. Each request carries its own client ID."""
        return ClientId(next(iter(self.sessions), 0))

    def _drop(self, connection: NodeConnection) -> None:
        self._connections.pop(connection.address, None)
        connection.close()
        self._detach_connection(connection)

    def _detach_connection(self, connection: NodeConnection) -> None:
        for session in list(self.sessions.values()):
            session.on_lost(connection)
        for subscription in list(self.subscriptions.values()):
            subscription.on_lost(connection)

    def on_writable(self, connection: NodeConnection) -> None:
        if connection is self.current:
            self._send_pending()

    def _send_pending(self) -> None:
        for session in list(self.sessions.values()):
            if session.outstanding:
                session.send_pending()
        self._subscription_mover.follow_pool()

    def get_oldest_pending_ns(self, connection: NodeConnection) -> int | None:
        oldest_ns = [
            _get_oldest_pending_ns(requesters, connection) for requesters in (self.sessions, self.subscriptions)
        ]
        return min((sent_ns for sent_ns in oldest_ns if sent_ns is not None), default=None)

    def _is_connected_and_idle(self) -> bool:
        return self.current is not None and _get_oldest_pending_ns(self.sessions, self.current) is None

    def _remove_session(self, client: int) -> None:
        self.sessions.pop(client, None)


def _get_oldest_pending_ns(requesters: Mapping[Any, Session | Subscription], connection: NodeConnection) -> int | None:
    send_times = (requester.get_oldest_pending_ns(connection) for requester in requesters.values())
    return min((sent_ns for sent_ns in send_times if sent_ns is not None), default=None)
