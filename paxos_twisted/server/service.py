"""The service tree of a node.

    NodeService
    ├── WebService, LagProbe, Watchdog, ServiceAddress   run from the start, so that recovery can be observed
    ├── StorageService                                   the store and its writer thread
    ├── ListenerService, PeerService                     inbound and outbound connections
    ├── EtcdService                                      the etcd API, if it is configured
    ├── MonitorService                                   metrics, events and the flight recorder
    └── ReplicaService                                   the driver, its tick and the end-of-turn flush

The node listens and dials only after it has replayed its log, so connections are refused until they can be served.
"""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from twisted.application.service import MultiService, Service
from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address
from paxos_twisted.common.portability import USES_SELECT
from paxos_twisted.common.process import get_fd_limit
from paxos_twisted.common.resolver import LookupResult, NameResolutionError, resolve
from paxos_twisted.config.config import Config
from paxos_twisted.config.validation import is_loopback
from paxos_twisted.consensus.engine import LogCorruptError
from paxos_twisted.observability.applied_log import AppliedLog, SlotObserver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.security.identity import Identity, get_node_cert_path
from paxos_twisted.server.epoch.assemble import ComponentFactory, NodeNetwork
from paxos_twisted.server.extension_registry import find_extension
from paxos_twisted.server.lifecycle import Lifecycle, NodeState
from paxos_twisted.server.net.connection_limits import DESIRED_FD_LIMIT
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.server.runtime_options import DEFAULT_RUNTIME_OPTIONS, RuntimeOptions
from paxos_twisted.server.subservices.monitor import MonitorService
from paxos_twisted.server.subservices.network_services import ListenerService, PeerService
from paxos_twisted.server.subservices.replica_service import EpochObserver, ReplicaService
from paxos_twisted.server.subservices.service_address import ServiceAddress
from paxos_twisted.server.subservices.status import NodeStatusProvider
from paxos_twisted.server.subservices.storage_service import StorageService
from paxos_twisted.server.subservices.systemd import LagProbe, SystemdNotifier, Watchdog
from paxos_twisted.server.subservices.web_service import WebService, make_node_site
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.audit import AuditLog
from paxos_twisted.statemachine.applications.versions import ApplicationVersionError, get_installed_versions
from paxos_twisted.statemachine.effects import ReplayMismatchError
from paxos_twisted.statemachine.replicated_state import UnsupportedCommandError
from paxos_twisted.statemachine.snapshot_format import SnapshotError
from paxos_twisted.storage.directory import create
from paxos_twisted.transport.gate import GateFactory
from paxos_twisted.transport.tls import OptionalTlsServerFactory
from paxos_twisted.transport.transport import SocketFactory
lazy from paxos_twisted.observability.chat_log import ChatLog
lazy from paxos_twisted.server.subservices.auction_opener import AuctionOpener

READY_POLL_S: Final = 0.02
"""Time between readiness checks while `NodeService.when_ready` is waiting."""

log = Logger()


class NodeStoppedError(Exception):
    """The node has failed or has been stopped."""


