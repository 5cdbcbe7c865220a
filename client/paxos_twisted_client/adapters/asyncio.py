"""The asyncio adapter, which runs the core on the caller's event loop."""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Coroutine
from functools import partial
from random import Random
from time import monotonic_ns
from typing import Any

from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted_client.adapters.sockets import SocketTransport
from paxos_twisted_client.core.executor import Call, RequestExecutor
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.tasks import BackgroundExecutor, BackgroundJob, CancelScope
from paxos_twisted_client.exceptions import make_rejection

_log = logging.getLogger(__name__)


class _TaskScope(CancelScope):
    """A block in the current task. Like `asyncio.timeout`, it does not absorb other cancellations."""

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._earlier_count = task.cancelling()
        self._own_count = 0
        task.add_done_callback(self._on_task_done)

    def cancel(self) -> bool:
        is_running = self._task.cancel()
        self._own_count += is_running
        return is_running

    def force(self, awaits: int) -> bool:
        _cancel_awaited_group(self._task)
        is_running = self.cancel()
        if is_running and awaits > 1:  # The task takes one step in each iteration of the loop.
            self._task.get_loop().call_soon(self._force_unless_exited, awaits - 1)
        return is_running

    def _force_unless_exited(self, awaits: int) -> None:
        if self._own_count:
            self.force(awaits)

    def exit(self, error: BaseException | None) -> bool:
        self._task.remove_done_callback(self._on_task_done)
        own_count, self._own_count = self._own_count, 0
        for _ in range(own_count):
            self._task.uncancel()
        is_only_cause = own_count > 0 and self._task.cancelling() <= self._earlier_count
        return is_only_cause and isinstance(error, asyncio.CancelledError)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self.misuse = (
            f"{task.get_name()} entered a lock or lease and has ended, so the block could not be canceled after a "
            "loss; enter it in the task that runs it, or use acquire() and release()"
        )
        _log.error(self.misuse)


def _cancel_awaited_group(task: asyncio.Task[Any]) -> None:
    """Cancel the children of the `TaskGroup` for which a task is waiting, if any, and theirs in turn.

    A group passes on only the first cancellation, and absorbs the others. If a child has swallowed that one, the block
    would never end. asyncio has no public way to find the group or its children.
    """
    coroutine: Any = task.get_coro()
    while frame := getattr(coroutine, "cr_frame", None):
        if frame.f_globals is vars(asyncio.taskgroups):
            for child in list(getattr(frame.f_locals.get("self"), "_tasks", ())):
                _cancel_awaited_group(child)
                child.cancel()
            return
        coroutine = coroutine.cr_await


class AsyncioRunner:
    """A runner for the event loop in which the client was opened."""

    def __init__(self, create_pool: Callable[[PoolIO], Pool]) -> None:
        self._loop = loop = asyncio.get_running_loop()
        self._pid = os.getpid()
        io = PoolIO(loop.call_later, partial(SocketTransport, loop), monotonic_ns, Random(), self._report_error)
        self._executor = RequestExecutor(create_pool(io))
        self._background = BackgroundExecutor(create_pool(io._replace(lease_clock_ns=boot_time_ns)))

    def run[T](self, method: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
        """Return `method` unchanged."""
        return method

    def iterate[T](self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """Return `items` unchanged."""
        return items

    async def perform(self, call: Call) -> None:
        """Start `call` and wait until it is done. Canceling the task cancels the call."""
        done, call.on_done = self._create_waiter()
        self._executor.start(call, monotonic_ns())
        try:
            await done
        except asyncio.CancelledError:
            self._executor.cancel(call)
            raise

    async def run_in_background(self, job: BackgroundJob, limit_s: float | None) -> None:
        """Start `job` and wait for its callback. Canceling the task does not affect the job."""
        del limit_s  # The job runs on the caller's loop, so it meets its deadline.
        done, wake = self._create_waiter()
        job(self._background, wake)
        await done

    def post(self, job: BackgroundJob) -> None:
        """Start `job` without waiting."""
        job(self._background, lambda: None)

    def open_scope(self) -> CancelScope:
        """Return the means to cancel the caller."""
        return _TaskScope()

    def is_cancellation(self, error: BaseException) -> bool:
        """Return whether an exception tells the caller to stop. That of an awaited task does not."""
        if not isinstance(error, asyncio.CancelledError):
            return not isinstance(error, Exception)
        task = asyncio.current_task(self._loop)
        return task is not None and task.cancelling() > 0

    async def shut_down(self) -> None:
        """Close the client, once its waiters and holders have revoked their leases or `LINGER_S` has passed."""
        try:
            if os.getpid() == self._pid and asyncio.get_running_loop() is self._loop:
                self._executor.close()
                is_idle, wake = self._create_waiter()
                self._background.shut_down(wake)
                await is_idle
        finally:
            self.close()

    def close(self) -> None:
        """Fail all pending calls and close the connections, unless they belong to a parent process."""
        if os.getpid() == self._pid and not self._loop.is_closed():
            self._executor.close()
            self._background.close()

    def _create_waiter(self) -> tuple[asyncio.Future[None], Callable[[], None]]:
        if os.getpid() != self._pid or asyncio.get_running_loop() is not self._loop:
            raise make_rejection("closed", "the client belongs to another process or event loop; open a new one")
        done: asyncio.Future[None] = self._loop.create_future()
        return done, lambda: None if done.done() else done.set_result(None)

    def _report_error(self, error: Exception) -> None:
        self._loop.call_exception_handler({"message": "client callback failed", "exception": error})
