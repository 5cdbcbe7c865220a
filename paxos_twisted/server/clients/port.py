"""The client port: gathers the requests of a turn for the driver, and sends each reply to where its client last asked.

read, read, read …  →  take_in()  →  the driver: one run  …  decided  →  answer()  →  one frame per connection
"""

import secrets
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec
from twisted.logger import Logger

from paxos_twisted.common.limits import (
    CLIENT_FRAME_BYTES_MAX,
    CLIENT_SILENCE_S,
    LIMITS,
    Limits,
)
from paxos_twisted.common.principal import Stranger
from paxos_twisted.common.types import NO_NODE, ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import (
    Answer,
    AnswerBundle,
    Answers,
    Bundle,
    Follow,
    Members,
    NoLeader,
    Read,
    Reads,
    Redirect,
    Refused,
    Reply,
    Unfollow,
    Unknown,
    refused,
    reply_to,
)
from paxos_twisted.protocol.command import Command, Refusal, Seat, Series, request_type
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome, Rejected, UserWelcome
from paxos_twisted.protocol.json_lines import LineReader
from paxos_twisted.server.clients.admission import SERIES, Arrivals, AskedReads
from paxos_twisted.server.clients.authentication import LogIn
from paxos_twisted.server.clients.client_stream import RETRY_AFTER_MS, Arrival, Caller, ClientStream
from paxos_twisted.server.clients.reply_delay import AnswerDelay
from paxos_twisted.server.clients.subscriptions import Feeds
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.framing import FrameConnection, notice_silence
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.failures import failure_text
from paxos_twisted.statemachine.users import Users

_log = Logger()

WORKING: Final = msgspec.msgpack.encode(AnswerBundle(()))
"""No answer yet, but what was asked is being worked on."""

WORKING_S: Final = 0.25
"""This often those are told so who have waited for half of it: before a client leaves that takes 0.5 s of silence."""

ELECTION_S: Final = 0.1
"""So long at most requests wait for the next leader. Clients that ask in circles take the election's processor time."""

SESSION_BYTES: Final = 400
"""What a session takes here for as long as its client is connected, roughly."""

FOLLOWER_BYTES: Final = 700
"""The same of a topic that is followed."""


class Requests(Protocol):
    """The driver, as the client port sees it. Nothing in it raises."""

    @property
    def room(self) -> int:
        """What the next requests may cost (see `Application.price`). 0 or less: only those that cost PRICE_OF_LITTLE at
        most are taken, until it is -PRICE_FOR_LITTLE."""
        ...

    @property
    def is_outrun(self) -> bool:
        """Dear requests have no room for a while, whatever becomes of little ones: these may pass them."""
        ...

    @property
    def leader(self) -> NodeId:
        """The known leader, or NO_NODE."""
        ...

    @property
    def has_much_to_do(self) -> bool:
        """Clients wait because much is asked: to ask elsewhere would only add to it."""
        ...

    @property
    def writes_done(self) -> int:
        """Grows while the disk works."""
        ...

    def on_requests(self, body: bytes, commands: Sequence[Command[Any]], price: int) -> None:
        """Take requests, decoded and as one run of bytes, and what they cost. Exactly one reply follows for each."""
        ...

    def on_series(self, raw: bytes, series: Series[Any]) -> None:
        """The same for a series."""
        ...

    def on_reads(self, asked: AskedReads) -> None:
        """Take reads that need no slot: either `answer` or `turn_away` follows."""
        ...


class Listener(Protocol):
    """Is told what clients ask for, and what is answered. Must not raise."""

    def on_came(self, client: ClientId) -> None:
        """A client has connected: it has something to ask."""
        ...

    def on_asked(self, calls: Sequence[Command[Any] | Series[Any] | Read[Any]]) -> None:
        """These go to the driver."""
        ...

    def on_answered(self, calls: Sequence[Command[Any] | Series[Any] | Read[Any] | None]) -> None:
        """These have results, wherever they were asked; None: nobody asked for this one."""
        ...


class Times(Protocol):
    """A histogram of seconds."""

    def observe(self, value: float, count: int = 1) -> None:
        """Count a value, `count` times."""
        ...