def make_node(
    config: Config,
    node_id: int,
    reactor: Any,
    *,
    init: bool = False,
    tune_gc: bool = False,
    environ: Mapping[str, str] | None = None,
    on_failure: Callable[[str], object] | None = None,
    runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS,
) -> NodeService:
    """Create a node's service tree without starting it. See `docs/embedding.md`.

    By default, the node has no process-wide effects. This function blocks on the disk and on name resolution. It
    registers nothing with the reactor, so it may run in any thread.

    Args:
        config: The cluster configuration.
        node_id: The ID of the node to run.
        reactor: A reactor whose timers use a monotonic clock.
        init: Whether to initialize the data directory of a new node. This can be repeated until the node has joined.
        tune_gc: Whether to tune the process-wide garbage collector.
        environ: The environment that provides `NOTIFY_SOCKET`. By default, systemd is not notified.
        on_failure: Called with the reason after a fatal error. The node must still be stopped.
        runtime_options: Command-line settings that are not part of the configuration.

    Raises:
        IdentityError: The node's certificate or key is unusable.
        StoreNotEmptyError: `init` is set, but the node has joined a cluster, or its directory holds other data.
        StoreLockedError: The data directory is in use.
        OSError: The data directory cannot be created.
        sqlite3.Error: The database cannot be created.
        ConfigError: The configuration has no such node.
        ValueError: The application lacks a dependency.
    """
    node = config.node(node_id)
    identity = Identity(get_node_cert_path(config.cert_dir, node.id), _warn) if config.tls_enabled else None
    APPLICATIONS[config.shared.application].resolve_imports()
    if init:
        create(node.data_dir, config.shared.cluster, node.id)
    service_address = runtime_options.service_address or config.auction.service_address
    resolved_hosts = _resolve_listen_hosts(
        [node.listen, node.http_listen or node.http, node.etcd_listen or node.etcd, service_address]
    )
    lifecycle = Lifecycle(node.id)
    inputs = FailStopDriver(lambda activity: lifecycle.fail(f"internal error: {activity}", Failure()))
    storage = StorageService(config, node.id, reactor, lifecycle, inputs)
    file_config, config = config, config.with_members(node.id, storage.members_at_startup)
    node = config.node(node.id)
    application = APPLICATIONS[config.shared.application].state_machine()
    application.format = storage.format_at_startup
    get_installed_versions(application)  # Read the source now, before a deployment can replace it.
    monitor = MonitorService(config, node.id, reactor, application, lifecycle, storage, identity)
    fd_limit = get_fd_limit(DESIRED_FD_LIMIT)
    connections = ConnectionRegistry(reactor, TurnScheduler(reactor), monitor.metrics.connections_rejected, fd_limit)
    if fd_limit < DESIRED_FD_LIMIT and not USES_SELECT:
        _warn(
            f"the limit of {fd_limit} open files allows only {connections.limiter.clients.capacity} client "
            f"connections; raise it to {DESIRED_FD_LIMIT} with `ulimit -n` or LimitNOFILE"
        )
    _warn_if_unreachable(config, node.listen, resolved_hosts.get(node.listen.host))
    network = NodeNetwork(identity, SocketFactory(reactor, resolved_hosts), connections)
    listener = ListenerService(node.id, node.listen, network, lifecycle)
    peers = PeerService()
    slot_observers: list[SlotObserver] = []
    if runtime_options.applied_log is not None:
        slot_observers.append(AppliedLog(runtime_options.applied_log))
    if config.profile == "lab" and config.shared.application == "chat":
        slot_observers.append(ChatLog(application))
    extension = find_extension(config.shared.application)
    factory = ComponentFactory(
        file_config,
        node.id,
        application,
        inputs,
        network,
        monitor.metrics,
        monitor.events,
        runtime_options,
        slot_observers,
        extension.make_event_source,
    )
    front_ends = []
    if (etcd_address := node.etcd_listen or node.etcd) is not None:
        assert extension.make_front_end is not None, "the configuration allows this port only for the etcd application"
        front_ends.append(extension.make_front_end(etcd_address, network, lifecycle, monitor.registry))
    observers: list[EpochObserver] = [monitor, listener, peers, *front_ends]
    if config.auction.duration is not None:
        observers.append(AuctionOpener(inputs, config.auction.duration))
    replica = ReplicaService(factory, reactor, lifecycle, storage, observers, tune_gc=tune_gc)
    status = NodeStatusProvider(
        config.shared.cluster, reactor, lifecycle, replica, storage, monitor.events, monitor.memory
    )

    auxiliaries: list[Service] = []
    if (http_address := node.http_listen or node.http) is not None:
        admin_api = AdminApi(
            config,
            reactor,
            inputs,
            lambda: replica.components,
            monitor.events.event_log,
            AuditLog(node.data_dir),
            lambda: replica.reconfigurator,
            extension.list_contenders,
        )
        site = make_node_site(config, node.id, connections, status, admin_api, monitor)
        abort_requests = site.abort_requests
        if identity is not None:
            site = OptionalTlsServerFactory(site, identity)
        capacity = connections.limiter.handshake_capacity
        gate = connections.make_gate(
            "http", capacity.http, members=capacity.http_members, plaintext=capacity.http_plaintext
        )
        site = GateFactory(site, gate)
        auxiliaries.append(WebService(network.sockets, http_address, site, abort_requests, lifecycle.fail))
    auxiliaries.append(LagProbe(reactor, monitor.metrics.reactor_lag.observe))
    notifier = SystemdNotifier(environ or {})
    auxiliaries.append(Watchdog(reactor, notifier, status.not_ready_reason))
    if service_address is not None or runtime_options.on_promote or runtime_options.on_demote:
        auxiliaries.append(
            ServiceAddress(
                reactor,
                node.id,
                status.is_leader,
                address=service_address,
                listen=listener.listen,
                on_promote=runtime_options.on_promote,
                on_demote=runtime_options.on_demote,
            )
        )
    service = NodeService(
        reactor, lifecycle, status, storage, replica, peers, listener, monitor, auxiliaries, front_ends
    )
    if on_failure is not None:
        lifecycle.add_failure_observer(on_failure)
    return service


