"""The library's entry point, `connect`, and the context managers that open a client."""

import os
import secrets
from pathlib import Path
from random import Random
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final, Generic, Literal, TypedDict, TypeVar, Unpack, cast, overload

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import parse_address
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, find_config
from paxos_twisted.security.identity import Identity, load_client_identity
from paxos_twisted_client.auctions import AuctionClient
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.chat import ChatClient
from paxos_twisted_client.client import Client, RequestExecutor
from paxos_twisted_client.cluster_file import ClusterTarget, read_cluster_file
from paxos_twisted_client.core.pool import Pool, PoolIO
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.idempotency import IdempotencyFileHeader, IdempotencyStore
from paxos_twisted_client.kv import KVClient
from paxos_twisted_client.runners import AsyncioRunner, BlockingRunner, TwistedRunner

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
        idempotency_file: Path | None,
    ) -> None:
        self._target = target
        self._identity = identity
        self._timeouts = timeouts
        self._idempotency_file = idempotency_file
        self._executor: RequestExecutor | None = None
        self._runner: Any = None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"open the client first: with connect(…) as client: client.{name}")

    def __enter__(self) -> BlockingClientT:
        self._runner = runner = BlockingRunner()
        return cast(BlockingClientT, runner.run(lambda: self._open_client(runner)))

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._runner.run(self._close_client)

    async def __aenter__(self) -> AsyncioClientT:
        self._runner = runner = AsyncioRunner()
        return cast(AsyncioClientT, await runner.run(lambda: self._open_client(runner)))

    async def __aexit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._runner.run(self._close_client)

    def with_reactor(self, reactor: Any) -> "TwistedConnection[TwistedClientT]":
        """Open the client on the caller's Twisted reactor instead of a background thread.

        Args:
            reactor: The reactor to use.

        Returns:
            An asynchronous context manager for a client whose methods return Deferreds.
        """
        return TwistedConnection(self, reactor)

    async def _open_client(self, runner: Any) -> Any:
        assert self._executor is None, "this connection is already open; call connect() again for another client"
        target = self._target
        store = IdempotencyStore(self._idempotency_file, IdempotencyFileHeader(target.cluster, target.application))
        pool = Pool(
            runner.reactor,
            target.addresses,
            cluster=target.cluster,
            application=target.application,
            timeouts=self._timeouts,
            identity=self._identity,
            io=PoolIO(rng=Random(secrets.randbits(128))),
        )
        self._executor = RequestExecutor(pool, runner.reactor, store)
        return CLIENT_CLASSES.get(target.application, Client)(runner, self._executor)

    async def _close_client(self) -> None:
        assert self._executor is not None
        executor, self._executor = self._executor, None
        await executor.close()


class TwistedConnection(Generic[TwistedClientT]):
    """An asynchronous context manager that opens a client on the caller's reactor."""

    def __init__(self, connection: Connection[Any, Any, TwistedClientT], reactor: Any) -> None:
        self._connection = connection
        self._reactor = reactor

    async def __aenter__(self) -> TwistedClientT:
        return cast(TwistedClientT, await self._connection._open_client(TwistedRunner(self._reactor)))

    async def __aexit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._connection._close_client()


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
    timeout: float
    """The time limit for each request in seconds, including retries and leader discovery. The default is 10."""
    idempotency_file: str | Path
    """A file that preserves idempotency keys across restarts. See `Client.with_idempotency_key`."""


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
        ValueError: The configuration or an option is invalid, or the cluster runs a different application.
        TypeError: An option is unknown.
    """
    if unknown := sorted(options.keys() - ConnectOptions.__optional_keys__):
        raise TypeError(f"connect() got an unexpected keyword argument {unknown[0]!r}")
    identity_path = str(options.get("identity", "")) or os.environ.get("PAXOS_IDENTITY")
    if "endpoints" in options:
        addresses = tuple(parse_address(part.strip()) for part in options["endpoints"].split(","))
        plaintext = options.get("plaintext", False)
        if plaintext and options.get("identity"):
            raise ValueError("identity and plaintext are mutually exclusive")
        if not plaintext and not identity_path:
            raise ValueError("endpoints requires identity=FILE, or plaintext=True if the cluster does not use TLS")
        certs = None if plaintext else Path()
        target = ClusterTarget(options.get("cluster", "local"), application, addresses, certs)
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
    timeouts = Timeouts(request_s=options.get("timeout", Timeouts().request_s))
    idempotency_file = options.get("idempotency_file")
    return Connection(target, identity, timeouts, None if idempotency_file is None else Path(idempotency_file))
