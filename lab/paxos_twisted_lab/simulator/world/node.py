"""A simulated host that runs the production `EpochHost` in place of the Twisted server."""

import random
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any, cast

import msgspec
from twisted.internet.interfaces import IReactorTime

from paxos_twisted import __version__
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, Engine, LinkState, LogCorruptError
from paxos_twisted.consensus.events import Event, NodeFenced, PeerRejected
from paxos_twisted.consensus.node_metadata import JoinHandshake, NodeMetadata
from paxos_twisted.consensus.records import EpochTransitionRecord, Record, RecordHeader
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.observability.events import EventReporter
from paxos_twisted.observability.traces.trace_types import Transition
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo, Reconfiguration
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.interfaces import ReplicaIO, ReplicaObservers
from paxos_twisted.replica.membership.non_voter import ReconfigurationConfig
from paxos_twisted.replica.membership.peer_requests import FetchState, LogMessage, Peer, Request, RequestError
from paxos_twisted.replica.membership.reconfiguration import (
    AnnounceMembers,
    FinishTurn,
    LeaveEpoch,
    Output,
    Reconfigurator,
    ReplaceLog,
    SaveLastKnown,
    StartEpoch,
    StopForUpgrade,
    SuspendDriver,
    WriteTransition,
)
from paxos_twisted.server.clients.availability import DrainCause
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.epoch.epoch_host import EpochHost, EpochResources, pause_clients
from paxos_twisted.server.epoch.restore import make_stored_state
from paxos_twisted.server.extension_registry import find_extension
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.server.net.turn import TurnScheduler
from paxos_twisted.server.subservices.listener import Listener
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.optional import Timestamped, has_deadlines
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.backup import BackupHeader, stream_backup
from paxos_twisted.storage.errors import StoreError
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted_lab.simulator.checks.invariants import InvariantError
from paxos_twisted_lab.simulator.devices.disk import SimDisk, make_initial_storage_id
from paxos_twisted_lab.simulator.devices.scheduler import Action, HostClock, WorkClock
from paxos_twisted_lab.simulator.devices.sockets import SimSocket
from paxos_twisted_lab.simulator.world.driver_invariants import DRIVER_CHECKS
from paxos_twisted_lab.simulator.world.environment import SimEnvironment
from paxos_twisted_lab.simulator.world.instrumented import (
    InstrumentedProposerTime,
    InstrumentedState,
    SkippingClusterClock,
    check_application_failure,
)
from paxos_twisted_lab.simulator.world.peer_fetcher import SimPeerFetcher, list_receivers
from paxos_twisted_lab.simulator.world.port import InstrumentedRequests, ProcessClock, accept_socket

POLL_INTERVAL_MS = 100
"""Time between checks for a newer epoch. It is shorter than in production because runs last only seconds."""

FETCH_TIMEOUT_MS = 300
"""Time after which a request to a peer's admin API fails if the peer has not responded."""


class _EpochLinks:
    """The peer links of one epoch. Once they are closed, they drop whatever its driver still sends."""

    def __init__(self, send: Callable[[tuple[NodeId, ...], Any], None]) -> None:
        self.send = send

    def close(self) -> None:
        self.send = lambda receivers, message: None


