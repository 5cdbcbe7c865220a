"""What a node answers over HTTP: its pages, and the orders of operators."""
# mypy: disallow-untyped-calls=False

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from twisted.application.service import Service
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTime

from paxos_twisted.common.address import Address
from paxos_twisted.server.web.admin_api import Orders
from paxos_twisted.server.web.http import Page, make_site
from paxos_twisted.server.web.status import members_page, status
from paxos_twisted.transport.interfaces import ListeningPort
from paxos_twisted.transport.transport import Sockets

if TYPE_CHECKING:
    from paxos_twisted.server.service import NodeService


def site_of(node: "NodeService") -> Any:
    """All pages of a node."""
    config, happenings = node.config, node.events.happenings
    orders = Orders(
        config,
        node.reactor,
        node.inputs,
        lambda: node.parts,
        happenings,
        node.audit,
        learned=lambda: node.epochs.learner.users,
        epochs=node.epochs,
    )
    return make_site(
        cast(IReactorTime, node.reactor),
        registry=node.registry,
        ready=node.ready,
        status=partial(status, node),
        events=lambda: {"node": node.node, "events": happenings.as_json()},
        admin=orders.actions(),
        count=partial(node.connections.count, "http"),
        title=f"node {node.node} of {config.shared.cluster}",
        address=str(config.node(node.node).address),
        pages={**node.live.pages(), "members": Page("GET", lambda _: members_page(node.parts))},
        needs_tls=node.identity is not None,
        is_open=config.has_open_pages,
        guard=orders.guard,
    )


class HttpService(Service):
    """Listens for HTTP."""

    name = "http"

    def __init__(self, sockets: Sockets, where: Address, site: Any, on_failure: Callable[[str], None]) -> None:
        self.port: ListeningPort | None = None
        self._sockets = sockets
        self._where = where
        self._site = site
        self._on_failure = on_failure

    def startService(self) -> None:
        """Listen."""
        super().startService()
        try:
            self.port = self._sockets.listen(self._where, self._site, 512)
        except CannotListenError as error:
            self._on_failure(f"cannot listen for HTTP on {self._where}: {error.socketError}")

    def stopService(self) -> Any:
        """Stop listening."""
        super().stopService()
        port, self.port = self.port, None
        return port.stopListening() if port is not None else None