class ClientMetrics(Protocol):
    """Where the client port counts."""

    client_requests: dict[tuple[str, str], int]
    """Replies, by operation and outcome (see `_outcome`)."""
    client_redirects: dict[str, int]
    """By when it was said: "connect" or "request"."""
    feed_followers: int
    feed_events: int
    application_failures: dict[str, int]
    """By what the application was doing."""

    @property
    def client_request_duration(self) -> Mapping[str, Times]:
        """From the arrival of a request that was answered to its answer, by operation."""
        ...


class ClientPort:
    """The `Clients` of the driver.

    Args:
        addresses: host:port of every node, for redirects.
        applied: the last applied slot, or whatever else clients take for the birth of a session.
        delay: holds answers back, if the node was told to.
        takes_reads: reads may come without a slot (`paxos_twisted.protocol.client.Reads`).
        users: who may connect; None: nobody but the operator.
    """

    def __init__(
        self,
        *,
        local: LocalNode,
        application: Application,
        addresses: Mapping[NodeId, str],
        connections: Connections,
        requests: Requests,
        applied: Callable[[], Slot],
        metrics: ClientMetrics,
        delay: AnswerDelay | None = None,
        takes_reads: bool = False,
        users: Users | None = None,
        limits: Limits = LIMITS,
    ) -> None:
        self.local = local
        self._limits = limits
        self.application = application
        self.connections = connections
        self.requests = requests
        self.streams: dict[ClientStream, None] = {}
        """All connected clients: a set that keeps its order."""
        self.callers: dict[int, Caller] = {}
        """The sessions whose clients are connected here, by client id ^ `mask`."""
        self.mask = secrets.randbits(62)
        """Clients choose their ids, and can choose such that a dictionary searches through all of them for each. Nobody
        can who does not know this number."""
        self.is_draining = False
        """The node stops, its log has ended, or it has a `rival`: requests are no longer taken."""
        self.rival = ""
        """See `paxos_twisted.server.peers.manager.PeerLinks.rival`."""
        self.has_left: Callable[[], bool] = lambda: False
        """The node is no member any more: it does not hear whose rights have ended."""
        frame_type = request_type(application.op_type, application.series_type)
        frame_type |= Bundle[application.op_type]  # type: ignore[name-defined]
        self.encode = msgspec.msgpack.Encoder().encode
        self.takes_reads = takes_reads
        if takes_reads:
            frame_type |= Reads[application.op_type]  # type: ignore[name-defined]
        self.metrics = metrics
        self.feeds: Feeds | None = None
        """Who follows what; None when the application has no feeds."""
        if application.event_type is not None:
            frame_type |= Follow | Unfollow
            soon = connections.turn.soon
            self.feeds = Feeds(application, self.encode, soon, lambda: requests.leader, metrics)
        self.frame_type = frame_type
        """What clients may send."""
        self.decode = msgspec.msgpack.Decoder(frame_type).decode
        self.delay = delay
        self.listener: Listener | None = None
        self.users = users or Users()
        self.users.on_change = self._look_at_users
        self.log_in = LogIn(self.users, connections.clock)
        connections.room.holds = self._holds
        self.addresses = addresses
        self._members = Members((), self._revoked())
        self._applied = applied
        self.arrivals = Arrivals(self, limits)
        self.take_in = self.arrivals.take_in
        self._turn = connections.turn
        self._lost = NO_NODE  # the last leader whose connection was lost, until it is back
        self._reassured_at = 0.0
        self._has_answered = False  # since then
        self._writes_done = 0  # until then

    @property
    def why_draining(self) -> str:
        """For clients."""
        node = self.local.node
        return (
            f"node {node} does not serve: {self.rival}" if self.rival else f"node {node} is stopping; ask another node"
        )

    def welcome(self, connection: FrameConnection, hello: ClientHello) -> ClientStream | None:
        """Take a client's connection, or reject it and return None."""
        rejected = self.local.check_client(hello)
        is_held = self.arrivals.is_held
        if rejected is None and self.is_draining and not is_held:
            rejected = Rejected("full", self.why_draining)
        user = 0
        try:
            user = self.log_in.number_of(connection.who, hello.token)
        except Stranger as error:
            rejected = Rejected("certificate", str(error))
        if rejected is not None:
            self.connections.count("client", rejected.reason, f"{connection.address}: {rejected.text}")
            connection.finish(self.encode(rejected))
            return None
        room = self.connections.room
        has_own_place = connection.who is not None and not user and len(room.operators) < room.operators.most
        room.admit(connection, room.operators if has_own_place else room.clients, user)
        connection.reader.bytes_max = CLIENT_FRAME_BYTES_MAX
        if isinstance(connection.reader, LineReader):
            connection.reader.decode = msgspec.json.Decoder(self.frame_type).decode
        notice_silence(connection, CLIENT_SILENCE_S)
        node = self.local.node
        about = (
            PROTOCOL_VERSION,
            self.local.cluster,
            node,
            self._applied(),
            self._limits.session_window,
            self.takes_reads,
        )
        connection.send(self.encode(UserWelcome(*about, user) if user else ClientWelcome(*about)))
        if self._members.addresses or self._members.revoked:
            connection.send(self.encode(self._members))
        client = ClientId(hello.client)
        if self.requests.leader != node and not is_held:  # else it is told when its first request is taken
            word = self.direction(client, 0)
            if type(word) is Redirect:
                self.metrics.client_redirects["connect"] += 1
            connection.send(self.encode(word))
        if self.listener is not None:
            self.listener.on_came(client)
        stream = ClientStream(self, connection, hello, user)
        self.streams[stream] = None
        return stream

    def direction(self, client: ClientId, seq: int) -> Redirect | NoLeader:
        """What this node, which does not lead, tells a client."""
        leader = self.requests.leader
        if leader == NO_NODE:
            return NoLeader(client, seq, RETRY_AFTER_MS, f"node {self.local.node} knows no leader now")
        return Redirect(client, seq, leader, self.addresses[leader])

    def on_link(self, node: NodeId, state: LinkState) -> None:
        """If the connection to the leader is lost, requests wait until it is back, or another node leads."""
        if state is LinkState.UP:
            if node == self._lost:
                self._lost = NO_NODE
        elif node == self.requests.leader != self._lost:
            self._lost = node
            self.arrivals.hold(lambda: self.requests.leader not in (NO_NODE, self._lost), ELECTION_S)

    def tell_members(self, seats: Sequence[Seat]) -> None:
        """Let all clients know where the cluster is now, also those that come later."""
        self._tell(tuple(seat.address for seat in sorted(seats, key=lambda seat: seat.node)))

    def _tell(self, addresses: tuple[str, ...]) -> None:
        members = Members(addresses, self._revoked())
        if members != self._members:
            self._members = members
            for stream in self.streams:
                stream.connection.send(self.encode(members))

    def _revoked(self) -> tuple[int, ...]:
        """Never a member. A cluster that was made from a backup may use an id that was logged out in the old one."""
        return tuple(node for node in self.users.revoked_nodes() if node not in self.addresses)

    def _look_at_users(self) -> None:
        """Rights have changed: whoever would not be let in any more has to go now, or may not follow what he does."""
        for stream in list(self.streams):
            try:
                if self.log_in.number_of(stream.connection.who, stream.token, is_in=True) != stream.user:
                    raise Stranger("its user was removed, and let in again")
                if self.feeds is not None and not all(map(stream.may_follow, self.feeds.readers.get(stream, ()))):
                    raise Stranger("it may not follow any more what it does")
            except Stranger as error:
                stream.is_over = True
                self.connections.count("client", "certificate", f"{stream.connection.address}: {error}")
                stream.connection.finish()
        self._tell(self._members.addresses)

    def is_here(self, client: int) -> bool:
        """Whether a client is connected here."""
        return client ^ self.mask in self.callers

    def forget(self, stream: ClientStream) -> None:
        """A connection has ended."""
        if stream in self.streams:
            del self.streams[stream]
        self.arrivals.forget(stream)
        if self.feeds is not None:
            self.feeds.forget(stream)
        callers = self.callers
        for client in stream.clients:
            caller = callers.get(client ^ self.mask)
            if caller is not None and caller.stream is stream:
                del callers[client ^ self.mask]

    def _holds(self) -> Iterator[tuple[FrameConnection, int]]:
        """What is kept for connections beside what they hold themselves, see `Room.holds`."""
        yield from self.arrivals.holds()
        for stream in self.streams:
            yield stream.connection, SESSION_BYTES * len(stream.clients)
        if self.feeds is not None:
            for reader, topics in self.feeds.readers.items():
                assert isinstance(reader, ClientStream)
                yield reader.connection, sum(FOLLOWER_BYTES + 4 * len(topic) for topic in topics)

    # Replies

    def answer(self, commands: Sequence[Command[Any] | Series[Any] | None], results: Sequence[Any]) -> None:
        """Tell the clients that are connected here what their commands have led to. Never raises."""
        callers, mask = self.callers, self.mask
        if not callers:
            return
        if self.listener is not None:
            self.listener.on_answered(commands)
        outcome, is_delayed = self._outcome_of, self.delay is not None
        done: list[Arrival] = []
        touched: list[ClientStream] = []
        last: int = -1
        caller: Caller | None = None
        for command, result in zip(commands, results, strict=True):
            if command is None:
                continue
            client = command.client
            if client != last:
                last, caller = client, callers.get(client ^ mask)
                if caller is not None:
                    stream, open_requests, answers = caller.stream, caller.open, caller.stream.answers
            if caller is None:
                continue
            seq = command.seq
            arrival = open_requests.get(seq)
            is_reread = arrival is not None and arrival.is_reread
            if type(result) is Refusal or type(command) is Series or is_delayed or is_reread:
                self.reply(client, reply_to(command, result))
                continue
            answer = Answer(client, seq, result)
            if not stream.bundles:
                stream.send(answer)
            else:
                if not answers:
                    touched.append(stream)
                answers.append(answer)
            if arrival is not None:  # else it was answered before: the client had repeated its request
                del open_requests[seq]
                if outcome(result) == "ok":
                    if not arrival.done:
                        done.append(arrival)
                    arrival.done += 1
                else:
                    self._count(arrival, "rejected", 1)
        if caller is not None:
            self._has_answered = True
        for arrival in done:
            self._count(arrival, "ok", arrival.done)
            arrival.done = 0
        for stream in touched:
            stream.send_answers()

    def answer_reads(self, asked: AskedReads, results: Sequence[Any]) -> None:
        """Tell the results of reads to those who have asked."""
        if self.listener is not None:
            self.listener.on_answered(asked.reads)
        self._has_answered = True
        name_of, outcome_of = self.application.op_name, self._outcome_of
        counts: dict[tuple[str, str, float], int] = {}
        touched: list[ClientStream] = []
        for read, stream, time, result in zip(asked.reads, asked.streams, asked.times, results, strict=True):
            if stream.is_over:
                continue
            operation = name_of(read.op)
            if type(result) is Refusal:
                self.turn_away(stream, operation, refused(read.client, read.seq, result))
                continue
            answer = Answer(read.client, read.seq, result)
            if not stream.bundles:
                stream.send(answer, is_reread=True)
            else:
                if not stream.answers:
                    touched.append(stream)
                stream.answers.append(answer)
            key = operation, outcome_of(result), time
            counts[key] = counts.get(key, 0) + 1
        for stream in touched:
            stream.send_answers(are_reads=True)
        for (operation, outcome, time), count in counts.items():
            self.metrics.client_request_duration[operation].observe(self._turn.now - time, count)
            self.metrics.client_requests[operation, outcome] += count

    def turn_away(self, stream: ClientStream, operation: str, reply: Reply) -> None:
        """A read was not answered."""
        if not stream.is_over:
            stream.send(reply)
            self._count_other(operation, reply)

    def reassure(self) -> None:
        """Tell clients that wait only because much is asked that they need not ask elsewhere. To be called often.

        1. An answer takes longer than clients listen to silence. 2. Each goes to another node and asks again. 3. Every
        command is decided twice, which takes twice as long.

        Not while nobody here is answered: another node may do better. Unless clients are not read, so that a snapshot
        can grow: then it is enough that the disk works.
        """
        now = self.connections.clock.seconds()
        if now - self._reassured_at < WORKING_S:
            return
        self._reassured_at = now
        requests = self.requests
        has_written = requests.writes_done != self._writes_done
        gets_on = self._has_answered or (has_written and bool(self.arrivals.waiting))
        self._has_answered, self._writes_done = False, requests.writes_done
        if not gets_on or not requests.has_much_to_do or requests.leader != self.local.node:
            return
        waiting = dict.fromkeys(self.arrivals.waiting)  # what these have asked has not even been read
        for caller in self.callers.values():
            oldest = next(iter(caller.open.values()), None)
            if oldest is not None and now - oldest.time >= WORKING_S / 2:
                waiting[caller.stream] = None
        for stream in waiting:
            if not stream.is_blocked:
                stream.connection.send(WORKING)

    def _count(self, arrival: Arrival, outcome: str, count: int) -> None:
        operation = arrival.operation
        self.metrics.client_request_duration[operation].observe(self._turn.now - arrival.time, count)
        self.metrics.client_requests[operation, outcome] += count

    def _outcome_of(self, result: Any) -> str:
        try:
            return self.application.outcome(result)
        except Exception as error:
            self.on_failure(error, result)
            return "rejected"

    def on_failure(self, error: Exception, about: object) -> None:
        """The application has raised where it was only asked what something is called."""
        self.metrics.application_failures["answer"] += 1
        _log.error("the application has raised an exception (answer): {text}", text=failure_text(error, about))

    def reply(self, client: int, reply: Reply) -> None:
        """Send one reply at the end of this turn, if the client is connected here, unless it is one of those that wait.
        Never raises or disturbs others."""
        caller = self.callers.get(client ^ self.mask)
        if caller is None:
            return
        delay = self.delay
        if delay is not None and type(reply) is Answer and not delay.is_full:
            arrival = caller.open.get(reply.seq)
            if arrival is not None and arrival.operation in delay.operations:
                delay.put(lambda: self._reply(client, reply))
                return
        self._reply(client, reply)

    def give_up(self, text: str, at: Seat | None = None) -> None:
        """No open request will be answered: let all be repeated. `at`: none was applied, and this node takes them."""
        if self.delay is not None:
            self.delay.flush()
        for key, caller in list(self.callers.items()):
            client = ClientId(key ^ self.mask)
            for seq in list(caller.open):
                self._reply(client, Redirect(client, seq, at.node, at.address) if at else Unknown(client, seq, text))

    def _reply(self, client: int, reply: Reply) -> None:
        caller = self.callers.get(client ^ self.mask)
        if caller is None:
            return
        arrival = caller.open.pop(reply.seq, None)
        reply = caller.stream.send(reply, is_reread=arrival is not None and arrival.is_reread)
        if arrival is None:
            return
        if type(reply) is Answer or type(reply) is Answers:
            is_series = arrival.operation == SERIES
            self._count(arrival, "ok" if is_series else self._outcome_of(reply.result), 1)
            return
        self._count_other(arrival.operation, reply)

    def _count_other(self, operation: str, reply: Reply) -> None:
        """A reply that is no answer."""
        outcome = _outcome(reply)
        if outcome == "redirected":
            self.metrics.client_redirects["request"] += 1
        self.metrics.client_requests[operation, outcome] += 1


def operations_of(application: Application) -> tuple[str, ...]:
    """What metrics may call a request to this application."""
    return application.op_names if application.series_type is None else (*application.op_names, SERIES)


def _outcome(reply: Reply) -> str:
    """The word of the metrics for a reply that is no Answer."""
    match reply:
        case Refused(reason="overloaded"):
            return "overloaded"
        case Refused(reason="disk-full"):
            return "disk_full"
        case Refused():
            return "refused"
        case Redirect():
            return "redirected"
        case NoLeader():
            return "no_leader"
        case _:
            return "unknown"
