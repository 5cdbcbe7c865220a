"""A client session: numbered requests, each with exactly one of three ends. [Raft dissertation, 6.3]

A request ends as
- `OK`: a node answered it. The application's result may still be "not enough funds".
- `REFUSED`: it certainly was not applied, and never will be.
- `UNKNOWN`: it may or may not have been applied, or be applied later.

How do we know the difference when time runs out? A request is *in doubt* from the moment on which a copy of it was sent
and not accounted for: its connection ended, or the node said `Unknown`. A copy that was answered by `Redirect`,
`NoLeader` or a refusal was not applied. A request that was never in doubt and has no copy under way was not applied.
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
    """The session has as many unanswered requests as it may have; submit again after one has ended."""


class Request:
    """One request from `Session.submit` to its end."""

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
        """The application's result, when `outcome` is "ok"."""
        self.reason = ""
        """One word, when it is not: see `paxos_twisted.protocol.client.Refused`; or timeout, closed."""
        self.text = ""
        """The same for people."""
        self.attempts = 0  # copies sent
        self.holds = 0  # times that a node asked us to repeat it later
        self.in_doubt = False  # a copy was sent and not accounted for; never goes back to False
        self.command: Command[Any] | Series[Any] | None = None  # made once: all copies are the same; None: a read
        self.via: NodeConnection | None = None  # where a copy is under way that is not yet accounted for
        self.sent_ns = 0


class Session:
    """One client id and its numbered requests, many of which may be unanswered. Made by `Pool.session`.

    The id is drawn when the session is made; its `birth` is what the first node that welcomes us has applied, and no
    request leaves before. That is what the replicated session table needs: birth lies before the first command.
    Requests that are unanswered at the same time may be applied in any order.
    """

    def __init__(self, pool: "Pool", reactor: Clock, rng: Random) -> None:
        self.client = session_id(pool.user, rng.randint(1, CLIENT_ID_MAX))
        self.birth: int | None = None
        self.is_expired = False  # the cluster has forgotten this session: open another one
        self.strays = 0  # replies about requests that have ended or were repeated elsewhere: ignored
        self._pool = pool
        self._reactor = reactor
        self._patience = pool.patience
        self._rng = rng
        self._now_ns = pool.now_ns
        self._outstanding: dict[int, Request] = {}  # submitted and not ended, the oldest first
        self._is_closed = False
        self._next_seq = 1
        self._unsent: deque[Request] = deque()  # the oldest first; may hold some that have ended meanwhile
        self._held: list[Request] = []  # to be sent when `_hold_timer` fires
        self._hold_timer: DelayedCall | None = None
        self._age_timer: DelayedCall | None = None

    # From the program.

    @property
    def outstanding(self) -> int:
        """Requests that have not ended."""
        return len(self._outstanding)

    def submit(self, op: Any, on_done: Callable[[Request], None], started_ns: int | None = None) -> Request:
        """Send `op` and call `on_done(request)` at its end; never during this call.

        A tuple of operations is a series: they are applied in order with nothing between them, and the result is a
        tuple, too. It leaves when every older request of this session has ended.

        `started_ns` is when the request should have been made, for measuring what the user would have seen.

        Raises:
            WindowFullError: too many requests have not ended, or the oldest one has not for too long.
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
        """Like `submit`, for programs that are not in a hurry: fires with the request at its end, whatever the end.

        Raises:
            WindowFullError: as `submit`.
        """
        done: Deferred[Request] = Deferred()
        self.submit(op, done.callback)
        return done

    def close(self) -> None:
        """Forget the session. Requests that have not ended end as refused or unknown now. Nothing may be submitted."""
        self._is_closed = True
        self.end_all("closed", "the client was closed")
        self._pool.forget(self)

    # From the pool.

    def belong_to(self, user: int) -> None:
        """The nodes know us by this number: the id must say so. A session that has asked for something has expired."""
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
        """Send what waits, if there is a node to send it to."""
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
        """When the oldest request was sent that waits for its reply there; None: none does."""
        sent_ns = (request.sent_ns for request in self._outstanding.values() if request.via is connection)
        return min(sent_ns, default=None)

    def on_lost(self, connection: NodeConnection) -> None:
        """Every copy under way there is in doubt and has to be repeated."""
        again = [request for request in self._outstanding.values() if request.via is connection]
        for request in again:
            request.via = None
            request.in_doubt = True
            self._put_back(request)

    def end_all(self, reason: str, text: str) -> None:
        """End every request, as refused if it certainly was not applied."""
        for timer in (self._hold_timer, self._age_timer):
            if timer is not None:
                timer.cancel()
        self._hold_timer = self._age_timer = None
        self._unsent.clear()
        self._held.clear()
        for request in list(self._outstanding.values()):  # last: callbacks may submit again
            self._end_without_answer(request, reason, text)

    # From a connection.

    def end(self, seq: int, result: Any, outcome: Outcome = OK) -> None:
        """A request has its answer, whichever copy of it; or will have none.

        Raises:
            msgspec.ValidationError: the answer does not fit the request, which goes on.
        """
        request = self._outstanding.get(seq)
        if request is None or (outcome == OK and not request.attempts):  # nobody can have answered what was not sent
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
            # The connection and the other requests have no part in the program's mistake.
            _log.failure("the callback of request {seq} failed", seq=seq)
        if self._unsent:
            self.pump()  # the window has moved

    def on_reply(self, connection: NodeConnection, reply: Refused | Redirect | NoLeader | Unknown) -> bool:
        """Anything but an answer. Returns whether it was about a copy that is under way there."""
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

    # Inside.

    def _send(self, connection: NodeConnection, request: Request, oldest: int, now_ns: int) -> bool:
        """Send a copy, unless the connection or the window have no room for it. `oldest` is the first request that has
        not ended; a series waits until it is the oldest itself."""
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
        """Send it again, before all younger ones: they may have to wait for it, see `_send`."""
        insort(self._unsent, request, key=_seq_of)

    def _on_refused(self, request: Request, reply: Refused) -> None:
        if reply.reason == "expired":
            self.is_expired = True
        if reply.reason in FINAL_REFUSALS:
            self._end_without_answer(request, reply.reason, reply.text)
            return
        request.holds += 1
        request.reason, request.text = reply.reason, visible(reply.text)  # said to the user if time runs out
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
        """End what is too old; repeat what a talking node has left unanswered for long (it may have been lost)."""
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
        """Until the oldest request is too old, but soon enough for repeating lost ones."""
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
