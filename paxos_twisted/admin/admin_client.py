"""A node's HTTP pages, as a tool sees them. One short connection a call: a tool may wait, a node may be dead."""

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
"""A node that is alive answers within milliseconds; one that is frozen never does."""

ANSWER_BYTES_MAX: Final = 16 * 1024 * 1024
"""A longer answer is not one of ours."""

Value = TypeVar("Value")


class NodeError(Exception):
    """The node did not do what was asked. The text is a sentence for people."""

    def __init__(self, text: str) -> None:
        super().__init__(visible(text))


class NodeUnreachable(NodeError):
    """Nobody answered there."""


class NobodyListens(NodeUnreachable):
    """Its port is closed: it is dead, or was started only just now."""


class NodeRefused(NodeError):
    """The node answered, but not with success."""

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code
        """HTTP status."""


class PeerStatus(msgspec.Struct, frozen=True):
    """What a node says of another one."""

    up: bool = False
    suspected: bool = False
    rtt_ms: float | None = None
    adu: int = NO_SLOT
    dropped: int = 0
    trouble: str = ""
    """Why there is no connection to it."""


class DiskStatus(msgspec.Struct, frozen=True):
    """What a node says of its disk."""

    state: str = "good"
    write_no: int = 0
    durable_write_no: int = 0
    bytes: int = 0
    free_bytes: int = 0


class SnapshotStatus(msgspec.Struct, frozen=True):
    """The newest durable snapshot."""

    slot: int
    pieces: int = 0


class Commands(msgspec.Struct, frozen=True):
    """What became of the slots up to `applied`. Their sum is the number of slots."""

    applied: int = 0
    """Commands that took effect."""
    noops: int = 0
    """Slots that a new leader filled with nothing."""
    duplicates: int = 0
    """Repetitions of a command that had its effect already; they had none."""
    from_snapshot: int = 0
    """Slots whose effect came with a snapshot: what was in them is not known here."""

    @property
    def slots(self) -> int:
        """All of them together."""
        return self.applied + self.noops + self.duplicates + self.from_snapshot


class StateHash(msgspec.Struct, frozen=True):
    """The digest of the replicated state after `slot`."""

    slot: int = NO_SLOT
    digest: str = ""


class Happening(msgspec.Struct, frozen=True, omit_defaults=True):
    """One event of /events, see `event_log.py`."""

    time_ns: int
    """Since 1970, by the node's clock."""
    event: str
    peer: int | None = None
    rnd: int | None = None
    cause: str = ""


class MemberStatus(msgspec.Struct, frozen=True):
    """One member of the cluster."""

    node: int
    address: str
    http: str = ""
    identity: str = ""
    """Of its data directory."""

    @property
    def seat(self) -> Seat:
        """The same, as a seal names it."""
        return Seat(NodeId(self.node), self.address, self.http, self.identity)


NO_SOURCE: Final = "none of the nodes that it knows serves clients"
"""A `LearnerStatus.trouble`."""


class LearnerStatus(msgspec.Struct, frozen=True):
    """How far a new node is that follows the cluster without a vote."""

    applied: int = NO_SLOT
    is_caught_up: bool = False
    trouble: str = ""
    """Why it does not get on."""


class NodeStatus(msgspec.Struct, frozen=True):
    """/status of one node. Keys that a newer node adds are ignored."""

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
    """Its own addresses, as its file has them."""
    round: int = NO_ROUND
    adu: int = NO_SLOT
    applied: int = NO_SLOT
    ready: bool = False
    not_ready: str = ""
    """Why not, as a sentence."""
    caught_up: bool = False
    peers: dict[str, PeerStatus] = {}
    disk: DiskStatus = DiskStatus()
    snapshot: SnapshotStatus | None = None
    sessions: int = 0
    commands: Commands = Commands()
    commits: dict[str, int] = {}
    """With EPaxos: how many instances have committed, by the path that they took."""
    clients: int = 0
    leader_changes: int = 0
    state_hash: StateHash = StateHash()
    faults: list[str] | None = None
    findings: list[str] = []
    identity: str = ""
    """Random name of its data directory."""
    epoch: int = 0
    """How often the members have changed."""
    format: int = 0
    """Of the cluster, see `paxos_twisted.common.format_version`."""
    newest_format: int = 0
    """The newest one that this node knows."""
    settings: str = ""
    """Digest of what must be equal on all nodes, without the members."""
    rescue: str = ""
    """Date and a random word of the last rescue; empty: there was none."""
    members: list[MemberStatus] = []
    later_members: list[MemberStatus] = []
    """If it has left, and the members have changed again since: the newest ones of which it has heard."""
    since_ms: dict[str, int] = {}
    """When this node has first seen each of them as a member, since 1970, by their ids."""
    learner: LearnerStatus | None = None
    """None: its data directory is not a new one."""

    @property
    def is_starting(self) -> bool:
        """It still reads its log, and has said nothing but its name."""
        return self.role == "starting"

    @property
    def seats(self) -> tuple[Seat, ...]:
        """The members, as a seal names them."""
        return tuple(one.seat for one in self.members)


class _EventsPage(msgspec.Struct, frozen=True):
    events: list[Happening]


class _ClockPage(msgspec.Struct, frozen=True):
    unix_ns: int


