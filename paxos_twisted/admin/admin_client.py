"""Blocking client for a node's HTTP admin API, and the schemas of its responses."""

import http.client
import json
import socket
import ssl
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from copy import copy
from typing import Any, Final, TypeVar

import msgspec

from paxos_twisted.common.address import Address, connect
from paxos_twisted.common.principal import Stranger
from paxos_twisted.common.sanitize import all_visible, visible
from paxos_twisted.common.types import NO_NODE, NO_ROUND, NO_SLOT, NodeId
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording_segment import Reels
from paxos_twisted.observability.trace_types import Story
from paxos_twisted.protocol.command import Seat
from paxos_twisted.security.identity import Identity, IdentityError, my_identity, why_not

TIMEOUT_S: Final = 2.0
"""Default request timeout. A healthy node responds within milliseconds; a paused node never does."""

ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
"""Maximum number of bytes read from a non-streaming response."""

Value = TypeVar("Value")


class NodeError(Exception):
    """An admin request failed. Control characters in the message are escaped."""

    def __init__(self, text: str) -> None:
        super().__init__(visible(text))


class NodeUnreachable(NodeError):
    """The connection to the node failed or timed out."""


class NobodyListens(NodeUnreachable):
    """The connection was refused: the node is down or has not opened its port yet."""


class NodeRefused(NodeError):
    """The node responded with an HTTP error status."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code
        """The HTTP status code."""


class PeerStatus(msgspec.Struct, frozen=True):
    """A node's view of one of its peers."""

    up: bool = False
    suspected: bool = False
    rtt_ms: float | None = None
    adu: int = NO_SLOT
    dropped: int = 0
    trouble: str = ""
    """The reason the peer is disconnected, or ""."""


class DiskStatus(msgspec.Struct, frozen=True):
    """The state of a node's storage."""

    state: str = "good"
    write_no: int = 0
    durable_write_no: int = 0
    bytes: int = 0
    free_bytes: int = 0


class SnapshotStatus(msgspec.Struct, frozen=True):
    """The latest durable snapshot."""

    slot: int
    pieces: int = 0


class Commands(msgspec.Struct, frozen=True):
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


class Happening(msgspec.Struct, frozen=True, omit_defaults=True):
    """An entry in the /events response; see `event_log.py`."""

    time_ns: int
    """Unix time according to the node's clock."""
    event: str
    peer: int | None = None
    rnd: int | None = None
    cause: str = ""


class MemberStatus(msgspec.Struct, frozen=True):
    """A cluster member, as listed by /status and /members."""

    node: int
    address: str
    http: str = ""
    identity: str = ""
    """The random ID of the member's data directory."""

    @property
    def seat(self) -> Seat:
        """This member in the form used by reconfiguration commands."""
        return Seat(NodeId(self.node), self.address, self.http, self.identity)


NO_SOURCE: Final = "none of the nodes that it knows serves clients"
"""The value of `LearnerStatus.error` when a learner has no node to replicate from."""


class LearnerStatus(msgspec.Struct, frozen=True):
    """The catch-up progress of a non-voting node."""

    applied: int = NO_SLOT
    is_caught_up: bool = False
    trouble: str = ""
    """The reason the learner is not making progress, or ""."""


class NodeStatus(msgspec.Struct, frozen=True):
    """The /status response. Unknown keys from newer nodes are ignored."""

    cluster: str
    node: int
    version: str = ""
    pid: int = 0
    uptime_s: float = 0.0
    engine: str = ""
    application: str = ""
    role: str = "starting"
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
    caught_up: bool = False
    peers: dict[str, PeerStatus] = {}
    disk: DiskStatus = DiskStatus()
    snapshot: SnapshotStatus | None = None
    sessions: int = 0
    commands: Commands = Commands()
    commits: dict[str, int] = {}
    """Committed instances by commit path (EPaxos only)."""
    clients: int = 0
    leader_changes: int = 0
    state_hash: StateHash = StateHash()
    faults: list[str] | None = None
    findings: list[str] = []
    identity: str = ""
    """The random ID of the node's data directory."""
    epoch: int = 0
    """The membership epoch, which every reconfiguration increments."""
    format: int = 0
    """The cluster format version; see `paxos_twisted.common.format_version`."""
    newest_format: int = 0
    """The highest format version that this node supports."""
    settings: str = ""
    """The digest of the cluster-wide settings, excluding the membership."""
    rescue: str = ""
    """The timestamp and nonce of the last forced recovery, or "" if there was none."""
    members: list[MemberStatus] = []
    later_members: list[MemberStatus] = []
    """The latest membership known to a removed node, if it has changed again since the removal."""
    since_ms: dict[str, int] = {}
    """The Unix time at which this node first saw each member, by node ID."""
    learner: LearnerStatus | None = None
    """Catch-up progress, or None unless the node has a new data directory."""

    @property
    def is_starting(self) -> bool:
        """Whether the node is still replaying its log, in which case most fields have their defaults."""
        return self.role == "starting"

    @property
    def seats(self) -> tuple[Seat, ...]:
        """The members in the form used by reconfiguration commands."""
        return tuple(one.seat for one in self.members)


