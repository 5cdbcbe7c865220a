"""The Twisted service that runs a node and connects its driver to the disk, the network and the clock.

    store ──> recovered ──> engine ──> driver <── peer links, client port, tick every 20 ms
                                          └─────> one flush per reactor turn

Startup has three non-blocking steps. HTTP starts immediately and reports that the node is not ready. The store recovers
in its own thread. Then the engine and the driver are built, and the node listens and dials, so peer connections are
refused until they can be served. A membership change rebuilds the engine, the driver and the peer links.
"""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

import gc
import os
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, cast

from twisted.application.service import MultiService
from twisted.internet.defer import Deferred, TimeoutError, maybeDeferred
from twisted.internet.error import CannotListenError
from twisted.internet.interfaces import IReactorTime
from twisted.internet.protocol import Factory, Protocol
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import Address, LookupResult, NameResolutionError, resolve
from paxos_twisted.common.principal import Principal
from paxos_twisted.common.process import exit_with_failure, raise_fd_limit, tune_garbage_collection
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DiskState, LinkState, LogCorruptError
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.node_metadata import NodeMetadata, extract_backup_digest
from paxos_twisted.observability.events import EventReporter
from paxos_twisted.observability.metric_types import NodeLabels
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.observability.registry import new_registry
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.replica.driver import TICK_MS, Driver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.security.identity import Identity, get_node_cert_path
from paxos_twisted.server.assemble import NodeComponents, assemble, peer_message_type
from paxos_twisted.server.clients.metrics import operation_labels
from paxos_twisted.server.connection_limits import DESIRED_FD_LIMIT
from paxos_twisted.server.connections import ConnectionRegistry
from paxos_twisted.server.flight_recorder import FlightRecorder
from paxos_twisted.server.health import HealthMonitor
from paxos_twisted.server.listener import Listener, make_plaintext_rejection
from paxos_twisted.server.peer_fetcher import list_peers
from paxos_twisted.server.reconfiguration import ReconfigurationService, pause_clients
from paxos_twisted.server.runtime_options import DEFAULT_RUNTIME_OPTIONS, RuntimeOptions
from paxos_twisted.server.service_address import ServiceAddress
from paxos_twisted.server.systemd import LagProbe, SystemdNotifier, Watchdog
from paxos_twisted.server.turn import TurnScheduler
from paxos_twisted.server.web.audit import AuditLog
from paxos_twisted.server.web.live_ui import LiveUi
from paxos_twisted.server.web.routes import HttpService, make_node_site
from paxos_twisted.server.web.status import not_ready_reason, refresh_metrics
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotError, UnsupportedCommandError
from paxos_twisted.storage.directory import create, read_format_and_metadata
from paxos_twisted.storage.member_cache import load_initial_members, save_initial_members
from paxos_twisted.storage.recovery import RecoveryResult, make_post_transition_result
from paxos_twisted.storage.sqlite_store import SqliteStore, StoreCallbacks
from paxos_twisted.transport.interfaces import ListeningPort, Reactor
from paxos_twisted.transport.tls import OptionalTlsServerFactory, TlsScheduler, TlsServerFactory
from paxos_twisted.transport.transport import SocketFactory

DRAIN_TIMEOUT_S: Final = 2.0
"""Maximum time to wait at shutdown for pending writes to become durable."""

STORE_CLOSE_TIMEOUT_S: Final = 5.0
"""Maximum time to wait for the store to close, so that a hung disk cannot keep the process alive."""

GC_DELAY_S: Final = 2.0
"""Delay before the previous epoch's log is garbage-collected, so that the pause does not prolong the transition."""

RESOLVE_TIMEOUT_S: Final = 15.0
"""Maximum time to resolve a listen host name at startup, when DNS may not be available yet."""

log = Logger()


