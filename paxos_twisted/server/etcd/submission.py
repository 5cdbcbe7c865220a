"""Submission of operations through admission control, with exactly-once retries.

The etcd API has no request IDs, so the node acts as the client: it numbers each write in a session of the caller's
user, and resubmits it after a leader or membership change. The replicated session table discards duplicates. If this
node stops, the outcome of its pending writes is unknown, as with etcd.

Each connection has its own `RequestSource` per user, so the fair queue treats it like a native connection. A source
borrows a session only while it has requests. The number of sessions therefore follows the number of connections that
are active at once, and a client that connects for every request creates no new ones.
"""

import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Final

import msgspec
from twisted.logger import Logger

from paxos_twisted.apps.etcd.errors import PERMISSION_DENIED
from paxos_twisted.apps.etcd.operations import Failure
from paxos_twisted.common.limits import (
    BYTES_PER_COST_UNIT,
    CHEAP_REQUEST_COST_MAX,
    CLIENT_CONNECTIONS_MAX,
    CLIENT_MEMORY_BYTES_MAX,
    COMMAND_BYTES_MAX,
    LIMITS,
)
from paxos_twisted.common.types import NO_NODE, ClientId
from paxos_twisted.protocol.client import ANY_STALENESS, OpReply, OutcomeUnknown, ReadRequest, Reply, RequestRejected
from paxos_twisted.protocol.command import Command
from paxos_twisted.server.clients.admission import AdmissionController
from paxos_twisted.server.clients.interfaces import CommandRun, DecodedRequest, ReadRun, Request
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.clients.shared_budget import SharedBudget
from paxos_twisted.server.etcd import failures
from paxos_twisted.statemachine.metadata import StateMetadata
from paxos_twisted.statemachine.users import make_session_id

REQUEST_TIMEOUT_S: Final = 7.0
"""Time after which the node stops retrying a request. It equals etcd's default."""

PENDING_BYTES_MAX: Final = CLIENT_MEMORY_BYTES_MAX // 2
"""Maximum memory for the unanswered requests of a node. Half of it is reserved for light users."""

REQUEST_OVERHEAD_BYTES: Final = 1024
"""Approximate memory usage of an unanswered request and its call, excluding keys and values."""

STEP_OVERHEAD_BYTES: Final = 128
"""Approximate memory usage of a decoded step of a transaction, which costs one unit."""

OPERATION_BYTES_MAX: Final = COMMAND_BYTES_MAX - 64
"""Maximum size of an encoded operation, which leaves space for the session fields of its command."""

LOGGED: Final = None
LINEARIZABLE: Final = 0
SERIALIZABLE: Final = ANY_STALENESS
Route = int | None
"""The path of an operation: `LOGGED`, or the staleness bound of a read that bypasses the log."""

ResultCallback = Callable[[Any, Any], object]
"""A function that receives the submitter's context, and the application's result or a `Failure`."""

_REJECTIONS: Final = {
    "quota": failures.NO_SPACE,
    "disk-full": failures.NO_SPACE,
    "forbidden": PERMISSION_DENIED,
}

_encode = msgspec.msgpack.Encoder().encode
_log = Logger()


@dataclass(slots=True)
class _Session:
    client: ClientId
    start: int
    last_seq: int = 0
    last_read_seq: int = 0
    """Reads that bypass the log are numbered downward from -1, so that they leave no gaps in the session's window."""


class _Request(msgspec.Struct, gc=False):
    op: Any
    route: Route
    callback: ResultCallback
    context: Any
    size: int
    cost: int
    deadline: float
    session: _Session
    may_be_applied: bool = False


class _Batch(DecodedRequest):
    """The sequence numbers of requests that pass admission control together."""

    __slots__ = ("_make_run", "cost", "route", "seqs")

    def __init__(self, route: Route, make_run: Callable[[_Batch], Request | None]) -> None:
        self.route = route
        self.seqs: list[int] = []
        self.cost = 0
        self._make_run = make_run

    def make_run(self) -> Request | None:
        return self._make_run(self)


