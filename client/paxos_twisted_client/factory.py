"""`connect`: from a cluster's configuration to a client that can be called."""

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
    """A client that is not open yet: `with` opens it for calls that wait, `async with` for asyncio, `async with
    connection.within(reactor)` for Twisted. Nothing is sent before the first call, which looks for the leader."""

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
        """For programs that run Twisted: calls return Deferreds."""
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
    """A client that is not open yet, for a reactor of the program's own."""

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
    """What `connect` may be told besides."""

    nodes: str
    """host:port,host:port,…: instead of a configuration."""
    cluster: str
    """The name of the cluster, with `nodes`; else "local"."""
    identity: str | Path
    """The file with your certificate or token; else what is in `certs` beside the configuration. With `nodes` also
    "clear": connections are not encrypted."""
    timeout_s: float
    """For one call, with all that the client does meanwhile to reach a node that answers; else 10."""
    names: str | Path
    """The file that keeps the calls that have a name (`Client.once`) over restarts of the program."""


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
    """A client of a cluster, to be opened by `with` or `async with`.

    Args:
        config: the cluster's configuration. None: `cluster.yml` in the current folder, or that of `paxoscluster up`.
        application: what the cluster runs: "kv", "bank", "chat", "auction", or the name of your own.

    Raises:
        ValueError: the configuration or an option cannot be used, or the cluster runs another application.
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
