"""The handover of a node's state and clients from one epoch to the next, shared by the server and the simulator.

`paxos_twisted.replica.membership.reconfiguration` decides when and how the epoch changes. Clients stay connected
meanwhile. Their requests are paused until the new members can serve them. If that takes too long, the clients are asked
to retry.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, Protocol

import msgspec

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import Engine, LinkState
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.replica.build import build_replica
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.fail_stop import FailStopDriver
from paxos_twisted.replica.integrity.state_access import Outlet
from paxos_twisted.replica.interfaces import DriverHost, ReplicaIO, ReplicaObservers
from paxos_twisted.replica.membership.non_voter import ReconfigurationConfig
from paxos_twisted.replica.membership.peer_requests import Peer
from paxos_twisted.replica.membership.reconfiguration import (
    AnnounceMembers,
    LeaveEpoch,
    Output,
    Reconfigurator,
    ReplaceLog,
    StartEpoch,
    SuspendDriver,
)
from paxos_twisted.server.clients.availability import DrainCause
from paxos_twisted.server.clients.events import EventSourceFactory
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.port import ClientPort
from paxos_twisted.server.epoch.restore import make_recovered_state
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.handshake import LocalNode
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.recovery import RecoveryResult, make_post_transition_result


class EpochResources(NamedTuple):
    """The parts of an epoch that differ between the server and the simulator."""

    config: ReplicaConfig
    local_node: LocalNode
    peers: Sequence[Peer]
    """The nodes to query for a newer epoch."""
    engine: Engine
    file_id: str
    """The identity of the database file."""
    supports_read_index: bool
    make_pending: Callable[[], PendingRequests]
    """Creates the request table, if the epoch needs a new client port."""
    make_io: Callable[..., ReplicaIO]
    """Combines the disk, links, clocks and random source with `host`, `clients` and `enqueue_forwarded`."""
    observers: ReplicaObservers
    on_built: Callable[[Driver, ClientPort], None]
    """Called before the driver receives any input."""
    make_event_source: EventSourceFactory | None
    """The factory of the application's extension, if it has one."""


class EpochRuntime(DriverHost, Protocol):
    """The I/O layer of a node. It passes `on_reconfigured` on to the reconfigurator."""

    @property
    def durable_seq(self) -> int:
        """The sequence number of the last durable log record."""
        ...

    def monotonic_ms(self) -> int:
        """Return the time on the clock that ticks the driver."""
        ...

    def open_epoch(self, recovered: RecoveryResult, state: ReplicatedState) -> EpochResources:
        """Provide the resources of an epoch without starting any network activity.

        Args:
            recovered: The epoch's log.
            state: The state on which that log is replayed.
        """
        ...

    def execute(self, output: Output) -> None:
        """Perform the I/O of an output, before the host acts on it.

        Args:
            output: The reconfigurator's output. For `ReplaceLog`, call `EpochHost.on_log_written` once the new log is
                durable, and `EpochHost.on_log_replaced` once it has been read back.
        """
        ...