def make_node(
    config: Config,
    node_id: int,
    reactor: Any,
    *,
    init: bool = False,
    tune_gc: bool = True,
    environ: Mapping[str, str] | None = None,
    on_failure: Callable[[str], object] | None = None,
    runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS,
) -> "NodeService":
    """Create a node's service tree without starting it.

    Args:
        config: The cluster configuration.
        node_id: The ID of the node to run.
        reactor: A reactor whose timers use a monotonic clock.
        init: Whether to initialize the data directory of a new node.
        tune_gc: Whether to tune the process-wide garbage collector. In-process tests disable this.
        environ: The environment that provides `NOTIFY_SOCKET`. The default is `os.environ`.
        on_failure: Called with the reason after a fatal error. The default terminates the process.
        runtime_options: Command-line settings that are not part of the configuration.

    Raises:
        IdentityError: The node's certificate or key is unusable.
        StoreNotEmptyError: `init` is set, but the data directory is not empty.
        OSError: The data directory cannot be created.
        sqlite3.Error: The database cannot be created.
        ConfigError: The configuration has no such node.
    """
    node = config.node(node_id)
    identity = Identity(get_node_cert_path(config.cert_dir, node.id), _warn) if config.tls_enabled else None
    if init:
        create(node.data_dir, config.shared.cluster, node.id)
    resolved_hosts = _resolve_listen_hosts(
        [node.listen, node.http_listen or node.http, runtime_options.service_address]
    )
    return NodeService(
        config,
        node.id,
        reactor,
        identity=identity,
        audit_log=AuditLog(node.data_dir),
        resolved_hosts=resolved_hosts,
        tune_gc=tune_gc,
        environ=os.environ if environ is None else environ,
        on_failure=on_failure or (lambda reason: exit_with_failure(reactor)),
        runtime_options=runtime_options,
    )