class NodeService(MultiService):
    """The root service of a node, which only orders the startup and shutdown of its children.

    `MultiService` does not wait for one child before it starts or stops the next, so both sequences are coroutines.
    """

    def __init__(  # noqa: PLR0913 - one parameter per child
        self,
        clock: IReactorTime,
        lifecycle: Lifecycle,
        status: NodeStatusProvider,
        storage: StorageService,
        replica: ReplicaService,
        peers: PeerService,
        listener: ListenerService,
        monitor: MonitorService,
        auxiliaries: Sequence[Service],
        front_ends: Sequence[Service],
    ) -> None:
        super().__init__()
        self.lifecycle = lifecycle
        self.status = status
        self.storage = storage
        self.replica = replica
        self.peers = peers
        self.listener = listener
        self.monitor = monitor
        self.startup: Deferred[None] = Deferred()
        """Fires when the node has opened its log and its ports, or has given up. It may still lack a quorum."""
        self._clock = clock
        self._listeners = (listener, *front_ends)
        self._auxiliaries = auxiliaries
        for child in (*auxiliaries, storage, *self._listeners, peers, monitor, replica):
            child.setServiceParent(self)
        lifecycle.add_failure_observer(lambda reason: self._abort())
        lifecycle.on_stranded = lambda: replica.withdraw(self._abort)

    def startService(self) -> None:
        """Start HTTP and log recovery. Startup continues in the background."""
        if self.lifecycle.is_terminating:
            raise NodeStoppedError("a node starts only once; create another with make_node")
        Service.startService(self)
        Deferred.fromCoroutine(self._start()).addErrback(self._on_start_failed).chainDeferred(self.startup)

    def when_ready(self) -> Deferred[None]:
        """Return a cancelable Deferred that fires when the node can serve, or fails with `NodeStoppedError`."""
        return Deferred.fromCoroutine(self._wait_until_ready())

    async def _wait_until_ready(self) -> None:
        while (reason := self.status.not_ready_reason()) is not None:
            if self.lifecycle.is_terminating:
                raise NodeStoppedError(reason)
            await deferLater(self._clock, READY_POLL_S)

    async def _start(self) -> None:
        if not self._start_children(*self._auxiliaries, self.storage):
            return
        if (recovered := await self.storage.recover()) is None:
            return
        self.replica.load(recovered)
        if self._start_children(*self._listeners, self.peers, self.monitor, self.replica):
            log.info(
                "node {node} listening on {listen}; last log record {seq}, snapshot slot {slot}",
                node=self.replica.node,
                listen=str(self.listener.address),
                seq=recovered.last_seq,
                slot=recovered.end_marker.snapshot,
            )

    def _start_children(self, *children: Service) -> bool:
        """Start children in order until the node fails, and return whether startup can continue."""
        for child in children:
            if not self.lifecycle.is_terminating:
                child.startService()
        return not self.lifecycle.is_terminating

    def _on_start_failed(self, failure: Failure) -> None:
        if failure.check(ReplayMismatchError):
            self.lifecycle.fail(str(failure.value))
        elif failure.check(LogCorruptError, SnapshotError, UnsupportedCommandError, ApplicationVersionError):
            self.lifecycle.fail(f"cannot open storage: {failure.value}")
        else:
            self.lifecycle.fail("cannot restore the node from its log", failure)

    def _abort(self) -> None:
        """Stop participating, without sending any further output. The HTTP port stays open."""
        self.replica.stopService()
        self.listener.connections.abort_all()
        for listener in self._listeners:
            listener.stopService()
        self.peers.stopService()

    def stopService(self) -> Deferred[None]:
        """Stop accepting requests, transfer leadership, flush pending writes and close the store.

        Returns:
            A Deferred that fires when shutdown is complete.
        """
        Service.stopService(self)
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        self.lifecycle.advance(NodeState.DRAINING)
        for listener in self._listeners:
            await maybeDeferred(listener.stopService)
        await self.replica.drain()
        self.peers.stopService()
        await self.listener.connections.finish_all()
        self.replica.stopService()
        await self.storage.stopService()
        for child in (self.monitor, *reversed(self._auxiliaries)):
            if child.running:
                await maybeDeferred(child.stopService)
        self.lifecycle.advance(NodeState.STOPPED)


def _warn(text: str) -> None:
    log.warn("{text}", text=text)


def _warn_if_unreachable(config: Config, listen: Address, resolved: LookupResult | None) -> None:
    """Warn if the node would listen only on loopback, because Debian and Ubuntu map a host's own name to 127.0.1.1."""
    has_remote_peer = any(node.address.host != listen.host and not is_loopback(node.address) for node in config.nodes)
    if has_remote_peer and isinstance(resolved, list) and all(is_loopback(Address(host, 0)) for host in resolved):
        _warn(
            f"{listen.host} resolves to the loopback address {resolved[0]} on this host, so other hosts cannot "
            f"connect; correct /etc/hosts, or start the node with --listen 0.0.0.0:{listen.port}"
        )


def _resolve_listen_hosts(addresses: Sequence[Address | None]) -> dict[str, LookupResult]:
    """Resolve the host names of the listen addresses. This blocks."""
    resolved: dict[str, LookupResult] = {}
    for address in addresses:
        if address is not None and not address.is_numeric and address.host not in resolved:
            try:
                resolved[address.host] = resolve(address.host)
            except NameResolutionError as error:
                resolved[address.host] = error  # Reported when the node tries to listen.
    return resolved
