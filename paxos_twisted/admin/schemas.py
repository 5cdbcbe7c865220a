"""The schemas of the responses of a node's HTTP admin API."""

import msgspec

from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Role, StateStatus
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import LearnerStatus
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo
from paxos_twisted.statemachine.settings import ReplicatedSettings


class PeerStatus(msgspec.Struct, frozen=True):
    """A node's view of one of its peers."""

    up: bool = False
    suspected: bool = False
    rtt_ms: float | None = None
    adu: int = NO_SLOT
    dropped: int = 0
    error: str = ""
    """The reason the peer is disconnected, or ""."""
    connection_refused: bool = False
    """Whether `error` reports that the peer's port has no listener."""

    @property
    def is_responsive(self) -> bool:
        """Whether the peer is connected and answers heartbeats."""
        return self.up and not self.suspected


class DiskStatus(msgspec.Struct, frozen=True):
    """The state of a node's storage."""

    state: DiskState = DiskState.GOOD
    write_no: int = 0
    durable_write_no: int = 0
    bytes: int = 0
    free_bytes: int = 0


class SnapshotStatus(msgspec.Struct, frozen=True):
    """The latest durable snapshot."""

    slot: int
    chunks: int = 0


class SlotCounts(msgspec.Struct, frozen=True):
    """Applied slots, counted by outcome."""

    applied: int = 0
    """Commands that took effect."""
    noops: int = 0
    """Slots that a new leader filled with no-ops."""
    duplicates: int = 0
    """Retried commands that were deduplicated."""
    from_snapshot: int = 0
    """Slots covered by an installed snapshot, whose individual outcomes are unknown."""

    @property
    def slots(self) -> int:
        """The total number of applied slots."""
        return self.applied + self.noops + self.duplicates + self.from_snapshot


class StateHash(msgspec.Struct, frozen=True):
    """The digest of the replicated state after `slot`."""

    slot: int = NO_SLOT
    digest: str = ""


class NodeEvent(msgspec.Struct, frozen=True, omit_defaults=True):
    """An entry in the /events response; see `event_log.py`."""

    time_ns: int
    """Unix time according to the node's clock."""
    event: str
    peer: int | None = None
    rnd: int | None = None
    cause: str = ""


class SettingsStatus(msgspec.Struct, frozen=True):
    """The replicated settings in effect on a node, in the units of cluster.yml."""

    state_quota_mib: int
    session_ttl_slots: int

    @classmethod
    def from_state(cls, settings: ReplicatedSettings) -> SettingsStatus:
        """Return the current values of `settings`."""
        return cls(settings.state_quota_bytes // 2**20, settings.session_ttl_slots)


class MemberStatus(msgspec.Struct, frozen=True):
    """A cluster member, as listed by /status and /members."""

    node: int
    address: str
    http: str = ""
    storage_id: str = ""
    """The random ID of the member's data directory."""
    etcd: str = ""

    @classmethod
    def from_member_info(cls, member: MemberInfo) -> MemberStatus:
        """Convert a member from the form used by reconfiguration commands."""
        return cls(*msgspec.structs.astuple(member))

    @property
    def member_info(self) -> MemberInfo:
        """This member in the form used by reconfiguration commands."""
        return MemberInfo(NodeId(self.node), self.address, self.http, self.storage_id, self.etcd)


class NodeStatus(msgspec.Struct, frozen=True):
    """The /status response. Unknown keys from newer nodes are ignored."""

    cluster: str
    node: int
    version: str = ""
    pid: int = 0
    uptime_s: float = 0.0
    engine: str = ""
    application: str = ""
    role: Role = Role.STARTING
    leader: int = NO_NODE
    leader_address: str | None = None
    address: str = ""
    http: str = ""
    """The HTTP address. Like `address`, it comes from the node's own configuration file."""
    round: int = NO_ROUND
    adu: int = NO_SLOT
    applied: int = NO_SLOT
    ready: bool = False
    not_ready: str = ""
    """The human-readable reason the node is not ready, or ""."""
    state_status: StateStatus = StateStatus.UNVERIFIED
    caught_up: bool = False
    peers: dict[str, PeerStatus] = {}
    disk: DiskStatus = DiskStatus()
    snapshot: SnapshotStatus | None = None
    sessions: int = 0
    commands: SlotCounts = SlotCounts()
    commits: dict[str, int] = {}
    """Committed instances by commit path (EPaxos only)."""
    clients: int = 0
    leader_changes: int = 0
    state_hash: StateHash = StateHash()
    faults: list[str] | None = None
    findings: list[str] = []
    storage_id: str = ""
    """The random ID of the node's data directory."""
    epoch: int = 0
    """The membership epoch, which every reconfiguration increments."""
    format: int = 0
    """The cluster format version; see `paxos_twisted.common.format_version`."""
    newest_format: int = 0
    """The highest format version that this node supports."""
    application_version: ApplicationVersion | None = None
    """The active application version; see `paxos_twisted.statemachine.applications.versions`."""
    supported_application_versions: list[ApplicationVersion] = []
    settings: dict[str, str] = {}
    """The configured settings that a joining node must match, by configuration key."""
    replicated_settings: SettingsStatus | None = None
    incarnation: str = ""
    """The cluster incarnation, or "" until the node has joined; see `paxos_twisted.common.incarnation`."""
    recovery_id: str = ""
    """The timestamp and nonce of the last forced recovery, or "" if there was none."""
    members: list[MemberStatus] = []
    last_known_members: list[MemberStatus] = []
    """The latest membership known to a removed node, if it has changed again since the removal."""
    since_ms: dict[str, int] = {}
    """The Unix time at which this node first saw each member, by node ID."""
    learner: LearnerStatus | None = None
    """Catch-up progress, or None unless the node has a new data directory."""
    files_lost: str = ""
    """What happened to the database of a node that has left the cluster for that reason, or ""."""
    executed_set: bytes | None = None
    """The commands that an EPaxos node has applied, if it is not ready; see `PartialOrderEngine.executed_set`."""

    @property
    def is_starting(self) -> bool:
        """Whether the node is still replaying its log, in which case most fields have their defaults."""
        return self.role == Role.STARTING

    @property
    def member_infos(self) -> tuple[MemberInfo, ...]:
        """The members in the form used by reconfiguration commands."""
        return tuple(member.member_info for member in self.members)


class LogEntry(msgspec.Struct, frozen=True):
    """A decided slot, as `paxosctl log` lists it."""

    slot: int
    command: str
    """A description, in which long values are abbreviated."""
    checksum: int
    """The CRC-32 of the whole command."""
    client: str = ""
    """The client ID in hexadecimal, or "" for a no-op or an internal command."""
    seq: int = 0


class LogPage(msgspec.Struct, frozen=True):
    """The /admin/log response."""

    log_id: str
    """Slot numbers are comparable only between pages with the same ID.

    See `paxos_twisted.replica.catch_up.log_tail`.
    """
    entries: list[LogEntry]


class Contender(msgspec.Struct, frozen=True):
    """A client that holds or awaits a lock of the etcd application."""

    lock: str
    token: int
    """The create revision of its key. The lowest one holds the lock."""
    identifier: str
    user: str
    lease: str
    ttl_s: int
    expires_in_s: int


class ContenderPage(msgspec.Struct, frozen=True):
    """The /admin/locks response."""

    contenders: list[Contender]
    next: int | None
    """The `start` of the next page, if there is one."""
