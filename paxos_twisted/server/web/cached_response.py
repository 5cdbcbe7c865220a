"""Responses that are costly to render, and so get only a share of the reactor's time."""
# mypy: disallow-untyped-calls=False

from collections.abc import Callable, Iterator
from typing import Final

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.python.failure import Failure

from paxos_twisted.server.web.responses import HttpResponse

RENDER_TIME_SHARE: Final = 0.1
"""Maximum long-term fraction of the node's time spent rendering one endpoint."""

RENDER_BURST_S: Final = 0.1
"""Maximum rendering budget that an idle endpoint can accumulate."""

RENDER_CHARGE_MAX_S: Final = 0.5
"""The most time that one rendering step is charged."""

RENDER_SLICE_S: Final = 0.001
"""Time for which a large response is rendered before yielding to the reactor."""

RENDER_PAUSE_S: Final = 0.002
"""Pause between rendering slices.

One reactor turn is not enough, because a command takes several turns and the storage thread needs the GIL.
"""


class CachedResponse:
    """A response whose rendering time is limited by a token bucket.

    Occasional requests always get a fresh response. Once the budget is exhausted, the previous response is reused.
    """

    def __init__(self, clock: IReactorTime, render: Callable[[], HttpResponse | Deferred[HttpResponse]]) -> None:
        self._clock = clock
        self._render = render
        self._cached: HttpResponse | None = None
        self._budget_s = RENDER_BURST_S
        """The remaining rendering budget."""
        self._last_request_at = clock.seconds()

    def __call__(self) -> HttpResponse | Deferred[HttpResponse]:
        """Return a fresh or cached response. Time spent waiting for a Deferred is not charged."""
        start = self._clock.seconds()
        self._budget_s = min(self._budget_s + RENDER_TIME_SHARE * (start - self._last_request_at), RENDER_BURST_S)
        self._last_request_at = start
        if self._cached is not None and self._budget_s <= 0:
            return self._cached
        result = self._render()
        self._charge(start)
        response = result.result if isinstance(result, Deferred) and result.called else result
        self._cached = response if isinstance(response, HttpResponse) else None
        return result

    def _charge(self, start: float) -> None:
        """Charge the time since `start`, up to a limit, because the process may have been suspended meanwhile."""
        self._budget_s -= min(self._clock.seconds() - start, RENDER_CHARGE_MAX_S)


class IncrementalCachedResponse(CachedResponse):
    """A cached response that is rendered over several turns. Concurrent requests share one rendering.

    Args:
        clock: The clock on which rendering is scheduled.
        content_type: The response's content type.
        generate_chunks: Returns an iterator over the body. Each step must be short.
    """

    def __init__(self, clock: IReactorTime, content_type: str, generate_chunks: Callable[[], Iterator[bytes]]) -> None:
        super().__init__(clock, self._start_render)
        self._content_type = content_type
        self._generate_chunks = generate_chunks
        self._waiters: list[Deferred[HttpResponse]] = []

    def _start_render(self) -> Deferred[HttpResponse]:
        waiter: Deferred[HttpResponse] = Deferred()
        self._waiters.append(waiter)
        if len(self._waiters) == 1:
            self._render_slice(self._generate_chunks(), [])
        return waiter

    def _render_slice(self, chunks: Iterator[bytes], body: list[bytes]) -> None:
        deadline = self._clock.seconds() + RENDER_SLICE_S
        outcome: HttpResponse | Failure
        try:
            for chunk in chunks:
                body.append(chunk)
                if self._clock.seconds() >= deadline:
                    self._clock.callLater(RENDER_PAUSE_S, self._resume_render, chunks, body)
                    return
            outcome = self._cached = HttpResponse(200, self._content_type, b"".join(body))
        except Exception:
            outcome = Failure()
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            waiter.callback(outcome)

    def _resume_render(self, chunks: Iterator[bytes], body: list[bytes]) -> None:
        start = self._clock.seconds()
        self._render_slice(chunks, body)
        self._charge(start)
