"""Wiring of a node's HTTP endpoints, and the service that listens for them."""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

from collections.abc import Callable
from functools import partial
from typing import Any

from twisted.application.service import Service
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.subservices.monitor import MonitorService
from paxos_twisted.server.subservices.status import NodeStatusProvider
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.http import AccessPolicy, HttpEndpoint, SiteInfo, make_site
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.transport import SocketFactory


def make_node_site(
    config: Config,
    node: NodeId,
    connections: ConnectionRegistry,
    status: NodeStatusProvider,
    admin_api: AdminApi,
    monitor: MonitorService,
) -> Any:
    """Create the HTTP factory with all of a node's endpoints."""
    return make_site(
        connections.clock,
        SiteInfo(f"node {node} of {config.shared.cluster}", str(config.node(node).address)),
        status,
        monitor.registry,
        admin_api.actions(),
        access=AccessPolicy(config.tls_enabled, config.http_anonymous_read, admin_api.authorizer),
        on_rejection=partial(connections.record_rejection, "http"),
        extra_endpoints={
            **monitor.live_ui.endpoints(),
            "members": HttpEndpoint("GET", lambda _: status.render_members()),
        },
    )


class WebService(Service):
    """Service that owns the HTTP listening port."""

    name = "web"

    def __init__(
        self,
        sockets: SocketFactory,
        address: Address,
        site: Any,
        abort_requests: Callable[[], None],
        on_failure: Callable[[str], None],
    ) -> None:
        self.port: IListeningPort | None = None
        self._sockets = sockets
        self._address = address
        self._site = site
        self._abort_requests = abort_requests
        self._on_failure = on_failure

    def startService(self) -> None:
        """Start listening, or report a bind error to `on_failure`."""
        super().startService()
        try:
            self.port = self._sockets.listen(self._address, self._site)
        except CannotListenError as error:
            self._on_failure(f"cannot listen for HTTP on {self._address}: {describe_network_error(error)}")

    def stopService(self) -> Any:
        """Stop listening, and drop the unanswered requests."""
        super().stopService()
        self._abort_requests()
        port, self.port = self.port, None
        return port.stopListening() if port is not None else None
