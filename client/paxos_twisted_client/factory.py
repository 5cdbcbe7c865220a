"""The library's entry point, `connect`, and the context managers that open a client."""

from __future__ import annotations

import math
import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, TypedDict, TypeVar, Unpack, cast, overload

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.sanitize import redact_tokens
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, find_config
from paxos_twisted.security.identity import Identity, load_client_identity
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.auctions import AuctionClient
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.chat import ChatClient
from paxos_twisted_client.client import Client
from paxos_twisted_client.cluster_file import ClusterTarget, read_cluster_file
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.forwarding import ForwardingState
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import ClusterView, Pool
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.exceptions import ConfigurationError
from paxos_twisted_client.kv import KVClient

if TYPE_CHECKING:
    from paxos_twisted_client.adapters.asyncio import AsyncioRunner
    from paxos_twisted_client.adapters.twisted import TwistedRunner

CLIENT_CLASSES: Final[dict[str, Any]] = {
    "kv": KVClient,
    "bank": BankClient,
    "chat": ChatClient,
    "auction": AuctionClient,
}

BlockingClientT = TypeVar("BlockingClientT")
AsyncioClientT = TypeVar("AsyncioClientT")
TwistedClientT = TypeVar("TwistedClientT")


class Connection(Generic[BlockingClientT, AsyncioClientT, TwistedClientT]):
    """A context manager that opens a client.

    Use `with` for blocking calls, `async with` for asyncio, or `async with connection.with_reactor(reactor)` for
    Twisted. The client connects and finds the leader on its first request.
    """

    def __init__(
        self,
        target: ClusterTarget,
        identity: Identity | None,
        timeouts: Timeouts,
        *,
        forward: bool = False,
    ) -> None:
        self._target = target
        self._identity = identity
        self._timeouts = timeouts
        self._view = ClusterView(forwarding=ForwardingState(is_forced=forward))
        self._runner: Any = None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"open the client first: with connect(…) as client: client.{name}")

    def open(self) -> BlockingClientT:
        """Open a blocking client outside a `with` statement, for example for the lifetime of a web worker."""
        return cast(BlockingClientT, self._attach(BlockingRunner(self._create_pool, self._timeouts.request_s)))

    def close(self) -> None:
        """Close the client that `open` returned. This never blocks, and calls in progress raise an error."""
        runner, self._runner = self._runner, None
        if runner is not None:
            runner.close()

    def __enter__(self) -> BlockingClientT:
        return self.open()

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    async def __aenter__(self) -> AsyncioClientT:
        from paxos_twisted_client.adapters.asyncio import AsyncioRunner  # noqa: PLC0415 - slow to import

        return cast(AsyncioClientT, self._attach(AsyncioRunner(self._create_pool)))

    async def __aexit__(self, *exc_info: object) -> None:
        self.close()

    def with_reactor(self, reactor: Any) -> TwistedConnection[TwistedClientT]:
        """Open the client on a Twisted reactor.

        Args:
            reactor: The reactor to use.

        Returns:
            An asynchronous context manager for a client whose methods return Deferreds.
        """
        return TwistedConnection(reactor, self._create_client, self._create_pool)

    def _attach(self, runner: BlockingRunner | AsyncioRunner) -> Any:
        if self._runner is not None:
            raise RuntimeError("this connection is already open; call connect() again for another client")
        self._runner = runner
        return self._create_client(runner)

    def _create_client(self, runner: Any) -> Any:
        application = self._target.application
        return CLIENT_CLASSES.get(application, Client)(runner, Codec(application), self._view.incarnations)

    def _create_pool(self, io: PoolIO) -> Pool:
        return Pool(
            self._target.addresses,
            cluster=self._target.cluster,
            application=self._target.application,
            timeouts=self._timeouts,
            identity=self._identity,
            io=io._replace(tunnel=self._target.tunnel),
            view=self._view,
        )


class TwistedConnection(Generic[TwistedClientT]):
    """An asynchronous context manager that opens a client on the caller's reactor."""

    def __init__(
        self, reactor: Any, create_client: Callable[[Any], Any], create_pool: Callable[[PoolIO], Pool]
    ) -> None:
        self._reactor = reactor
        self._create_client = create_client
        self._create_pool = create_pool
        self._runners: list[TwistedRunner] = []

    async def __aenter__(self) -> TwistedClientT:
        from paxos_twisted_client.adapters import twisted  # noqa: PLC0415 - slow to import

        self._runners.append(twisted.TwistedRunner(self._create_pool(twisted.make_reactor_io(self._reactor))))
        return cast(TwistedClientT, self._create_client(self._runners[-1]))

    async def __aexit__(self, *exc_info: object) -> None:
        await self._runners.pop().close()


