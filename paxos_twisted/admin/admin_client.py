"""Blocking client for a node's HTTP admin API."""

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

from paxos_twisted.admin.schemas import LogEntry, LogPage, MemberStatus, NodeEvent, NodeStatus
from paxos_twisted.common.address import Address
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.principal import AuthenticationError
from paxos_twisted.common.resolver import connect
from paxos_twisted.common.sanitize import escape_control_chars, escape_strings
from paxos_twisted.common.socket_errors import describe_socket_error
from paxos_twisted.common.types import NodeId, Role
from paxos_twisted.config.config import Config
from paxos_twisted.observability.recording.recording_segment import RecordingUpdate
from paxos_twisted.observability.traces.trace_types import TraceBatch
from paxos_twisted.security.certificates import Certificate, IdentityError
from paxos_twisted.security.identity import Identity, load_client_identity
from paxos_twisted.security.tls_contexts import describe_tls_error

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
