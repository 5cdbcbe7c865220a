"""Library calls, each of which ends with a result or an exception within one deadline."""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from paxos_twisted_client.core.call import BaseCall
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.incarnation import RECOVERED, describe_recovery
from paxos_twisted_client.core.interfaces import Timer
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import FAILED, OK, Request, Session, WindowFullError
from paxos_twisted_client.core.subscription_pools import SubscriptionPools
from paxos_twisted_client.core.topic_feed import EventsCall, TopicFeed
from paxos_twisted_client.core.watch_feed import WatchCall, WatchFeeds
from paxos_twisted_client.exceptions import (
    ClusterRecoveredError,
    OutcomeUnknownError,
    make_closed_error,
    make_rejection,
)
from paxos_twisted_client.limits import OUTSTANDING_MAX

CONCURRENCY_MAX: Final = OUTSTANDING_MAX // 4
"""A cap on concurrent requests, well below the session window so that one slow request does not fill it."""


class OperationCall(BaseCall):
    """A call that executes one operation. Its result is the application's."""

    attempt: tuple[Session, Request] | None = None
    has_renewed_session = False
    is_background = False
    """Whether the program did not make this call, so that it cannot be the one that reports a recovery."""

    def __init__(self, op: Any, idempotency_key: str | None = None) -> None:
        self.op = op
        self.idempotency_key = idempotency_key

    def on_request_done(self, request: Request) -> None:
        """Observe a completed request. This class does not keep it, which would create a reference cycle."""


class SleepCall(BaseCall):
    """A call that only waits."""

    def __init__(self, delay_s: float) -> None:
        self.delay_s = max(delay_s, 0.001)


Call = OperationCall | EventsCall | SleepCall


class RequestExecutor:
    """An executor of calls on one pool, with session renewal and a limit on concurrency."""

    def __init__(self, pool: Pool) -> None:
        self.pool = pool
        self._session = pool.open_session()
        self._running = 0
        # Waiting calls need no timer, because the running ones have earlier deadlines. Calls with their own
        # timeouts therefore neither wait nor count as running.
        self._waiting: OrderedDict[OperationCall, None] = OrderedDict()
        self._sleeping: dict[SleepCall, Timer] = {}
        self._subscription_pools = SubscriptionPools(pool)
        self._feeds: dict[tuple[str, str], TopicFeed] = {}  # By topic and incarnation.
        self._watches = WatchFeeds(pool)
        self._is_closed = False

    def start(self, call: Call, started_ns: int) -> None:
        """Start a call whose deadline counts from `started_ns`. It may finish immediately."""
        call.started_ns = started_ns
        self.pool.follow_incarnation()
        if self._is_closed:
            call.finish(error=make_closed_error())
        elif isinstance(call, SleepCall):
            self._sleeping[call] = self.pool.call_later(call.delay_s, self._wake, call)
        elif isinstance(call, WatchCall):
            self._watches.start(call)
        elif isinstance(call, EventsCall):
            self._fetch_events(call)
        elif self.pool.incarnations.is_unreported and not call.is_background:
            self._report_recovery(call)
        elif call.timeout_s or (self._running < CONCURRENCY_MAX and not self._waiting):
            self._submit(call)
        else:
            self._waiting[call] = None

    def cancel(self, call: Call) -> None:
        """Abandon a call. It is not retried, but a request that has been sent may still be applied."""
        call.is_done = True
        if isinstance(call, EventsCall):
            if call.on_cancel is not None:
                call.on_cancel(call)
        elif isinstance(call, SleepCall):
            if timer := self._sleeping.pop(call, None):
                timer.cancel()
        elif call.attempt is None:
            self._waiting.pop(call, None)
        else:
            session, request = call.attempt
            session.cancel(request)

    def close(self, on_closed: Callable[[], object] = lambda: None) -> None:
        """Fail all calls and close the pool. `on_closed` is called when every socket is closed."""
        self._is_closed = True
        while self._waiting:
            self._waiting.popitem(last=False)[0].finish(error=make_closed_error())
        while self._sleeping:
            call, timer = self._sleeping.popitem()
            timer.cancel()
            call.finish(error=make_closed_error())
        self._watches.stop_lingering()
        self._subscription_pools.close(on_closed)

    def stop_lingering(self) -> None:
        """End the subscriptions and watches that serve no call, without waiting for their timers."""
        self._watches.stop_lingering()
        for feed in list(self._feeds.values()):
            feed.stop_lingering()

    def _wake(self, call: SleepCall) -> None:
        del self._sleeping[call]
        call.finish()

    def _submit(self, call: OperationCall) -> None:
        if self._session.is_expired:
            self._session = self.pool.renew(self._session)
        try:
            request = self._session.submit(
                call.op, partial(self._on_completed, call), call.started_ns, call.idempotency_key, call.timeout_s
            )
        except WindowFullError:  # One stalled request is blocking the window, so leave the session to it.
            self._session = self.pool.open_session()
            self._submit(call)
        else:
            call.attempt = self._session, request
            self._running += not call.timeout_s

    def _on_completed(self, call: OperationCall, request: Request) -> None:
        assert call.attempt is not None
        session, call.attempt = call.attempt[0], None
        self._running -= not call.timeout_s
        call.on_request_done(request)
        if session is not self._session and not session.outstanding:
            session.close()
        if request.outcome == OK:
            call.finish(request.result)
        elif request.reason == RECOVERED:
            self._report_recovery(
                call, may_be_applied=request.outcome != FAILED and not self.pool.codec.is_read(call.op)
            )
        elif request.outcome != FAILED and not self.pool.codec.is_read(call.op):
            call.finish(error=OutcomeUnknownError(request.text))
        elif request.reason == "expired" and not (call.has_renewed_session or self._is_closed):
            call.has_renewed_session = True  # The request had no effect, so a new session can safely retry it.
            self._submit(call)
        else:
            call.finish(error=make_rejection(request.reason, request.text))
        while self._waiting and self._running < CONCURRENCY_MAX and not self._is_closed:
            self._start_waiting(self._waiting.popitem(last=False)[0])

    def _report_recovery(self, call: OperationCall, *, may_be_applied: bool = False) -> None:
        """Fail `call` and the waiting calls, all of which may depend on results that were rolled back."""
        if not call.is_background:
            self.pool.incarnations.is_unreported = False
        text = describe_recovery(self.pool.incarnations.latest)
        waiting, self._waiting = self._waiting, OrderedDict()
        call.finish(error=ClusterRecoveredError(text, may_be_applied=may_be_applied))
        for other in waiting:
            other.finish(error=ClusterRecoveredError(text))

    def _start_waiting(self, call: OperationCall) -> None:
        timeout_s = self.pool.timeouts.request_s
        if self.pool.is_closed:
            call.finish(error=make_closed_error())
        elif self.pool.now_ns() - call.started_ns < timeout_s * NS_PER_S:
            self._submit(call)
        else:
            cause = self.pool.last_error or "too many concurrent calls"
            call.finish(error=make_rejection("timeout", f"not sent within {timeout_s:g} s ({cause})"))

    def _fetch_events(self, call: EventsCall) -> None:
        key = call.topic, call.incarnation
        if key not in self._feeds:
            self._feeds[key] = TopicFeed(*key, self._subscription_pools, partial(self._feeds.pop, key))
        self._feeds[key].add(call)