class NodeService(MultiService):
    """The root service of a node. Startup continues in the background after `startService` returns."""

    def __init__(
        self,
        config: Config,
        node: NodeId,
        reactor: Reactor,
        *,
        identity: Identity | None,
        audit_log: AuditLog,
        resolved_hosts: Mapping[str, LookupResult],
        tune_gc: bool,
        environ: Mapping[str, str],
        on_failure: Callable[[str], object],
        runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS,
    ) -> None:
        super().__init__()
        data_dir = config.node(node).data_dir
        format_version, metadata = read_format_and_metadata(data_dir)
        self.file_config = config
        """The configuration as loaded from the file. `config` has the current membership applied."""
        self._members = config.resolve_members(node, metadata, load_initial_members(data_dir))
        self.config = config = config.with_members(node, self._members)
        self.node = node
        self.reactor = reactor
        self.audit_log = audit_log
        self.components: NodeComponents | None = None
        """The components of the current epoch, or None until the log has been recovered."""
        self.port: ListeningPort | None = None
        """The listening port for peers and clients, while it is open."""
        self.http: HttpService | None = None
        self.failure = ""
        """The fatal error that stopped the node, or an empty string."""
        self.recovery_warnings: list[str] = []
        """Problems that the store reported during recovery."""
        self.reconfiguration = ReconfigurationService(self)
        self.reconfiguration.setServiceParent(self)
        self._tune_gc = tune_gc
        self._runtime_options = runtime_options
        self._on_failure = on_failure
        self.is_stopping = False
        self._is_store_started = False
        self._is_store_open = False
        self.started_s = reactor.seconds()
        self._recovered: Deferred[None] = Deferred()  # Fires when recovery succeeds or fails.
        self._closed: Deferred[None]  # Fires when the store has closed.
        self.application = APPLICATIONS[config.shared.application].state_machine()
        self.application.format = format_version
        self.identity = identity
        """The TLS identity, or None if TLS is disabled."""
        self.registry = new_registry()
        self.metrics = _make_metrics(config, node, self.registry, operation_labels(self.application))
        self.metrics.collector.before_scrape.append(self._before_scrape)
        self.events = EventReporter(node, self.metrics, time.monotonic, time.time_ns)
        self.inputs = FailStopDriver(lambda activity: self.fail(f"internal error: {activity}", Failure()))
        self.turn = TurnScheduler(reactor)
        self.turn.flush = self.inputs.flush
        self.connections = ConnectionRegistry(
            reactor, self.turn, self.metrics.connections_rejected, raise_fd_limit(DESIRED_FD_LIMIT)
        )
        self.store = self._new_store()
        # These callbacks handle their own errors, or must run even while inputs are stopped.
        self._unguarded_callbacks = (self._on_durable, self._on_failed, self._on_closed)
        self._listener: Listener
        self._sockets = SocketFactory(reactor, resolved_hosts)
        self._handshakes = TlsScheduler(reactor, self._is_exempt_from_rate_limit)
        self._health_monitor = HealthMonitor(self.metrics, time.monotonic())
        self._tick_loop = LoopingCall(self._on_tick)
        self._tick_loop.clock = cast(IReactorTime, reactor)
        self.live_ui = LiveUi(config, reactor)
        self._add_children(environ)

    def _add_children(self, environ: Mapping[str, str]) -> None:
        clock = cast(IReactorTime, self.reactor)
        node_config = self.config.node(self.node)
        address = node_config.http_listen or node_config.http
        if address is not None:
            site = make_node_site(self)
            if self.identity is not None:
                site = OptionalTlsServerFactory(site, self.identity, self._handshakes)
            self.http = HttpService(self._sockets, address, site, lambda reason: self.fail(reason, None))
            self.http.setServiceParent(self)
        LagProbe(clock, self.metrics.reactor_lag.observe).setServiceParent(self)
        Watchdog(clock, SystemdNotifier(environ), self.not_ready_reason).setServiceParent(self)
        runtime_options = self._runtime_options
        if runtime_options.service_address is not None or runtime_options.on_promote or runtime_options.on_demote:
            ServiceAddress(
                clock,
                self.node,
                self._is_leader,
                address=runtime_options.service_address,
                listen=self._listen,
                on_promote=runtime_options.on_promote,
                on_demote=runtime_options.on_demote,
            ).setServiceParent(self)

    # Startup

    def startService(self) -> None:
        """Start the child services and log recovery. Startup continues in `_on_recovered`."""
        super().startService()
        if self.failure:  # The HTTP port could not be opened.
            return
        shared = self.config.shared
        log.info(
            "starting node {node} of cluster {cluster}: engine {engine}, application {app}, data in {path}",
            node=self.node, cluster=shared.cluster, engine=shared.engine, app=shared.application, path=self.store.path,
        )  # fmt: skip
        self._is_store_started = True
        self._open_store()

    def _new_store(self) -> SqliteStore:
        return SqliteStore(
            self.config.node(self.node).data_dir,
            self.config.shared.cluster,
            self.node,
            immutable_settings=self.config.shared.immutable_settings,
            callbacks=StoreCallbacks(
                call_from_thread=self._call_from_thread,
                on_durable=self._on_durable,
                on_full=self._on_full,
                on_failed=self._on_failed,
            ),
        )

    def _open_store(self) -> None:
        self.store.start().add_done_callback(lambda future: self.reactor.callFromThread(self._on_recovered, future))

    def _on_recovered(self, future: "Future[RecoveryResult]") -> None:
        error = future.exception()
        self._is_store_open = error is None
        if not (self.is_stopping or self.failure):
            if error is not None:
                self.fail(f"cannot open storage: {error}", None)
            else:
                try:
                    self._install_components(future.result())
                except CannotListenError as listen_error:
                    listen = self.config.node(self.node).listen
                    self.fail(f"cannot listen on {listen}: {listen_error.socketError}", None)
                except (LogCorruptError, SnapshotError, UnsupportedCommandError) as storage_error:
                    self.fail(f"cannot open storage: {storage_error}", None)
                except Exception:
                    self.fail("cannot restore the node from its log", Failure())
        self._recovered.callback(None)

    def _install_components(self, recovered: RecoveryResult, learner_state: ReplicatedState | None = None) -> None:
        """Build and activate the components for an epoch, at startup or after a transition."""
        for warning in recovered.findings:
            log.warn("log recovery: {finding}", finding=warning)
        self.recovery_warnings = list(recovered.findings)
        previous = self.components
        if previous is not None and recovered.lost_snapshot_slot is not None:
            raise LogCorruptError("cannot read back the snapshot written for the new epoch")
        if previous is None and self._tune_gc:
            tune_garbage_collection()
        if learner_state is not None:
            self.application = learner_state.application
        components = assemble(
            config=self.config,
            node=self.node,
            identity=self.identity,
            application=self.application,
            recovered=recovered,
            store=self.store,
            inputs=self.inputs,
            shell=_DriverHost(self),
            sockets=self._sockets,
            connections=self.connections,
            metrics=self.metrics,
            events=self.events,
            on_link=self._on_link,
            runtime_options=self._runtime_options,
            previous=previous,
            learner_state=learner_state,
        )
        if previous is None:
            self.reconfiguration.on_recovered(components)
        components.links.on_newer_epoch = self.reconfiguration.machine.on_newer_epoch
        self.components = components
        self.live_ui.config, self.live_ui.recorder = self.config, FlightRecorder(components, self.events.event_log)
        self.inputs.is_stopped = False
        if previous is None:
            self._start_serving(components, recovered)
            return
        self._listener.peers = components.links
        if components.clients is not previous.clients:
            for stream in list(previous.clients.streams):  # A learner serves no requests, so none are lost.
                stream.connection.finish()
            self._listener.clients = components.clients
            self._attach_client_port(components)
            pause_clients(previous._replace(clients=components.clients), self.inputs)
        old_metadata, new_metadata = previous.driver.join_guard.metadata, recovered.metadata
        self.events.await_members(node for node, _ in {*new_metadata.initial_members} - {*old_metadata.initial_members})
        if recovered.snapshot is not None and components.clients.subscriptions is not None:
            components.clients.subscriptions.on_installed()
        if self.store.is_full:
            self.inputs.on_disk(DiskState.FULL)
        if _owns_node_id(components.driver):
            components.links.start()
        self.inputs.call(
            self.reconfiguration.machine.on_driver_started,
            components.driver,
            list_peers(self.config),
            int(time.monotonic() * 1000),
        )
        if self._tune_gc:
            self.reactor.callLater(GC_DELAY_S, gc.collect)

    def _attach_client_port(self, components: NodeComponents) -> None:
        """Connect the client port to the turn scheduler."""
        self.turn.before_flush = components.clients.admit_pending

    def _is_exempt_from_rate_limit(self, principal: Principal | None) -> bool:
        return self.components is None or self.components.clients.authenticator.is_operator(principal)

    def _start_serving(self, components: NodeComponents, recovered: RecoveryResult) -> None:
        """Replay the log, then start listening, dialing and ticking. This runs once per process."""
        if not recovered.metadata.members:
            self.reconfiguration.run_in_thread(partial(save_initial_members, self.store.path, self._members))
        if last_known_members := self.reconfiguration.machine.last_known_members:
            components.clients.announce_members(last_known_members)
        self._attach_client_port(components)
        self.turn.after_flush = self._after_turn
        self.inputs.flush()  # Apply the log entries after the snapshot.
        if self.failure:
            return
        if self._tune_gc:
            gc.collect()
        listen = self.config.node(self.node).listen
        self._listener = Listener(self.connections, components.links, components.clients)
        self.port = self._listen(listen)
        if _owns_node_id(components.driver):
            components.links.start()
        self.events.on_started()
        self._tick_loop.start(TICK_MS / 1000).addErrback(lambda failure: self.fail("tick loop failed", failure))
        log.info(
            "node {node} listening on {listen}; last log record {seq}, snapshot slot {slot}",
            node=self.node, listen=str(listen), seq=recovered.last_seq, slot=recovered.end_marker.snapshot,
        )  # fmt: skip

    # Epoch transitions. `ReconfigurationService` stops the inputs before it calls these methods.

    def switch_epoch(self, metadata: NodeMetadata, learner_state: ReplicatedState | None = None) -> None:
        """Enter the next epoch once its transition record is durable. A promoted learner supplies its state."""
        assert self.components is not None
        driver = self.components.driver
        if not (self.is_stopping or self.failure):
            self.config = self.file_config.with_members(self.node, metadata.members)
            self._install_components(
                make_post_transition_result(driver.join_guard.storage_id, self.store.durable_seq, metadata),
                learner_state,
            )

    async def restart_with_new_log(self, metadata: NodeMetadata, replace_log: "Callable[[], Deferred[None]]") -> None:
        """Close the store, call `replace_log` to write the new epoch's log, and recover from that log."""
        if self.is_stopping:
            return
        self._recovered = Deferred()
        try:
            await self._close_store()
            await replace_log()
        except Exception:
            self._recovered.callback(None)
            raise
        self.config = self.file_config.with_members(self.node, metadata.members)
        self.store = self._new_store()
        self._open_store()

    # Normal operation

    def not_ready_reason(self) -> str | None:
        """Return the reason the node cannot serve requests, or None if it is ready."""
        return self.failure or ("the node is shutting down" if self.is_stopping else not_ready_reason(self.components))

    def _after_turn(self) -> None:
        """Submit pending disk writes and admit queued requests after the turn's output has been sent."""
        assert self.components is not None
        self.store.flush()
        self.components.clients.admit_pending()

    def _on_tick(self) -> None:
        now = time.monotonic()
        self.inputs.on_tick(int(now * 1000))
        self.turn.schedule_flush()  # Keep turns running between epochs, so that the request pause can time out.
        if self.components is not None:
            self.reconfiguration.machine.on_tick(
                int(now * 1000), has_epoch_mismatch=self.components.links.has_epoch_mismatch
            )
            self.reconfiguration.run()
            self.reconfiguration.join_times_ms()  # Record the join times of new members.
            self._check_cluster_conflict(self.components)
            self.components.clients.send_busy_keepalives()
            self._health_monitor.on_tick(now, self.components)
        self.events.on_tick()
        self.live_ui.on_tick()

    def _before_scrape(self) -> None:
        if self.components is not None:
            self._health_monitor.bind_driver(self.components.driver)
        refresh_metrics(self)

    def _check_cluster_conflict(self, components: NodeComponents) -> None:
        """Stop serving if another cluster with the same name takes precedence, to prevent split brain."""
        join_guard, clients = components.driver.join_guard, components.clients
        conflict = (
            components.links.conflicting_cluster(bootstrapped_empty=not extract_backup_digest(join_guard.storage_id))
            if join_guard.is_participating
            else ""
        )
        if conflict and conflict != clients.availability.cluster_conflict:
            log.error("conflicting cluster detected; rejecting clients: {conflict}", conflict=conflict)
        clients.availability.cluster_conflict, clients.availability.is_draining = (
            conflict,
            bool(conflict) or self.is_stopping or self.inputs.is_stopped,
        )

    def _on_durable(self, write_no: int) -> None:
        self.inputs.on_persisted(write_no)
        if self.inputs.is_stopped and self.components is not None:
            self.reconfiguration.machine.on_persisted(write_no)
            self.reconfiguration.run()

    def _on_failed(self, error: BaseException) -> None:
        self.fail(f"disk failure: {error}", None)

    def _on_full(self, is_full: bool) -> None:
        log.warn("disk is {status}", status="full" if is_full else "no longer full")
        if self.components is not None:
            self.inputs.on_disk(DiskState.FULL if is_full else DiskState.GOOD)

    def _on_link(self, node: NodeId, state: LinkState) -> None:
        self.events.on_link(node, state)
        if self.components is not None:
            self.components.clients.admission.on_link(node, state)
        self.inputs.on_link(node, state)

    def _call_from_thread(self, function: Callable[..., object], *arguments: Any) -> None:
        """Forward a store callback to the reactor thread, under the fail-stop guard if it may reach the driver."""
        if function in self._unguarded_callbacks:
            self.reactor.callFromThread(function, *arguments)
        else:
            self.reactor.callFromThread(self.inputs.call, function, *arguments)

    def fail(self, reason: str, failure: Failure | None) -> None:
        """Stop the node after a fatal error, without sending any further output."""
        if self.failure:
            return
        self.failure = reason
        self.inputs.is_stopped = True
        self.turn.stop()
        self.connections.abort_all()
        self._stop_participating()
        if failure is None:
            log.critical("stopping node {node}: {reason}", node=self.node, reason=reason)
        else:
            log.failure("stopping node {node}: {reason}", failure, LogLevel.critical, node=self.node, reason=reason)
        self._on_failure(reason)

    # Shutdown

    def stopService(self) -> "Deferred[None]":
        """Stop accepting requests, transfer leadership, flush pending writes and close the store.

        Returns:
            A Deferred that fires when shutdown is complete.
        """
        self.is_stopping = True
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        if self._is_store_started:
            await self._recovered
        if self.components is not None and not self.inputs.is_stopped:
            log.info("stopping node {node}", node=self.node)
            await self._drain(self.components.driver)
        self._stop_participating()
        await self.connections.finish_all()
        self.inputs.is_stopped = True
        self.turn.stop()
        if self.components is not None:
            self.components.hasher.stop()
        await self._close_store()
        await maybeDeferred(super().stopService)

    async def _drain(self, driver: Driver) -> None:
        assert self.components is not None
        self.components.clients.availability.is_draining = True
        if self.components.clients.pending.reply_delay is not None:
            self.components.clients.pending.reply_delay.flush()
        self._stop_listening()
        self.inputs.call(driver.stop)
        deadline = self.reactor.seconds() + DRAIN_TIMEOUT_S
        await self._sleep(0.0)  # Let the next flush transfer leadership.
        last_write_no = driver.writes.last_write_no
        while driver.writes.durable_write_no < last_write_no and self.reactor.seconds() < deadline and not self.failure:
            await self._sleep(0.005)
        await self._sleep(0.0)  # Send the output that was waiting for durability.

    async def _close_store(self) -> None:
        if not self._is_store_open or self.store.is_failed:
            return
        self._is_store_open = False
        closed = self._closed = Deferred()
        self.store.close(self._on_closed)
        closed.addTimeout(STORE_CLOSE_TIMEOUT_S, cast(IReactorTime, self.reactor))
        try:
            await closed
        except TimeoutError:
            log.error("store did not close within {seconds:g} s", seconds=STORE_CLOSE_TIMEOUT_S)

    def _on_closed(self) -> None:
        self._closed.callback(None)

    def _stop_participating(self) -> None:
        self._stop_listening()
        if self.components is not None:
            self.components.links.stop()
        if self._tick_loop.running:
            self._tick_loop.stop()

    def _stop_listening(self) -> None:
        port, self.port = self.port, None
        if port is not None:
            port.stopListening()

    def _is_leader(self) -> bool:
        is_serving = self.components is not None and self.port is not None and not self.failure
        return is_serving and self.components is not None and self.components.driver.leader == self.node

    def _listen(self, address: Address) -> ListeningPort:
        """Listen for peers and clients on `address`, with TLS if it is enabled."""
        listener: Factory[Protocol] = self._listener
        if self.identity is not None:
            listener = TlsServerFactory(listener, self.identity, self._handshakes, make_plaintext_rejection(self.node))
        return self._sockets.listen(address, listener)

    def _sleep(self, seconds: float) -> "Deferred[None]":
        return deferLater(cast(IReactorTime, self.reactor), seconds)


