"""Requests through which reconfiguration reads from other nodes, and their responses.

Nodes in different epochs have no peer links, so the server sends these requests to the admin API.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, NamedTuple

from paxos_twisted.common.types import NO_NODE, NodeId, Slot
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo, Reconfiguration
from paxos_twisted.replica.catch_up.log_tail import LogPosition
from paxos_twisted.statemachine.replicated_state import ReplicatedState


class RequestError(Exception):
    """A request failed, or its response was unusable."""


class Peer(NamedTuple):
    """A node and the address of its admin API."""

    node: NodeId
    http: str = ""


class EpochInfo(NamedTuple):
    """An epoch and its members."""

    number: int
    members: tuple[MemberInfo, ...]
    forced_recovery_id: str = ""
    """ID of the cluster's last forced recovery, or an empty string."""
    leader: NodeId = NO_NODE
    """The initial leader named by the reconfiguration, if this node applied it."""
    is_applied: bool = False
    """Whether this node applied the reconfiguration itself, rather than discovering it from a peer."""
    incarnation: str = ""
    """The cluster incarnation to which the epoch belongs."""

    @classmethod
    def after(cls, command: Reconfiguration, forced_recovery_id: str, incarnation: str) -> EpochInfo:
        """Describe the epoch that follows a reconfiguration that this node has applied."""
        return cls(
            command.epoch + 1,
            command.members,
            forced_recovery_id,
            command.leader,
            is_applied=True,
            incarnation=incarnation,
        )

    def admits(self, storage_id: str) -> bool:
        """Return whether a data directory is a member of this epoch."""
        return any(member.storage_id == storage_id for member in self.members)


class PeerReport(NamedTuple):
    """The part of a peer's status that reconfiguration depends on."""

    peer: Peer
    cluster: str
    epoch: EpochInfo
    applied: int
    is_ready: bool
    is_leader: bool = False
    settings_mismatch: str = ""
    """A description of the settings that would make the peer reject this node, or an empty string."""
    is_diverged: bool = False
    """Whether the peer's state is wrong, so that it refuses to send it."""
    is_obsolete: bool = False
    """Whether the peer's format is no longer supported, so that its membership does not concern this node."""


class SnapshotDownload(NamedTuple):
    """A snapshot that is being received from a peer."""

    epoch: int
    log_id: str
    slot: Slot
    format: int
    chunks: Iterable[bytes]
    get_digest: Callable[[], str]
    """Returns the state's digest once `chunks` is exhausted."""
    make_empty_state: Callable[[], ReplicatedState]
    """Creates a state into which the chunks can be loaded."""
    application_version: ApplicationVersion | None = None
    spool: Callable[[Iterable[bytes]], Iterable[bytes]] = list
    """Stores chunks for later. A real node keeps them on its disk, because they can be as large as its state."""


class QueryPeers(NamedTuple):
    """Request for a list with the `PeerReport` of each reachable peer."""

    peers: Sequence[Peer]


class FetchState(NamedTuple):
    """Request to pass a peer's snapshot to `load`, which may run in another thread. The response is its result."""

    source: Peer
    load: Callable[[SnapshotDownload], object]
    learner: NodeId = NO_NODE
    """The learner for which the source retains the later log. Without one, the snapshot includes the engine state."""


class FetchLog(NamedTuple):
    """Request for the `LogSegment` after `position`."""

    source: Peer
    position: LogPosition
    timeout_s: float
    learner: NodeId = NO_NODE
    """The learner for which the source retains the later log, if any."""


class Compute(NamedTuple):
    """Request for the result of a CPU-intensive function, which may run in another thread."""

    function: Callable[[], object]


class LogMessage(NamedTuple):
    """A message for the operator. It has no response."""

    text: str
    is_warning: bool = False


Request = QueryPeers | FetchState | FetchLog | Compute


type Exchange[Result] = Generator[Request | LogMessage, Any, Result]
"""A procedure that yields requests. Each `yield` evaluates to the response or raises `RequestError`."""


def merge_peers(node: NodeId, peers: Iterable[Peer], members: Iterable[MemberInfo]) -> list[Peer]:
    """Combine `peers` with `members`, and exclude `node` itself. The last nonempty address of a node is used."""
    addresses: dict[NodeId, str] = {}
    for other, http in (*peers, *((member.node, member.http) for member in members if member.http)):
        addresses[other] = http or addresses.get(other, "")
    return [Peer(other, http) for other, http in addresses.items() if other != node]
