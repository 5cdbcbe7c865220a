"""The Twisted adapter, which the library, the command-line clients, the lab and the simulator share."""

import os
from collections.abc import AsyncIterator, Callable, Coroutine, Generator
from contextvars import ContextVar, copy_context
from functools import partial, wraps
from random import Random
from time import monotonic_ns
from typing import Any, Final, cast

from twisted.internet.defer import CancelledError, Deferred, FirstError
from twisted.internet.error import ConnectingCancelledError, ConnectionDone
from twisted.internet.interfaces import IDelayedCall, IReactorTime, IStreamClientEndpoint
from twisted.internet.protocol import Factory, Protocol, connectionDone
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.common.address import Address
from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted.common.principal import Principal
from paxos_twisted.security.identity import Identity
from paxos_twisted.security.tls_contexts import TlsError
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.transport import TcpEndpoint
from paxos_twisted_client.core.executor import Call, RequestExecutor
from paxos_twisted_client.core.interfaces import PoolIO, Transport, TransportObserver
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.session import Request, Session
from paxos_twisted_client.core.tasks import BackgroundExecutor, BackgroundJob, CancelScope
from paxos_twisted_client.exceptions import make_rejection

CLOSE_TIMEOUT_S: Final = 1.0
"""Time allowed for buffered data to drain before a closing connection is aborted."""

_log = Logger()


class EndpointTransport(Protocol):
    """A `Transport` on a Twisted endpoint. It registers as a push producer to receive backpressure."""

    transport: Any

    def __init__(self, reactor: IReactorTime, endpoint: IStreamClientEndpoint, observer: TransportObserver) -> None:
        self._reactor = reactor
        self._endpoint = endpoint
        self._observer = observer
        self._attempt: Deferred[Any] | None = None
        self._abort_timer: IDelayedCall | None = None
        self._is_aborted = False

    # Called by the core

    @property
    def principal(self) -> Principal | None:
        return getattr(self.transport, "principal", None)

    def connect(self) -> None:
        factory = Factory.forProtocol(lambda: self)
        factory.noisy = False
        self._attempt = self._endpoint.connect(factory)
        if self._attempt.called:  # The observer does not expect a failure before this method returns.
            self._reactor.callLater(0, self._attempt.addCallbacks, lambda _: None, self.connectionLost)
        else:
            self._attempt.addCallbacks(lambda _: None, self.connectionLost)

    def write(self, data: bytes) -> None:
        self.transport.write(data)

    def close(self) -> None:
        if self.transport is None:
            self.abort()
        else:
            self.transport.unregisterProducer()
            self.transport.loseConnection()
            self._abort_timer = self._reactor.callLater(CLOSE_TIMEOUT_S, self.abort)

    def abort(self) -> None:
        self._is_aborted = True
        if self.transport is not None:
            self.transport.abortConnection()
        elif self._attempt is not None:
            self._attempt.cancel()

    # Called by Twisted

    def connectionMade(self) -> None:
        if self._is_aborted:  # The dial was abandoned while the socket was connecting.
            self.transport.abortConnection()
            return
        self.transport.setTcpNoDelay(True)
        self.transport.setTcpKeepAlive(True)
        self.transport.registerProducer(self, True)
        self._observer.on_connected()

    def dataReceived(self, data: bytes) -> None:
        self._observer.on_data(data)

    def connectionLost(self, reason: Failure = connectionDone) -> None:
        if self._abort_timer is not None and self._abort_timer.active():
            self._abort_timer.cancel()
        if isinstance(reason.value, ConnectionDone):
            self._observer.on_disconnected()
        else:
            error = describe_network_error(reason)
            self._observer.on_disconnected(error, is_tls_error=isinstance(reason.value, TlsError))

    def pauseProducing(self) -> None:
        self._observer.on_pause()

    def resumeProducing(self) -> None:
        self._observer.on_resume()

    def stopProducing(self) -> None:
        """Do nothing, because `connectionLost` follows and cleans up."""


