"""One node as a Twisted service: the shell around the driver.

    store ──> recovered ──> engine ──> driver <── peer links, client port, tick every 20 ms
                                          └─────> one flush per reactor turn

It starts in three steps, none of which blocks: HTTP answers at once ("the node reads its log"); the store recovers in
its own thread; then engine and driver are made and the node listens and dials. So a peer's connection is refused for as
long as there is nothing to talk to. When the members change, engine, driver and links are made anew; all else stays.
"""
# mypy: disallow-untyped-calls=False
# (twisted.application and Failure have no annotations)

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
from paxos_twisted.common.address import Address, Found, Unresolved, resolve
from paxos_twisted.common.process import allow_files, end_process, tune_garbage_collection
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DiskState, LinkState, LogDamaged
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.node_metadata import Standing, backup_of
from paxos_twisted.observability.events import Events
from paxos_twisted.observability.metric_types import Labels
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.observability.registry import new_registry
from paxos_twisted.protocol.command import Seal
from paxos_twisted.replica.driver import TICK_MS, Driver
from paxos_twisted.replica.epoch_transition import arrive
from paxos_twisted.replica.fail_stop import Inputs
from paxos_twisted.security.identity import Identity, node_file
from paxos_twisted.server.assemble import Parts, assemble, message_type
from paxos_twisted.server.batch_poller import Calls, gathered
from paxos_twisted.server.clients.port import operations_of
from paxos_twisted.server.connection_limits import DESCRIPTORS_WANTED
from paxos_twisted.server.connections import Connections
from paxos_twisted.server.flight_recorder import Tape
from paxos_twisted.server.health import Vitals
from paxos_twisted.server.listener import Listener, clear_text_refusal
from paxos_twisted.server.reconfiguration import Epochs, hold_clients
from paxos_twisted.server.runtime_options import NO_EXTRAS, Extras
from paxos_twisted.server.service_address import FrontDoor
from paxos_twisted.server.systemd import LagProbe, Notifier, Watchdog
from paxos_twisted.server.turn import Turn
from paxos_twisted.server.web.audit import Audit
from paxos_twisted.server.web.live_ui import Live
from paxos_twisted.server.web.routes import HttpService, site_of
from paxos_twisted.server.web.status import not_ready, refresh
from paxos_twisted.statemachine.replicated_state import ReplicatedState, SnapshotError, UnsupportedCommandError
from paxos_twisted.storage.directory import create, told_by
from paxos_twisted.storage.member_cache import Later, note_founders, noted_founders
from paxos_twisted.storage.recovery import Recovered, bridged
from paxos_twisted.storage.sqlite_store import SqliteStore
from paxos_twisted.transport.interfaces import ListeningPort, Reactor
from paxos_twisted.transport.tls import EncryptedPort, Handshakes, OpenPort
from paxos_twisted.transport.transport import Sockets

DRAIN_S: Final = 2.0
"""A stopping node waits at most this long for its last writes."""

CLOSE_S: Final = 5.0
"""… and for its store to be closed: a dead disk must not keep the process alive."""

COLLECT_S: Final = 2.0
"""So long after a change of members the log of the epoch before is freed: clients are served again by then."""

OWN_NAME_S: Final = 15.0
"""A node that starts waits at most this long to hear what its own name means; a name server may start later."""

log = Logger()