class _EventsPage(msgspec.Struct, frozen=True):
    events: list[Happening]


class _ClockPage(msgspec.Struct, frozen=True):
    unix_ns: int


class NodeApi:
    """Client for the HTTP endpoints of one node.

    Each call opens a new connection. Methods raise `NodeError` if the node is unreachable, rejects the request or
    returns an invalid response.
    """

    def __init__(
        self,
        node: NodeId,
        address: Address | None,
        timeout_s: float = TIMEOUT_S,
        identity: Identity | IdentityError | None = None,
    ) -> None:
        self.node = node
        self.address = address
        """The HTTP address, or None if the node has none configured."""
        self._identity = identity
        """The caller's TLS identity, the error from loading it, or None if TLS is disabled."""
        self.timeout_s = timeout_s
        """The timeout for each socket operation."""

    def with_timeout(self, timeout_s: float) -> "NodeApi":
        """Return a copy of this client with a different timeout."""
        api = copy(self)
        api.timeout_s = timeout_s
        return api

    def status(self) -> NodeStatus:
        """Fetch the node's status and verify its node ID."""
        status = self._decoded("/status", NodeStatus)
        if status.node != self.node:
            raise NodeError(f"node {status.node} of cluster {status.cluster} answers at {self.address}")
        return status

    def not_ready(self) -> str | None:
        """Return the reason the node is unready or unreachable, or None if it is ready."""
        try:
            self.page("/readyz")
        except NodeError as error:
            return str(error)
        return None

    def members(self) -> list[MemberStatus]:
        """Fetch the current members, or an empty list if the membership has never changed.

        This is much cheaper for the node than `status`, but fails unless the node is serving clients.
        """
        return self._decoded("/members", list[MemberStatus])

    def events(self) -> list[Happening]:
        """Fetch recent leadership and connection events, oldest first."""
        return self._decoded("/events", _EventsPage).events

    def clock_ns(self) -> int:
        """Fetch the node's Unix time in nanoseconds."""
        return self._decoded("/clock", _ClockPage).unix_ns

    def story(self, before: Story) -> Story:
        """Fetch the trace lines recorded since the `previous` response."""
        return msgspec.convert(self.order("watch", {"watch": before.watch, "told": before.told}), Story)

    def reels(self) -> Reels:
        """Fetch the flight recorder's most recent messages and client requests."""
        return self._decoded("/reels", Reels)

    def minute(self) -> Reels:
        """Fetch the flight recorder's last minute. Busy periods are sampled."""
        return self._decoded("/reels?minute=1", Reels)

    def metrics(self) -> str:
        """Fetch the metrics in the Prometheus text format."""
        return visible(self.page("/metrics").decode(errors="replace"), keep="\n")

    def order(self, name: str, body: Mapping[str, Any]) -> Any:
        """POST `body` to `/admin/<name>` and return the decoded JSON response."""
        with self.long_order(name, body) as answer:
            return all_visible(json.loads(answer.read(ANSWER_BYTES_MAX) or b"{}"))

    @contextmanager
    def long_order(self, name: str, body: Mapping[str, Any]) -> Iterator[http.client.HTTPResponse]:
        """POST `body` to `/admin/<name>` and yield the response for incremental reading.

        Any `OSError` that escapes the `with` block is reported as a network failure, so the caller must handle disk
        errors inside the block.
        """
        with self._answer("POST", f"/admin/{name}", msgspec.json.encode(body)) as answer:
            yield answer

    def _decoded(self, path: str, kind: type[Value]) -> Value:
        try:
            return msgspec.convert(all_visible(msgspec.json.decode(self.page(path))), kind)
        except msgspec.DecodeError as error:
            raise NodeError(f"{self.address} does not answer like a node: {error}") from error

    def page(self, path: str) -> bytes:
        """GET `path` and return the raw response body."""
        with self._answer("GET", path) as answer:
            return answer.read(ANSWER_BYTES_MAX)

    @contextmanager
    def _answer(self, method: str, path: str, body: bytes | None = None) -> Iterator[http.client.HTTPResponse]:
        """Send a request and yield a successful response, converting failures to `NodeError`."""
        where = self.address
        if where is None:
            raise NodeUnreachable(f"the configuration gives node {self.node} no http address")
        headers = {"Content-Type": "application/json"} if body else {}
        if isinstance(self._identity, Identity) and self._identity.token:
            headers["Authorization"] = f"Bearer {self._identity.token}"
        connection = http.client.HTTPConnection(where.host, where.port, timeout=self.timeout_s)
        try:
            connection.sock = self._connected(where)
            connection.request(method, path, body, headers)
            answer = connection.getresponse()
            if answer.status >= 300:
                text = answer.read(2000).decode(errors="replace").strip() or answer.reason
                raise NodeRefused(text, answer.status)
            yield answer
        except TimeoutError as error:
            raise NodeUnreachable(f"{where} has not answered for {self.timeout_s:g} s") from error
        except ConnectionRefusedError as error:
            raise NobodyListens(f"{where}: nobody listens there") from error
        except ssl.SSLError as error:
            raise NodeUnreachable(f"{where}: {why_not(error)}") from error
        except Stranger as error:
            raise NodeUnreachable(f"{where}: {error}") from error
        except (OSError, http.client.HTTPException) as error:
            reason = getattr(error, "strerror", None) or str(error) or type(error).__name__
            raise NodeUnreachable(f"{where}: {reason}") from error
        finally:
            connection.close()

    def _connected(self, where: Address) -> socket.socket:
        """Connect to the node and, if TLS is enabled, verify its certificate."""
        if isinstance(self._identity, IdentityError):
            raise NodeError(str(self._identity))
        connection = connect(where, self.timeout_s)
        if self._identity is None:
            return connection
        papers = self._identity.papers
        encrypted = papers.dials.wrap_socket(connection)
        try:
            papers.recognise_node(encrypted.getpeercert() or {}, self.node)
        except Stranger:
            encrypted.close()
            raise
        return encrypted