class _DriverHost:
    """Adapter that implements the `DriverHost` interface on a `NodeService`."""

    def __init__(self, node: NodeService) -> None:
        self.flush_soon: Callable[[], None] = node.turn.schedule_flush
        self._push: Callable[[], None] = node.turn.write_pending
        self._submit_writes: Callable[[], None] = node.store.flush
        self._node = node

    def flush_io(self, *, is_write_awaited: bool) -> None:
        """Send buffered output now. Also submit disk writes if a peer is waiting for them."""
        self._push()
        if is_write_awaited:
            self._submit_writes()

    def stop(self, reason: str) -> None:
        self._node.fail(reason, None)

    def on_event(self, event: Event) -> None:
        self._node.events.on_event(event)

    def on_reconfigured(self, reconfiguration: Reconfiguration) -> None:
        self._node.reconfiguration.machine.on_reconfiguration(reconfiguration)
        self._node.reconfiguration.run()


def _owns_node_id(driver: Driver) -> bool:
    """Return False if this node's ID has been reassigned to another data directory.

    Such a node must not dial, because peers keep one stream per ID and would drop its replacement.
    """
    join_guard = driver.join_guard
    return dict(join_guard.metadata.initial_members).get(driver.node) in (None, join_guard.storage_id)


def _warn(text: str) -> None:
    log.warn("{text}", text=text)


def _resolve_listen_hosts(addresses: Sequence[Address | None]) -> dict[str, LookupResult]:
    """Resolve the host names of the listen addresses. Blocking is safe because the reactor has not started."""
    resolved: dict[str, LookupResult] = {}
    for address in addresses:
        if address is not None and not address.is_numeric and address.host not in resolved:
            try:
                resolved[address.host] = resolve(address.host, RESOLVE_TIMEOUT_S)
            except NameResolutionError as error:
                resolved[address.host] = error  # Reported when the node tries to listen.
    return resolved


def _make_metrics(config: Config, node: NodeId, registry: Any, operations: tuple[str, ...]) -> Metrics:
    shared = config.shared
    labels = NodeLabels(
        peers=tuple(str(member) for member in config.members if member != node),
        engine=shared.engine,
        app=shared.application,
        ops=operations,
        messages=tuple(message_type.__name__ for message_type in peer_message_type(config).__args__),
    )
    metrics = Metrics(registry, labels)
    metrics.node.update(
        node=str(node), engine=shared.engine, app=shared.application, durability="fsync", policy=shared.settings.policy
    )
    return metrics
