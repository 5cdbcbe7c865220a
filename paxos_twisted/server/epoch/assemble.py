"""Construction of the engine, peer links and clocks that the server provides for each epoch."""

import os
import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted.common.portability import release_free_memory
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import Engine, LinkState
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.read_index import ReadIndexMessage
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.observability.applied_log import Commands, SlotObserver
from paxos_twisted.observability.events import DurationRecorder, EventReporter
from paxos_twisted.observability.metrics.catalog import Metrics
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.protocol.forwarding import ForwardingMessage
from paxos_twisted.replica.catch_up.state_transfer import TransferMessage
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.replica.clocks.proposer_time import ProposerTimeSource
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.interfaces import ReplicaIO, ReplicaObservers
from paxos_twisted.security.identity import Identity
from paxos_twisted.server.clients.events import EventSourceFactory
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.clients.reply_delay import ReplyDelay
from paxos_twisted.server.epoch.epoch_host import EpochResources
from paxos_twisted.server.epoch.peer_fetcher import list_peers
from paxos_twisted.server.epoch.restore import make_stored_state
from paxos_twisted.server.epoch.state_hash import StateHasher
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.server.peers.faults import FaultLayer, FaultRule
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.server.runtime_options import DEFAULT_RUNTIME_OPTIONS, RuntimeOptions
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.sqlite_store import SqliteStore
from paxos_twisted.transport.transport import SocketFactory


class NodeComponents(NamedTuple):
    """The components that a node builds after log recovery, and again for each new epoch."""

    config: Config
    """The configuration with this epoch's membership applied."""
    driver: Driver
    links: PeerManager
    clients: ClientPort
    hasher: StateHasher
    cluster_clock: ClusterClock


def peer_message_type(config: Config) -> Any:
    """Return the union of all peer message types for the configured engine."""
    return ENGINES[config.shared.engine].message_type | TransferMessage | ReadIndexMessage | ForwardingMessage


class NodeNetwork(NamedTuple):
    """The network resources that all epochs of a node share."""

    identity: Identity | None
    """The TLS identity, or None if TLS is disabled."""
    sockets: SocketFactory
    connections: ConnectionRegistry


def _read_boot_time_ms() -> int:
    return boot_time_ns() // 1_000_000


def _make_cluster_clock() -> ClusterClock:
    return ClusterClock(
        wall_ms=lambda: time.time_ns() // 1_000_000,
        monotonic_ms=_read_boot_time_ms,
        suspended_ms=lambda: (boot_time_ns() - time.monotonic_ns()) // 1_000_000,
    )