def make_reactor_io(
    reactor: IReactorTime,
    *,
    rng: Random | None = None,
    now_ns: Callable[[], int] = monotonic_ns,
    endpoint: Callable[[Address], IStreamClientEndpoint] | None = None,
    loss: float = 0.0,
) -> PoolIO:
    """Create the I/O for a pool that runs on a real or simulated reactor.

    Args:
        reactor: The reactor for timers and sockets.
        rng: The source of client IDs and jitter. The default is seeded by the operating system.
        now_ns: A monotonic clock in nanoseconds.
        endpoint: Creates the endpoint for an address. The default uses TCP, with TLS if the pool has an identity.
        loss: The fraction of messages to drop in each direction.
    """

    def create_transport(address: Address, identity: Identity | None, observer: TransportObserver) -> Transport:
        target = TcpEndpoint(reactor, address, identity) if endpoint is None else endpoint(address)
        return EndpointTransport(reactor, target, observer)

    io = PoolIO(reactor.callLater, create_transport, now_ns, rng or Random(), _log_error, loss)
    return io._replace(lease_clock_ns=boot_time_ns) if now_ns is monotonic_ns else io


def _log_error(error: Exception) -> None:
    _log.failure("client callback failed", Failure(error))  # type: ignore[no-untyped-call]


def connect_pool(pool: Pool) -> Deferred[None]:
    """Call `Pool.connect`, and return a Deferred that fires when the attempt ends."""
    done: Deferred[None] = Deferred()
    pool.connect(lambda: done.callback(None))
    return done


def close_pool(pool: Pool | RequestExecutor) -> Deferred[None]:
    """Close a pool, and return a Deferred that fires when every socket is closed."""
    done: Deferred[None] = Deferred()
    pool.close(lambda: done.callback(None))
    return done


def send_request(session: Session, op: Any, idempotency_key: str | None = None) -> Deferred[Request]:
    """Call `Session.submit`, and return a Deferred that fires with the completed request, whatever its outcome."""
    done: Deferred[Request] = Deferred()
    session.submit(op, done.callback, idempotency_key=idempotency_key)
    return done


class _ForcedCancellation(BaseException):
    """The end of a block whose time is up. Twisted's own `CancelledError` is swallowed by any `except Exception`."""


