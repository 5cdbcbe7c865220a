"""Execution of the reconfiguration state machine's requests against the admin API of other nodes."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from paxos_twisted.admin.admin_client import AdminClient, NodeError, fetch_statuses
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.format_version import OLDEST_FORMAT, describe_incompatibility
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.portability import release_free_memory
from paxos_twisted.common.types import NO_NODE, NodeId, Role, StateStatus
from paxos_twisted.config.config import ClusterSettings, Config, describe_mismatch
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.replica.catch_up.exported_state import LogSegment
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
from paxos_twisted.security.identity import Identity
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import SegmentError, decode_segment
from paxos_twisted.storage.backup import BackupError, BackupHeader, BackupReader
from paxos_twisted.storage.spool import ChunkSpool, SpoolError

SNAPSHOT_FETCH_TIMEOUT_S: Final = 10.0
"""Timeout for snapshot downloads. It is generous because the source may be busy and a restart is expensive."""


def list_peers(config: Config) -> list[Peer]:
    """Return the nodes of a configuration with their admin addresses."""
    return [Peer(node.id, str(node.http or "")) for node in config.nodes]


def make_peer_client(identity: Identity | None, peer: Peer, timeout_s: float) -> AdminClient:
    """Create a client for a peer's admin API."""
    return AdminClient(peer.node, parse_address(peer.http) if peer.http else None, timeout_s, identity)


class PeerFetcher:
    """Blocking executor of requests, for use in the thread pool.

    Args:
        node: This node's ID.
        settings: The cluster-wide settings.
        make_client: Returns the admin client for a peer and a timeout in seconds.
        spool_directory: The directory in which a downloaded snapshot waits, or None for that of temporary files.
    """

    def __init__(
        self,
        node: NodeId,
        settings: ClusterSettings,
        make_client: Callable[[Peer, float], AdminClient],
        spool_directory: Path | None = None,
    ) -> None:
        self._node = node
        self._settings = settings
        self._make_client = make_client
        self._spool_directory = spool_directory
        self._is_stopped = False

    def stop(self) -> None:
        """Interrupt any download in progress. This may be called from any thread."""
        self._is_stopped = True

    def execute(self, request: Request) -> object:
        """Return the response to a request, or a `RequestError`."""
        try:
            match request:
                case QueryPeers():
                    return self._query(request.peers)
                case FetchState():
                    return self._fetch_state(request)
                case FetchLog():
                    return self._fetch_log(request)
                case Compute():
                    return request.function()
        except (NodeError, BackupError, SegmentError, SpoolError, RequestError) as error:
            return RequestError(str(error))

    def _query(self, peers: Sequence[Peer]) -> list[PeerReport]:
        statuses = fetch_statuses({peer.node: self._make_client(peer, ADMIN_TIMEOUT_S) for peer in peers})
        return [
            PeerReport(
                peer,
                status.cluster,
                EpochInfo(status.epoch, status.member_infos, status.recovery_id, incarnation=status.incarnation),
                status.applied,
                is_ready=status.ready,
                is_leader=status.role == Role.LEADER,
                settings_mismatch=self._describe_mismatch(status),
                is_diverged=status.state_status is StateStatus.DIVERGED,
                is_obsolete=status.format < OLDEST_FORMAT,
            )
            for peer in peers
            if isinstance(status := statuses[peer.node], NodeStatus)
        ]

    def _describe_mismatch(self, status: NodeStatus) -> str:
        if status.format < OLDEST_FORMAT:
            return f"node {status.node} {describe_incompatibility(status.format)}"
        if status.settings == self._settings.join_settings:
            return ""
        return describe_mismatch(self._node, self._settings.join_settings, status.node, status.settings)

    def _fetch_state(self, request: FetchState) -> object:
        client = self._make_client(request.source, SNAPSHOT_FETCH_TIMEOUT_S)
        options = {"include_engine_state": True} if request.learner == NO_NODE else {"learner": request.learner}
        with client.post_streaming("backup", {"stale": True, **options}) as response:
            backup = BackupReader(response)
            header = backup.header
            if (header.engine, header.application) != (self._settings.engine, self._settings.application):
                raise RequestError(f"the source runs engine {header.engine} and application {header.application}")
            return request.load(
                SnapshotDownload(
                    header.epoch,
                    header.log_id,
                    header.slot,
                    header.format,
                    self._until_stopped(backup),
                    lambda: backup.digest,
                    partial(_make_empty_state, header),
                    header.application_version,
                    partial(ChunkSpool, self._spool_directory),
                )
            )

    def _until_stopped(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            if self._is_stopped:
                raise RequestError("the node is shutting down")
            yield chunk

    def _fetch_log(self, request: FetchLog) -> LogSegment:
        log_id, slot = request.position
        body = {"log": log_id, "slot": slot, "learner": request.learner}
        with self._make_client(request.source, request.timeout_s).post_streaming("archive", body) as response:
            return decode_segment(response.read())


def _make_empty_state(header: BackupHeader) -> ReplicatedState:
    application = APPLICATIONS[header.application].state_machine()
    application.format = header.format
    is_ordered = ENGINES[header.engine].is_totally_ordered
    return ReplicatedState(
        application,
        header.session_ttl_slots,
        is_ordered=is_ordered,
        state_quota_mib=header.state_quota_mib,
        release_memory=release_free_memory,
    )
