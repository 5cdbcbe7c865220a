"""The service that runs an `EpochHost` on the reactor, with the real store and network."""
# mypy: disallow-untyped-calls=False
# twisted.application and Failure are unannotated.

import gc
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, Protocol

import msgspec
from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IDelayedCall
from twisted.internet.task import LoopingCall, deferLater
from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from paxos_twisted.common.process import tune_garbage_collection
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import DiskState, LinkState
from paxos_twisted.consensus.events import Event
from paxos_twisted.consensus.node_metadata import NodeMetadata
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.command import Reconfiguration
from paxos_twisted.replica.membership.non_voter import ReconfigurationConfig
from paxos_twisted.replica.membership.peer_requests import LogMessage, Peer, RequestError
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
from paxos_twisted.server.epoch.assemble import ComponentFactory, NodeComponents
from paxos_twisted.server.epoch.epoch_host import EpochHost, EpochResources
from paxos_twisted.server.epoch.peer_fetcher import PeerFetcher, list_peers, make_peer_client
from paxos_twisted.server.lifecycle import Lifecycle, NodeState
from paxos_twisted.server.readiness import not_ready_reason
from paxos_twisted.server.subservices.storage_service import StorageService, run_in_thread
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.transport.interfaces import IReactor

DRAIN_TIMEOUT_S: Final = 2.0
"""Maximum time to wait at shutdown for pending writes to become durable."""

WITHDRAWAL_S: Final = 0.5
"""Time for which a node that has lost its files still listens to its peers, so that it learns their last decisions."""

GC_DELAY_S: Final = 2.0
"""Delay before the previous epoch's log is garbage-collected, so that the pause does not prolong the transition."""

log = Logger()


class EpochObserver(Protocol):
    """A service that works with the components of the current epoch."""

    def on_epoch_started(self, components: NodeComponents) -> None:
        """Switch to new components, before their driver receives any input."""

    def on_tick(self, components: NodeComponents) -> None:
        """Do periodic work after the driver's tick."""