class _Task(Deferred[Any]):
    """The Deferred of a `cancelable` coroutine. It tells the caller's cancellations from those of the scopes."""

    def __init__(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        super().__init__()
        self.coroutine = coroutine
        self.cancel_count = 0
        """The number of times that the caller has canceled the coroutine."""
        self.canceled_scopes: set[CancelScope] = set()
        self.forced_scopes: set[CancelScope] = set()

    def start(self) -> None:
        _current_task.set(self)
        self._running: Deferred[Any] = Deferred.fromCoroutine(self._drive())
        self._running.chainDeferred(self)

    def cancel(self) -> None:
        if self.called:
            super().cancel()
        else:
            self.cancel_count += 1
            self.interrupt()

    def interrupt(self) -> None:
        """Cancel whatever the coroutine is awaiting."""
        self._running.cancel()

    def _drive(self) -> Generator[Any, Any, Any]:
        """Run the coroutine as `await` would, but do not let any `await` return in a block whose time is up."""
        resume = partial(self.coroutine.send, None)
        while True:
            try:
                awaited = resume()
            except StopIteration as stop:
                return stop.value
            try:
                resume = partial(self.coroutine.send, (yield awaited))
            except GeneratorExit:
                self.coroutine.close()
                raise
            except BaseException as error:
                resume = partial(self.coroutine.throw, error)
            if self.forced_scopes:
                resume = partial(self.coroutine.throw, _ForcedCancellation())


_current_task: ContextVar[_Task] = ContextVar("current_task")


def _find_running_task() -> _Task | None:
    task = _current_task.get(None)
    # Other coroutines can inherit the context.
    return task if task is not None and cast(Any, task.coroutine).cr_running else None


def cancelable[**P, T](function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Deferred[T]]:
    """Decorate a coroutine function so that it can hold leases and locks with a Twisted client.

    A block that loses its lock must be canceled, but Twisted offers no way to find the Deferred of a running coroutine.

    Args:
        function: The function. The coroutines that it awaits directly need no decorator.

    Returns:
        A function that starts the coroutine, and returns its Deferred.
    """

    @wraps(function)
    def start(*args: P.args, **kwargs: P.kwargs) -> Deferred[T]:
        task = _Task(function(*args, **kwargs))
        copy_context().run(task.start)
        return task

    return start


class _DeferredScope(CancelScope):
    """A block in a `cancelable` coroutine."""

    def __init__(self) -> None:
        task = _find_running_task()
        if task is None:
            raise RuntimeError(
                "this block could not be canceled if its lease were lost; decorate the coroutine function with "
                "@paxos_twisted_client.adapters.twisted.cancelable"
            )
        self._task = task
        self._earlier_count = task.cancel_count

    def cancel(self) -> bool:
        self._task.canceled_scopes.add(self)
        self._task.interrupt()
        return not self._task.called

    def force(self, awaits: int) -> bool:
        del awaits  # From now on, none returns.
        self._task.forced_scopes.add(self)
        return self.cancel()

    def exit(self, error: BaseException | None) -> bool:
        task = self._task
        was_canceled = self in task.canceled_scopes
        task.canceled_scopes.discard(self)
        task.forced_scopes.discard(self)
        is_only_cause = was_canceled and not task.canceled_scopes and task.cancel_count == self._earlier_count
        if isinstance(error, _ForcedCancellation):
            if not is_only_cause and not task.forced_scopes:  # The code outside the block expects the usual exception.
                raise CancelledError from error
            return is_only_cause
        return is_only_cause and _is_canceled_error(error)


def _is_canceled_error(error: BaseException | None) -> bool:
    while isinstance(error, FirstError):  # `gatherResults` wraps the cancellation.
        error = error.subFailure.value
    return isinstance(error, CancelledError | ConnectingCancelledError)


class TwistedRunner:
    """A runner that returns cancelable Deferreds. Use it only in the reactor's thread."""

    def __init__(self, create_pool: Callable[[], Pool]) -> None:
        self._executor = RequestExecutor(create_pool())
        self._background = BackgroundExecutor(create_pool())
        self._pid = os.getpid()

    def run[T](self, method: Coroutine[Any, Any, T]) -> Deferred[T]:
        """Start a client method and return a Deferred for its result."""
        return Deferred.fromCoroutine(method)

    def iterate[T](self, items: AsyncIterator[T]) -> AsyncIterator[T]:
        """Return `items` unchanged."""
        return items

    async def perform(self, call: Call) -> None:
        """Start `call` and wait until it is done."""
        self._check_process()
        done: Deferred[None] = Deferred(lambda _: self._executor.cancel(call))
        call.on_done = lambda: done.callback(None)
        self._executor.start(call, self._executor.pool.now_ns())
        await done

    async def run_in_background(self, job: BackgroundJob, limit_s: float | None) -> None:
        """Start `job` and wait for its callback. Canceling the caller does not affect the job."""
        del limit_s  # The job runs on the caller's reactor, so it meets its deadline.
        self._check_process()
        done: Deferred[None] = Deferred()
        job(self._background, lambda: self._background.pool.call_later(0, done.callback, None))
        await done

    def post(self, job: BackgroundJob) -> None:
        """Start `job` without waiting."""
        job(self._background, lambda: None)

    def open_scope(self) -> CancelScope:
        """Return the means to cancel the caller, or raise `RuntimeError` if it is not `cancelable`."""
        return _DeferredScope()

    def is_cancellation(self, error: BaseException) -> bool:
        """Return whether an exception tells the caller to stop. That of an awaited Deferred does not."""
        if not _is_canceled_error(error):
            return not isinstance(error, Exception)
        task = _find_running_task()
        return task is None or bool(task.cancel_count or task.canceled_scopes)

    def _check_process(self) -> None:
        if os.getpid() != self._pid:
            raise make_rejection("closed", "the client belongs to another process; open a new one")

    async def close(self) -> None:
        """Fail all pending calls, let the leases be revoked, and close the connections of this process."""
        if os.getpid() != self._pid:
            return
        executor_closed = close_pool(self._executor)
        try:
            await self.run_in_background(BackgroundExecutor.shut_down, None)
        finally:
            background_closed = close_pool(self._background)
        await executor_closed
        await background_closed
