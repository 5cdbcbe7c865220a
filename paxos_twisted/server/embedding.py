"""A node inside an asyncio program. See `docs/embedding.md`.

The node gets a thread and a reactor of its own, so that slow coroutines do not cause elections.
"""

import asyncio
import os
import time
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager, suppress
from threading import Thread
from typing import Any, Final

from twisted.internet.defer import maybeDeferred
from twisted.internet.selectreactor import SelectReactor
from twisted.logger import STDLibLogObserver, globalLogPublisher
lazy from twisted.internet.pollreactor import PollReactor  # It is not available everywhere.

from paxos_twisted.common.portability import USES_SELECT
from paxos_twisted.config.config import load
from paxos_twisted.server.service import NodeService, NodeStoppedError, make_node

_LOG_OBSERVER: Final = STDLibLogObserver("paxos_twisted")


class EmbeddedNode:
    """A running node. Use `embedded_node` to create one."""

    def __init__(self, service: NodeService, reactor: Any) -> None:
        self._service = service
        self._reactor = reactor
        self._failure: Future[str] = Future()
        self._failure.set_running_or_notify_cancel()  # A canceled waiter must not cancel it for the others.
        service.lifecycle.add_failure_observer(self._failure.set_result)

    async def wait_ready(self) -> None:
        """Wait until the node can serve requests, which needs a quorum.

        Raises:
            NodeStoppedError: The node has failed or stopped.
        """
        await self._call(self._service.when_ready)

    async def wait_failed(self) -> str:
        """Wait until the node stops because of a fatal error, and return the reason."""
        return await asyncio.wrap_future(self._failure)

    async def is_leader(self) -> bool:
        """Return whether the node considers itself the leader. Another one may have taken over, so this is no lock."""
        return bool(await self._call(self._service.status.is_leader))

    async def _call(self, function: Callable[[], Any]) -> Any:
        """Run a function in the node's thread, and wait for its result or Deferred."""
        if not self._service.running:
            raise NodeStoppedError("the node has stopped")
        done: Future[Any] = Future()
        done.set_running_or_notify_cancel()

        def run() -> None:
            maybeDeferred(function).addCallbacks(done.set_result, lambda failure: done.set_exception(failure.value))

        self._reactor.callFromThread(run)
        return await asyncio.wrap_future(done)


@asynccontextmanager
async def embedded_node(
    config: str | os.PathLike[str], node_id: int, *, init: bool = False
) -> AsyncIterator[EmbeddedNode]:
    """Run a node until the block ends, and then transfer its leadership and release its ports and data directory.

    The node logs to the standard `logging` logger "paxos_twisted".

    Args:
        config: The path to the cluster configuration.
        node_id: The ID of the node to run.
        init: Whether to initialize the data directory of a new node.

    Yields:
        The node, which is starting. Use a client to read and write.

    Raises:
        ConfigError: The configuration is invalid, or has no such node. For the other errors, see `make_node`.
    """
    globalLogPublisher.addObserver(_LOG_OBSERVER)
    created: Future[EmbeddedNode] = Future()
    exiting: Future[None] = Future()
    thread = Thread(target=_run_node, args=(config, node_id, init, created, exiting), name="paxosnode", daemon=True)
    created.set_running_or_notify_cancel()
    thread.start()
    try:
        yield await asyncio.wrap_future(created)
    finally:
        exiting.set_result(None)
        await asyncio.shield(asyncio.to_thread(thread.join))


def _run_node(
    config: str | os.PathLike[str], node_id: int, init: bool, created: Future[EmbeddedNode], exiting: Future[None]
) -> None:
    reactor = _make_reactor()
    try:
        service = make_node(load(config), node_id, reactor, init=init)
    except Exception as error:
        created.set_exception(error)
    else:
        node = EmbeddedNode(service, reactor)

        def start() -> None:
            service.startService()
            reactor.addSystemEventTrigger("before", "shutdown", service.stopService)
            created.set_result(node)

        reactor.callWhenRunning(start)
        exiting.add_done_callback(lambda _: reactor.callFromThread(reactor.stop))
        reactor.run(installSignalHandlers=False)
    with suppress(OSError):
        reactor.removeReader(reactor.waker)
        reactor.waker.connectionLost(None)


def _make_reactor() -> Any:
    reactor: Any = SelectReactor() if USES_SELECT else PollReactor()  # type: ignore[no-untyped-call]
    reactor.seconds = time.monotonic
    return reactor