class EpochHost:
    """Owner of a process's replicated state, client port and current driver.

    Args:
        runtime: The I/O layer.
        inputs: The entry points to the current driver.
        connections: The registry of client connections.
    """

    clients: ClientPort
    """The current client port. It is set by `load`, as is `reconfigurator`."""
    reconfigurator: Reconfigurator

    def __init__(self, runtime: EpochRuntime, inputs: FailStopDriver, connections: ConnectionRegistry) -> None:
        self.inputs = inputs
        self._runtime = runtime
        self._connections = connections
        self._is_stopped = False

    def load(
        self, recovered: RecoveryResult, state: ReplicatedState, config: ReconfigurationConfig, last_known: NodeMetadata
    ) -> None:
        """Build the first driver.

        Args:
            recovered: The contents of the data directory.
            state: An empty state to restore them into.
            config: The settings of the reconfigurator.
            last_known: The value of the last `SaveLastKnown` output, or empty metadata.

        Raises:
            SnapshotError: The snapshot has a valid digest but cannot be decoded by this version.
        """
        peers = self._build(recovered, state, None)
        self.reconfigurator = Reconfigurator(
            config, self.inputs.driver, peers, last_known, self._runtime.monotonic_ms()
        )
        if members := self.reconfigurator.last_known_members:
            self.clients.announce_members(members)

    def stop(self) -> None:
        """Ignore all further input, and discard any unsent output."""
        self._is_stopped = self.inputs.is_stopped = True
        self._connections.turn.stop()

    def on_link(self, peer: NodeId, state: LinkState) -> None:
        """Handle a state change of the connection to `peer`."""
        self.clients.admission.on_link(peer, state)
        self.inputs.on_link(peer, state)

    def run_reconfigurator(self) -> None:
        """Execute the reconfigurator's outputs. Call this after each of its inputs."""
        while not self._is_stopped and (output := self.reconfigurator.next_output()) is not None:
            self._runtime.execute(output)
            match output:
                case SuspendDriver():
                    pause_clients(self.clients, self.inputs.driver, self.inputs)
                    self.inputs.is_stopped = True
                    self.clients.availability.drain_causes.add(DrainCause.RECONFIGURING)
                case LeaveEpoch():
                    self._leave_epoch(output)
                case StartEpoch():
                    storage_id = self.inputs.driver.join_guard.storage_id
                    recovered = make_post_transition_result(storage_id, self._runtime.durable_seq, output.metadata)
                    self._start_epoch(recovered, output.learner_state)
                case AnnounceMembers():
                    self.clients.announce_members(output.members)

    def _leave_epoch(self, output: LeaveEpoch) -> None:
        clients = self.clients
        driver = self.inputs.driver
        clients.announce_members(output.next_epoch.members)
        clients.pending.abort_all(
            f"membership changed at node {driver.node}; retry the request with the same seq", output.successor
        )
        driver.reads.abort_pending()
        clients.availability.is_removed = lambda: output.is_removed

    def on_log_written(self, output: ReplaceLog) -> None:
        """Free the state, which the new log has made obsolete, so that the snapshot is not loaded beside it."""
        self.inputs.driver.access.unchecked_state.discard()
        if output.learner_state is not None:
            output.learner_state.discard()

    def on_log_replaced(self, recovered: RecoveryResult, format_version: int) -> None:
        """Start the next epoch with the log that `ReplaceLog` requested, given the format of its snapshot."""
        self.inputs.driver.state.application.format = format_version
        self._start_epoch(recovered, None)

    def _start_epoch(self, recovered: RecoveryResult, learner_state: ReplicatedState | None) -> None:
        """Replace the suspended driver with one for the log in `recovered`.

        The state and the client port are kept. A promoted learner brings its own state and gets a new port, as does a
        node whose application version has changed.
        """
        old_driver = self.inputs.driver
        old_clients = self.clients
        peers = self._build(recovered, learner_state or old_driver.access.unchecked_state, old_clients)
        if self.clients is not old_clients:
            for stream in list(old_clients.streams):  # The clients reconnect and retry.
                stream.connection.finish()
            pause_clients(self.clients, old_driver, self.inputs)
        if recovered.snapshot is not None and self.clients.subscriptions is not None:
            self.clients.subscriptions.on_installed()
        self.inputs.call(self.reconfigurator.on_driver_started, self.inputs.driver, peers, self._runtime.monotonic_ms())

    def _build(
        self, recovered: RecoveryResult, state: ReplicatedState, old_clients: ClientPort | None
    ) -> Sequence[Peer]:
        """Restore the state, make a new driver the current one, and return the peers of its epoch."""
        recovered.restore_state(state)
        resources = self._runtime.open_epoch(recovered, state)
        config = resources.config
        clients = old_clients
        if clients is None or clients.application is not state.application:
            clients = ClientPort(
                local_node=resources.local_node,
                state=state,
                addresses=config.addresses,
                connections=self._connections,
                request_sink=self.inputs,
                pending=resources.make_pending(),
                supports_read_index=resources.supports_read_index,
                limits=config.limits,
                make_event_source=resources.make_event_source,
            )
        clients.availability.addresses = config.addresses
        clients.availability.drain_causes.discard(DrainCause.RECONFIGURING)
        clients.announce_members(recovered.metadata.members)
        driver = build_replica(
            config,
            make_recovered_state(
                recovered, state, resources.engine, resources.file_id, is_epoch_transition=old_clients is not None
            ),
            state,
            resources.make_io(
                host=self._runtime, clients=clients.pending, enqueue_forwarded=clients.admission.enqueue_forwarded
            ),
            msgspec.structs.replace(resources.observers, subscriptions=clients.subscriptions),
        )
        self._bind(driver, clients)
        resources.on_built(driver, clients)
        return resources.peers

    def _bind(self, driver: Driver, clients: ClientPort) -> None:
        """Point everything that outlives an epoch at its driver and client port."""
        self.clients = clients
        self.inputs.driver = driver
        self.inputs.is_stopped = False
        turn = self._connections.turn
        turn.before_flush = clients.admit_pending
        turn.flush = self.inputs.flush
        turn.after_flush = self._after_flush
        clients.attach()
        if clients.subscriptions is not None:
            clients.subscriptions.attach(lambda: driver.access.permits(Outlet.WATCH))
        clients.availability.is_removed = lambda: bool(driver.join_guard.metadata.fence_reason)
        driver.state.is_awaited = clients.pending.is_connected

    def _after_flush(self) -> None:
        """Submit pending disk writes and admit queued requests after the turn's output has been sent."""
        self._runtime.flush_io(is_write_awaited=True)
        self.clients.admit_pending()


def pause_clients(clients: ClientPort, old_driver: Driver, inputs: FailStopDriver) -> None:
    """Pause client requests until the successor of `old_driver` can accept or redirect them."""

    def can_resume() -> bool:
        new_driver = inputs.driver
        if new_driver is old_driver:
            return clients.availability.is_removed()
        return new_driver.accepts_commands or new_driver.leader != NO_NODE or not new_driver.status.is_participating

    clients.admission.pause(can_resume)
