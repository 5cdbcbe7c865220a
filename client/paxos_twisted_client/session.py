"""Client sessions, which number requests so that the cluster can deduplicate retries. [Raft dissertation, 6.3]

Every request completes with exactly one outcome:

- `OK`: a node returned a result, which may itself be an application error such as insufficient funds.
- `REFUSED`: the request was not applied and never will be.
- `UNKNOWN`: the request may have been applied, or may still be.

A request is *in doubt* once any attempt is unaccounted for, because its connection was lost or the node reported an
unknown outcome. An attempt answered by `Redirect`, `NoLeader` or a rejection was not applied. On timeout, a request
that was never in doubt and has no attempt in flight is therefore `REFUSED`.
"""

from bisect import insort
from collections import deque
from collections.abc import Callable
from operator import attrgetter
from random import Random
from typing import TYPE_CHECKING, Any, Final, Literal

from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.common.sanitize import visible
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import FINAL_REFUSALS, NoLeader, Read, Redirect, Refused, Unknown
from paxos_twisted.protocol.command import CLIENT_ID_MAX, Command, Series
from paxos_twisted.statemachine.users import session_id, user_of
from paxos_twisted.transport.interfaces import Clock, DelayedCall
from paxos_twisted_client.connection import NS, NodeConnection
from paxos_twisted_client.limits import OUTSTANDING_MAX, RESEND_FACTOR

if TYPE_CHECKING:
    from paxos_twisted_client.pool import Pool

Outcome = Literal["ok", "refused", "unknown"]
OK: Final = "ok"
REFUSED: Final = "refused"
UNKNOWN: Final = "unknown"

_log = Logger()
_seq_of = attrgetter("seq")


class WindowFullError(Exception):
    """The session's request window is full. Retry after the oldest request completes."""


class Request:
    """The state of one request, from `Session.submit` until it completes."""

    __slots__ = (
        "attempts",
        "client",
        "command",
        "finished_ns",
        "holds",
        "in_doubt",
        "on_done",
        "op",
        "outcome",
        "reason",
        "result",
        "sent_ns",
        "seq",
        "started_ns",
        "text",
        "via",
    )

    def __init__(
        self,
        client: ClientId,
        seq: int,
        op: Any,
        started_ns: int,
        on_done: "Callable[[Request], None]",
    ) -> None:
        self.client = client
        self.seq = seq
        self.op = op
        self.started_ns = started_ns
        self.on_done = on_done
        self.finished_ns = 0
        self.outcome: Outcome | None = None
        self.result: Any = None
        """The application's result, if `outcome` is `OK`."""
        self.reason = ""
        """The error code for other outcomes: a node's rejection reason, "timeout", "rejected" or "closed"."""
        self.text = ""
        """The human-readable error message."""
        self.attempts = 0
        self.holds = 0  # Number of retryable rejections.
        self.in_doubt = False  # An attempt is unaccounted for. Never reset.
        # Built once, so that all attempts are identical. None for reads that bypass the log.
        self.command: Command[Any] | Series[Any] | None = None
        self.via: NodeConnection | None = None  # Set while an attempt is in flight.
        self.sent_ns = 0


