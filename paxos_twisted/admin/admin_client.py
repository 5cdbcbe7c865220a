"""Blocking client for a node's HTTP admin API, and the schemas of its responses."""

import json
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from pathlib import Path
from threading import Lock
from typing import Any, Final
lazy import ssl
lazy from http import client as http_client

import msgspec

from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.principal import AuthenticationError
from paxos_twisted.common.resolver import connect
from paxos_twisted.common.sanitize import escape_control_chars, escape_strings
from paxos_twisted.common.socket_errors import describe_socket_error
from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId, Role, StateStatus
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.node_metadata import LearnerStatus
from paxos_twisted.observability.recording.recording_segment import RecordingUpdate
from paxos_twisted.observability.traces.trace_types import TraceBatch
from paxos_twisted.protocol.command import ApplicationVersion, MemberInfo
from paxos_twisted.security.identity import (
    Certificate,
    Identity,
    IdentityError,
    describe_tls_error,
    load_client_identity,
)
from paxos_twisted.statemachine.settings import ReplicatedSettings

RESPONSE_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum number of bytes read from a non-streaming response."""


class NodeError(Exception):
    """An admin request failed. Control characters in the message are escaped."""

    def __init__(self, message: str, *, may_be_applied: bool = False) -> None:
        super().__init__(escape_control_chars(message))
        self.may_be_applied = may_be_applied
        """Whether the request may have taken effect, or may still do so."""


class NodeUnreachableError(NodeError):
    """The connection to the node failed or timed out."""


class NodeNotListeningError(NodeUnreachableError):
    """The connection was refused: the node is down or has not opened its port yet."""


class NodeTlsError(NodeUnreachableError):
    """A process accepted the connection, but TLS or the verification of a certificate failed."""


class NodeRejectedError(NodeError):
    """The node responded with an HTTP error status."""

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message, may_be_applied=code >= 500 and code != 503)
        self.code = code
        """The HTTP status code."""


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


class _EventsResponse(msgspec.Struct, frozen=True):
    events: list[NodeEvent]


class _ClockResponse(msgspec.Struct, frozen=True):
    unix_ns: int


class CallerIdentity:
    """The current user's TLS identity. Each use tries to load it until that has succeeded once.

    A command can start while its certificate and key are being replaced one after the other. If it kept that error, it
    would never work. `Identity` takes care of later replacements.
    """

    def __init__(self, cert_dir: Path) -> None:
        self._cert_dir = cert_dir
        self._identity: Identity | None = None
        self._lock = Lock()

    def get(self) -> Identity:
        """Return the identity.

        Raises:
            NodeError: The credentials cannot be loaded.
        """
        with self._lock:
            if self._identity is None:
                try:
                    self._identity = load_client_identity(self._cert_dir)
                except IdentityError as error:
                    raise NodeError(str(error)) from error
            return self._identity


class AdminClient:
    """Client for the HTTP endpoints of one node.

    Each call opens a new connection. Methods raise `NodeError` if the node is unreachable, rejects the request or
    returns an invalid response.
    """

    def __init__(
        self,
        node: NodeId,
        address: Address | None,
        timeout_s: float = ADMIN_TIMEOUT_S,
        identity: Identity | CallerIdentity | None = None,
        tunnel: Mapping[Address, Address] | None = None,
    ) -> None:
        self._tunnel = tunnel or {}
        self.node = node
        self.address = address
        """The HTTP address, or None if the node has none configured."""
        self._identity = identity
        """The caller's TLS identity, or None if TLS is disabled."""
        self.timeout_s = timeout_s
        """The timeout for each socket operation."""

    def with_timeout(self, timeout_s: float) -> AdminClient:
        """Return a copy of this client with a different timeout."""
        api = copy(self)
        api.timeout_s = timeout_s
        return api

    def status(self) -> NodeStatus:
        """Fetch the node's status and verify its node ID."""
        status = self._get_json("/status", NodeStatus)
        if status.node != self.node:
            raise NodeError(f"unexpected node at {self.address}: node {status.node} of cluster {status.cluster}")
        return status

    def readiness_error(self) -> str | None:
        """Return the reason the node is unready or unreachable, or None if it is ready."""
        try:
            self.get("/readyz")
        except NodeError as error:
            return str(error)
        return None

    def members(self) -> list[MemberStatus]:
        """Fetch the current members, or an empty list if the membership has never changed.

        This is much cheaper for the node than `status`, but fails unless the node is serving clients.
        """
        return self._get_json("/members", list[MemberStatus])

    def events(self) -> list[NodeEvent]:
        """Fetch recent leadership and connection events, oldest first."""
        return self._get_json("/events", _EventsResponse).events

    def clock_ns(self) -> int:
        """Fetch the node's Unix time in nanoseconds."""
        return self._get_json("/clock", _ClockResponse).unix_ns

    def poll_trace(self, previous: TraceBatch) -> TraceBatch:
        """Fetch the trace lines recorded since the `previous` response."""
        return msgspec.convert(
            self.post("watch", {"stream_id": previous.stream_id, "total_lines": previous.total_lines}), TraceBatch
        )

    def read_log(self, first: int, count: int) -> LogPage:
        """Fetch up to `count` applied slots from `first` onward, except those that the node no longer retains."""
        entries: list[LogEntry] = []
        stop = first + count
        log_id = None
        while True:
            page = msgspec.convert(self.post("log", {"first": first, "stop": stop}), LogPage)
            if log_id not in (None, page.log_id):
                raise NodeError("the log was replaced while it was being read; try again")
            log_id = page.log_id
            entries += page.entries
            if not page.entries or not first <= page.entries[-1].slot < stop - 1:
                return LogPage(log_id, entries)
            first = page.entries[-1].slot + 1

    def recent_segments(self) -> RecordingUpdate:
        """Fetch the flight recorder's most recent messages and client requests."""
        return self._get_json("/segments", RecordingUpdate)

    def last_minute_segments(self) -> RecordingUpdate:
        """Fetch the flight recorder's last minute. Busy periods are sampled."""
        return self._get_json("/segments?minute=1", RecordingUpdate)

    def metrics(self) -> str:
        """Fetch the metrics in the Prometheus text format."""
        return escape_control_chars(self.get("/metrics").decode(errors="replace"), keep="\n")

    def post(self, name: str, body: Mapping[str, Any]) -> Any:
        """POST `body` to `/admin/<name>` and return the decoded JSON response."""
        with self.post_streaming(name, body) as response:
            return escape_strings(json.loads(response.read(RESPONSE_BYTES_MAX) or b"{}"))

    @contextmanager
    def post_streaming(self, name: str, body: Mapping[str, Any]) -> Iterator[http_client.HTTPResponse]:
        """POST `body` to `/admin/<name>` and yield the response for incremental reading.

        Any `OSError` that escapes the `with` block is reported as a network failure, so the caller must handle disk
        errors inside the block.
        """
        with self._request("POST", f"/admin/{name}", msgspec.json.encode(body)) as response:
            yield response

    def _get_json[Value](self, path: str, response_type: type[Value]) -> Value:
        try:
            return msgspec.convert(escape_strings(msgspec.json.decode(self.get(path))), response_type, str_keys=True)
        except msgspec.DecodeError as error:
            raise NodeError(f"invalid response from {self.address}: {error}") from error

    def get(self, path: str) -> bytes:
        """GET `path` and return the raw response body."""
        with self._request("GET", path) as response:
            return response.read(RESPONSE_BYTES_MAX)

    @contextmanager
    def _request(self, method: str, path: str, body: bytes | None = None) -> Iterator[http_client.HTTPResponse]:
        """Send a request and yield a successful response, converting failures to `NodeError`."""
        address = self.address
        if address is None:
            raise NodeUnreachableError(f"node {self.node} has no http address configured")
        headers = {"Content-Type": "application/json"} if body else {}
        identity = self._identity.get() if isinstance(self._identity, CallerIdentity) else self._identity
        if identity is not None and identity.token:
            headers["Authorization"] = f"Bearer {identity.token}"
        connection = http_client.HTTPConnection(address.host, address.port, timeout=self.timeout_s)
        is_sent = False
        try:
            connection.sock = self._connect(address, identity)
            is_sent = True
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            if response.status >= 300:
                message = response.read(2000).decode(errors="replace").strip() or response.reason
                if response.status == 403 and identity is not None:
                    message = identity.explain_rejection(message)
                raise NodeRejectedError(message, response.status)
            yield response
        except TimeoutError as error:
            raise NodeUnreachableError(
                f"{address}: timed out after {self.timeout_s:g} s", may_be_applied=is_sent
            ) from error
        except ConnectionRefusedError as error:
            if local := self._tunnel.get(address):
                raise NodeUnreachableError(
                    f"{address}: the tunnel at {local} is not open; deploy.yml prints its command"
                ) from error
            raise NodeNotListeningError(f"{address}: connection refused") from error
        except ssl.SSLError as error:
            if address in self._tunnel and isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError):
                # SSH accepts a connection before it knows whether the node does.
                raise NodeUnreachableError(
                    f"{address}: the tunnel closed the connection", may_be_applied=is_sent
                ) from error
            description = describe_tls_error(error.reason or str(error), is_established=is_sent)
            raise NodeTlsError(f"{address}: {description}", may_be_applied=is_sent) from error
        except AuthenticationError as error:
            raise NodeTlsError(f"{address}: {error}") from error
        except (OSError, http_client.HTTPException) as error:
            reason = describe_socket_error(error) if isinstance(error, OSError) else str(error) or type(error).__name__
            raise NodeUnreachableError(f"{address}: {reason}", may_be_applied=is_sent) from error
        finally:
            connection.close()

    def _connect(self, address: Address, identity: Identity | None) -> socket.socket:
        """Connect to the node and, if TLS is enabled, verify its certificate."""
        connection = connect(self._tunnel.get(address, address), self.timeout_s)
        if identity is None:
            return connection
        context = identity.credentials.client_context
        tls_socket = context.wrap_socket(connection, server_hostname=identity.server_name)
        try:
            identity.verify_node(Certificate.from_ssl(tls_socket), self.node)
        except AuthenticationError:
            tls_socket.close()
            raise
        return tls_socket


