"""Wiring of a node's HTTP endpoints, and the service that listens for them."""
# mypy: disallow-untyped-calls=False

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from twisted.application.service import Service
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.address import Address
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.http import HttpEndpoint, make_site
from paxos_twisted.server.web.status import get_status, render_members
from paxos_twisted.transport.interfaces import ListeningPort
from paxos_twisted.transport.transport import SocketFactory

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService


def make_node_site(node: "NodeService") -> Any:
    """Create the HTTP factory with all of a node's endpoints."""
    config, event_log = node.config, node.events.event_log
    admin_api = AdminApi(
        config,
        node.reactor,
        node.inputs,
        lambda: node.components,
        event_log,
        node.audit_log,
        learner_users=node.reconfiguration.learner_users,
        reconfiguration=node.reconfiguration,
    )
    return make_site(
        cast(IReactorTime, node.reactor),
        registry=node.registry,
        not_ready_reason=node.not_ready_reason,
        status=partial(get_status, node),
        events=lambda: {"node": node.node, "events": event_log.as_json()},
        admin=admin_api.actions(),
        on_rejection=partial(node.connections.record_rejection, "http"),
        title=f"node {node.node} of {config.shared.cluster}",
        address=str(config.node(node.node).address),
        extra_endpoints={
            **node.live_ui.endpoints(),
            "members": HttpEndpoint("GET", lambda _: render_members(node.components)),
        },
        require_tls=node.identity is not None,
        anonymous_read=config.http_anonymous_read,
        authorizer=admin_api.authorizer,
    )


class HttpService(Service):
    """Service that owns the HTTP listening port."""

    name = "http"

    def __init__(self, sockets: SocketFactory, address: Address, site: Any, on_failure: Callable[[str], None]) -> None:
        self.port: ListeningPort | None = None
        self._sockets = sockets
        self._address = address
        self._site = site
        self._on_failure = on_failure

    def startService(self) -> None:
        """Start listening, or report a bind error to `on_failure`."""
        super().startService()
        try:
            self.port = self._sockets.listen(self._address, self._site, 512)
        except CannotListenError as error:
            self._on_failure(f"cannot listen for HTTP on {self._address}: {error.socketError}")

    def stopService(self) -> Any:
        """Stop listening."""
        super().stopService()
        port, self.port = self.port, None
        return port.stopListening() if port is not None else None