class Session:
    """A client ID and its pipelined requests. Create one with `Pool.open_session`.

    `session_start` is the last applied slot that a node reported in its handshake, before the first command was sent.
    The replicated session table relies on that slot preceding the command. Requests that are pending at the same time
    may be applied in any order.
    """

    def __init__(self, pool: "Pool", reactor: Clock, rng: Random) -> None:
        self.client = session_id(pool.user, rng.randint(1, CLIENT_ID_MAX))
        self.birth: int | None = None
        self.is_expired = False  # The cluster has expired this session; the caller must open a new one.
        self.strays = 0  # Ignored replies to completed or rerouted requests.
        self._pool = pool
        self._reactor = reactor
        self._patience = pool.patience
        self._rng = rng
        self._now_ns = pool.now_ns
        self._outstanding: dict[int, Request] = {}  # Pending requests by seq, oldest first.
        self._is_closed = False
        self._next_seq = 1
        self._unsent: deque[Request] = deque()  # Oldest first; may include completed requests.
        self._held: list[Request] = []  # Resent when `_backoff_timer` fires.
        self._hold_timer: DelayedCall | None = None
        self._age_timer: DelayedCall | None = None

    # Public interface

    @property
    def outstanding(self) -> int:
        """The number of pending requests."""
        return len(self._outstanding)

    def submit(self, op: Any, on_done: Callable[[Request], None], started_ns: int | None = None) -> Request:
        """Send an operation, retrying until it completes or times out.

        Args:
            op: An operation, or a tuple of operations to apply consecutively as a batch. A batch is sent only after all
                earlier requests have completed, and its result is a tuple.
            on_done: Called with the request when it completes, never from within this call.
            started_ns: The time at which the request was due, for open-loop latency measurement. The default is now.

        Returns:
            The pending request.

        Raises:
            WindowFullError: The request would be `OUTSTANDING_MAX` or more ahead of the oldest pending one.
        """
        assert not self._is_closed
        seq, outstanding = self._next_seq, self._outstanding
        oldest = next(iter(outstanding)) if outstanding else seq
        if seq - oldest >= OUTSTANDING_MAX:
            raise WindowFullError(f"{len(outstanding)} requests are unanswered, the oldest is {oldest}")
        now_ns = self._now_ns()
        request = Request(self.client, seq, op, now_ns if started_ns is None else started_ns, on_done)
        self._next_seq = seq + 1
        outstanding[seq] = request
        connection = self._pool.current
        if self._unsent or connection is None or not self._send(connection, request, oldest, now_ns):
            self._unsent.append(request)
            if connection is None:
                self._pool.look_for_leader()
        if self._age_timer is None:
            self._age_timer = self._reactor.callLater(self._age_check_s(), self._check_ages)
        return request

    def call(self, op: Any) -> "Deferred[Request]":
        """Send an operation like `submit`, with the convenience and overhead of a Deferred.

        Returns:
            A Deferred that fires with the completed request, whatever its outcome.

        Raises:
            WindowFullError: The request window is full.
        """
        done: Deferred[Request] = Deferred()
        self.submit(op, done.callback)
        return done

    def close(self) -> None:
        """Fail all pending requests and remove the session from its pool. It cannot be used afterward."""
        self._is_closed = True
        self.end_all("closed", "the client was closed")
        self._pool.forget(self)

    # Called by the pool

    def belong_to(self, user: int) -> None:
        """Embed `user_id` in the client ID, or expire the session if it has already been used under another user."""
        if user_of(self.client) == user:
            return
        if self.birth is None and not any(request.attempts for request in self._outstanding.values()):
            self.client = session_id(user, self.client)
            for request in self._outstanding.values():
                request.client = self.client
        else:
            self.is_expired = True
            self.end_all("expired", "the nodes take us for another user than before")

    def pump(self) -> None:
        """Send queued requests as far as the window allows, or start leader discovery if there is no connection."""
        unsent = self._unsent
        while unsent and unsent[0].outcome is not None:
            unsent.popleft()
        if not unsent:
            return
        connection = self._pool.current
        if connection is None:
            self._pool.look_for_leader()
            return
        now_ns = self._now_ns()
        while unsent:
            request = unsent[0]
            if request.outcome is None and not self._send(connection, request, next(iter(self._outstanding)), now_ns):
                return
            unsent.popleft()

    def waits_since_ns(self, connection: NodeConnection) -> int | None:
        """Return the send time of the oldest request in flight on `connection`, or None if there is none."""
        sent_ns = (request.sent_ns for request in self._outstanding.values() if request.via is connection)
        return min(sent_ns, default=None)

    def on_lost(self, connection: NodeConnection) -> None:
        """Mark the requests in flight on `connection` as in doubt and requeue them."""
        again = [request for request in self._outstanding.values() if request.via is connection]
        for request in again:
            request.via = None
            request.in_doubt = True
            self._put_back(request)

    def end_all(self, reason: str, text: str) -> None:
        """Complete every pending request as `REFUSED`, or as `UNKNOWN` if it may have been applied."""
        for timer in (self._hold_timer, self._age_timer):
            if timer is not None:
                timer.cancel()
        self._hold_timer = self._age_timer = None
        self._unsent.clear()
        self._held.clear()
        for request in list(self._outstanding.values()):  # Do this last, because callbacks may submit requests.
            self._end_without_answer(request, reason, text)

    # Replies

    def end(self, seq: int, result: Any, outcome: Outcome = OK) -> None:
        """Complete request `seq` and invoke its callback. A result from any attempt is accepted.

        Raises:
            msgspec.ValidationError: A batch result does not match the request, which stays pending.
        """
        request = self._outstanding.get(seq)
        if request is None or (outcome == OK and not request.attempts):  # An unsent request cannot have a result.
            self.strays += 1
            return
        if type(request.op) is tuple and outcome == OK:
            assert type(request.command) is Series
            result = request.command.ops.results(result)
        del self._outstanding[seq]
        request.outcome, request.result = outcome, result
        request.finished_ns = self._now_ns()
        try:
            request.on_done(request)
        except Exception:
            # A faulty callback must not affect the connection or other requests.
            _log.failure("the callback of request {seq} failed", seq=seq)
        if self._unsent:
            self.pump()  # The window may have advanced.

    def on_reply(self, connection: NodeConnection, reply: Refused | Redirect | NoLeader | Unknown) -> bool:
        """Handle a reply without a result, and return whether it matched an attempt in flight on `connection`."""
        request = self._outstanding.get(reply.seq)
        if request is None or request.via is not connection:
            self.strays += 1
            return False
        request.via = None
        if isinstance(reply, Refused):
            self._on_refused(request, reply)
            return True
        if isinstance(reply, Unknown):
            request.in_doubt = True
        self._put_back(request)
        return True

    # Internals

    def _send(self, connection: NodeConnection, request: Request, oldest: int, now_ns: int) -> bool:
        """Send one attempt, or return False if the connection is paused or the window is full.

        `oldest` is the lowest pending sequence number. A batch is sent only when it is the oldest request.
        """
        seq, op = request.seq, request.op
        is_series = type(op) is tuple
        if connection.is_paused or seq >= oldest + (1 if is_series else connection.window):
            return False
        command = request.command
        if command is None and connection.takes_reads and not is_series and self._pool.codec.is_read(op):
            connection.ask(Read(self.client, seq, op))
            request.attempts += 1
            request.sent_ns = now_ns
            request.via = connection
            return True
        if command is None:
            if self.birth is None:
                self.birth = connection.birth
            if is_series:
                command = Series(self.client, self.birth, seq, oldest, self._pool.codec.packed(op))
            else:
                command = Command(self.client, self.birth, seq, oldest, op)
            request.command = command
        request.attempts += 1
        request.sent_ns = now_ns
        request.via = connection
        connection.send(command)
        return True

    def _put_back(self, request: Request) -> None:
        """Queue a request for resending in sequence order, because later requests may be waiting for it."""
        insort(self._unsent, request, key=_seq_of)

    def _on_refused(self, request: Request, reply: Refused) -> None:
        if reply.reason == "expired":
            self.is_expired = True
        if reply.reason in FINAL_REFUSALS:
            self._end_without_answer(request, reply.reason, reply.text)
            return
        request.holds += 1
        request.reason, request.text = reply.reason, visible(reply.text)  # Reported if the request times out.
        self._held.append(request)
        if self._hold_timer is None:
            patience = self._patience
            pause_s = min(patience.pause_max_s, patience.pause_min_s * patience.pause_growth**request.holds)
            self._hold_timer = self._reactor.callLater(pause_s * self._rng.uniform(0.5, 1), self._send_held)

    def _send_held(self) -> None:
        self._hold_timer = None
        for request in self._held:
            self._put_back(request)
        self._held.clear()
        self.pump()

    def _check_ages(self) -> None:
        """Fail timed-out requests, and resend those that appear to have been lost on an active connection."""
        self._age_timer = None
        now_ns = self._now_ns()
        patience = self._patience
        request_ns = int(patience.request_s * NS)
        resend_ns = int(patience.read_s * RESEND_FACTOR * NS)
        for request in list(self._outstanding.values()):
            if now_ns - request.started_ns >= request_ns:
                text = (
                    request.text or self._pool.troubles_since(request.started_ns) or self._pool.trouble or "no answer"
                )
                reason = request.reason or "timeout"
                self._end_without_answer(request, reason, f"no answer within {patience.request_s:g} s ({text})")
            elif (
                request.via is not None
                and now_ns - request.sent_ns >= resend_ns * request.attempts
                and not request.via.is_reassuring
            ):
                request.via = None
                request.in_doubt = True
                self._put_back(request)
        self.pump()
        if self._outstanding and self._age_timer is None:
            self._age_timer = self._reactor.callLater(self._age_check_s(), self._check_ages)

    def _age_check_s(self) -> float:
        """Return the time until the oldest request times out, capped at the read timeout to allow for resends."""
        check_s = self._patience.read_s
        oldest = next(iter(self._outstanding.values()), None)
        if oldest is not None:
            left_s = self._patience.request_s - (self._now_ns() - oldest.started_ns) / NS
            check_s = max(0.001, min(check_s, left_s))
        return check_s

    def _end_without_answer(self, request: Request, reason: str, text: str) -> None:
        if request.outcome is not None:
            return
        request.reason, request.text = reason, visible(text)
        is_open = request.command is not None and (request.in_doubt or request.via is not None)
        self.end(request.seq, None, UNKNOWN if is_open else REFUSED)
