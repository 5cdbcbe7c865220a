"""The web UI's cluster view: live recordings and fault injection for a local cluster.

The browser sends `{"poll": 2, "after": …, "id": 7}` to fetch node 2's recent activity, or `{"action": "kill", "node":
2}` to inject or heal a fault.
"""
# mypy: disallow-untyped-calls=False
# See paxos_twisted.server.web.http.

from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectError, ConnectionLost
from twisted.logger import Logger
from twisted.web.client import Agent, HTTPConnectionPool, ResponseFailed, readBody

from paxos_twisted.admin.admin_client import NodeError, NodeStatus
from paxos_twisted.admin.ui_actions import FAULT_RULES, HEAL, action_for_rules, rules_for_action
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import ConfigError
from paxos_twisted.config.discovery import LOCAL_DIRECTORY
from paxos_twisted.observability.recording.page import Recording
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.faults import KILL, MESSAGE_FAULT, PAUSE, Fault, InjectedFault
from paxos_twisted_lab.local.cluster import EXITED, PAUSED, LocalCluster
from paxos_twisted_lab.local_backend import LocalBackend
from paxos_twisted_lab.webui.server import Send, ViewSession

ACTIONS: Final = (KILL, PAUSE, *FAULT_RULES, HEAL)

BUSY: Final = "busy"
"""The fault state of a node on which an action is in progress."""

POLL_TIMEOUT_S: Final = 5.0
"""The timeout for polling a node, which may be paused."""


class ClusterView:
    """Session factory for the live view of the cluster in a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        # Message faults and BUSY, which the process state does not reveal.
        self._faults: dict[NodeId, str] = {}

    def __call__(self, send: Send) -> ViewSession:
        """Create a session for a new connection.

        Raises:
            ValueError: The cluster cannot be opened.
        """
        return _ClusterSession(LocalBackend(open_cluster(self._directory)), self._faults, send)


def is_cluster_running(directory: Path) -> bool:
    """Return whether `directory` contains a valid cluster with at least one node process."""
    try:
        return bool(LocalCluster(directory, die_with_parent=False).alive())
    except ClusterError, ConfigError:
        return False


def open_cluster(directory: Path) -> LocalCluster:
    """Open the local cluster in `directory`.

    Raises:
        ValueError: The cluster is missing, misconfigured or closed to anonymous HTTP reads.
    """
    try:
        cluster = LocalCluster(directory, die_with_parent=False)
    except ClusterError:
        dir_option = "" if directory == Path(LOCAL_DIRECTORY) else f" --dir {directory}"
        raise ValueError(
            f"There is no cluster yet. Start one in another terminal: paxoscluster up{dir_option}"
        ) from None
    except ConfigError as error:
        raise ValueError(str(error)) from error
    if cluster.config.tls_enabled and not cluster.config.http_anonymous_read:
        raise ValueError(
            f"This view requires `http_anonymous_read: true` in {cluster.config_path}. Alternatively, run: paxosctl ui"
        )
    return cluster


class _ClusterSession:
    """The cluster view of one browser connection."""

    _log = Logger()

    def __init__(self, backend: LocalBackend, faults: dict[NodeId, str], send: Send) -> None:
        self._backend = backend
        self._members = backend.config.members
        self._faults = faults
        self._reported_faults: dict[NodeId, str] | None = None
        self._send = send
        self._pool = HTTPConnectionPool(backend.clock)
        self._agent = Agent(backend.clock, pool=self._pool)
        shared = backend.config.shared
        recording = Recording(shared.cluster, shared.engine, shared.application, self._members, 0)
        nodes = {node: str(node) for node in self._members}
        send({"recording": recording.pack() | {"live": nodes, "grafana": backend.config.grafana_url}})
        self._spawn(self._load_fault_rules())

    def on_message(self, message: Any) -> None:
        match message:
            case {"poll": int(node), "after": int(after), "id": int(request_id)} if node in self._members:
                self._report_faults()
                self._spawn(self._poll(NodeId(node), after, request_id))
            case {"action": str(action), "node": int(node)} if action in ACTIONS and node in self._members:
                self._spawn(self._perform(action, NodeId(node)))
            case _:
                raise ValueError(f"invalid cluster request: {message!r}")

    def close(self) -> None:
        self._send = lambda message: None
        self._spawn(self._pool.closeCachedConnections())

    def _spawn(self, work: Coroutine[Any, Any, None] | Deferred[None]) -> None:
        deferred = work if isinstance(work, Deferred) else Deferred.fromCoroutine(work)
        deferred.addErrback(lambda failure: self._log.failure("cluster request from the web UI failed", failure))

    async def _poll(self, node: NodeId, after: int, request_id: int) -> None:
        """Forward a node's recording update to the browser, or None if the node is unreachable."""
        update = None
        url = f"http://{self._backend.config.node(node).http}/segments?after={after}"
        try:
            response = await self._agent.request(b"GET", url.encode()).addTimeout(POLL_TIMEOUT_S, self._backend.clock)
            update = msgspec.Raw(await readBody(response).addTimeout(POLL_TIMEOUT_S, self._backend.clock))
        except TimeoutError:
            return  # The browser has its own timeout.
        except ConnectError, ConnectionLost, ResponseFailed:
            pass
        self._send({"id": request_id, "update": update})

    async def _perform(self, action: str, node: NodeId) -> None:
        fault = self._get_fault(node)
        if fault == BUSY or bool(fault) != (action == HEAL):
            return  # Another request changed the node's state first.
        self._faults[node] = BUSY
        self._report_faults()
        try:
            if action == HEAL:
                await self._backend.heal(InjectedFault(_make_fault(fault, node), 0, 0))
            else:
                await self._backend.inject(_make_fault(action, node))
            fault = action
        except (ClusterError, NodeError) as error:
            self._send({"error": str(error)})
        finally:
            self._faults[node] = fault if fault in FAULT_RULES else ""
        self._report_faults()

    def _get_fault(self, node: NodeId) -> str:
        """Return the action that caused the node's current fault, `BUSY`, or "" if the node is healthy."""
        recorded = self._faults.get(node, "")
        if recorded == BUSY:
            return BUSY
        state = self._backend.cluster.state(node)
        if state == EXITED:
            self._faults[node] = ""  # Fault rules do not survive a restart.
        return {EXITED: KILL, PAUSED: PAUSE}.get(state, recorded)

    def _report_faults(self) -> None:
        """Send the nodes' faults to the browser if they have changed."""
        faults = {node: fault for node in self._members if (fault := self._get_fault(node))}
        if faults != self._reported_faults:
            self._reported_faults = faults
            self._send({"faults": faults})

    async def _load_fault_rules(self) -> None:
        """Load the message faults that were injected before this session started."""
        for node, status in (await self._backend.fetch_statuses()).items():
            if isinstance(status, NodeStatus) and self._faults.get(node) != BUSY:
                self._faults[node] = action_for_rules(status.faults or ())


def _make_fault(action: str, node: NodeId) -> Fault:
    if action in FAULT_RULES:
        return Fault(MESSAGE_FAULT, (node,), {"rules": rules_for_action(action, node)})
    return Fault(action, (node,))