def who_asks(config: Config) -> Identity | IdentityError | None:
    """Return the current user's TLS identity, the error from loading it, or None if TLS is disabled."""
    try:
        return my_identity(config.certs) if config.is_encrypted else None
    except IdentityError as error:
        return error


def apis_of(config: Config, timeout_s: float = TIMEOUT_S, identity: Identity | None = None) -> dict[NodeId, NodeApi]:
    """Create a client for each configured node. `identity` defaults to the current user's."""
    who = identity or who_asks(config)
    return {node.id: NodeApi(node.id, node.http, timeout_s, who) for node in config.nodes}


def ask_all(apis: Iterable[NodeApi], question: Callable[[NodeApi], Value]) -> dict[NodeId, Value | NodeError]:
    """Run `query` against all nodes concurrently and return each node's result or error."""
    asked = list(apis)

    def ask(api: NodeApi) -> Value | NodeError:
        try:
            return question(api)
        except NodeError as error:
            return error

    if not asked:
        return {}
    with ThreadPoolExecutor(len(asked), "ask") as pool:
        return dict(zip([api.node for api in asked], pool.map(ask, asked), strict=True))


def all_statuses(apis: Mapping[NodeId, NodeApi]) -> dict[NodeId, NodeStatus | NodeError]:
    """Return each node's status, or the error from fetching it."""
    return ask_all(apis.values(), NodeApi.status)


def who_leads(statuses: Iterable[NodeStatus | NodeError]) -> NodeId | None:
    """Return the node that claims leadership in the highest round, or None if no node claims it."""
    leading = [status for status in statuses if isinstance(status, NodeStatus) and status.role == "leader"]
    return NodeId(max(leading, key=lambda status: status.round).node) if leading else None
