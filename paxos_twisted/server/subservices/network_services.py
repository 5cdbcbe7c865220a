"""The services that dial peers and accept connections on behalf of the current epoch."""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

from twisted.application.service import Service
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IListeningPort
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import Logger

from paxos_twisted.common.address import Address
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.node_metadata import extract_backup_digest
from paxos_twisted.replica.driver import Driver
from paxos_twisted.server.epoch.assemble import NodeComponents, NodeNetwork
from paxos_twisted.server.lifecycle import Lifecycle
from paxos_twisted.server.subservices.listener import Listener, make_plaintext_rejection
from paxos_twisted.transport.errors import describe_network_error
from paxos_twisted.transport.gate import GateFactory
from paxos_twisted.transport.tls import TlsServerFactory

log = Logger()


class PeerService(Service):
    """Service that keeps the current epoch's peer links connected."""

    name = "peers"

    def __init__(self) -> None:
        self._components: NodeComponents | None = None

    def on_epoch_started(self, components: NodeComponents) -> None:
        self._components = components
        self._dial()

    def startService(self) -> None:
        """Start dialing."""
        super().startService()
        self._dial()

    def _dial(self) -> None:
        if self.running and self._components is not None and _owns_node_id(self._components.driver):
            self._components.links.start()

    def stopService(self) -> None:
        """Close the links."""
        super().stopService()
        if self._components is not None:
            self._components.links.stop()

    def on_tick(self, components: NodeComponents) -> None:
        """Stop serving if another cluster with the same name takes precedence, to prevent split brain."""
        join_guard = components.driver.join_guard
        clients = components.clients
        conflict = (
            components.links.conflicting_cluster(bootstrapped_empty=not extract_backup_digest(join_guard.storage_id))
            if join_guard.is_participating
            else ""
        )
        if conflict and conflict != clients.availability.cluster_conflict:
            log.error("conflicting cluster detected; rejecting clients: {conflict}", conflict=conflict)
        clients.availability.set_cluster_conflict(conflict)


class ListenerService(Service):
    """Service that owns the port for peers and clients, and routes new connections to the current epoch."""

    name = "listener"

    def __init__(self, node: NodeId, address: Address, network: NodeNetwork, lifecycle: Lifecycle) -> None:
        self.address = address
        self.port: IListeningPort | None = None
        """The listening port, while it is open."""
        self.connections = network.connections
        capacity = self.connections.limiter.handshake_capacity
        self._gate = self.connections.make_gate("client", capacity.native, members=capacity.native_members)
        self._node = node
        self._network = network
        self._lifecycle = lifecycle
        self._listener: Listener | None = None

    def on_epoch_started(self, components: NodeComponents) -> None:
        if self._listener is None:
            self._listener = Listener(self.connections, components.links, components.clients)
        else:
            self._listener.router.start_epoch(components.links, components.clients)

    def on_tick(self, components: NodeComponents) -> None:
        components.clients.send_busy_keepalives()

    def startService(self) -> None:
        """Start listening, or fail the node if the address is unavailable."""
        super().startService()
        try:
            self.port = self.listen(self.address)
        except CannotListenError as error:
            self._lifecycle.fail(f"cannot listen on {self.address}: {describe_network_error(error)}")

    def stopService(self) -> None:
        """Stop listening. Established connections stay open."""
        super().stopService()
        port, self.port = self.port, None
        if port is not None:
            port.stopListening()

    def listen(self, address: Address) -> IListeningPort:
        """Listen for peers and clients on `address`, with TLS if it is enabled."""
        assert self._listener is not None
        factory: Factory[Protocol] = self._listener
        if (identity := self._network.identity) is not None:
            factory = TlsServerFactory(factory, identity, make_plaintext_rejection(self._node))
        return self._network.sockets.listen(address, GateFactory(factory, self._gate))


def _owns_node_id(driver: Driver) -> bool:
    """Return False if this node's ID has been reassigned to another data directory.

    Such a node must not dial, because peers keep one stream per ID and would drop its replacement.
    """
    status = driver.status
    return dict(status.metadata.initial_members).get(driver.node) in (None, status.storage_id)