class ConnectOptions(TypedDict, total=False):
    """The keyword arguments of `connect`."""

    endpoints: str
    """Comma-separated `host:port` addresses to use instead of a configuration file."""
    cluster: str
    """The cluster name to use with `endpoints`. The default is "local"."""
    identity: str | Path
    """The certificate or token file. The default is `PAXOS_IDENTITY`, or the one in `certs` next to the config."""
    plaintext: bool
    """Whether to connect to `endpoints` without TLS. It cannot be combined with `identity`."""
    forward: bool
    """Whether to dial only the given addresses and have followers forward requests, instead of redirecting."""
    timeout: float
    """The time limit for each call in seconds, including connecting and all retries. The default is 10."""


@overload
def connect(
    config: str | Path | None = None, application: Literal["kv"] = "kv", **options: Unpack[ConnectOptions]
) -> Connection[KVClient[BlockingRunner], KVClient[AsyncioRunner], KVClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["bank"], **options: Unpack[ConnectOptions]
) -> Connection[BankClient[BlockingRunner], BankClient[AsyncioRunner], BankClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["chat"], **options: Unpack[ConnectOptions]
) -> Connection[ChatClient[BlockingRunner], ChatClient[AsyncioRunner], ChatClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["auction"], **options: Unpack[ConnectOptions]
) -> Connection[AuctionClient[BlockingRunner], AuctionClient[AsyncioRunner], AuctionClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: str, **options: Unpack[ConnectOptions]
) -> Connection[Client[BlockingRunner], Client[AsyncioRunner], Client[TwistedRunner]]: ...
def connect(
    config: str | Path | None = None, application: str = "kv", **options: Unpack[ConnectOptions]
) -> Connection[Any, Any, Any]:
    """Create a client for a cluster.

    Args:
        config: The path to the cluster configuration. The default is `PAXOS_CONFIG`, `cluster.yml` in the working
            directory, or the configuration created by `paxoscluster up`.
        application: The cluster's application: "kv", "bank", "chat", "auction" or the name of a custom one.
        **options: The settings described in `ConnectOptions`.

    Returns:
        A context manager that opens the client in a `with` or `async with` statement.

    Raises:
        ConfigurationError: The configuration or an option is invalid, or the cluster runs a different application.
        TypeError: An option is unknown.
    """
    if unknown := sorted(options.keys() - ConnectOptions.__optional_keys__):
        raise TypeError(f"connect() got an unexpected keyword argument {unknown[0]!r}")
    timeout_s = options.get("timeout", Timeouts().request_s)
    if not (isinstance(timeout_s, int | float) and 0 < timeout_s < math.inf):
        raise ConfigurationError(f"timeout must be a positive number of seconds, got {timeout_s!r}")
    try:
        target, identity = _load_target(config, application, options)
    except ValueError as error:
        raise ConfigurationError(redact_tokens(str(error))) from None
    return Connection(target, identity, Timeouts(request_s=timeout_s), forward=options.get("forward", False))


def _load_target(
    config: str | Path | None, application: str, options: ConnectOptions
) -> tuple[ClusterTarget, Identity | None]:
    identity_path = str(options.get("identity", "")) or os.environ.get("PAXOS_IDENTITY")
    if "endpoints" in options:
        addresses = tuple(parse_address(part.strip()) for part in options["endpoints"].split(","))
        plaintext = options.get("plaintext", False)
        if plaintext and options.get("identity"):
            raise ValueError("identity and plaintext are mutually exclusive")
        if not plaintext and not identity_path:
            raise ValueError("endpoints requires identity=FILE, or plaintext=True if the cluster does not use TLS")
        app = find_application(application)
        if app is None:
            raise ValueError(f"unknown application {application!r}; install its module or pass the path to it")
        certs = None if plaintext else Path()
        target = ClusterTarget(options.get("cluster", "local"), app.name, addresses, certs)
    else:
        path = find_config(config, application)
        if path is None:
            raise ValueError(
                f"{CONFIG_NOT_FOUND}. Pass its path to connect(), set PAXOS_CONFIG, or start a local cluster: "
                f"paxoscluster up --application {application}"
            )
        if str(path) in APPLICATIONS and not path.exists():
            raise ValueError(f"the application is the second argument: connect(None, {str(path)!r})")
        target = read_cluster_file(path)
        if target.application != application:
            raise ValueError(
                f"{path}: this cluster runs {target.application}; use connect({str(path)!r}, "
                f"{target.application!r}), or start another cluster: paxoscluster up --application "
                f"{application}"
            )
    identity = None if target.certs is None else load_client_identity(target.certs, identity_path)
    return target, identity