class _Source:
    """The unanswered requests of one user on one connection. Implements `RequestSource`."""

    uses_forwarding = True
    accepts_batches = True

    def __init__(
        self,
        user_id: int,
        clients: ClientPort,
        budget: SharedBudget,
        session: _Session,
        open_session: Callable[[int], _Session],
        on_confirmed: Callable[[], None],
    ) -> None:
        self.user_id = user_id
        self.is_closed = False
        self.session = session
        self.owner = user_id or object()
        """The key in the budget. As in the fair queue, each operator connection counts as a user."""
        self._admission = clients.admission
        self._budget = budget
        self._open_session = open_session
        self._on_confirmed = on_confirmed
        self._commands: dict[int, _Request] = {}  # By sequence number, oldest first.
        self._reads: dict[int, _Request] = {}
        self._retries: set[int] = set()
        self._open_batches: dict[Route, _Batch] = {}

    @property
    def is_idle(self) -> bool:
        return not (self._commands or self._reads)

    def add(self, request: _Request) -> None:
        session = self.session
        if request.route is LOGGED:
            seq = session.last_seq = session.last_seq + 1
            self._commands[seq] = request
        else:
            seq = session.last_read_seq = session.last_read_seq - 1
            self._reads[seq] = request
        self._budget.charge(self.owner, request.size)
        self._enqueue(seq, request)

    def retry(self) -> None:
        """Resubmit the requests that were turned away or did not fit in the session's window."""
        if self._retries:
            window_end = next(iter(self._commands), 0) + LIMITS.session_window
            for seq in sorted([seq for seq in self._retries if seq < window_end], key=abs):
                self._retries.remove(seq)
                self._enqueue(seq, self._select_table(seq)[seq])

    def expire(self, now: float) -> None:
        """Fail the requests whose deadline has passed."""
        overdue = []
        for requests in (self._commands, self._reads):
            for seq, request in requests.items():
                if request.deadline <= now:
                    overdue.append(seq)
                elif request.deadline != inf:
                    break
        for seq in overdue:
            self._finish(seq, failures.TIMED_OUT)
        if overdue and self in self._admission.queued_frames:  # A stalled queue must not collect empty batches.
            self.reattach(self._admission)

    def reattach(self, admission: AdmissionController) -> None:
        """Withdraw all requests from admission control, and resubmit them to `admission` at the next retry."""
        self._admission.remove_source(self)
        self._admission = admission
        self._open_batches.clear()
        self._retries = {*self._commands, *self._reads}
        for request in self._commands.values():
            request.may_be_applied = True

    def _select_table(self, seq: int) -> dict[int, _Request]:
        return self._commands if seq > 0 else self._reads

    def _enqueue(self, seq: int, request: _Request) -> None:
        batch = self._open_batches.get(request.route)
        # Merging must not make cheap requests expensive, because a throttled node admits only cheap ones.
        if batch is None or batch.cost + request.cost > CHEAP_REQUEST_COST_MAX:
            batch = self._open_batches[request.route] = _Batch(request.route, self._make_run)
            self._admission.on_decoded(self, batch)
        batch.seqs.append(seq)
        batch.cost += request.cost

    def _finish(self, seq: int, result: Any) -> None:
        request = (self._commands if seq > 0 else self._reads).pop(seq, None)
        if request is None:
            return
        self._retries.discard(seq)
        self._budget.charge(self.owner, -request.size)
        try:
            if request.route != SERIALIZABLE and type(result) is not Failure:
                self._on_confirmed()
            request.callback(request.context, result)
        except Exception:  # The driver is on the stack, and would stop the node.
            _log.failure("cannot deliver the result of an etcd request")

    def _make_run(self, batch: _Batch) -> Request | None:
        """Build the commands or reads of a batch that is being admitted, without those that have ended meanwhile."""
        if self._open_batches.get(batch.route) is batch:
            del self._open_batches[batch.route]  # A request that joined it from now on would never be submitted.
        if batch.route is not LOGGED:
            client = self.session.client
            pending = self._reads
            reads = [ReadRequest(client, seq, pending[seq].op) for seq in batch.seqs if seq in pending]
            return ReadRun(reads, batch.route, batch.cost) if reads else None
        # The session forgets the results below the oldest unanswered command, and accepts only a window above it.
        ack = next(iter(self._commands), 0)
        commands = []
        for seq in batch.seqs:
            if (request := self._commands.get(seq)) is None:
                continue
            if seq < ack + LIMITS.session_window:
                commands.append(Command(request.session.client, request.session.start, seq, ack, request.op))
            else:
                self._retries.add(seq)
        batch.seqs = [command.seq for command in commands]  # The batch may have to wait again.
        return CommandRun(b"".join(map(_encode, commands)), commands, batch.cost) if commands else None

    # RequestSource

    def set_queued(self, is_queued: bool) -> None:
        """Do nothing, because the budget bounds the queue, and pausing would stall the connection's other streams."""

    def send_batch(self, replies: Sequence[OpReply[Any]], *, are_reads: bool = False) -> None:
        for reply in replies:
            self._finish(reply.seq, reply.result)

    def send(self, reply: Reply, *, is_read: bool = False) -> Reply:
        request = self._select_table(reply.seq).get(reply.seq)
        # A reply for an expired session concerns an earlier attempt, and must not end or repeat the current one.
        if request is None or (request.route is LOGGED and request.session.client != reply.client):
            return reply
        if type(reply) is OpReply:
            self._finish(reply.seq, reply.result)
        elif type(reply) is RequestRejected and reply.reason != "overloaded":
            self._on_rejected(request, reply)
        else:
            request.may_be_applied |= type(reply) is OutcomeUnknown
            self._retries.add(reply.seq)
        return reply

    def _on_rejected(self, request: _Request, reply: RequestRejected) -> None:
        if reply.reason == "expired" and request.session is self.session:
            # Only the first of the rejected requests opens a session. It continues the numbers, which key `_commands`.
            self.session = self._open_session(self.user_id)
            self.session.last_seq, self.session.last_read_seq = request.session.last_seq, request.session.last_read_seq
        if request.may_be_applied and reply.reason in ("expired", "disk-full"):
            self._finish(reply.seq, failures.TIMED_OUT)  # These rejections do not cover earlier attempts.
        elif reply.reason == "expired":
            request.session = self.session
            self._retries.add(reply.seq)
        else:
            self._finish(reply.seq, _REJECTIONS.get(reply.reason) or failures.make_internal(reply.text))

    def fail(self, detail: str) -> None:
        self.is_closed = True
        for seq in [*self._commands, *self._reads]:
            self._finish(seq, failures.make_internal(detail))


