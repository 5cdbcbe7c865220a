"""The client's view of a cluster: at most one connection to each node, one of them in use, and when to leave it.

Looking for the leader goes in rounds, see `paxos_twisted_client.leader_discovery`. The first round begins at once when
a connection is lost: a process that died refuses us at once, and a redirect to it costs nothing.

    look_for_leader ─> ask: dial, or use the connection that is there
                        ├─ welcomed ─────────────> in use ── answers ──> settled: the next trouble starts a new round
                        ├─ refused, rejected, timeout ─> next                      │
                        └─ redirect, no leader <───────────────────────────────────┘
                             └─> the named node, or next; none left: pause, then a new round
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from random import Random
from time import monotonic_ns
from typing import Any, Final, NamedTuple

from twisted.internet.defer import Deferred, DeferredList

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted.common.sanitize import visible
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import AT_LEADER, Events, Members, NoLeader, Redirect, Refused, Unknown
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello
from paxos_twisted.security.identity import Identity
from paxos_twisted.transport.interfaces import Clock, DelayedCall, Endpoint
from paxos_twisted.transport.transport import TcpEndpoint
from paxos_twisted_client.codec import Codec
from paxos_twisted_client.connection import CAUSES, NO_LEADER, NS, REDIRECT, TIMEOUTS, NodeConnection
from paxos_twisted_client.leader_discovery import Route
from paxos_twisted_client.limits import HOPS_MAX, MOVES_KEPT, SPARE_PAUSE_S, SPARE_S, SPARES_MAX, STEPS_KEPT
from paxos_twisted_client.session import Session
from paxos_twisted_client.subscription import Feed
from paxos_twisted_client.timeouts import Patience

NOBODY: Final = ClientId(0)
"""Who connects without asking for anything."""


class Move(NamedTuple):
    """The client left a node, or did not reach it."""

    time_ns: int
    address: Address
    cause: str
    """One of `paxos_twisted_client.connection.CAUSES`."""
    text: str
    waited_s: float
    """How long we had waited for a timeout; 0 for other causes."""


class Step(NamedTuple):
    """What the client did on its way to a node that answers."""

    time_ns: int
    what: str
    """dial, welcome (the node greets us), use (a connection that is there), left, pause (no node helped), resume."""
    address: str = ""
    cause: str = ""
    """Why it left, see `Move`."""


class Pool:
    """Connections to one cluster, shared by any number of sessions."""

    def __init__(
        self,
        reactor: Clock,
        addresses: Sequence[Address],
        *,
        cluster: str,
        application: str,
        patience: Patience | None = None,
        rng: Random | None = None,
        identity: Identity | None = None,
        now_ns: Callable[[], int] = monotonic_ns,
        endpoint: Callable[[Address], Endpoint] | None = None,
        on_move: Callable[[Move], None] | None = None,
        loss: float = 0.0,
        age_ms: int | None = None,
    ) -> None:
        """`identity`: how we prove who we are, to nodes that do the same; None: nobody does, and all is in clear text.
        `endpoint` makes what dials an address: TCP by default. `rng` draws client ids and jitter. `loss` is the
        share of messages, in either direction, that this client treats as lost by the network: for tests. `age_ms`: any
        node may answer reads, and lack what is younger (ANY_AGE: whatever it lacks); None: the leader answers them."""
        assert addresses
        self.patience = patience or Patience()
        self.now_ns = now_ns
        self.age_ms = age_ms
        self.codec = Codec(application)
        self.sessions: dict[int, Session] = {}
        self.feeds: dict[str, Feed] = {}
        """What is followed, by topic."""
        self.current: NodeConnection | None = None  # open, and as far as we know the leader's
        self.is_settled = False  # the current node has answered a request
        self.reconnects = dict.fromkeys(CAUSES, 0)  # how often we left a node, or did not reach it
        self.moves: deque[Move] = deque(maxlen=MOVES_KEPT)
        self.steps: deque[Step] = deque(maxlen=STEPS_KEPT)
        self.trouble = ""  # what went wrong last, for people; "" while all is well
        self._reactor = reactor
        self._cluster = cluster
        self._identity = identity
        self._rng = rng or Random()
        self._route = Route(addresses, self.patience, self._rng)
        self._loses = None if not loss else lambda: self._rng.random() < loss
        self._endpoint = endpoint or (lambda address: TcpEndpoint(reactor, address, identity))
        self.on_move = on_move
        self._connections: dict[Address, NodeConnection] = {}  # at most one for each node; dialling or open
        self._candidate: NodeConnection | None = None  # the one that is dialling, to be used
        self._spares = SPARES_MAX if identity is not None else 0
        self._spare_call: DelayedCall | None = None
        self._spares_lost_ns = (0, 0)  # the first and the last time in a row
        self._pause: DelayedCall | None = None
        self._rejections: dict[Address, str] = {}
        self._opening: list[Deferred[None]] = []  # fire when a node is in use that may lead
        self._is_closed = False
        self.user = 0
        """By which number the nodes know us."""

    # From the program.

    def session(self, client: ClientId | None = None, birth: int | None = None) -> Session:
        """Open a session: a new random client id, or one that an earlier run of the program has kept, with its birth.
        Nothing is sent before its first request."""
        assert not self._is_closed, "the client was closed: call it inside its `with` block"
        session = Session(self, self._reactor, self._rng)
        if client is not None:
            session.client, session.birth = client, birth
        self.sessions[session.client] = session
        return session

    def follow(
        self,
        topic: str,
        start: int,
        on_events: Callable[[int, Sequence[Any]], None],
        on_gap: Callable[[int, int], None] | None = None,
    ) -> Feed:
        """Get the events of a topic from position `start` on (-10: the last ten), whatever node is in use.

        `on_events(first, events)` gets each event once and in order; an empty list once says that there are none yet.
        `on_gap(first, stop)` is told of positions that the cluster had forgotten before they reached us.
        """
        assert topic not in self.feeds
        feed = Feed(self, self._reactor, topic, start, on_events, on_gap)
        self.feeds[topic] = feed
        self._pump()
        self.look_for_leader()
        return feed

    def forget(self, session: Session) -> None:
        """Replies to this session are strays from now on."""
        self.sessions.pop(session.client, None)

    def connect(self) -> "Deferred[None]":
        """Look for the leader now, without a request. Fires when a node is in use that has not sent us elsewhere, or
        when the pool gives up: all nodes reject us, or it was closed. `current` tells."""
        done: Deferred[None] = Deferred()
        if self.current is not None:
            done.callback(None)
        else:
            self._opening.append(done)
            self.look_for_leader()
        return done

    def renew(self, session: Session) -> Session:
        """Open a session in the place of one that has expired. What is unanswered in the old one ends there."""
        if not session.outstanding:
            session.close()
        if self.current is not None:
            self.prefer(self.current.address)  # over a new connection: a new session needs a recent welcome
        return self.session()

    def prefer(self, address: Address) -> None:
        """Leave the current connection, and ask this node first. What is under way is sent again."""
        connection, self.current = self.current, None
        if connection is not None:
            self._drop(connection)
            self._new_trouble()
        self._route.hint = address
        self.look_for_leader()

    def steps_since(self, time_ns: int) -> Sequence[Step]:
        """What the client has done since then to reach a node that answers: nothing, as a rule."""
        steps = self.steps
        if not steps or steps[-1].time_ns < time_ns:
            return ()
        return list(takewhile(lambda step: step.time_ns >= time_ns, reversed(steps)))[::-1]

    def troubles_since(self, time_ns: int) -> str:
        """What kept us from each node since then, the last trouble of each, for people."""
        texts: dict[Address, str] = {}
        for move in reversed(self.moves):
            if move.time_ns < time_ns:
                break
            texts.setdefault(move.address, move.text)
        return "; ".join(texts.values())

    @property
    def leader(self) -> str:
        """The node in use, for people; "" when there is none."""
        if self.current is None or self.current.welcome is None:
            return ""
        return f"node {self.current.welcome.node} at {self.current.address}"

    def close(self) -> "Deferred[None]":
        """End all requests and connections. Fires when every socket is closed."""
        self._is_closed = True
        for call in self._pause, self._spare_call:
            if call is not None:
                call.cancel()
        self._pause = self._spare_call = None
        for feed in list(self.feeds.values()):
            feed.close()
        for session in list(self.sessions.values()):
            session.close()
        connections, self._connections = list(self._connections.values()), {}
        self.current = self._candidate = None
        self._opened()
        return DeferredList([connection.close() for connection in connections]).addCallback(lambda _: None)

    # From sessions.

    def look_for_leader(self) -> None:
        """Begin a round, unless one is under way."""
        if self._is_closed or self.current or self._candidate or self._pause:
            return
        self._route.asked.clear()
        self._ask_next()

    # From connections.

    @property
    def reads_age_ms(self) -> int:
        """Over a spare connection we ask without knowing who leads. Just after a failover a follower would take the
        reads, and need up to 100 ms for them: it had better send us on."""
        if self.age_ms is None:
            return AT_LEADER if self._spares and not self.is_settled else 0
        return self.age_ms

    def settle(self, connection: NodeConnection) -> None:
        """A node answers requests: it leads, and the next trouble is a new one."""
        if self.is_settled or connection is not self.current:
            return
        self.is_settled = True
        self.trouble = ""
        self._route.settle(connection.address)
        others = [other for other in self._connections.values() if other is not connection]
        for other in others[self._spares :]:
            if self.waits_since_ns(other) is None:
                self._drop(other)
        self._spares_lost_ns = (self.now_ns(),) * 2
        self._dial_spares_in(SPARE_S)

    def on_open(self, connection: NodeConnection, word: Redirect | NoLeader | None) -> None:
        """A node has welcomed us."""
        if connection is not self._candidate:
            return  # a spare one
        self._candidate = None
        self._step("welcome", connection.address)
        self._rejections.clear()
        self.current = connection
        if connection.user != self.user:
            self.user = connection.user
            for client, session in list(self.sessions.items()):
                session.belong_to(self.user)
                if session.client != client:
                    self.sessions[session.client] = self.sessions.pop(client)
        if word is not None and self.age_ms is None:
            self._on_word(connection, word)
        else:
            self._pump()
            self._opened()

    def on_reply(self, connection: NodeConnection, reply: Refused | Redirect | NoLeader | Unknown) -> None:
        """A node did not answer a request, or says by itself (seq 0) that it does not lead."""
        if reply.seq == 0:
            # Requests under way there get their own replies, which decide.
            is_idle = _oldest_ns(self.sessions, connection) is None
            if isinstance(reply, Redirect | NoLeader) and is_idle and self.age_ms is None:
                self._on_word(connection, reply)
            return
        session = self.sessions.get(reply.client)
        if session is None:
            return
        if not session.on_reply(connection, reply):
            return
        is_again = self.is_settled and isinstance(reply, Redirect) and reply.address == str(connection.address)
        if not (is_again or isinstance(reply, Refused)):  # a node names itself when the members have changed
            self._on_word(connection, reply)
        session.pump()  # another node may be in use already

    def waits_since_ns(self, connection: NodeConnection) -> int | None:
        """When the oldest request was sent that waits for its reply there; None: none does."""
        oldest_ns = [_oldest_ns(asking, connection) for asking in (self.sessions, self.feeds)]
        return min((sent_ns for sent_ns in oldest_ns if sent_ns is not None), default=None)

    def on_events(self, connection: NodeConnection, events: Events[Any]) -> None:
        """A node tells what happened in a topic."""
        feed = self.feeds.get(events.topic)
        if feed is not None and feed.connection is connection:
            feed.take(events)

    def on_members(self, connection: NodeConnection, members: Members) -> None:
        """A node tells where the cluster is now, and whom we must not believe any more."""
        with suppress(ValueError):
            self._route.learn([parse_address(address) for address in members.addresses])
        if self._identity is not None and members.revoked and connection.who is not None:
            self._identity.revoke(members.revoked, connection.who.name)
            for each in list(self._connections.values()):
                each.leave_if_among(self._identity.papers.revoked)

    def on_writable(self, connection: NodeConnection) -> None:
        """Send what was kept back."""
        if connection is self.current:
            self._pump()

    def on_lost(self, connection: NodeConnection, cause: str, text: str, waited_s: float) -> None:
        """A connection ended, or never began."""
        address, text = connection.address, visible(text)
        self._connections.pop(address, None)
        if not self.is_settled or connection is self.current:
            self.trouble = text
        if cause in TIMEOUTS:
            self._route.distrust(address, self.now_ns())
        if connection.rejected is not None and connection.rejected.reason != "full":
            self._rejections[address] = text
        was_used = connection is self.current or connection is self._candidate
        if connection is self._candidate:
            self._candidate = None
        if connection is self.current:
            self.current = None
            self._new_trouble()
        if was_used:
            if self._route.hint == address:
                self._route.hint = None
            self._count(address, cause, text, waited_s)
        self._forget_connection(connection)
        if not was_used:
            self._pump()
            if address not in self._rejections:
                self._dial_spares_in(self._spare_pause_s())
        elif self._is_wanted():
            self._ask_next()

    # Inside.

    def _on_word(self, connection: NodeConnection, word: Redirect | NoLeader | Unknown) -> None:
        """A node does not lead: leave it, keep the connection, for later or for replies that are under way."""
        if connection is not self.current:
            return
        address = connection.address
        self.current = None
        self._new_trouble()
        self._route.asked.add(address)
        self._route.hint = None
        cause = NO_LEADER
        if isinstance(word, Redirect):
            cause = REDIRECT
            text = f"{address} says that node {word.leader} at {visible(word.address)} leads"
            try:
                self._route.hint = parse_address(word.address)
            except ValueError:
                text = f"{address} redirects to {word.address!r}, which is no address"
        else:
            text = f"{address}: {visible(word.text)}"
            if isinstance(word, NoLeader):
                self._route.postpone(address, word.retry_after_ms, self.now_ns())
        self.trouble = text
        self._count(address, cause, text, 0.0)
        if self._is_wanted():
            self._ask_next()

    def _new_trouble(self) -> None:
        if self.is_settled:
            self.is_settled = False
            self._route.asked.clear()

    def _is_wanted(self) -> bool:
        return not self._is_closed and (
            bool(self._opening) or bool(self.feeds) or any(session.outstanding for session in self.sessions.values())
        )

    def _ask_next(self) -> None:
        """Ask the next node of this round, or end the round."""
        now_ns = self.now_ns()
        address = self._route.choose(now_ns)
        if address is None:
            self._end_round(now_ns)
            return
        self._route.asked.add(address)
        connection = self._connections.get(address)
        if connection is not None and connection.is_open:
            self._step("use", address)
            self.current = connection
            self._pump()
            return
        if connection is not None:  # a spare one that is being made
            self._candidate = connection
            return
        for other in list(self._connections.values())[: max(len(self._connections) + 1 - HOPS_MAX, 0)]:
            if self.waits_since_ns(other) is None:
                self._drop(other)
        self._step("dial", address)
        self._candidate = self._dial(address, self._some_client())

    def _dial(self, address: Address, client: ClientId) -> NodeConnection:
        token = "" if self._identity is None else self._identity.token
        hello = ClientHello(PROTOCOL_VERSION, self._cluster, self.codec.application, client, token)
        connection = NodeConnection(
            self._reactor,
            address,
            self,
            codec=self.codec,
            hello=hello,
            patience=self.patience,
            now_ns=self.now_ns,
            loses=self._loses,
        )
        self._connections[address] = connection
        connection.dial(self._endpoint(address))
        return connection

    def _spare_pause_s(self) -> float:
        """A spare connection was lost, or not made."""
        (shortest_s, longest_s), (first_ns, last_ns), now_ns = SPARE_PAUSE_S, self._spares_lost_ns, self.now_ns()
        if now_ns - last_ns > 2 * longest_s * NS:
            first_ns = now_ns
        self._spares_lost_ns = first_ns, now_ns
        return min(max((now_ns - first_ns) / NS / 10, shortest_s), longest_s)

    def _dial_spares_in(self, delay_s: float) -> None:
        if self._spares and self._spare_call is None and not self._is_closed:
            self._spare_call = self._reactor.callLater(delay_s, self._dial_spares)

    def _dial_spares(self) -> None:
        """Be ready for the death of the node in use: a handshake takes a busy node milliseconds for each client."""
        self._spare_call = None
        if self.is_settled:
            missing = [address for address in self._route.addresses if address not in self._connections]
            for address in missing[: max(self._spares + 1 - len(self._connections), 0)]:
                self._dial(address, NOBODY)

    def _end_round(self, now_ns: int) -> None:
        """No node of this round helped: pause, or give up if all have rejected us."""
        if all(address in self._rejections for address in self._route.addresses):
            text = "; ".join(dict.fromkeys(self._rejections.values()))
            self._rejections.clear()
            self._opened()
            for session in list(self.sessions.values()):
                session.end_all("rejected", text)
            return
        self._pause = self._reactor.callLater(self._route.next_pause_s(now_ns), self._new_round)
        self._step("pause")

    def _new_round(self) -> None:
        self._pause = None
        self._step("resume")
        self._route.asked.clear()
        if self._is_wanted():
            self._ask_next()

    def _opened(self) -> None:
        opening, self._opening = self._opening, []
        for done in opening:
            done.callback(None)

    def _pump(self) -> None:
        for session in list(self.sessions.values()):
            if session.outstanding:
                session.pump()
        for feed in list(self.feeds.values()):
            feed.pump()

    def _drop(self, connection: NodeConnection) -> None:
        self._connections.pop(connection.address, None)
        connection.close()
        self._forget_connection(connection)

    def _forget_connection(self, connection: NodeConnection) -> None:
        for session in list(self.sessions.values()):
            session.on_lost(connection)
        for feed in list(self.feeds.values()):
            feed.on_lost(connection)

    def _some_client(self) -> ClientId:
        """The hello names one session; others on the same connection name themselves in their requests."""
        return ClientId(next(iter(self.sessions), 0))

    def _count(self, address: Address, cause: str, text: str, waited_s: float) -> None:
        self.reconnects[cause] += 1
        self._step("left", address, cause)
        move = Move(self.now_ns(), address, cause, text, waited_s)
        self.moves.append(move)
        if self.on_move is not None:
            self.on_move(move)

    def _step(self, what: str, address: Address | None = None, cause: str = "") -> None:
        self.steps.append(Step(self.now_ns(), what, "" if address is None else str(address), cause))


def _oldest_ns(asking: Mapping[Any, Session | Feed], connection: NodeConnection) -> int | None:
    waits = (each.waits_since_ns(connection) for each in asking.values())
    return min((sent_ns for sent_ns in waits if sent_ns is not None), default=None)