def make_node(
    config: Config,
    node_id: int,
    reactor: Any,
    *,
    first_start: bool = False,
    tune: bool = True,
    environ: Mapping[str, str] | None = None,
    on_failure: Callable[[str], object] | None = None,
    extras: Extras = NO_EXTRAS,
) -> "NodeService":
    """Return the services of one node, not started.

    Args:
        reactor: the reactor, not yet running. Its timers follow a monotonic clock (`monotonic_reactor`).
        first_start: make the data directory of a node that has never run.
        tune: prepare the process for a node, see `paxos_twisted.common.process`. Not in tests.
        environ: where the service manager says how to be told (NOTIFY_SOCKET).
        on_failure: called with the reason once the node had to stop by itself. By default the process ends.
        extras: what the command line asks for beside the configuration.

    Raises:
        IdentityError: the node's certificate or key cannot be used.
        StoreNotEmpty: a first start, but there is data already.
        OSError, sqlite3.Error: a first start, and the disk failed.
        ConfigError: there is no such node.
    """
    node = config.node(node_id)
    identity = Identity(node_file(config.certs, node.id), _warn) if config.is_encrypted else None
    if first_start:
        create(node.data_dir, config.shared.cluster, node.id)
    own = _look_up_own([node.listen, node.http_listen or node.http, extras.service])
    return NodeService(
        config,
        node.id,
        reactor,
        identity=identity,
        audit=Audit(node.data_dir),
        own=own,
        tune=tune,
        environ=os.environ if environ is None else environ,
        on_failure=on_failure or (lambda reason: end_process(reactor)),
        extras=extras,
    )


