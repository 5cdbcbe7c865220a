"""The library's entry point, `connect`, and the context managers that open a client."""

import math
import os
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, TypedDict, Unpack, cast, overload

from paxos_twisted.api import Application
from paxos_twisted.apps.registry import APPLICATIONS, App, find_application, load_class
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.sanitize import redact_tokens
from paxos_twisted.config.discovery import CONFIG_NOT_FOUND, find_config
from paxos_twisted.protocol.client import ANY_STALENESS
from paxos_twisted.security.credential_files import CERT_DIR_NAME
from paxos_twisted.security.identity import Identity, load_client_identity
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.auctions import AuctionClient
from paxos_twisted_client.bank import BankClient
from paxos_twisted_client.chat import ChatClient
from paxos_twisted_client.client import BaseClient, Client, check_timeout
from paxos_twisted_client.cluster_file import ClusterTarget, read_cluster_file
from paxos_twisted_client.core.cluster_view import ClusterView
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.forwarding import ForwardingState
from paxos_twisted_client.core.interfaces import PoolIO
from paxos_twisted_client.core.pool import Pool
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_client.etcd import EtcdClient
from paxos_twisted_client.exceptions import ConfigurationError
from paxos_twisted_client.kv import KVClient
lazy from paxos_twisted_client.adapters.asyncio import AsyncioRunner
lazy from paxos_twisted_client.adapters.twisted import TwistedRunner, make_reactor_io

CLIENT_CLASSES: Final[dict[str, Any]] = {
    "kv": KVClient,
    "etcd": EtcdClient,
    "bank": BankClient,
    "chat": ChatClient,
    "auction": AuctionClient,
}


class Connection[BlockingClientT, AsyncioClientT, TwistedClientT]:
    """A context manager that opens a client.

    Use `with` for blocking calls, `async with` for asyncio, or `async with connection.with_reactor(reactor)` for
    Twisted. The client connects and finds the leader on its first request.
    """

    def __init__(
        self,
        target: ClusterTarget,
        app: App,
        identity: Identity | None,
        timeouts: Timeouts,
        view: ClusterView,
        max_staleness_ms: int | None,
    ) -> None:
        self._target = target
        self._app = app
        self._identity = identity
        self._timeouts = timeouts
        self._view = view
        self._max_staleness_ms = max_staleness_ms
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
        return cast(AsyncioClientT, self._attach(AsyncioRunner(self._create_pool)))

    async def __aexit__(self, *exc_info: object) -> None:
        runner, self._runner = self._runner, None
        if runner is not None:
            await runner.shut_down()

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
        client_class = CLIENT_CLASSES.get(self._app.spec, Client)
        return client_class(runner, Codec(self._app), self._view.incarnations, self._timeouts.request_s)

    def _create_pool(self, io: PoolIO) -> Pool:
        return Pool(
            self._target.addresses,
            cluster=self._target.cluster,
            application=self._app,
            timeouts=self._timeouts,
            identity=self._identity,
            io=io._replace(tunnel=self._target.tunnel),
            max_staleness_ms=self._max_staleness_ms,
            view=self._view,
        )


class TwistedConnection[TwistedClientT]:
    """An asynchronous context manager that opens a client on the caller's reactor."""

    def __init__(
        self, reactor: Any, create_client: Callable[[Any], Any], create_pool: Callable[[PoolIO], Pool]
    ) -> None:
        self._reactor = reactor
        self._create_client = create_client
        self._create_pool = create_pool
        self._runners: list[TwistedRunner] = []

    async def __aenter__(self) -> TwistedClientT:
        self._runners.append(TwistedRunner(partial(self._create_pool, make_reactor_io(self._reactor))))
        return cast(TwistedClientT, self._create_client(self._runners[-1]))

    async def __aexit__(self, *exc_info: object) -> None:
        await self._runners.pop().close()


class ConnectOptions(TypedDict, total=False):
    """The keyword arguments of `connect`."""

    endpoints: str | Sequence[str]
    """The `host:port` addresses, as a list or separated by commas, to use instead of a configuration file."""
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
    max_staleness: float
    """Lets any node serve reads that are at most this many seconds old. With 0 they stay linearizable."""


