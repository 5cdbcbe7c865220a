"""Execution of the reconfiguration state machine's requests against the drivers of other simulated nodes."""

from collections.abc import Callable, Sequence
from functools import partial

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.replica.catch_up.exported_state import LogSegment
from paxos_twisted.replica.driver import Driver
from paxos_twisted.replica.integrity.state_access import Outlet, StateUnavailableError
from paxos_twisted.replica.membership.peer_requests import (
    Compute,
    EpochInfo,
    FetchLog,
    FetchState,
    Peer,
    PeerReport,
    QueryPeers,
    Request,
    RequestError,
    SnapshotDownload,
)
from paxos_twisted.replica.membership.reconfiguration import may_be_outdated
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder
from paxos_twisted_lab.simulator.world.instrumented import InstrumentedState


def list_receivers(request: Request) -> Sequence[Peer]:
    """Return the peers that a request is sent to."""
    if isinstance(request, Compute):
        return ()
    return request.peers if isinstance(request, QueryPeers) else (request.source,)


class SimPeerFetcher:
    """An in-memory substitute for the admin API.

    Args:
        cluster_name: The name that all nodes report.
        reach: Returns a node's driver, or None if the node is unreachable.
        make_empty_state: Creates the state of a learner.
    """

    def __init__(
        self,
        cluster_name: str,
        reach: Callable[[NodeId], Driver | None],
        make_empty_state: Callable[[], ReplicatedState],
    ) -> None:
        self._cluster_name = cluster_name
        self._reach = reach
        self._make_empty_state = make_empty_state

    def execute(self, request: Request, respond: Callable[[object], None]) -> None:
        """Pass the response or a `RequestError` to `respond`. A source that stops during a snapshot never responds."""
        if isinstance(request, Compute):
            respond(request.function())
        elif isinstance(request, QueryPeers):
            respond([self._report(peer, driver) for peer in request.peers if (driver := self._reach(peer.node))])
        elif (source := self._reach(request.source.node)) is None:
            respond(RequestError("the node is unreachable"))
        elif isinstance(request, FetchLog):
            page = source.tail.read_page(*request.position, request.learner)
            if page is None or not source.access.permits(Outlet.LOG) or may_be_outdated(source, page):
                respond(RequestError("the log segment is unavailable"))
            else:
                log_id, slot = request.position
                respond(LogSegment(log_id, slot, source.now_ms, *page))
        else:
            self._fetch_state(request, respond, source)

    def _fetch_state(self, request: FetchState, respond: Callable[[object], None], source: Driver) -> None:
        try:
            state = source.access.open(Outlet.PEER_SNAPSHOT)
        except StateUnavailableError as error:
            respond(RequestError(str(error)))
            return
        if source.status.metadata.fence_reason and source.status.metadata.is_member:
            respond(RequestError("the node is no longer a member"))  # As with TLS, since it misses revocations.
        elif request.learner == NO_NODE:
            source.begin_snapshot(partial(self._download, request, respond, source))
        else:
            self._download(request, respond, source, state.begin_snapshot())

    def _report(self, peer: Peer, driver: Driver) -> PeerReport:
        metadata = driver.status.metadata
        return PeerReport(
            peer,
            self._cluster_name,
            EpochInfo(
                metadata.epoch, metadata.members, metadata.forced_recovery_id, incarnation=metadata.cluster_incarnation
            ),
            driver.state.applied,
            is_ready=not driver.not_ready_reason,
            is_leader=driver.leader == peer.node,
            is_diverged=metadata.is_diverged,
        )

    def _download(
        self, request: FetchState, respond: Callable[[object], None], source: Driver, builder: SnapshotBuilder
    ) -> None:
        state = source.state
        chunks = list(iter(builder.next_chunk, None))
        if request.learner == NO_NODE and isinstance(state, InstrumentedState):
            state.report_export(builder.slot, builder.digest())
        download = SnapshotDownload(
            state.epoch,
            source.tail.log_id,
            builder.slot,
            state.application.format,
            chunks,
            builder.digest,
            self._make_empty_state,
            state.application_version,
        )
        try:
            response = request.load(download)
        except RequestError as error:
            response = error
        respond(response)