class NodeService(MultiService):
    """One node. `startService` returns at once; `stopService` returns a Deferred that means stopped."""

    def __init__(
        self,
        config: Config,
        node: NodeId,
        reactor: Reactor,
        *,
        identity: Identity | None,
        audit: Audit,
        own: Mapping[str, Found],
        tune: bool,
        environ: Mapping[str, str],
        on_failure: Callable[[str], object],
        extras: Extras = NO_EXTRAS,
    ) -> None:
        super().__init__()
        folder = config.node(node).data_dir
        format_no, standing = told_by(folder)
        self.file = config
        """The configuration as it is written; `config` has the members in it."""
        self._seats = config.seats_of(node, standing, noted_founders(folder))
        self.config = config = config.with_seats(node, self._seats)
        self.later = Later(folder)
        self.node = node
        self.reactor = reactor
        self.audit = audit
        self.parts: Parts | None = None
        """Engine, driver, links …, once the log has been read."""
        self.port: ListeningPort | None = None
        """Where peers and clients connect to, from then on."""
        self.http: HttpService | None = None
        self.failure = ""
        """Why the node had to stop by itself; empty when it had not."""
        self.findings: list[str] = []
        """What the store said on opening."""
        self.epochs = Epochs(self)
        self.epochs.setServiceParent(self)
        self._tune = tune
        self._extras = extras
        self._on_failure = on_failure
        self.is_stopping = False
        self._is_opening = False
        self._is_open = False
        self.started_s = reactor.seconds()
        self._recovered: Deferred[None] = Deferred()  # fires when the store has recovered, or cannot
        self._closed: Deferred[None]  # fires when the store is closed
        self.application = APPLICATIONS[config.shared.application].state_machine()
        self.application.format = format_no
        self.identity = identity
        """None: connections are not encrypted."""
        self.registry = new_registry()
        self.metrics = _metrics(config, node, self.registry, operations_of(self.application))
        self.metrics.collector.before.append(self._before_scrape)
        self.events = Events(node, self.metrics, time.monotonic, time.time_ns)
        self.inputs = Inputs(lambda doing: self.fail(f"something is wrong in here: {doing}", Failure()))
        self.turn = Turn(reactor)
        self.turn.flush = self.inputs.flush
        self.connections = Connections(
            reactor, self.turn, self.metrics.connections_rejected, allow_files(DESCRIPTORS_WANTED)
        )
        self.store = self._new_store()
        # These guard themselves, or must not be held back when the inputs are stopped.
        self._unguarded = (self._on_durable, self._on_failed, self._on_closed)
        self._last_write: tuple[int, Deferred[None]] | None = None  # of a log that ends
        self._listener: Listener
        self._gathered = gathered(reactor, self.turn)
        self._sockets = Sockets(reactor, own, self._gathered)
        self._handshakes = Handshakes(reactor)
        self._calls: Calls  # of the store's thread
        self._vitals = Vitals(self.metrics, time.monotonic())
        self._tick = LoopingCall(self.turn.take, self._on_tick)
        self._tick.clock = cast(IReactorTime, reactor)
        self.live = Live(config, reactor)
        self._add_children(environ)

    def _add_children(self, environ: Mapping[str, str]) -> None:
        clock = cast(IReactorTime, self.reactor)
        own = self.config.node(self.node)
        where = own.http_listen or own.http
        if where is not None:
            site = site_of(self)
            if self.identity is not None:
                site = OpenPort(site, self.identity, self._handshakes)
            self.http = HttpService(self._sockets, where, site, lambda reason: self.fail(reason, None))
            self.http.setServiceParent(self)
        LagProbe(clock, self.metrics.reactor_lag.observe).setServiceParent(self)
        Watchdog(clock, Notifier(environ), self.ready).setServiceParent(self)
        extras = self._extras
        if extras.service is not None or extras.on_lead or extras.on_follow:
            FrontDoor(
                clock,
                self.node,
                self._leads,
                service=extras.service,
                listen=self._listen,
                on_lead=extras.on_lead,
                on_follow=extras.on_follow,
            ).setServiceParent(self)

    # Starting

    def startService(self) -> None:
        """Start HTTP and the probes, and let the store recover. What follows, `_on_recovered` does."""
        super().startService()
        if self.failure:  # HTTP cannot be answered
            return
        shared = self.config.shared
        log.info(
            "node {node} of cluster {cluster} starts: {engine}, {app}, data in {path}",
            node=self.node, cluster=shared.cluster, engine=shared.engine, app=shared.application, path=self.store.path,
        )  # fmt: skip
        self._is_opening = True
        self._calls = Calls(self._gathered)
        self._open_store()

    def _new_store(self) -> SqliteStore:
        return SqliteStore(
            self.config.node(self.node).data_dir,
            self.config.shared.cluster,
            self.node,
            terms=self.config.shared.terms,
            call_from_thread=self._call_from_thread,
            on_durable=self._on_durable,
            on_full=self._on_full,
            on_failed=self._on_failed,
        )

    def _open_store(self) -> None:
        self.store.start().add_done_callback(lambda done: self._calls.soon(self._on_recovered, done))

    def _on_recovered(self, future: "Future[Recovered]") -> None:
        error = future.exception()
        self._is_open = error is None
        if not (self.is_stopping or self.failure):
            if error is not None:
                self.fail(f"the storage cannot be used: {error}", None)
            else:
                try:
                    self._join(future.result())
                except CannotListenError as cannot:
                    listen = self.config.node(self.node).listen
                    self.fail(f"cannot listen on {listen}: {cannot.socketError}", None)
                except (LogDamaged, SnapshotError, UnsupportedCommandError) as damaged:
                    self.fail(f"the storage cannot be used: {damaged}", None)
                except Exception:
                    self.fail("the node cannot be made from its log", Failure())
        self._recovered.callback(None)

    def _join(self, recovered: Recovered, learned: ReplicatedState | None = None) -> None:
        """The log has been read: make the node and let it take part. `learned`: see `assemble`."""
        for finding in recovered.findings:
            log.warn("found in the log: {finding}", finding=finding)
        self.findings = list(recovered.findings)
        before = self.parts
        if before is not None and recovered.snapshot_lost is not None:
            raise LogDamaged("the state that was just written cannot be read")
        if before is None and self._tune:
            tune_garbage_collection()
        if learned is not None:
            self.application = learned.application
        parts = assemble(
            config=self.config,
            node=self.node,
            identity=self.identity,
            application=self.application,
            recovered=recovered,
            store=self.store,
            inputs=self.inputs,
            shell=_Shell(self),
            sockets=self._sockets,
            connections=self.connections,
            metrics=self.metrics,
            events=self.events,
            on_link=self._on_link,
            extras=self._extras,
            before=before,
            learned=learned,
        )
        parts.links.on_newer_epoch = self.epochs.on_newer
        self.parts = parts
        self.live.config, self.live.tape = self.config, Tape(parts, self.events.happenings)
        self.inputs.is_stopped = False
        if before is None:
            self._begin(parts, recovered)
            return
        parts.driver.tail.ended = self.epochs.ended
        self._listener.peers = parts.links
        if parts.clients is not before.clients:
            for stream in list(before.clients.streams):  # a learner has served none of them
                stream.connection.finish()
            self._listener.clients = parts.clients
            self._attend(parts)
            hold_clients(before._replace(clients=parts.clients), self.inputs)
        old, new = before.driver.participation.standing, recovered.standing
        self.events.await_members(node for node, _ in {*new.founders} - {*old.founders})
        if recovered.snapshot is not None and parts.clients.feeds is not None:
            parts.clients.feeds.on_installed()
        if self.store.is_full:
            self.inputs.on_disk(DiskState.FULL)
        if _has_its_id(parts.driver):
            parts.links.start()
        self.inputs.call(arrive, parts.driver, old, self.epochs.leader, int(time.monotonic() * 1000))
        if self._tune:
            self.reactor.callLater(COLLECT_S, gc.collect)

    def _attend(self, parts: Parts) -> None:
        """Clients come to the port of these parts."""
        self.turn.before = parts.clients.take_in
        self._handshakes.limiter.is_exempt = parts.clients.log_in.is_operator

    def _begin(self, parts: Parts, recovered: Recovered) -> None:
        """The first parts of this process are there: listen, dial, and let time pass."""
        if not recovered.standing.seats:
            self.epochs.in_thread(partial(note_founders, self.store.path, self._seats))
        if later := self.later.seats(recovered.standing):
            parts.clients.tell_members(later)
        self._attend(parts)
        self.turn.after = self._after_turn
        self.inputs.flush()  # applies what the log holds behind the snapshot
        if self.failure:
            return
        if self._tune:
            gc.collect()
        listen = self.config.node(self.node).listen
        self._listener = Listener(self.connections, parts.links, parts.clients)
        self.port = self._listen(listen)
        if _has_its_id(parts.driver):
            parts.links.start()
        self.events.on_started()
        self._tick.start(TICK_MS / 1000).addErrback(lambda failure: self.fail("the clock stopped", failure))
        log.info(
            "node {node} listens on {listen}; its log ends with record {seq}, its snapshot with slot {slot}",
            node=self.node, listen=str(listen), seq=recovered.last_seq, slot=recovered.last.snapshot,
        )  # fmt: skip

    # From one epoch to the next: the inputs are stopped, see `paxos_twisted.server.reconfiguration`

    async def go_on(self, standing: Standing, learned: ReplicatedState | None = None) -> None:
        """Go on in the next epoch, once the bridge to it is durable. A learner brings the state."""
        assert self.parts is not None
        driver = self.parts.driver
        self._last_write = driver.writes.last_no, Deferred()
        self.store.hand_over()
        await self._last_write[1]
        if not (self.is_stopping or self.failure):
            self.config = self.file.with_seats(self.node, standing.seats)
            self._join(bridged(driver.participation.identity, self.store.durable_seq, standing), learned)

    async def start_anew(self, standing: Standing, replace_log: "Callable[[], Deferred[None]]") -> None:
        """Close the log, have it replaced by one that says `standing`, and go on with that."""
        if self.is_stopping:
            return
        self._recovered = Deferred()
        try:
            await self._close_store()
            await replace_log()
        except Exception:
            self._recovered.callback(None)
            raise
        self.config = self.file.with_seats(self.node, standing.seats)
        self.store = self._new_store()
        self._open_store()

    # Running

    def ready(self) -> str | None:
        """Why the node does not serve, or None."""
        return self.failure or ("the node stops" if self.is_stopping else not_ready(self.parts))

    def _after_turn(self) -> None:
        """Everything is sent: now write, and read clients that had to wait."""
        assert self.parts is not None
        self.store.hand_over()
        self.parts.clients.take_in()

    def _on_tick(self) -> None:
        now = time.monotonic()
        self.inputs.on_tick(int(now * 1000))
        self.turn.soon()  # also between two epochs: requests are held for a moment only
        if self.parts is not None:
            self._look_for_rival(self.parts)
            self.parts.clients.reassure()
            self._vitals.on_tick(now, self.parts)
        self.events.on_tick()
        self.live.on_tick()

    def _before_scrape(self) -> None:
        if self.parts is not None:
            self._vitals.follow(self.parts.driver)
        refresh(self)

    def _look_for_rival(self, parts: Parts) -> None:
        """Clients that know the addresses of two clusters of one name must all get to the same one."""
        own, clients = parts.driver.participation, parts.clients
        rival = parts.links.rival(began_empty=not backup_of(own.identity)) if own.takes_part else ""
        if rival and rival != clients.rival:
            log.error("this node serves no clients: {rival}", rival=rival)
        clients.rival, clients.is_draining = rival, bool(rival) or self.is_stopping or self.inputs.is_stopped

    def _on_durable(self, write_no: int) -> None:
        self.inputs.on_persisted(write_no)
        if self._last_write is not None and write_no >= self._last_write[0]:
            (_, done), self._last_write = self._last_write, None
            done.callback(None)

    def _on_failed(self, error: BaseException) -> None:
        self.fail(f"the disk failed: {error}", None)

    def _on_full(self, is_full: bool) -> None:
        log.warn("the disk {word}", word="is full" if is_full else "has space again")
        if self.parts is not None:
            self.inputs.on_disk(DiskState.FULL if is_full else DiskState.GOOD)

    def _on_link(self, node: NodeId, state: LinkState) -> None:
        self.events.on_link(node, state)
        if self.parts is not None:
            self.parts.clients.on_link(node, state)
        self.inputs.on_link(node, state)

    def _call_from_thread(self, function: Callable[..., object], *arguments: Any) -> None:
        """Called in the store's thread. What it wants called may feed the driver (e.g. a piece that was read)."""
        if function in self._unguarded:
            self._calls.soon(function, *arguments)
        else:
            self._calls.soon(self.inputs.call, function, *arguments)

    def fail(self, reason: str, failure: Failure | None) -> None:
        """The node must not go on: tell nobody anything more, say why, and stop."""
        if self.failure:
            return
        self.failure = reason
        self.inputs.is_stopped = True
        self.turn.stop()
        self.connections.abort_all()
        self._stop_taking_part()
        if failure is None:
            log.critical("node {node} stops: {reason}", node=self.node, reason=reason)
        else:
            log.failure("node {node} stops: {reason}", failure, LogLevel.critical, node=self.node, reason=reason)
        self._on_failure(reason)

    # Stopping

    def stopService(self) -> "Deferred[None]":
        """Stop taking requests, hand leadership over, write what is on its way, close. Fires when all is done."""
        self.is_stopping = True
        return Deferred.fromCoroutine(self._stop())

    async def _stop(self) -> None:
        if self._is_opening:
            await self._recovered
        if self.parts is not None and not self.inputs.is_stopped:
            log.info("node {node} stops", node=self.node)
            await self._drain(self.parts.driver)
        self._stop_taking_part()
        await self.connections.finish_all()
        self.inputs.is_stopped = True
        self.turn.stop()
        if self.parts is not None:
            self.parts.hasher.stop()
        await self._close_store()
        if self._is_opening:
            self._calls.close()
        await maybeDeferred(super().stopService)

    async def _drain(self, driver: Driver) -> None:
        assert self.parts is not None
        self.parts.clients.is_draining = True
        if self.parts.clients.delay is not None:
            self.parts.clients.delay.flush()
        self._stop_listening()
        self.inputs.call(driver.stop)
        deadline = self.reactor.seconds() + DRAIN_S
        await self._wait(0.0)  # the flush that hands leadership over
        last = driver.writes.last_no
        while driver.writes.durable_no < last and self.reactor.seconds() < deadline and not self.failure:
            await self._wait(0.005)
        await self._wait(0.0)  # what waited for the disk goes out

    async def _close_store(self) -> None:
        if not self._is_open or self.store.is_failed:
            return
        self._is_open = False
        closed = self._closed = Deferred()
        self.store.close(self._on_closed)
        closed.addTimeout(CLOSE_S, cast(IReactorTime, self.reactor))
        try:
            await closed
        except TimeoutError:
            log.error("the store could not be closed within {seconds:g} s", seconds=CLOSE_S)

    def _on_closed(self) -> None:
        self._closed.callback(None)

    def _stop_taking_part(self) -> None:
        self._stop_listening()
        if self.parts is not None:
            self.parts.links.stop()
        if self._tick.running:
            self._tick.stop()

    def _stop_listening(self) -> None:
        port, self.port = self.port, None
        if port is not None:
            port.stopListening()

    def _leads(self) -> bool:
        is_serving = self.parts is not None and self.port is not None and not self.failure
        return is_serving and self.parts is not None and self.parts.driver.leader == self.node

    def _listen(self, where: Address) -> ListeningPort:
        """Let peers and clients in there."""
        listener: Factory[Protocol] = self._listener
        if self.identity is not None:
            listener = EncryptedPort(listener, self.identity, self._handshakes, clear_text_refusal(self.node))
        return self._sockets.listen(where, listener)

    def _wait(self, seconds: float) -> "Deferred[None]":
        return deferLater(cast(IReactorTime, self.reactor), seconds)