class Submitter:
    """Executor of operations on behalf of the users of the etcd port.

    Args:
        clients: The node's request pipeline.
        state: The source of the log position at which new sessions start.
    """

    def __init__(self, clients: ClientPort, state: StateMetadata) -> None:
        self.on_confirmed: Callable[[], None] = lambda: None
        """Hook that runs before the delivery of each result for which a quorum was needed."""
        self._clients = clients
        self._state = state
        self._budget = SharedBudget(PENDING_BYTES_MAX)
        self._sources: dict[tuple[int, object], _Source] = {}
        self._idle_sessions: dict[int, list[_Session]] = {}  # By user ID.
        self._idle_session_count = 0
        self._now = 0.0

    def on_epoch_started(self, clients: ClientPort, state: StateMetadata) -> None:
        """Move the pending requests if the node has replaced its request pipeline."""
        if clients is not self._clients:
            for source in self._sources.values():
                source.reattach(clients.admission)
        self._clients = clients
        self._state = state

    def submit(
        self,
        user_id: int,
        connection: object,
        op: Any,
        route: Route,
        callback: ResultCallback,
        context: Any,
        *,
        is_persistent: bool = False,
    ) -> None:
        """Execute an operation, and call `callback(context, result)` exactly once, possibly before returning.

        Args:
            user_id: The user whose permissions and quota apply.
            connection: The identity of the connection, for fair queuing.
            op: The application's operation.
            route: `LOGGED`, or for a read `LINEARIZABLE` or `SERIALIZABLE`.
            callback: The receiver of the result.
            context: The first argument of `callback`.
            is_persistent: Whether to exempt the request from the timeout and the memory limit. The caller must then
                bound the number of its requests.
        """
        size = len(_encode(op))
        if size > OPERATION_BYTES_MAX:
            callback(context, failures.TOO_LARGE)
            return
        source = self._sources.get((user_id, connection))
        if source is None or source.is_closed:
            source = self._add_source(user_id, connection)
        cost = self._state.application.cost(op) + size // BYTES_PER_COST_UNIT
        size += REQUEST_OVERHEAD_BYTES + cost * STEP_OVERHEAD_BYTES
        if not (is_persistent or self._budget.allows(source.owner, size)):
            callback(context, failures.TOO_MANY_REQUESTS)
            return
        if route == LINEARIZABLE and not self._clients.codec.supports_read_index:
            route = LOGGED
        deadline = inf if is_persistent else self._now + REQUEST_TIMEOUT_S
        source.add(_Request(op, route, callback, context, size, cost, deadline, source.session))

    def retry(self) -> None:
        """Resubmit the requests that were turned away, if there is a leader."""
        if self._clients.request_sink.leader != NO_NODE:
            for source in self._sources.values():
                source.retry()

    def on_tick(self, now: float) -> None:
        """Retry and expire requests, and release idle sources. `now` is in seconds since construction."""
        self._now = now
        for key, source in list(self._sources.items()):
            source.expire(now)
            if source.is_idle and self._sources[key] is source:
                self._remove_source(key)
        self.retry()

    def _add_source(self, user_id: int, connection: object) -> _Source:
        key = user_id, connection
        if key in self._sources:
            self._remove_source(key)
        if idle := self._idle_sessions.get(user_id):
            session = idle.pop()
            self._idle_session_count -= 1
            if not idle:
                del self._idle_sessions[user_id]
        else:
            session = self._open_session(user_id)
        source = self._sources[key] = _Source(
            user_id, self._clients, self._budget, session, self._open_session, self.on_confirmed
        )
        return source

    def _remove_source(self, key: tuple[int, object]) -> None:
        source = self._sources.pop(key)
        source.is_closed = True
        self._clients.admission.remove_source(source)
        if self._idle_session_count >= CLIENT_CONNECTIONS_MAX:
            self._idle_session_count -= len(self._idle_sessions.pop(next(iter(self._idle_sessions))))
        self._idle_sessions.setdefault(source.user_id, []).append(source.session)
        self._idle_session_count += 1

    def _open_session(self, user_id: int) -> _Session:
        return _Session(make_session_id(user_id, secrets.randbits(63)), self._state.session_start)