class ReplicaService(Service):
    """Service that ticks the driver and implements `EpochRuntime`.

    Args:
        factory: Builds the components of each epoch.
        reactor: The source of timers and threads.
        lifecycle: The node's lifecycle.
        storage: The node's data directory.
        observers: The services to notify of new epochs and ticks.
        tune_gc: Whether to tune and run the process-wide garbage collector.
    """

    name = "replica"

    def __init__(
        self,
        factory: ComponentFactory,
        reactor: IReactor,
        lifecycle: Lifecycle,
        storage: StorageService,
        observers: Sequence[EpochObserver] = (),
        *,
        tune_gc: bool = False,
    ) -> None:
        self.node = factory.node
        self.inputs = factory.inputs
        self.components: NodeComponents | None = None
        """The components of the current epoch, or None until `load` has been called."""
        self.reconfigurator: Reconfigurator | None = None
        self._factory = factory
        self._reactor = reactor
        self._lifecycle = lifecycle
        self._storage = storage
        self._observers = observers
        self._tune_gc = tune_gc
        self._events = factory.events
        self._host = EpochHost(self, factory.inputs, factory.network.connections)
        self._turn = factory.network.connections.turn
        self.flush_soon: Callable[[], None] = self._turn.schedule_flush
        self._fetcher = PeerFetcher(
            self.node,
            factory.file_config.shared,
            partial(make_peer_client, factory.network.identity),
            storage.store.path,
        )
        self._seen_metadata: NodeMetadata | None = None
        self._withdrawal: IDelayedCall | None = None
        # Every tick ends a turn, even between epochs, so that the request pause can time out.
        self._tick_loop = LoopingCall(self._turn.run_and_flush, self._on_tick)
        self._tick_loop.clock = reactor

    def load(self, recovered: RecoveryResult) -> None:
        """Build the first driver and replay its log. This must precede `startService`."""
        storage = self._storage
        file_config = self._factory.file_config
        if self._tune_gc:
            tune_garbage_collection()
        metadata = recovered.metadata.start_at(str(file_config.node(self.node).address))
        if self._factory.runtime_options.trust_copy:
            metadata = msgspec.structs.replace(metadata, file_id=storage.store.file_id)
        recovered = msgspec.structs.replace(recovered, metadata=metadata)
        config = ReconfigurationConfig(self.node, file_config.shared.cluster, list_peers(file_config))
        self._host.load(recovered, self._factory.make_empty_state(), config, storage.last_known_at_startup)
        self.reconfigurator = self._host.reconfigurator
        self.inputs.flush()  # Apply the log entries after the snapshot.
        if self._tune_gc:
            gc.collect()

    def startService(self) -> None:
        """Start ticking."""
        super().startService()
        self._tick_loop.start(TICK_MS / 1000).addErrback(partial(self._lifecycle.fail, "tick loop failed"))

    async def drain(self) -> None:
        """Reject new requests, transfer leadership, and wait for the pending writes."""
        if self.components is None or self.inputs.is_stopped:
            return
        log.info("stopping node {node}", node=self.node)
        driver = self.components.driver
        clock = self._reactor
        self._resign(self.components)
        deadline = self._reactor.seconds() + DRAIN_TIMEOUT_S
        await deferLater(clock, 0)  # Let the next flush transfer leadership.
        last_write_no = driver.status.last_write_no
        while (
            driver.status.durable_write_no < last_write_no
            and self._reactor.seconds() < deadline
            and not self.inputs.is_stopped
        ):
            await deferLater(clock, 0.005)
        await deferLater(clock, 0)  # Send the output that was waiting for durability.

    def withdraw(self, disconnect: Callable[[], None]) -> None:
        """Reject new requests and transfer leadership after the loss of the files, and then call `disconnect`.

        The node casts no vote meanwhile, because its store completes no more writes. The delay matters if all nodes
        have lost their files: with EPaxos, each acknowledges commands that the others have yet to learn, and no state
        would include them all.
        """
        if self.components is not None:
            self.components.clients.availability.files_lost = self._lifecycle.files_lost
            self._resign(self.components)
        self._withdrawal = self._reactor.callLater(WITHDRAWAL_S, disconnect)

    def _resign(self, components: NodeComponents) -> None:
        clients = components.clients
        clients.availability.drain_causes.add(DrainCause.STOPPING)
        if clients.pending.reply_delay is not None:
            clients.pending.reply_delay.flush()
        self.inputs.call(components.driver.stop)

    def stopService(self) -> None:
        """Stop the driver immediately, discarding any unsent output."""
        super().stopService()
        if self._withdrawal is not None and self._withdrawal.active():
            self._withdrawal.cancel()
        self._host.stop()
        self._fetcher.stop()
        if self._tick_loop.running:
            self._tick_loop.stop()
        if self.components is not None:
            self.components.hasher.stop()

    def _on_tick(self) -> None:
        assert self.components is not None
        assert self.reconfigurator is not None
        now_ms = self.monotonic_ms()
        self.inputs.on_tick(now_ms)
        if self._lifecycle.is_terminating:  # `drain` skips a node that has failed or is between epochs.
            self.components.clients.availability.drain_causes.add(DrainCause.STOPPING)
        else:
            if (hello := self.components.links.take_newer_hello()) is not None:
                self.reconfigurator.on_peer_epoch(hello.epoch, Peer(hello.sender, hello.http))
            self.reconfigurator.on_tick(now_ms, has_epoch_mismatch=self.components.links.has_epoch_mismatch)
            self._run_reconfigurator()
        if (metadata := self.components.driver.join_guard.metadata) is not self._seen_metadata:
            self._seen_metadata = metadata
            self._storage.record_join_times(metadata)
        for observer in self._observers:
            observer.on_tick(self.components)

    # EpochRuntime interface

    @property
    def durable_seq(self) -> int:
        return self._storage.store.durable_seq

    def monotonic_ms(self) -> int:
        return int(time.monotonic() * 1000)

    def open_epoch(self, recovered: RecoveryResult, state: ReplicatedState) -> EpochResources:
        members = self._storage.members_at_startup if self.components is None else recovered.metadata.members
        return self._factory.build(
            members, recovered, state, self._storage.store, on_link=self._on_link, on_built=self._activate
        )

    def _on_link(self, peer: NodeId, state: LinkState) -> None:
        self._events.on_link(peer, state)
        self._host.on_link(peer, state)

    def _activate(self, components: NodeComponents) -> None:
        previous, self.components = self.components, components
        components.clients.availability.not_ready_reason = lambda: not_ready_reason(self._lifecycle, self.components)
        if components.driver.status.is_ordered:
            components.clients.availability.start_barrier = components.driver.reads.start_barrier
        if previous is not None:
            old, new = ({*epoch.driver.status.metadata.initial_members} for epoch in (previous, components))
            self._events.await_members(node for node, _ in new - old)
            if self._tune_gc:
                self._reactor.callLater(GC_DELAY_S, gc.collect)
        self._lifecycle.advance(NodeState.SERVING)
        for observer in self._observers:
            observer.on_epoch_started(components)
        if self._storage.store.is_full:
            self.inputs.on_disk(DiskState.FULL)

    def flush_io(self, *, is_write_awaited: bool) -> None:
        """Send buffered output now. Also submit disk writes if a peer is waiting for them."""
        self._turn.write_pending()
        if is_write_awaited:
            self._storage.store.flush()

    def stop(self, reason: str) -> None:
        self._lifecycle.fail(reason)

    def on_event(self, event: Event) -> None:
        self._events.on_event(event)

    def on_reconfigured(self, reconfiguration: Reconfiguration) -> None:
        assert self.reconfigurator is not None
        if self._lifecycle.files_lost:  # The next epoch cannot be recorded, and entering it may discard the state.
            return
        self.reconfigurator.on_reconfiguration(reconfiguration)
        self._run_reconfigurator()

    # Execution of the reconfiguration state machine's outputs

    def _run_reconfigurator(self) -> None:
        try:
            self._host.run_reconfigurator()
        except Exception:
            self._on_transition_failed(Failure())

    def _on_transition_failed(self, failure: Failure) -> None:
        self._lifecycle.fail("epoch transition failed", failure)

    def _resume(self, result: Any, deliver: Callable[[Any], None]) -> None:
        """Deliver the result of an output. During shutdown it is dropped, and the next start repeats the work."""
        if not self._lifecycle.is_terminating:
            deliver(result)
            self._run_reconfigurator()

    def execute(self, output: Output) -> None:
        components = self.components
        machine = self._host.reconfigurator
        assert components is not None
        match output:
            case SuspendDriver():
                self._lifecycle.advance(NodeState.RECONFIGURING)
            case FinishTurn():
                self.flush_soon()
                self._reactor.callLater(0, self._resume, None, partial(machine.on_response, output))
            case LeaveEpoch():
                self._leave_epoch(components, output)
            case WriteTransition():
                self._storage.flush_through(output.write_no).addCallback(self._resume, machine.on_persisted)
            case StartEpoch():
                self._storage.findings = []
            case ReplaceLog():
                Deferred.fromCoroutine(self._replace_log(components, output)).addErrback(self._on_transition_failed)
            case AnnounceMembers():
                pass
            case SaveLastKnown():
                self._storage.save_last_known(output.last_known)
            case StopForUpgrade():
                self._lifecycle.fail(f"the next epoch {output.problem}")
            case LogMessage():
                log.emit(LogLevel.warn if output.is_warning else LogLevel.info, "{text}", text=output.text)
            case _:
                response = run_in_thread(self._reactor, partial(self._fetcher.execute, output))
                response.addErrback(_to_request_error).addCallback(self._resume, partial(machine.on_response, output))

    def _leave_epoch(self, components: NodeComponents, output: LeaveEpoch) -> None:
        epoch = output.next_epoch
        names = ", ".join(map(str, sorted(member.node for member in epoch.members)))
        log.info("entering epoch {epoch} with members {members}", epoch=epoch.number, members=names)
        self._events.event_log.record("reconfigured")
        components.links.stop()
        components.hasher.stop()

    async def _replace_log(self, previous: NodeComponents, output: ReplaceLog) -> None:
        initial_state = await run_in_thread(self._reactor, output.build_state)
        recovered = await self._storage.replace_log(
            previous.driver.status.storage_id,
            output.metadata,
            initial_state,
            partial(self._host.on_log_written, output),
        )
        if recovered is None:
            return
        if recovered.lost_snapshot_slot is not None:
            self._lifecycle.fail("cannot open storage: cannot read back the snapshot written for the new epoch")
            return
        self._host.on_log_replaced(recovered, initial_state.format)


def _to_request_error(failure: Failure) -> RequestError:
    log.failure("membership poll failed", failure)
    return RequestError(failure.getErrorMessage())