class _Shell:
    """The driver's shell."""

    def __init__(self, node: NodeService) -> None:
        self.flush_soon: Callable[[], None] = node.turn.soon
        self._push: Callable[[], None] = node.turn.push
        self._hand_over: Callable[[], None] = node.store.hand_over
        self._node = node

    def hurry(self, *, is_write_awaited: bool) -> None:
        """Others first. A write that only this node waits for begins when the turn ends."""
        self._push()
        if is_write_awaited:
            self._hand_over()

    def stop(self, reason: str) -> None:
        """The node is wrong."""
        self._node.fail(reason, None)

    def on_event(self, event: Event) -> None:
        """A past fact."""
        self._node.events.on_event(event)

    def on_sealed(self, seal: Seal) -> None:
        """The members have changed."""
        self._node.epochs.on_sealed(seal)


def _has_its_id(driver: Driver) -> bool:
    """Not if another data directory has it now. Then this node must not dial: peers keep one stream for each id."""
    participation = driver.participation
    return dict(participation.standing.founders).get(driver.node) in (None, participation.identity)


def _warn(text: str) -> None:
    log.warn("{text}", text=text)


def _look_up_own(addresses: Sequence[Address | None]) -> dict[str, Found]:
    """What this node's own names mean. It may wait for that: nothing runs yet."""
    found: dict[str, Found] = {}
    for address in addresses:
        if address is not None and not address.is_numeric and address.host not in found:
            try:
                found[address.host] = resolve(address.host, OWN_NAME_S)
            except Unresolved as error:
                found[address.host] = error  # told when the node would listen there
    return found


def _metrics(config: Config, node: NodeId, registry: Any, operations: tuple[str, ...]) -> Metrics:
    shared = config.shared
    labels = Labels(
        peers=tuple(str(member) for member in config.members if member != node),
        engine=shared.engine,
        app=shared.application,
        ops=operations,
        messages=tuple(kind.__name__ for kind in message_type(config).__args__),
    )
    metrics = Metrics(registry, labels)
    metrics.node.update(
        node=str(node), engine=shared.engine, app=shared.application, durability="fsync", policy=shared.settings.policy
    )
    return metrics
