"""Coroutines that run on an executor without any framework, so that background work is the same in all three styles."""

from collections.abc import Callable, Coroutine, Generator
from types import coroutine
from typing import Any, Final

from paxos_twisted_client.core.executor import Call, OperationCall, RequestExecutor
from paxos_twisted_client.core.interfaces import Timer
from paxos_twisted_client.core.pool import Pool

LINGER_S: Final = 2.0
"""Maximum time for which a closed client keeps its background connection, to revoke its leases."""


class BackgroundExecutor(RequestExecutor):
    """The executor of a client's leases. It has its own connection, so that renewals do not wait behind data."""

    def __init__(self, pool: Pool) -> None:
        super().__init__(pool)
        self.lost_leases: set[int] = set()
        """The leases that are no longer renewed, and whose blocks must end before they expire."""
        self.is_closing = False
        self._users: dict[object, Callable[[], object]] = {}
        self._on_idle: Callable[[], object] | None = None
        self._linger_timer: Timer | None = None

    def keep_open(self, user: object, on_closing: Callable[[], object]) -> None:
        """Make `shut_down` call `on_closing`, and then wait until `let_close` is called for the same user."""
        self._users[user] = on_closing

    def let_close(self, user: object) -> None:
        """Undo `keep_open`, if it was called."""
        self._users.pop(user, None)
        if not self._users:
            self._report_idle()

    def shut_down(self, on_idle: Callable[[], object]) -> None:
        """End all leases, and call `on_idle` when the executor can be closed.

        If it were closed at once, the key of each waiter would block its lock until the lease expires.
        """
        if self.is_closing:
            on_idle()
            return
        self.is_closing = True
        self._on_idle = on_idle
        self._linger_timer = self.pool.call_later(LINGER_S, self._stop_lingering)
        for on_closing in list(self._users.values()):
            on_closing()
        self.let_close(None)

    def close(self, on_closed: Callable[[], object] = lambda: None) -> None:
        self.is_closing = True
        self._report_idle()
        super().close(on_closed)

    def _stop_lingering(self) -> None:
        self._linger_timer = None
        self._report_idle()

    def _report_idle(self) -> None:
        timer, self._linger_timer = self._linger_timer, None
        if timer is not None:
            timer.cancel()
        on_idle, self._on_idle = self._on_idle, None
        if on_idle is not None:
            on_idle()


BackgroundJob = Callable[[BackgroundExecutor, Callable[[], object]], None]
"""A function that starts work on an executor, and calls its second argument once when the caller may continue."""


class CancelScope:
    """A block of the program that can be canceled. This base class is for blocking code, and does nothing."""

    misuse = ""
    """The reason that the block can no longer be canceled, if any."""

    def cancel(self) -> bool:
        """Cancel whatever the block is awaiting, and return whether that was possible."""
        return False

    def force(self, awaits: int) -> bool:
        """Like `cancel`, for a block that has had its time to clean up. At least so many `await`s in a row fail."""
        del awaits
        return False

    def exit(self, error: BaseException | None) -> bool:
        """End the block, and return whether `cancel` is the cause of the `error` that it raised."""
        del error
        return False


@coroutine
def perform(call: Call) -> Generator[Call]:
    """Suspend the current `Task` until `call` is done."""
    yield call


class Task:
    """A coroutine that awaits only `perform`. `on_error` receives its exception, unless it was canceled."""

    def __init__(
        self, executor: RequestExecutor, work: Coroutine[Any, None, None], on_error: Callable[[Exception], object]
    ) -> None:
        self._executor = executor
        self._work = work
        self._on_error = on_error
        self._call: Call | None = None  # Set while the coroutine is suspended.
        self._is_canceled = False

    def resume(self) -> None:
        """Start or continue the coroutine."""
        self._call = None
        try:
            self._call = call = self._work.send(None)
        except Exception as error:
            if not (self._is_canceled or isinstance(error, StopIteration)):
                self._on_error(error)
            return
        if self._is_canceled:
            self._work.close()
            return
        pool = self._executor.pool
        call.on_done = self.resume
        if isinstance(call, OperationCall):  # With its own timeout, a renewal does not wait for a free slot.
            call.is_background = True
            call.timeout_s = pool.timeouts.request_s
        self._executor.start(call, pool.now_ns())

    def cancel(self) -> None:
        """Stop the coroutine now or, if it is running, at its next call."""
        call, self._call, self._is_canceled = self._call, None, True
        if call is not None:
            self._executor.cancel(call)
            self._work.close()
