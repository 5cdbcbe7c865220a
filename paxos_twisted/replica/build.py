"""Wiring of a replica's components, shared by the server and the simulator."""

from collections import Counter
from functools import partial
from typing import NoReturn

from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.log_tail import LogTail
from paxos_twisted.replica.catch_up.snapshot_receiver import SnapshotReceiver
from paxos_twisted.replica.catch_up.snapshot_sender import SnapshotSender
from paxos_twisted.replica.catch_up.snapshot_store import SnapshotStore
from paxos_twisted.replica.catch_up.snapshot_writer import SnapshotWriter
from paxos_twisted.replica.catch_up.snapshots import SnapshotManager
from paxos_twisted.replica.config import RecoveredState, ReplicaConfig
from paxos_twisted.replica.driver import Driver, ReplicaComponents
from paxos_twisted.replica.durability.join_guard import JoinGuard
from paxos_twisted.replica.durability.write_barrier import WriteBarrier
from paxos_twisted.replica.integrity.divergence import DivergenceDetector, hash_executed_set
from paxos_twisted.replica.integrity.peer_progress import PeerProgress
from paxos_twisted.replica.integrity.replay_check import ChecksumRecorder, ReplayVerifier
from paxos_twisted.replica.integrity.state_access import Outlet, StateAccess
from paxos_twisted.replica.interfaces import NO_OBSERVERS, DriverHost, ReplicaIO, ReplicaObservers
from paxos_twisted.replica.requests.expediter import DecisionExpediter
from paxos_twisted.replica.requests.flow_control import FlowControl
from paxos_twisted.replica.requests.forwarding import Forwarder, ForwardReceiver
from paxos_twisted.replica.requests.proposal_queue import ProposalQueue
from paxos_twisted.replica.requests.reads import ReadCoordinator
from paxos_twisted.replica.requests.reconfiguration_proposer import ReconfigurationProposer
from paxos_twisted.replica.requests.request_handler import RequestHandler
from paxos_twisted.replica.requests.retries import RetryFilter
from paxos_twisted.replica.status import StatusReader
from paxos_twisted.statemachine.optional import UsesLocalClock
from paxos_twisted.statemachine.replicated_state import ReplicatedState


def build_replica(
    config: ReplicaConfig,
    recovered: RecoveredState,
    state: ReplicatedState,
    io: ReplicaIO,
    observers: ReplicaObservers = NO_OBSERVERS,
) -> Driver:
    """Build the components of a replica for one epoch, and return their driver.

    Args:
        config: The replica's settings.
        recovered: The engine and the other contents of the data directory.
        state: The replicated state, restored from the durable snapshot.
        io: The disk, network, clocks and runtime.
        observers: Optional receivers of measurements and applied commands.
    """
    node = config.node
    limits = config.limits
    engine = recovered.engine
    clock = io.clock
    work_clock = io.work_clock or clock
    time = io.time
    is_ordered = recovered.partial_order_engine is None
    cluster_clock = None if time is None else time.cluster_clock
    if cluster_clock is not None:
        cluster_clock.start_epoch(len(config.peers) + 1, engine.quorum_size)
    if isinstance(state.application, UsesLocalClock):
        state.application.local_clock = clock
    writes = WriteBarrier(io.disk, recovered.last_record, io.host.flush_soon, limits)
    # All other components send through the join guard, so that they reach only accepted peers.
    join_guard = JoinGuard(
        config,
        recovered,
        writes,
        network=io.network,
        host=io.host,
        make_nonce=io.make_nonce,
        bootstrap_blocker=io.bootstrap_blocker,
        on_joined=state.enter_incarnation,
    )
    tail = LogTail(engine.adu, join_guard, state)
    apply_queue = ApplyQueue(state, limits, work_clock, observers.metrics, tail.on_applied)
    verifier = ReplayVerifier(recovered, state, apply_queue, partial(_stop, io.host))
    recorder = ChecksumRecorder(recovered, state, apply_queue)
    writes.take_checksum = recorder.take_record
    divergence = DivergenceDetector(
        config, state, partial(hash_executed_set, node, recovered.partial_order_engine, apply_queue)
    )
    state.on_hash_checkpoint = divergence.on_checkpoint
    store = SnapshotStore(config, recovered, state, io.disk, writes)
    snapshots = SnapshotManager(
        recovered,
        state,
        apply_queue,
        store=store,
        writer=SnapshotWriter(
            config, engine, state, store=store, writes=writes, clock=work_clock, metrics=observers.metrics
        ),
        sender=SnapshotSender(node, store, io.disk, join_guard),
        receiver=SnapshotReceiver(
            node,
            recovered,
            state,
            store=store,
            writes=writes,
            network=join_guard,
            is_reachable=join_guard.is_established,
        ),
    )
    access = StateAccess(
        node, recovered, state, join_guard=join_guard, verifier=verifier, snapshots=store, divergence=divergence
    )
    progress = PeerProgress(config, join_guard, divergence, cluster_clock, join_guard.is_established)
    status_reader = StatusReader(
        config,
        recovered,
        join_guard=join_guard,
        writes=writes,
        apply_queue=apply_queue,
        access=access,
        snapshots=snapshots,
        progress=progress,
        cluster_clock=cluster_clock if time is not None and (time.uses_time or time.has_deadlines) else None,
    )
    reads = ReadCoordinator(
        node=node,
        engine=engine,
        state=state,
        network=join_guard,
        clock=io.boot_clock_ms or (lambda: int(clock() * 1000)),
        work_clock=work_clock,
        wall_time_ms=(lambda: 0) if cluster_clock is None else cluster_clock,
        knows_time=lambda: time is None or not time.uses_time or time.cluster_clock.is_ready_for_queries,
        read_status=status_reader.read,
        last_request_id=int(io.make_nonce(), 16) << 20 if is_ordered else 0,
    )
    retries = RetryFilter(engine, state, io, reads, partial(access.permits, Outlet.REPLY))
    proposal_queue = ProposalQueue(config, engine, state, io, snapshots.writer.on_proposed)
    # Without a leader, the replicas share the budget.
    flow_control = FlowControl(limits, limits.inflight_cost // (1 if is_ordered else len(config.addresses)))
    make_handler = partial(
        RequestHandler, config, state, io, proposals=proposal_queue, flow_control=flow_control, progress=progress
    )
    reconfiguration_proposer = ReconfigurationProposer(
        config, engine, state, join_guard=join_guard, proposal_queue=proposal_queue, apply_queue=apply_queue
    )
    components = ReplicaComponents(
        writes=writes,
        join_guard=join_guard,
        apply_queue=apply_queue,
        tail=tail,
        verifier=verifier,
        recorder=recorder,
        divergence=divergence,
        snapshots=snapshots,
        access=access,
        progress=progress,
        status_reader=status_reader,
        reads=reads,
        retries=retries,
        proposal_queue=proposal_queue,
        flow_control=flow_control,
        request_handler=make_handler(io.clients.reply),
        expediter=DecisionExpediter(node, engine, join_guard),
        forwarder=Forwarder(config, engine, join_guard, io, observers.forwarded_requests or Counter()),
        forward_receiver=ForwardReceiver(
            config, state, join_guard, retries=retries, enqueue=io.enqueue_forwarded, make_handler=make_handler
        ),
        reconfiguration_proposer=reconfiguration_proposer,
    )
    return Driver(config, recovered, state, io, observers=observers, components=components)


def _stop(host: DriverHost, error: Exception) -> NoReturn:
    """Stop the node, and abandon the rest of the turn."""
    host.stop(str(error))
    raise error