def make_caller_identity(config: Config) -> CallerIdentity | None:
    """Return the current user's TLS identity, or None if TLS is disabled."""
    return CallerIdentity(config.cert_dir) if config.tls_enabled else None


def make_admin_clients(
    config: Config, timeout_s: float = ADMIN_TIMEOUT_S, identity: Identity | CallerIdentity | None = None
) -> dict[NodeId, AdminClient]:
    """Create a client for each configured node. `identity` defaults to the current user's."""
    caller = identity or make_caller_identity(config)
    return {node.id: AdminClient(node.id, node.http, timeout_s, caller, config.tunnel) for node in config.nodes}


def query_all[Value](
    apis: Iterable[AdminClient], query: Callable[[AdminClient], Value]
) -> dict[NodeId, Value | NodeError]:
    """Run `query` against all nodes concurrently and return each node's result or error."""
    clients = list(apis)

    def query_node(api: AdminClient) -> Value | NodeError:
        try:
            return query(api)
        except NodeError as error:
            return error

    if not clients:
        return {}
    with ThreadPoolExecutor(len(clients), "admin-query") as pool:
        return dict(zip([api.node for api in clients], pool.map(query_node, clients), strict=True))


def describe_errors(results: Mapping[NodeId, object]) -> str:
    """Describe the `NodeError`s among the nodes' results, or return "". A reason that nodes share is given once."""
    nodes_by_reason: dict[str, list[str]] = {}
    for node, result in results.items():
        if isinstance(result, NodeError):
            nodes_by_reason.setdefault(str(result), []).append(str(node))
    return "; ".join(
        f"node{'s' * (len(nodes) > 1)} {', '.join(nodes)}: {reason}" for reason, nodes in nodes_by_reason.items()
    )


def fetch_statuses(apis: Mapping[NodeId, AdminClient]) -> dict[NodeId, NodeStatus | NodeError]:
    """Return each node's status, or the error from fetching it."""
    return query_all(apis.values(), AdminClient.status)


def select_current(statuses: Mapping[NodeId, NodeStatus | NodeError]) -> dict[NodeId, NodeStatus]:
    """Return the reachable nodes, except survivors of an incarnation whose successor is serving clients."""
    reachable = {node: status for node, status in statuses.items() if isinstance(status, NodeStatus)}
    latest = max((status.incarnation for status in reachable.values() if status.ready), default="")
    return {node: status for node, status in reachable.items() if not "" < status.incarnation < latest}


def find_leader(statuses: Iterable[NodeStatus | NodeError]) -> NodeId | None:
    """Return the node that claims leadership in the latest incarnation and round, or None if there is none."""
    leaders = [status for status in statuses if isinstance(status, NodeStatus) and status.role == Role.LEADER]
    return NodeId(max(leaders, key=lambda status: (status.incarnation, status.round)).node) if leaders else None