class SimNode:
    """A simulated host and its node process, which implements `EpochRuntime`.

    `driver` is None while the process is down or switching epochs.
    """

    _cluster_clock: SkippingClusterClock
    _connections: ConnectionRegistry
    _host: EpochHost
    _links: _EpochLinks
    _listener: Listener

    def __init__(self, node: NodeId, env: SimEnvironment) -> None:
        spec = env.spec
        rng = env.make_rng(f"node {node}")
        self.node = node
        self.disk = SimDisk(
            node,
            env.scheduler,
            env.make_rng(f"disk {node}"),
            self._on_durable,
            spec.disk_ms,
            spec.limits,
            env.tracer.on_text,
            env.membership.on_disk_read,
        )
        self.disk.repairs_damage = ENGINES[spec.adapter.name].repairs_damage
        self.disk.format(make_initial_storage_id(node))
        self.is_running = False
        self.is_powered = True
        self.is_paused = False
        self.boot = 0
        """A counter that increases with each process start and each epoch transition."""
        self.started_ms = 0
        self.driver: Driver | None = None
        self.engine: Engine | None = None
        self.port: ClientPort | None = None
        self.state: InstrumentedState | None = None
        self.start_error = ""
        """The reason that the last start failed, or ""."""
        self.stop_reason = ""
        """The reason that the process stopped itself, or ""."""
        self.version = LATEST_FORMAT
        """The newest format version that the installed release supports."""
        self.clock = HostClock(env.scheduler, rng.randrange(10**6))
        self.cluster_time: Callable[[], int] = lambda: 0
        """Returns the cluster's wall-clock time in milliseconds, or 0 if the application does not use time."""
        self.events: EventReporter | None = None
        """The event reporter, if an experiment needs this node's event log."""
        self.lost_headers: list[RecordHeader] = []
        """The headers of the records that crash recovery could not read at the last start."""
        self.torn_record_count = 0
        """The number of torn records that crash recovery discarded at the last start."""
        self.invariants = env.membership.invariants
        """The invariant checker for this node's epoch."""
        self.epoch = 0
        self.members: tuple[MemberInfo, ...] = ()
        """The members of this node's epoch. If empty, all nodes are members."""
        self.local_node: LocalNode
        """The identity that the most recently started process presents in handshakes."""
        self.reconfigurator: Reconfigurator | None = None
        self.has_epoch_mismatch = False
        """Whether a peer has rejected this node because it is in a different epoch."""
        self.configured_nodes = spec.ids
        """The nodes in the configuration file, which is read at each start."""
        self.state_fetches = 0
        """The number of snapshots that this host has requested as a learner or lagging member."""
        self._fetcher = SimPeerFetcher(spec.name, self._reach, lambda: self._make_state(self.version))
        self._env = env
        self._scheduler = env.scheduler
        self.local_node = self._make_local_node(spec.ids, LATEST_FORMAT)
        """The properties that the process announces in handshakes."""
        self._rng = rng
        self._tuning = env.get_tuning(node, 0)  # Replaced at each start.
        self._is_draining = False
        self._deferred_actions: list[Callable[[], object]] = []
        self._sockets: list[SimSocket] = []
        self._process_clock = ProcessClock(self._scheduler, self.dispatch)  # Replaced at each start.
        self._is_turn_end_scheduled = False
        self._flushes = 0
        self._decode_message: Callable[[bytes], Any] | None = None

    # Process lifecycle

    def start(self) -> bool:
        """Recover from disk and start the process. Return False if recovery fails."""
        assert not self.is_running
        self.is_powered = True
        self.is_paused = self._is_draining = self._is_turn_end_scheduled = False
        self.stop_reason = ""
        env = self._env
        self.version = max(self.version, self.disk.format_version)  # An older release would refuse to start.
        self._tuning = env.get_tuning(self.node, self.boot + 1)
        self._process_clock = ProcessClock(self._scheduler, self.dispatch)
        self._cluster_clock = SkippingClusterClock(
            self._scheduler, self.clock.wall_ms, self.clock.boot_ms, lambda: self.clock.suspended_ms
        )
        clock = cast(IReactorTime, self._process_clock)
        self._connections = ConnectionRegistry(clock, TurnScheduler(clock), {})
        self._host = host = EpochHost(self, FailStopDriver(_reraise), self._connections)
        config = ReconfigurationConfig(
            self.node,
            env.spec.name,
            [Peer(node) for node in self.configured_nodes],
            newest_format=self.version,
            limits=env.spec.limits,
            poll_interval_ms=POLL_INTERVAL_MS,
            fast_poll_interval_ms=POLL_INTERVAL_MS,
            refetch_interval_ms=POLL_INTERVAL_MS,
        )
        try:
            self.epoch = self.disk.read_metadata().epoch
            recovered = self.disk.open(self)
            host.load(recovered, self._make_state(self.disk.format_version), config, NodeMetadata())
        except (StoreError, LogCorruptError) as error:
            self.start_error = str(error)
            env.tracer.log(lambda: f"node {self.node} fails to start: {self.start_error}")
            return False
        self.start_error = ""
        self.lost_headers = list(recovered.lost_headers)
        self.torn_record_count = recovered.torn_record_count
        self.started_ms = self._scheduler.now_ms
        self.is_running = True
        self.reconfigurator = host.reconfigurator
        self._listener = Listener(self._connections, cast(Any, None), host.clients)  # Peers use SimNetwork instead.
        self._call_later(int(self._rng.random() * TICK_MS), self._tick)
        env.network.on_started(self.node)
        return True

    def _make_state(self, format_version: int) -> InstrumentedState:
        spec = self._env.spec
        application = spec.workload.make_application(self.version)
        application.format = format_version
        is_ordered = ENGINES[spec.adapter.name].is_totally_ordered
        return InstrumentedState(
            self.node,
            application,
            spec.session_ttl_slots,
            is_ordered=is_ordered,
            limits=spec.limits,
            watch_application=self._env.model.watch_replica,
        )

    def open_epoch(self, recovered: RecoveryResult, state: ReplicatedState) -> EpochResources:
        """Switch to the invariant checker of the recovered epoch, and provide its engine and virtual I/O."""
        assert isinstance(state, InstrumentedState)
        env = self._env
        spec = self._env.spec
        application = state.application
        self.epoch = state.epoch
        self.members = recovered.metadata.members
        self.has_epoch_mismatch = False
        self.invariants = [
            checker for checker in env.membership.epochs[: self.epoch + 1] if self.node in checker.nodes
        ][-1]
        self.invariants.on_started(self.node, self.boot + 1)
        state.start_reporting(self.invariants, recovered.current_snapshot)
        members = self.configured_nodes
        if any(member.node == self.node for member in self.members):
            members = tuple(sorted(member.node for member in self.members))
        rng = random.Random(self._rng.getrandbits(64))
        stored = make_stored_state(recovered, state)
        engine = ENGINES[spec.adapter.name].factory(self.node, members, self._tuning.settings, rng, stored, application)
        self.boot += 1
        self.state = state
        self.engine = engine
        self._trace_start(recovered)
        if env.recorder is not None:
            env.recorder.on_started(engine, state, self.epoch)
        time = None
        self.cluster_time = lambda: 0
        if isinstance(application, Timestamped) or has_deadlines(application):
            rng = env.make_rng(f"time {self.node} {self.boot}")
            clock = self.clock
            scheduler = env.scheduler
            self.cluster_time = self._cluster_clock
            time = InstrumentedProposerTime(
                application, self._cluster_clock, rng, self.invariants, lambda: clock.true_ms() + scheduler.skipped_ms
            )
        self.local_node = self._make_local_node(members, application.format)
        self._links = _EpochLinks(self.send)
        trace = None if env.recorder is None else env.tracer.messages
        return EpochResources(
            config=ReplicaConfig(
                node=self.node,
                addresses={member: spec.addresses[member] for member in members},
                snapshot_interval_slots=self._tuning.snapshot_interval_slots,
                limits=spec.limits,
            ),
            local_node=self.local_node,
            peers=[Peer(member) for member in members],
            engine=engine,
            file_id=self.disk.file_id,
            supports_read_index=self._tuning.uses_read_index,
            make_event_source=find_extension(state.application.name).make_event_source,
            make_pending=lambda: InstrumentedRequests(
                self.node,
                state,
                self._connections.turn,
                lambda: self.cluster_time(),  # noqa: PLW0108 - each epoch sets the attribute
                trace.on_read if trace else None,
            ),
            make_io=partial(
                ReplicaIO,
                disk=self.disk,
                network=self._links,
                clock=lambda: self.clock.local_ms() / 1000,
                work_clock=WorkClock(),
                boot_clock_ms=self.clock.boot_ms,
                time=time,
                bytes_received=lambda peer: env.network.links[peer, self.node].bytes_received,
                make_nonce=lambda: f"{self._rng.getrandbits(32):08x}",
            ),
            observers=ReplicaObservers(
                on_applied=None if env.tracer.messages is None else partial(env.tracer.messages.on_applied, self.node)
            ),
            on_built=self._activate,
        )

    def _trace_start(self, recovered: RecoveryResult) -> None:
        tracer = self._env.tracer
        tracer.log(lambda: f"node {self.node} starts: {len(recovered.records)} records, {recovered.findings!r}")
        if tracer.messages is not None and self.is_running:
            tracer.messages.on_fault(self.node, "enters the new epoch", Transition.NEW_EPOCH)
        elif tracer.messages is not None:
            tracer.messages.on_fault(self.node, "starts", Transition.STARTED)

    def _activate(self, driver: Driver, port: ClientPort) -> None:
        assert driver.state.incarnation or not driver.join_guard.is_participating, "a member must know its incarnation"
        self.driver = driver
        self.port = port
        self._decode_message = msgspec.msgpack.Decoder(driver.message_type).decode
        if self.is_running:
            self._listener.router.start_epoch(cast(Any, None), port)
            self._env.network.on_started(self.node)

    def _make_local_node(self, members: tuple[NodeId, ...], format_version: int) -> LocalNode:
        spec = self._env.spec
        return LocalNode(
            node=self.node,
            members=members,
            cluster=spec.name,
            application=spec.workload.name,
            settings={},
            epoch=self.epoch,
            format_version=format_version,
            leader_timeout_ms=spec.engine_settings.delay_ms if spec.adapter.has_leader else 0,
        )

    def ensure_running(self) -> bool:
        """Start the process if it is down, and return whether it is running."""
        if not self.is_running and not self.start():
            self._env.stops.on_start_failed(self.node, self.start_error)
        return self.is_running

    def change_version(self, version: int) -> None:
        """Restart with a release whose newest supported format is `version`."""
        if self.is_running:
            self._env.tracer.on_fault(self.node, "is killed")
            self.kill()
        description = "is upgraded" if version > self.version else "is downgraded"
        self._env.tracer.on_change(self.node, description, Transition.VERSION_CHANGED)
        self.version = version
        self.ensure_running()

    def kill(self) -> None:
        """Crash the process while the host stays up."""
        self.disk.kill()
        self.terminate()

    def terminate(self) -> None:
        """Discard the process's in-memory state and close its connections."""
        if self.is_running:
            self._host.stop()
        self.is_running = False
        self.is_paused = False
        self.clock.wake()
        self.driver = self.engine = self.state = self.port = None
        self.reconfigurator = None
        self._deferred_actions.clear()
        self._process_clock.stop()
        for socket in self._sockets:
            socket.abandon(notify_peer=self.is_powered)
        self._sockets.clear()
        self._env.network.on_stopped(self.node)

    def dispatch(self, action: Callable[[], object]) -> None:
        """Run `action` in the process, deferring it while the process is paused."""
        if self.is_paused:
            self._deferred_actions.append(action)
        else:
            action()
            self._after_input()

    def resume(self) -> None:
        """Resume the process and handle its queued input. Timers may fire before or after socket events."""
        self.is_paused = False
        self.clock.wake()
        actions, self._deferred_actions = self._deferred_actions, []
        if self._rng.random() < 0.5:
            self._tick_now()
        for action in actions:
            if not self.is_running:
                return
            action()
            self._after_input()

    def run_admin_request(self, request: Callable[[Driver], object]) -> None:
        """Run an admin request against the driver, if there is one."""

        def execute() -> None:
            if self.driver is not None:
                request(self.driver)

        self.dispatch(execute)

    def propose_reconfiguration(
        self, members: tuple[MemberInfo, ...], format_version: int, version: ApplicationVersion | None = None
    ) -> None:
        """Propose a reconfiguration and pause the clients, as the admin API does."""

        def propose(driver: Driver) -> None:
            pause = partial(pause_clients, self._host.clients, driver, self._host.inputs)
            driver.propose_reconfiguration(members, format_version, pause, version)

        self.run_admin_request(propose)

    def drain(self) -> None:
        """Begin a graceful shutdown: stop accepting requests and transfer leadership."""
        if self.port is not None:
            self._is_draining = True
            self.port.availability.drain_causes.add(DrainCause.STOPPING)
        self.run_admin_request(lambda driver: driver.stop())

    # Timers

    def monotonic_ms(self) -> int:
        """Return the time on this host's monotonic clock."""
        return int(self.clock.local_ms())

    def _call_later(self, delay_ms: int, action: Action) -> None:
        """Schedule `action`, but run it only if the current process is still running."""
        host = self._host
        self._scheduler.after(delay_ms, lambda: action() if self.is_running and self._host is host else None)

    def _tick(self) -> None:
        if self.clock.is_suspended:  # A sleep of hours must not use up the run's budget of events.
            self._deferred_actions.append(self._tick)
            return
        if not self.is_paused:
            self._tick_now()
        self._call_later(max(1, int(TICK_MS / self.clock.rate)), self._tick)

    def _tick_now(self) -> None:
        host = self._host
        now_ms = self.monotonic_ms()
        host.inputs.on_tick(now_ms)
        if host.clients.admission.queued_frames:
            self.flush_soon()  # Keep turns running between epochs, so that the request pause can time out.
        if not self._is_draining:
            host.reconfigurator.on_tick(now_ms, has_epoch_mismatch=self.has_epoch_mismatch)
            host.run_reconfigurator()
        host.clients.send_busy_keepalives()
        self._after_input()

    def _in_this_epoch(self, action: Action) -> Action:
        """Wrap an event of a peer link, so that it is dropped if the process is paused until the link has closed."""
        driver = self.driver
        return lambda: action() if driver is not None and self.driver is driver else None

    # network.Host interface

    def receive(self, src: NodeId, payload: bytes) -> None:
        """Decode a peer message and pass it to the driver, or queue it if the process is paused."""
        if self.is_paused:
            self._deferred_actions.append(self._in_this_epoch(partial(self.receive, src, payload)))
            return
        assert self._decode_message is not None
        message = self._decode_message(payload)
        env = self._env
        if env.tracer.on_text is not None:
            env.tracer.log(lambda: f"{src}->{self.node} {message!r}")
        if self.driver is not None:
            self.driver.on_message(src, message)
            self._after_input()

    def on_link_changed(self, peer: NodeId, state: LinkState) -> None:
        if self._env.tracer.messages is not None:
            self._env.tracer.messages.on_link(self.node, peer, state.value)

        def notify() -> None:
            if self.driver is not None and peer in self.driver.addresses:
                if self.events is not None:
                    self.events.on_link(peer, state)
                self._host.on_link(peer, state)

        self.dispatch(self._in_this_epoch(notify))

    def can_reach(self, other: SimNode) -> bool:
        """Return whether this node can reach the admin API of `other`."""
        return other is not self and other.driver is not None and not self._is_silent(other)

    def _is_silent(self, other: SimNode) -> bool:
        """Return whether a request to `other` would time out instead of being answered or refused."""
        is_cut = self._env.network.is_cut
        return other is not self and (
            other.is_paused or not other.is_powered or is_cut(other.node, self.node) or is_cut(self.node, other.node)
        )

    def accepts_peer(self, peer: SimNode) -> bool:
        """Return whether `peer` dials this node and its handshake succeeds. Both learn of an epoch mismatch."""
        if self.driver is None or self.node not in peer.local_node.members:
            return False
        rejection = self.local_node.check_peer(peer.local_node.make_peer_hello(self.node))
        if rejection is not None and rejection.reason == "epoch":
            self._host.reconfigurator.on_peer_epoch(peer.epoch, Peer(peer.node))
            peer.has_epoch_mismatch = True
        return rejection is None

    # disk.DiskObserver interface

    def on_persisted(self, write_no: int) -> None:
        if self.driver is not None:
            self.driver.on_persisted(write_no)
        else:
            self._resume(partial(self._host.reconfigurator.on_persisted, write_no))

    def on_disk_state(self, state: DiskState) -> None:
        if self.driver is not None:
            self.driver.on_disk(state)

    def on_disk_failure(self, reason: str) -> None:
        """Stop the process, as a real node does, and leave recovery to the next start."""
        self.stop(reason)

    def _on_durable(self, node: NodeId, records: Sequence[Record]) -> None:
        if self._env.recorder is not None:  # Record first, because the invariant check may raise.
            self._env.recorder.on_durable(node, records)
        self.invariants.on_durable(node, records)
        if records and type(transition := records[-1]) is EpochTransitionRecord:
            metadata = transition.metadata
            self._env.membership.on_epoch_entered(node, self.disk.storage_id, metadata, metadata.epoch_base_slot)

    # Driver interfaces

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Check an outgoing message against the invariants, then send it."""
        invariants = self.invariants
        network = self._env.network
        if (check := DRIVER_CHECKS.get(type(message))) is not None and receivers:
            check(invariants, message, self.disk, self._env.hosts[receivers[0]].disk)
        if type(message) is JoinHandshake:
            network.send(self.node, receivers, message)
            return
        if invariants.is_muted(self.node):
            if not any(network.links[self.node, receiver].is_up for receiver in receivers):
                return
            invariants.unmute(self.node)
        if self._env.tracer.messages is not None:  # Trace first, because the invariant check may raise.
            self._env.tracer.messages.on_send(self.node, receivers, message)
        invariants.on_send(self.node, message)
        network.send(self.node, receivers, message)

    def flush_io(self, *, is_write_awaited: bool) -> None:
        """Do nothing, because simulated messages and writes are never buffered."""

    def flush_soon(self) -> None:
        """Schedule a flush for the end of the current reactor turn."""
        if not (turn := self._connections.turn).is_stopped:  # The process may have stopped itself during this turn.
            turn.schedule_flush()

    def _after_input(self) -> None:
        """Choose randomly whether the reactor turn ends after this input or includes further inputs."""
        while self._process_clock.at_end_of_turn and not self._is_turn_end_scheduled:
            roll = self._rng.random()
            if roll < 0.5:
                self._end_turn()
            else:
                self._is_turn_end_scheduled = True
                self._call_later(int(roll * 1.2), self._end_scheduled_turn)
        if self._env.recorder is not None:
            self._env.recorder.sample_protocol(self.node)  # A proposer keeps its promises only until it has a quorum.

    def _end_scheduled_turn(self) -> None:
        if self.is_paused:
            self._deferred_actions.append(self._end_scheduled_turn)
            return
        self._is_turn_end_scheduled = False
        self._end_turn()
        self._after_input()  # The callback may have scheduled another turn.

    def _end_turn(self) -> None:
        if callbacks := self._process_clock.at_end_of_turn:
            callbacks.pop(0)()
        self._flushes += 1
        if self.engine is not None and not self._flushes % self._env.spec.self_check_interval:
            self.engine.check_invariants()

    def on_event(self, event: Event) -> None:
        """Trace and check an engine event."""
        if isinstance(event, ApplicationFailed):
            check_application_failure(event)
        # Omit the traceback, whose paths and line numbers would make the trace digest unstable.
        summary = event.phase if isinstance(event, ApplicationFailed) else event
        self._env.tracer.log(lambda: f"node {self.node}: {summary!r}")
        if self._env.tracer.messages is not None:
            self._env.tracer.messages.on_event(self.node, event)
        if self.events is not None:
            self.events.on_event(event)
        if isinstance(event, PeerRejected):
            if self.node not in self._env.membership.banned:
                self._on_rejected(event.node, event.reason)
        elif isinstance(event, NodeFenced):
            self._on_rejected(self.node, event.reason)
        self.invariants.on_event(self.node, event)

    def on_reconfigured(self, reconfiguration: Reconfiguration) -> None:
        self._env.membership.on_reconfiguration(reconfiguration)
        self._host.reconfigurator.on_reconfiguration(reconfiguration)
        self._host.run_reconfigurator()

    def stop(self, reason: str) -> None:
        """Stop the process after a fatal driver or disk error."""
        self.stop_reason = reason
        is_member = self.node in self._env.membership.invariants.nodes
        self._env.tracer.on_fault(self.node, f"stops: {reason}", None if is_member else Transition.REMOVED)
        self.kill()
        self._env.stops.on_stopped(self.node, reason, has_disk_failed=self.disk.has_failed)

    def _on_rejected(self, node: NodeId, reason: str) -> None:
        self._env.tracer.log(lambda: f"node {node} is rejected: {reason}")
        self._env.stops.on_rejected(node, reason)

    # Reconfiguration. `Reconfigurator` makes the decisions, and these methods perform the I/O of its outputs.

    @property
    def durable_seq(self) -> int:
        """The sequence number of the last durable log record."""
        return self.disk.read_end_marker().seq

    def _reach(self, node: NodeId) -> Driver | None:
        peer = self._env.hosts[node]
        return peer.driver if self.can_reach(peer) else None

    def _resume(self, deliver: Action) -> None:
        """Deliver the result of an output. During shutdown it is dropped, and the next start repeats the work."""
        if not self._is_draining:
            deliver()
            self._host.run_reconfigurator()

    def execute(self, output: Output) -> None:
        """Perform the I/O of a reconfiguration output."""
        match output:
            case SuspendDriver():
                self.driver = None
            case FinishTurn():
                self._make_responder(output, int(self._rng.random() * 20))(None)
            case LeaveEpoch():
                assert self.state is not None
                self.state.stop_reporting()
                self._links.close()
                self._env.network.on_stopped(self.node)
            case StartEpoch():
                if self.disk.read_metadata().epoch != (epoch := output.metadata.epoch):
                    raise InvariantError("durability", f"node {self.node} starts epoch {epoch} before persisting it")
            case ReplaceLog():
                self.disk.kill()
                self._replace_log_soon(output)
            case StopForUpgrade():
                self.driver = None
                self._host.stop()
                self._call_later(100, partial(self.change_version, output.format))
            case LogMessage():
                self._env.tracer.on_change(self.node, f"reports: {output.text}")
            case WriteTransition() | AnnounceMembers() | SaveLastKnown():
                pass  # Writes are not buffered, and all nodes know all addresses.
            case _:
                self._send_request(output)

    def _send_request(self, request: Request) -> None:
        latency_ms = 3
        if isinstance(request, FetchState):
            self.state_fetches += 1
            latency_ms = 100
            self._make_responder(request, FETCH_TIMEOUT_MS)(RequestError("the request timed out"))
        delay_ms = 1 + int(self._rng.random() * latency_ms)
        if any(self._is_silent(self._env.hosts[peer.node]) for peer in list_receivers(request)):
            delay_ms = FETCH_TIMEOUT_MS
        self._fetcher.execute(request, self._make_responder(request, delay_ms))
        reconfigurator = self.reconfigurator
        if reconfigurator is not None and reconfigurator.learner_status is not None and self._rng.random() < 0.3:
            reconfigurator.prepare(())  # An operator may have a learner stage its snapshot at any time.

    def _make_responder(self, request: Request | FinishTurn, delay_ms: int) -> Callable[[object], None]:
        """Return a function that delivers the response to `request` after a delay."""
        host = self._host

        def respond(response: object) -> None:
            deliver = partial(self._resume, partial(host.reconfigurator.on_response, request, response))
            if self._host is host:
                self._call_later(delay_ms, partial(self.dispatch, deliver))

        return respond

    def _replace_log_soon(self, output: ReplaceLog) -> None:
        replace = partial(self._resume, partial(self._replace_log, output))
        self._call_later(1 + int(self._rng.random() * 20), partial(self.dispatch, replace))

    def _replace_log(self, output: ReplaceLog) -> None:
        if self.disk.is_full:
            self._replace_log_soon(output)
            return
        initial_state = output.build_state()
        self.disk.enter_epoch(output.metadata, initial_state)
        self._env.membership.on_epoch_entered(
            self.node, self.disk.storage_id, output.metadata, initial_state.snapshot.slot
        )
        self._host.on_log_written(output)
        self._host.on_log_replaced(self.disk.open(self), initial_state.format)

    # Clients

    def backup(self) -> Iterator[bytes]:
        """Return an iterator over a backup of the current state, unaffected by later commands."""
        env = self._env
        driver = self.driver
        assert driver is not None
        state = driver.state
        names = (env.spec.name, env.spec.adapter.name, env.spec.workload.name)
        head = BackupHeader(LATEST_FORMAT, __version__, *names, state.applied, 0, state.epoch, driver.tail.log_id)
        return stream_backup(head, driver.access.unchecked_state.begin_snapshot())

    def now_ms(self) -> int:
        """Return the virtual time in milliseconds."""
        return self._scheduler.now_ms

    def accept(self, socket: SimSocket) -> None:
        """Accept a client connection."""
        self._sockets = [*(existing for existing in self._sockets if existing.is_open), socket]
        self.dispatch(partial(accept_socket, self._listener, socket))


def _reraise(activity: str) -> None:
    """Re-raise the exception that is being handled, so that it fails the run."""
    raise  # noqa: PLE0704
