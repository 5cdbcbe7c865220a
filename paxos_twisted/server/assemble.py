"""Construction and wiring of a node's components from its recovered log."""

import os
import random
import time
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import msgspec

from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import Engine, LinkState
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.read_index import ReadIndexMessage
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.consensus.state_transfer import TransferMessage
from paxos_twisted.observability.applied_log import AppliedLog
from paxos_twisted.observability.events import DurationRecorder, EventReporter
from paxos_twisted.observability.metrics import Metrics
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.protocol.forwarding import ForwardingMessage
from paxos_twisted.replica.build import build_replica
from paxos_twisted.replica.cluster_clock import ClusterClock
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.interfaces import DriverHost, ReplicaIO, ReplicaObservers
from paxos_twisted.replica.proposer_time import ProposerTimeSource
from paxos_twisted.security.identity import Identity
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.clients.reply_delay import ReplyDelay
from paxos_twisted.server.connections import ConnectionRegistry
from paxos_twisted.server.handshake import LocalNode
from paxos_twisted.server.peers.faults import FaultLayer, FaultRule
from paxos_twisted.server.peers.manager import PeerManager
from paxos_twisted.server.restore import make_recovered_state, make_stored_state
from paxos_twisted.server.runtime_options import DEFAULT_RUNTIME_OPTIONS, RuntimeOptions
from paxos_twisted.server.state_hash import StateHasher
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState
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


@dataclass(frozen=True)
class ComponentFactory:
    """Factory that builds the components of each epoch from the resources that outlive it."""

    file_config: Config
    """The configuration as loaded from the file, whose nodes may differ from the members."""
    node: NodeId
    application: Application
    """The empty application into which the first log is recovered."""
    inputs: FailStopDriver
    network: NodeNetwork
    metrics: Metrics
    events: EventReporter
    runtime_options: RuntimeOptions = DEFAULT_RUNTIME_OPTIONS

    def build(
        self,
        members: tuple[MemberInfo, ...],
        recovered: RecoveryResult,
        store: SqliteStore,
        host: DriverHost,
        previous: NodeComponents | None = None,
        learner_state: ReplicatedState | None = None,
    ) -> NodeComponents:
        """Build and connect an epoch's components without starting any network activity.

        On an epoch transition, `previous` contains the components of the old epoch, whose replicated state and client
        port are reused. A promoted learner also passes `learner_state`. It gets a new client port, as does a node
        whose application version has changed.

        Raises:
            SnapshotError: The snapshot has a valid digest but cannot be decoded by this version.
        """
        config = self.file_config.with_members(self.node, members)
        shared = config.shared
        engine_spec = ENGINES[shared.engine]
        if previous is None:
            state = ReplicatedState(
                self.application,
                shared.session_ttl_slots,
                is_ordered=engine_spec.is_totally_ordered,
                state_quota_mib=shared.state_quota_mib,
            )
        else:
            state = learner_state or previous.driver.state
        recovered.restore_state(state)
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
            identity=self.network.identity,
        )
        metadata = recovered.metadata
        if self.runtime_options.trust_copy:
            metadata = msgspec.structs.replace(metadata, file_id=store.file_id)
            recovered = msgspec.structs.replace(recovered, metadata=metadata)
        clients = (
            previous.clients
            if previous and previous.clients.application is application
            else ClientPort(
                local_node=local_node,
                state=state,
                addresses=config.addresses,
                connections=self.network.connections,
                request_sink=self.inputs,
                pending=PendingRequests(
                    application,
                    self.metrics,
                    self.network.connections.turn,
                    _make_reply_delay(self.runtime_options, application, self.network.connections),
                ),
                supports_read_index=not shared.reads_use_log,
            )
        )
        clients.availability.addresses, clients.availability.is_draining = config.addresses, False
        clients.announce_members(metadata.members)
        state.is_awaited = clients.pending.is_connected
        links = PeerManager(
            local_node=local_node,
            addresses={peer.id: peer.address for peer in config.nodes if peer.id != self.node},
            message_type=peer_message_type(config),
            sockets=self.network.sockets,
            connections=self.network.connections,
            receive=self.inputs.on_message,
            on_link=partial(self._on_link, clients),
            rng=random.Random(os.urandom(16)),
        )
        _apply_test_settings(self.runtime_options, engine, links, recovered)
        cluster_clock = ClusterClock(
            lambda: time.time_ns() // 1_000_000, lambda: time.monotonic_ns() // 1_000_000, len(config.members)
        )
        self.inputs.driver = driver = build_replica(
            ReplicaConfig(
                node=self.node, addresses=config.addresses, snapshot_interval_slots=shared.snapshot_interval_slots
            ),
            make_recovered_state(recovered, state, engine, store.file_id, is_epoch_transition=previous is not None),
            state,
            ReplicaIO(
                disk=store,
                network=links,
                clients=clients.pending,
                host=host,
                clock=time.perf_counter,
                time=ProposerTimeSource(application, cluster_clock, random.Random(os.urandom(16))),
                bootstrap_blocker=links.bootstrap_blocker,
                enqueue_forwarded=clients.admission.enqueue_forwarded,
            ),
            ReplicaObservers(
                metrics=DurationRecorder(self.metrics, self.events),
                subscriptions=clients.subscriptions,
                forwarded_requests=self.metrics.forwarded_requests,
                on_applied=None
                if self.runtime_options.applied_log is None
                else AppliedLog(self.runtime_options.applied_log).on_applied,
            ),
        )
        clients.availability.is_removed = lambda: bool(driver.status.metadata.fence_reason)
        return NodeComponents(
            config,
            driver,
            links,
            clients,
            StateHasher(self.network.connections.clock, state, driver.executed_set_hash),
            cluster_clock,
        )

    def _on_link(self, clients: ClientPort, peer: NodeId, state: LinkState) -> None:
        self.events.on_link(peer, state)
        clients.admission.on_link(peer, state)
        self.inputs.on_link(peer, state)


def _make_reply_delay(
    runtime_options: RuntimeOptions, application: Application, connections: ConnectionRegistry
) -> ReplyDelay | None:
    if not runtime_options.reply_delay_ms or not application.delayable_operations:
        return None
    return ReplyDelay(connections.clock, runtime_options.reply_delay_ms / 1000, application.delayable_operations)


def _apply_test_settings(
    runtime_options: RuntimeOptions, engine: Engine, links: PeerManager, recovered: RecoveryResult
) -> None:
    if runtime_options.loss:
        rule = FaultRule(loss=runtime_options.loss)
        links.set_faults(FaultLayer((rule,), random.Random(os.urandom(16)), links.now_ms()))
    if runtime_options.skip_slots and isinstance(engine, MultiPaxos) and not recovered.last_seq:
        engine.proposer.skipped_slots = runtime_options.skip_slots