@dataclass(frozen=True)
class ComponentFactory:
    """Factory that builds the components of each epoch from the resources that outlive it."""

    file_config: Config
    """The configuration as loaded from the file, whose nodes may differ from the members."""
    node: NodeId
    application: StateMachine
    """The empty application into which the first log is recovered."""
    inputs: FailStopDriver
    network: NodeNetwork
    metrics: Metrics
    events: EventReporter
    runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS
    slot_observers: Sequence[SlotObserver] = ()
    """The outputs that list every applied slot."""
    make_event_source: EventSourceFactory | None = None
    cluster_clock: ClusterClock = field(default_factory=_make_cluster_clock)
    """The clock of all epochs, so that a membership change keeps the agreed time."""

    def make_empty_state(self) -> ReplicatedState:
        """Create the state into which the first log is recovered."""
        shared = self.file_config.shared
        return ReplicatedState(
            self.application,
            shared.session_ttl_slots,
            is_ordered=ENGINES[shared.engine].is_totally_ordered,
            state_quota_mib=shared.state_quota_mib,
            release_memory=release_free_memory,
        )

    def build(
        self,
        members: tuple[MemberInfo, ...],
        recovered: RecoveryResult,
        state: ReplicatedState,
        store: SqliteStore,
        *,
        on_link: Callable[[NodeId, LinkState], None],
        on_built: Callable[[NodeComponents], None],
    ) -> EpochResources:
        """Build an epoch's resources. `on_built` receives its components once the host has added the driver."""
        config = self.file_config.with_members(self.node, members)
        shared = config.shared
        connections = self.network.connections
        engine_spec = ENGINES[shared.engine]
        application = state.application
        stored = make_stored_state(recovered, state)
        engine: Engine = engine_spec.factory(
            self.node, config.members, shared.settings, random.Random(os.urandom(16)), stored, application
        )
        local_node = LocalNode(
            node=self.node,
            members=config.members,
            cluster=shared.cluster,
            application=shared.application,
            settings=shared.peer_settings,
            epoch=state.epoch,
            forced_recovery_id=recovered.metadata.forced_recovery_id,
            format_version=application.format,
            application_version=state.application_version,
            leader_timeout_ms=shared.settings.delay_ms if engine_spec.is_totally_ordered else 0,
            address=str(config.node(self.node).address),
            http=str(config.node(self.node).http or ""),
            identity=self.network.identity,
            member_addresses=config.addresses,
        )
        addresses = config.addresses

        def track_address(peer: NodeId, link_state: LinkState) -> None:
            if link_state is LinkState.UP:  # Redirect clients to the address that works.
                addresses[peer] = str(links.links[peer].address)
            on_link(peer, link_state)

        links = PeerManager(
            local_node=local_node,
            addresses={
                peer: [node.address for node in (*config.nodes, *self.file_config.nodes) if node.id == peer]
                for peer in config.members
                if peer != self.node
            },
            message_type=peer_message_type(config),
            sockets=self.network.sockets,
            connections=connections,
            receive=self.inputs.on_message,
            on_link=track_address,
            rng=random.Random(os.urandom(16)),
        )
        _apply_test_settings(self.runtime_options, engine, links, recovered)
        if not recovered.last_seq and not state.epoch:
            for observer in self.slot_observers:
                observer.on_new_data_directory()
        self._on_applied(Slot(state.applied + 1), ())  # The epoch may start from a snapshot.

        def assemble(driver: Driver, clients: ClientPort) -> None:
            hasher = StateHasher(connections.clock, state, driver.executed_set_hash)
            on_built(NodeComponents(config, driver, links, clients, hasher, self.cluster_clock))

        return EpochResources(
            config=ReplicaConfig(
                node=self.node, addresses=addresses, snapshot_interval_slots=shared.snapshot_interval_slots
            ),
            local_node=local_node,
            peers=list_peers(config),
            engine=engine,
            file_id=store.file_id,
            supports_read_index=not shared.reads_use_log,
            make_event_source=self.make_event_source,
            make_pending=lambda: PendingRequests(
                application,
                self.metrics,
                connections.turn,
                _make_reply_delay(self.runtime_options, connections),
            ),
            make_io=partial(
                ReplicaIO,
                disk=store,
                network=links,
                clock=time.perf_counter,
                boot_clock_ms=_read_boot_time_ms,
                time=ProposerTimeSource(application, self.cluster_clock, random.Random(os.urandom(16))),
                bootstrap_blocker=links.bootstrap_blocker,
                bytes_received=links.bytes_admitted,
            ),
            observers=ReplicaObservers(
                metrics=DurationRecorder(self.metrics, self.events),
                forwarded_requests=self.metrics.forwarded_requests,
                on_applied=self._on_applied if self.slot_observers else None,
            ),
            on_built=assemble,
        )

    def _on_applied(self, slot: Slot, commands: Commands) -> None:
        for observer in self.slot_observers:
            observer.on_applied(slot, commands)


def _make_reply_delay(runtime_options: RuntimeOptions, connections: ConnectionRegistry) -> ReplyDelay | None:
    delay_ms = runtime_options.reply_delay_ms
    return ReplyDelay(connections.clock, delay_ms / 1000, ("bid",)) if delay_ms else None


def _apply_test_settings(
    runtime_options: RuntimeOptions, engine: Engine, links: PeerManager, recovered: RecoveryResult
) -> None:
    if runtime_options.loss:
        rule = FaultRule(loss=runtime_options.loss)
        links.set_faults(FaultLayer((rule,), random.Random(os.urandom(16)), links.now_ms()))
    if runtime_options.skip_slots and isinstance(engine, MultiPaxos) and not recovered.last_seq:
        engine.proposer.skipped_slots = runtime_options.skip_slots
