"""Support for the commands that run on Twisted's reactor."""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from twisted.internet import task
from twisted.internet.defer import Deferred
from twisted.logger import Logger

from paxos_twisted.common.clock import monotonic_reactor
from paxos_twisted.common.stdio import OutputError, report_output_error
from paxos_twisted_client.cli.outcomes import CommandCall, exit_interrupted
from paxos_twisted_client.core.executor import RequestExecutor
from paxos_twisted_client.core.session import Request

_log = Logger()


def execute(executor: RequestExecutor, op: Any) -> Deferred[Request]:
    """Send an operation, and return a Deferred that fires with the completed request, whatever its outcome."""
    done: Deferred[Request] = Deferred()
    call = CommandCall(op)
    call.on_done = lambda: done.callback(call.request)
    executor.start(call, executor.pool.now_ns())
    return done


def submit(executor: RequestExecutor, op: Any, on_done: Callable[[Request], object]) -> None:
    """Send an operation without waiting, and call `on_done` with the completed request."""
    execute(executor, op).addCallback(on_done).addErrback(partial(_log.failure, "request callback failed"))


def run_reactor(run: Callable[[Any], Coroutine[Any, Any, int]]) -> None:
    """Run the global reactor until `run` returns, then exit with its return value."""
    monotonic_reactor()
    exit_codes: list[int] = []

    async def main_task(reactor: Any) -> None:
        try:
            exit_codes.append(await run(reactor))
        except OutputError as error:
            exit_codes.append(report_output_error(error))
        raise SystemExit(exit_codes[0])

    def start(reactor: Any) -> Deferred[None]:
        return Deferred.fromCoroutine(main_task(reactor))

    try:
        task.react(start)
    except SystemExit as system_exit:
        if exit_codes or system_exit.code:
            raise
        # A signal stopped the reactor early. Exit code 0 would wrongly indicate success.
        exit_interrupted()