@overload
def connect(
    config: str | Path | None = None, application: Literal["kv"] = "kv", **options: Unpack[ConnectOptions]
) -> Connection[KVClient[BlockingRunner], KVClient[AsyncioRunner], KVClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["etcd"], **options: Unpack[ConnectOptions]
) -> Connection[EtcdClient[BlockingRunner], EtcdClient[AsyncioRunner], EtcdClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None = None, *, application: Literal["etcd"], **options: Unpack[ConnectOptions]
) -> Connection[EtcdClient[BlockingRunner], EtcdClient[AsyncioRunner], EtcdClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["bank"], **options: Unpack[ConnectOptions]
) -> Connection[BankClient[BlockingRunner], BankClient[AsyncioRunner], BankClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None = None, *, application: Literal["bank"], **options: Unpack[ConnectOptions]
) -> Connection[BankClient[BlockingRunner], BankClient[AsyncioRunner], BankClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["chat"], **options: Unpack[ConnectOptions]
) -> Connection[ChatClient[BlockingRunner], ChatClient[AsyncioRunner], ChatClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None = None, *, application: Literal["chat"], **options: Unpack[ConnectOptions]
) -> Connection[ChatClient[BlockingRunner], ChatClient[AsyncioRunner], ChatClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: Literal["auction"], **options: Unpack[ConnectOptions]
) -> Connection[AuctionClient[BlockingRunner], AuctionClient[AsyncioRunner], AuctionClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None = None, *, application: Literal["auction"], **options: Unpack[ConnectOptions]
) -> Connection[AuctionClient[BlockingRunner], AuctionClient[AsyncioRunner], AuctionClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: type[Application], **options: Unpack[ConnectOptions]
) -> Connection[Client[BlockingRunner], Client[AsyncioRunner], Client[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None = None, *, application: type[Application], **options: Unpack[ConnectOptions]
) -> Connection[Client[BlockingRunner], Client[AsyncioRunner], Client[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None, application: str, **options: Unpack[ConnectOptions]
) -> Connection[BaseClient[BlockingRunner], BaseClient[AsyncioRunner], BaseClient[TwistedRunner]]: ...
@overload
def connect(
    config: str | Path | None = None, *, application: str, **options: Unpack[ConnectOptions]
) -> Connection[BaseClient[BlockingRunner], BaseClient[AsyncioRunner], BaseClient[TwistedRunner]]: ...
def connect(
    config: str | Path | None = None, application: type[Application] | str = "kv", **options: Unpack[ConnectOptions]
) -> Connection[Any, Any, Any]:
    """Create a client for a cluster.

    Args:
        config: The path to the cluster configuration. The default is `PAXOS_CONFIG`, `cluster.yml` in the working
            directory, or the configuration created by `paxoscluster up`.
        application: "kv", "etcd", "bank", "chat", "auction", or the class, file or name of a custom application.
        **options: `endpoints`, `cluster`, `identity`, `plaintext`, `forward`, `timeout` or `max_staleness`. See
            `ConnectOptions`.

    Returns:
        A context manager that opens the client in a `with` or `async with` statement.

    Raises:
        ConfigurationError: The configuration or an option is invalid, or the cluster runs a different application.
        TypeError: An option is unknown, or the class is not a valid application.
    """
    if unknown := sorted(options.keys() - ConnectOptions.__optional_keys__):
        raise TypeError(f"connect() got an unexpected keyword argument {unknown[0]!r}")
    timeouts = Timeouts(request_s=check_timeout(options.get("timeout", Timeouts().request_s)))
    try:
        staleness_ms = _convert_staleness(options.get("max_staleness"))
        target, app, identity = _load_target(config, application, options)
    except ValueError as error:
        raise ConfigurationError(redact_tokens(str(error))) from None
    view = ClusterView(forwarding=ForwardingState(is_forced=options.get("forward", False)))
    return Connection(target, app, identity, timeouts, view, staleness_ms)


def _convert_staleness(seconds: float | None) -> int | None:
    if seconds is not None and not (isinstance(seconds, int | float) and seconds >= 0):
        raise ValueError(f"max_staleness must be a number of seconds or math.inf, got {seconds!r}")
    return None if seconds is None else ANY_STALENESS if seconds == math.inf else int(seconds * 1000)


def _load_target(
    config: str | Path | None, application: type[Application] | str, options: ConnectOptions
) -> tuple[ClusterTarget, App, Identity | None]:
    identity_path = str(options.get("identity", "")) or os.environ.get("PAXOS_IDENTITY")
    app: App | None = None
    if not isinstance(application, str):
        app = load_class(application)
    elif "endpoints" in options or "/" in application or application.endswith(".py"):
        app = find_application(application)
        if app is None:
            raise ValueError(f"unknown application {application!r}; install its module or pass the path to it")
    name = str(application) if app is None else app.name
    if "endpoints" in options:
        endpoints = options["endpoints"]
        parts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        if not parts:
            raise ValueError("endpoints must have at least one address")
        plaintext = options.get("plaintext", False)
        if plaintext and options.get("identity"):
            raise ValueError("identity and plaintext are mutually exclusive")
        if not plaintext and not identity_path and not os.environ.get("PAXOS_TOKEN"):
            raise ValueError(
                "endpoints requires identity=FILE or PAXOS_TOKEN, or plaintext=True if the cluster does not use TLS"
            )
        addresses = tuple(parse_address(part.strip()) for part in parts)
        target = ClusterTarget(
            options.get("cluster", "local"), name, addresses, None if plaintext else Path(CERT_DIR_NAME)
        )
    else:
        target = _read_config(config, name, app)
    identity = None if target.certs is None else load_client_identity(target.certs, identity_path)
    return target, app or APPLICATIONS[name], identity


def _read_config(config: str | Path | None, name: str, app: App | None) -> ClusterTarget:
    up = f"paxoscluster up --application {name if app is None else app.relative_spec}"
    path = find_config(config, name)
    if path is None:
        raise ValueError(
            f"{CONFIG_NOT_FOUND}. Pass its path to connect(), set PAXOS_CONFIG, or start a local cluster: {up}"
        )
    if str(path) in APPLICATIONS and not path.exists():
        raise ValueError(f"the application is the second argument: connect(None, {str(path)!r})")
    target = read_cluster_file(path, app=app)
    if target.application != name:
        raise ValueError(
            f"{path}: this cluster runs {target.application}; use connect({str(path)!r}, "
            f"{target.application!r}), or start another cluster: {up}"
        )
    return target
