"""The etcd port, which serves gRPC and the JSON gateway, and the service that listens on it.

EtcdConnection  →  Http2Session or GatewaySession  →  ServerCall  →  Handlers
"""
# mypy: disallow-untyped-calls=False
# twisted.application is unannotated.

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

from prometheus_client import CollectorRegistry
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IAddress, IListeningPort
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import deferLater

from paxos_twisted.common.address import Address
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.observability.metrics.etcd_metrics import EtcdPortMetrics
from paxos_twisted.observability.metrics.metric_types import Collector
from paxos_twisted.server.epoch.assemble import NodeComponents, NodeNetwork
from paxos_twisted.server.etcd.calls import Handlers
from paxos_twisted.server.etcd.scheduler import StepScheduler
from paxos_twisted.server.etcd.transports.connection import EtcdConnection, HttpSession
from paxos_twisted.server.etcd.transports.gateway import GatewaySession
from paxos_twisted.server.etcd.transports.http2 import Http2Session
from paxos_twisted.server.etcd.transports.server_call import CallContext
from paxos_twisted.server.lifecycle import Lifecycle
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.gate import GateFactory
from paxos_twisted.transport.tls import AlpnServerFactory

DEADLINE_TICKS: Final = 5
"""Ticks between two examinations of new calls' deadlines. Clients enforce shorter deadlines by themselves."""

ACTIVITY_TICKS: Final = 25
"""Ticks between two passes that mark the connections with open calls as active."""

DRAIN_TIMEOUT_S: Final = 5.0
"""Maximum time for which a stopping node keeps working on the calls that it has accepted."""

ALPN_PROTOCOLS: Final = ("http/1.1", "h2")
"""The protocols in order of preference. gRPC clients offer only h2, and JSON clients must get HTTP/1.1."""


class EtcdPort(Factory[Protocol]):
    """Factory and set of the connections of etcd clients.

    Args:
        context: The collaborators of the calls.
        connections: The node's connection registry.
        resolve_user: Returns the user ID for a client certificate, or raises `AuthenticationError`.
        not_ready_reason: Returns why the node cannot serve requests, or None if it can.
    """

    noisy = False

    def __init__(
        self,
        context: CallContext,
        connections: ConnectionRegistry,
        resolve_user: Callable[[Principal], int],
        not_ready_reason: Callable[[], str | None],
    ) -> None:
        self.context = context
        self._connections = connections
        self._resolve_user = resolve_user
        self._not_ready_reason = not_ready_reason
        self._sessions: dict[EtcdConnection, HttpSession] = {}
        self._tick_count = 0

    def buildProtocol(self, addr: IAddress | None) -> EtcdConnection:
        return EtcdConnection(self._connections, self.context.scheduler, self._open_session, self._on_closed)

    def on_tick(self) -> None:
        """Enforce deadlines, and keep quiet watches from being evicted as idle connections."""
        self._tick_count += 1
        self.context.pacer.on_tick()
        if not self._tick_count % DEADLINE_TICKS:
            self.context.start_timers()
        if not self._tick_count % ACTIVITY_TICKS:
            for connection, session in self._sessions.items():
                if session.calls:
                    connection.mark_active()

    def drain(self) -> None:
        """Ask all clients to send further calls to other nodes. Open calls continue."""
        for session in self._sessions.values():
            session.drain()

    @property
    def is_idle(self) -> bool:
        """Whether all calls have been answered, apart from streams and lock requests."""
        return all(
            all(call.method.is_unbounded for call in session.calls) if session.calls else not connection.unsent_bytes
            for connection, session in self._sessions.items()
        )

    def _open_session(self, connection: EtcdConnection, is_http2: bool) -> HttpSession:
        if connection.principal is not None:
            with suppress(AuthenticationError):  # The client may have a token. If not, its calls report the error.
                connection.set_authenticated(self._resolve_user(connection.principal))
        self._sessions[connection] = (
            Http2Session(self.context, connection)
            if is_http2
            else GatewaySession(self.context, connection, self._not_ready_reason)
        )
        self.context.metrics.connections += 1
        return self._sessions[connection]

    def _on_closed(self, connection: EtcdConnection) -> None:
        del self._sessions[connection]
        self.context.metrics.connections -= 1
        self.context.handlers.on_disconnect(connection)


class EtcdService(Service):
    """Service that owns the etcd port. Connections stay open from one epoch to the next.

    Args:
        address: The address to listen on.
        make_handlers: Creates the RPC handlers from the components of the first epoch.
        network: The node's sockets, connection limits and TLS identity.
        lifecycle: The node's lifecycle.
        registry: The registry for the port's metrics.
    """

    name = "etcd"
    _components: NodeComponents

    def __init__(
        self,
        address: Address,
        make_handlers: Callable[[NodeComponents], Handlers],
        network: NodeNetwork,
        lifecycle: Lifecycle,
        registry: CollectorRegistry,
    ) -> None:
        self.port: EtcdPort | None = None
        """The port, once the node has recovered its log."""
        self._address = address
        self._make_handlers = make_handlers
        self._network = network
        self._gate = network.connections.make_gate("client", network.connections.limiter.handshake_capacity.etcd)
        self._lifecycle = lifecycle
        self._listening_port: IListeningPort | None = None
        self._metrics = EtcdPortMetrics()
        registry.register(Collector(self._metrics))

    def on_epoch_started(self, components: NodeComponents) -> None:
        self._components = components
        if self.port is not None:
            self.port.context.handlers.on_epoch_started(components)
            return
        connections = self._network.connections
        scheduler = StepScheduler(connections.clock, connections.turn)
        context = CallContext(self._make_handlers(components), connections.clock, scheduler, self._metrics)
        self.port = EtcdPort(context, connections, self._resolve_user, self._not_ready_reason)

    def on_tick(self, components: NodeComponents) -> None:
        assert self.port is not None
        self.port.on_tick()
        self.port.context.handlers.on_tick(components)

    def startService(self) -> None:
        """Start listening, or fail the node if the address is unavailable."""
        super().startService()
        factory: Any = self.port
        if (identity := self._network.identity) is not None:
            factory = AlpnServerFactory(factory, identity, ALPN_PROTOCOLS)
        try:
            self._listening_port = self._network.sockets.listen(self._address, GateFactory(factory, self._gate))
        except CannotListenError as error:
            self._lifecycle.fail(f"cannot listen for etcd clients on {self._address}: {describe_network_error(error)}")

    def stopService(self) -> Deferred[None] | None:
        """Stop listening and send clients elsewhere. The node closes the connections after it has drained.

        Returns:
            A Deferred that fires when the accepted calls have been answered, because clients cannot retry writes.
        """
        super().stopService()
        listening_port, self._listening_port = self._listening_port, None
        if listening_port is None or self.port is None:
            return None
        listening_port.stopListening()
        self.port.drain()
        return Deferred.fromCoroutine(self._wait_until_idle(self.port))

    async def _wait_until_idle(self, port: EtcdPort) -> None:
        deadline = time.monotonic() + DRAIN_TIMEOUT_S
        while not (port.is_idle or self._lifecycle.failure) and time.monotonic() < deadline:
            await deferLater(port.context.clock, 0.005)

    def _resolve_user(self, principal: Principal) -> int:
        return self._components.clients.authenticator.authenticate(principal, "")

    def _not_ready_reason(self) -> str | None:
        return self._components.clients.availability.not_ready_reason()
