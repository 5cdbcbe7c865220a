"""Coroutines that run on an executor without any framework, so that background work is the same in all three styles."""

from collections.abc import Callable, Coroutine, Generator
from types import coroutine
from typing import Any

from paxos_twisted_client.core.executor import Call, OperationCall, RequestExecutor

BackgroundJob = Callable[[RequestExecutor, Callable[[], object]], None]
"""A function that starts work on an executor, and calls its second argument once when the caller may continue."""


class CancelScope:
    """A block of the program that can be canceled. This base class is for blocking code, and does nothing."""

    is_canceled = False
    misuse = ""
    """The reason that the block can no longer be canceled, if any."""

    def cancel(self) -> None:
        """Cancel whatever the block is awaiting."""

    def exit(self, error: BaseException | None) -> bool:
        """End the block, and return whether `cancel` is the cause of the `error` that it raised."""
        del error
        return False


@coroutine
def perform(call: Call) -> Generator[Call, None, None]:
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
        pool, call.on_done = self._executor.pool, self.resume
        if isinstance(call, OperationCall):  # With its own timeout, a renewal does not wait for a free slot.
            call.is_background, call.timeout_s = True, pool.timeouts.request_s
        self._executor.start(call, pool.now_ns())

    def cancel(self) -> None:
        """Stop the coroutine now or, if it is running, at its next call."""
        call, self._call, self._is_canceled = self._call, None, True
        if call is not None:
            self._executor.cancel(call)
            self._work.close()