class NodeApi:
    """The pages of one node."""

    def __init__(
        self,
        node: NodeId,
        address: Address | None,
        timeout_s: float = TIMEOUT_S,
        identity: Identity | IdentityError | None = None,
    ) -> None:
        self.node = node
        self.address = address
        """None: the configuration lets this node answer no HTTP."""
        self._identity = identity
        """With what we prove who we are, or why we cannot; None: the cluster speaks clear text."""
        self.timeout_s = timeout_s
        """For each part of an answer."""

    def with_timeout(self, timeout_s: float) -> "NodeApi":
        """The same pages, with more or less patience."""
        api = copy(self)
        api.timeout_s = timeout_s
        return api

    def status(self) -> NodeStatus:
        """What the node says of itself.

        Raises:
            NodeError: it does not answer, or not as a node does.
        """
        status = self._decoded("/status", NodeStatus)
        if status.node != self.node:
            raise NodeError(f"node {status.node} of cluster {status.cluster} answers at {self.address}")
        return status

    def not_ready(self) -> str | None:
        """None when the node serves, otherwise why not (also when it does not answer)."""
        try:
            self.page("/readyz")
        except NodeError as error:
            return str(error)
        return None

    def members(self) -> list[MemberStatus]:
        """Who and where the members are; empty: they have never changed. It costs the node far less than `status`.

        Raises:
            NodeError: it does not answer, or does not serve.
        """
        return self._decoded("/members", list[MemberStatus])

    def events(self) -> list[Happening]:
        """The last changes of leader and links, oldest first.

        Raises:
            NodeError: it does not answer, or knows no such page.
        """
        return self._decoded("/events", _EventsPage).events

    def clock_ns(self) -> int:
        """What time it is there, in nanoseconds since 1970.

        Raises:
            NodeError: it does not answer, or knows no such page.
        """
        return self._decoded("/clock", _ClockPage).unix_ns

    def story(self, before: Story) -> Story:
        """What the node has said, decided and gone through since the answer before.

        Raises:
            NodeError: it does not answer, or refuses.
        """
        return msgspec.convert(self.order("watch", {"watch": before.watch, "told": before.told}), Story)

    def reels(self) -> Reels:
        """What the node has noted of its last messages and calls.

        Raises:
            NodeError: it does not answer, or knows no such page.
        """
        return self._decoded("/reels", Reels)

    def minute(self) -> Reels:
        """The same of the whole last minute; of busy seconds only a sample.

        Raises:
            NodeError: it does not answer, or knows no such page.
        """
        return self._decoded("/reels?minute=1", Reels)

    def metrics(self) -> str:
        """The metrics in Prometheus' text format.

        Raises:
            NodeError: it does not answer.
        """
        return visible(self.page("/metrics").decode(errors="replace"), keep="\n")

    def order(self, name: str, body: Mapping[str, Any]) -> Any:
        """POST /admin/<name>. Returns what the node says.

        Raises:
            NodeError: the node does not answer or refuses.
        """
        with self.long_order(name, body) as answer:
            return all_visible(json.loads(answer.read(ANSWER_BYTES_MAX) or b"{}"))

    @contextmanager
    def long_order(self, name: str, body: Mapping[str, Any]) -> Iterator[http.client.HTTPResponse]:
        """The same, with an answer that may be long, to be read bit by bit. An error of the disk that it is written to
        must not leave the `with` block: it would be taken for one of the network.

        Raises:
            NodeError: as `order`, also while the answer is read.
        """
        with self._answer("POST", f"/admin/{name}", msgspec.json.encode(body)) as answer:
            yield answer

    def _decoded(self, path: str, kind: type[Value]) -> Value:
        try:
            return msgspec.convert(all_visible(msgspec.json.decode(self.page(path))), kind)
        except msgspec.DecodeError as error:
            raise NodeError(f"{self.address} does not answer like a node: {error}") from error

    def page(self, path: str) -> bytes:
        """A page as it is.

        Raises:
            NodeError: the node does not answer or refuses.
        """
        with self._answer("GET", path) as answer:
            return answer.read(ANSWER_BYTES_MAX)

    @contextmanager
    def _answer(self, method: str, path: str, body: bytes | None = None) -> Iterator[http.client.HTTPResponse]:
        """An answer with success, to be read."""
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
        """A connection to the node, encrypted if the cluster's are."""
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
    """The identity of this account, or why it has none; None: the cluster speaks clear text."""
    try:
        return my_identity(config.certs) if config.is_encrypted else None
    except IdentityError as error:
        return error


def apis_of(config: Config, timeout_s: float = TIMEOUT_S, identity: Identity | None = None) -> dict[NodeId, NodeApi]:
    """The pages of all nodes. `identity`: by default that of this account."""
    who = identity or who_asks(config)
    return {node.id: NodeApi(node.id, node.http, timeout_s, who) for node in config.nodes}


def ask_all(apis: Iterable[NodeApi], question: Callable[[NodeApi], Value]) -> dict[NodeId, Value | NodeError]:
    """Ask all nodes at once: one that is frozen makes nobody wait longer than its timeout."""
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
    """What every node says of itself, or why it does not."""
    return ask_all(apis.values(), NodeApi.status)


def who_leads(statuses: Iterable[NodeStatus | NodeError]) -> NodeId | None:
    """The node that leads by its own word; the one with the highest round, should two say so; None: nobody."""
    leading = [status for status in statuses if isinstance(status, NodeStatus) and status.role == "leader"]
    return NodeId(max(leading, key=lambda status: status.round).node) if leading else None
