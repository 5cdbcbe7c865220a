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
from paxos_twisted.security.identity import Identity, my_identity
from paxos_twisted_client.auctions import Auctions
from paxos_twisted_client.bank import Bank
from paxos_twisted_client.chat import Chat
from paxos_twisted_client.client import Asking, Client
from paxos_twisted_client.cluster_file import Target, read_cluster_file
from paxos_twisted_client.idempotency import Names, NamesOf
from paxos_twisted_client.kv import Store
from paxos_twisted_client.pool import Pool
from paxos_twisted_client.runners import Blocking, InAsyncio, InTwisted
from paxos_twisted_client.timeouts import Patience

CLIENTS: Final[dict[str, Any]] = {"kv": Store, "bank": Bank, "chat": Chat, "auction": Auctions}

Waiting = TypeVar("Waiting")
Awaited = TypeVar("Awaited")
Deferring = TypeVar("Deferring")


class Connection(Generic[Waiting, Awaited, Deferring]):
    """A context manager that opens a client.

    Use `with` for blocking calls, `async with` for asyncio, or `async with connection.with_reactor(reactor)` for
    Twisted. The client connects and finds the leader on its first request.
    """

    def __init__(
        self,
        target: Target,
        identity: Identity | None,
        patience: Patience,
        names: Path | None,
    ) -> None:
        self._target = target
        self._identity = identity
        self._patience = patience
        self._names = names
        self._open: Asking | None = None
        self._way: Any = None

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            raise AttributeError(f"open the client first: with connect(…) as client: client.{name}")

    def __enter__(self) -> Waiting:
        self._way = way = Blocking()
        return cast(Waiting, way.run(lambda: self._opened(way)))

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._way.run(self._closed)

    async def __aenter__(self) -> Awaited:
        self._way = way = InAsyncio()
        return cast(Awaited, await way.run(lambda: self._opened(way)))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self._way.run(self._closed)

    def within(self, reactor: Any) -> "Within[Deferring]":
        """Open the client on the caller's Twisted reactor instead of a background thread.

        Args:
            reactor: The reactor to use.

        Returns:
            An asynchronous context manager for a client whose methods return Deferreds.
        """
        return Within(self, reactor)

    async def _opened(self, way: Any) -> Any:
        assert self._open is None, "one connection is one client: call connect() again"
        target = self._target
        names = Names(self._names, NamesOf(target.cluster, target.application))
        pool = Pool(
            way.reactor,
            target.addresses,
            cluster=target.cluster,
            application=target.application,
            patience=self._patience,
            rng=Random(secrets.randbits(128)),
            identity=self._identity,
        )
        self._open = Asking(pool, way.reactor, names)
        return CLIENTS.get(target.application, Client)(way, self._open)

    async def _closed(self) -> None:
        assert self._open is not None
        asking, self._open = self._open, None
        await asking.close()


class Within(Generic[Deferring]):
    """An asynchronous context manager that opens a client on the caller's reactor."""

    def __init__(self, connection: Connection[Any, Any, Deferring], reactor: Any) -> None:
        self._connection = connection
        self._reactor = reactor

    async def __aenter__(self) -> Deferring:
        return cast(Deferring, await self._connection._opened(InTwisted(self._reactor)))

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await self._connection._closed()


class Options(TypedDict, total=False):
    """The keyword arguments of `connect`."""

    nodes: str
    """Comma-separated `host:port` addresses to use instead of a configuration file."""
    cluster: str
    """The cluster name to use with `endpoints`. The default is "local"."""
    identity: str | Path
    """The certificate or token file. The default is `PAXOS_IDENTITY`, or the one in `certs` next to the config."""
    timeout_s: float
    """The time limit for each request in seconds, including retries and leader discovery. The default is 10."""
    names: str | Path
    """A file that preserves idempotency keys across restarts. See `Client.with_idempotency_key`."""


@overload
def connect(
    config: str | Path | None = None, application: Literal["kv"] = "kv", **options: Unpack[Options]
) -> Connection[Store[Blocking], Store[InAsyncio], Store[InTwisted]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["bank"], **options: Unpack[Options]
) -> Connection[Bank[Blocking], Bank[InAsyncio], Bank[InTwisted]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["chat"], **options: Unpack[Options]
) -> Connection[Chat[Blocking], Chat[InAsyncio], Chat[InTwisted]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["auction"], **options: Unpack[Options]
) -> Connection[Auctions[Blocking], Auctions[InAsyncio], Auctions[InTwisted]]: ...
@overload
def connect(
    config: str | Path | None, application: str, **options: Unpack[Options]
) -> Connection[Client[Blocking], Client[InAsyncio], Client[InTwisted]]: ...
def connect(
    config: str | Path | None = None, application: str = "kv", **options: Unpack[Options]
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
    """
    given = str(options.get("identity", "")) or os.environ.get("PAXOS_IDENTITY")
    if "nodes" in options:
        addresses = tuple(parse_address(part.strip()) for part in options["nodes"].split(","))
        if not given:
            raise ValueError(
                "which certificate is yours? Say identity=…, or identity='clear' for a cluster without encryption"
            )
        certs = None if given == "clear" else Path()
        target = Target(options.get("cluster", "local"), application, addresses, certs)
    else:
        path = find_config(config, application)
        if path is None:
            raise ValueError(
                f"{CONFIG_NOT_FOUND}. Pass its path to connect(), set PAXOS_CONFIG, or start a local cluster: "
                f"paxoscluster up --application {application}"
            )
        if str(path) in APPLICATIONS and not path.exists():
            raise ValueError(f"the application comes second: connect(None, {str(path)!r})")
        target = read_cluster_file(path)
        if target.application != application:
            raise ValueError(
                f"{path}: this cluster runs {target.application}; write connect({str(path)!r}, {target.application!r}) "
                f"for that, or start one with {application}: paxoscluster up --application {application}"
            )
    identity = None if target.certs is None else my_identity(target.certs, given)
    patience = Patience(request_s=options.get("timeout_s", Patience().request_s))
    names = options.get("names")
    return Connection(target, identity, patience, None if names is None else Path(names))
