"""The web UI's cluster view: live recordings and fault injection for a local cluster.

The browser sends `{"poll": 2, "after": …, "id": 7}` to fetch node 2's recent activity, or `{"action": "kill", "node":
2}` to inject or heal a fault. The nodes report their message faults themselves, so the server adds only what it knows
about their processes.
"""
# mypy: disallow-untyped-calls=False
# See paxos_twisted.server.web.http.

from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final

import msgspec
from twisted.internet.defer import Deferred, TimeoutError
from twisted.internet.error import ConnectError, ConnectionLost
from twisted.internet.threads import deferToThread
from twisted.logger import Logger
from twisted.web.client import Agent, HTTPConnectionPool, ResponseFailed, readBody
from twisted.web.http import OK

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.admin.ui_actions import FAULT_RULES, HEAL, rules_for_action
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import ConfigError
from paxos_twisted.config.discovery import LOCAL_DIRECTORY
from paxos_twisted.observability.recording.page import Recording
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.harness.faults import KILL, PAUSE, Fault
from paxos_twisted_lab.local.backend import LocalBackend
from paxos_twisted_lab.local.cluster import EXITED, PAUSED, RUNNING, LocalCluster
from paxos_twisted_lab.webui.server import Send, ViewSession

RESTART: Final = "restart"
RESUME: Final = "resume"

ACTIONS: Final = {KILL: RUNNING, PAUSE: RUNNING, RESTART: EXITED, RESUME: PAUSED} | dict.fromkeys(
    (*FAULT_RULES, HEAL), RUNNING
)
"""The process state in which each action applies."""

BUSY: Final = "busy"
"""The fault state of a node on which an action is in progress."""

SILENCES: Final = {EXITED: "down", RUNNING: "starting", PAUSED: "suspended"}
"""Why a node refuses connections, by the state of its process. See `Silence` in history.ts."""

POLL_TIMEOUT_S: Final = 5.0
"""The timeout for polling a node, which may be paused."""

START_TIMEOUT_S: Final = 10.0
"""The time in which the process that owns the cluster must act on a request to start a node."""


class ClusterView:
    """Session factory for the live view of the cluster in a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._busy: set[NodeId] = set()

    def __call__(self, send: Send) -> ViewSession:
        """Create a session for a new connection.

        Raises:
            ValueError: The cluster cannot be opened.
        """
        return _ClusterSession(LocalBackend(open_cluster(self._directory)), self._busy, send)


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

    def __init__(self, backend: LocalBackend, busy: set[NodeId], send: Send) -> None:
        self._backend = backend
        self._members = backend.config.members
        self._busy = busy
        self._config_version = _read_version(backend.cluster.config_path)
        self._reported_faults: dict[NodeId, str] | None = None
        self._send = send
        self._pool = HTTPConnectionPool(backend.clock)
        self._agent = Agent(backend.clock, pool=self._pool)
        shared = backend.config.shared
        recording = Recording(shared.cluster, shared.engine, shared.application, self._members, 0)
        nodes = {node: str(node) for node in self._members}
        send({"recording": recording.pack() | {"live": nodes, "grafana": backend.config.grafana_url}})

    def on_message(self, message: Any) -> None:
        if _read_version(self._backend.cluster.config_path) != self._config_version:
            self._send({"is_replaced": True})  # The nodes may have other addresses now.
            return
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
        """Forward a node's recording update to the browser, or the reason why there is none."""
        update: msgspec.Raw | str = "unknown"
        url = f"http://{self._backend.config.node(node).http}/segments?after={after}"
        try:
            response = await self._agent.request(b"GET", url.encode()).addTimeout(POLL_TIMEOUT_S, self._backend.clock)
            body = await readBody(response).addTimeout(POLL_TIMEOUT_S, self._backend.clock)
            if response.code == OK:
                update = msgspec.Raw(body)
        except TimeoutError:
            return  # The browser has its own timeout.
        except ConnectError:
            update = SILENCES[self._backend.cluster.state(node)]
        except ConnectionLost, ResponseFailed:
            pass
        self._send({"id": request_id, "update": update})

    async def _perform(self, action: str, node: NodeId) -> None:
        if node in self._busy or self._backend.cluster.state(node) != ACTIONS[action]:
            return  # Another request changed the node's state first.
        self._busy.add(node)
        self._report_faults()
        try:
            await self._apply(action, node)
        except (ClusterError, NodeError, OSError) as error:
            self._send({"error": str(error)})
        finally:
            self._busy.discard(node)
        self._report_faults()

    async def _apply(self, action: str, node: NodeId) -> None:
        """Perform an action, without waiting for the node to become ready, which it cannot without a quorum."""
        cluster = self._backend.cluster
        if action == RESTART:
            cluster.request_start(node)
            await deferToThread(
                cluster.wait_until, lambda: cluster.state(node) != EXITED, START_TIMEOUT_S, f"node {node} did not start"
            )
        elif action == RESUME:
            cluster.resume(node)
        elif action in (KILL, PAUSE):
            await self._backend.inject(Fault(action, (node,)))
        else:
            await deferToThread(cluster.apis[node].post, "fault", {"seed": 0, "rules": rules_for_action(action, node)})

    def _report_faults(self) -> None:
        """Tell the browser which processes are killed, paused or busy, if that has changed."""
        states = {node: self._backend.cluster.state(node) for node in self._members}
        faults = {node: KILL if state == EXITED else PAUSE for node, state in states.items() if state != RUNNING}
        faults |= dict.fromkeys(self._busy, BUSY)
        if faults != self._reported_faults:
            self._reported_faults = faults
            self._send({"faults": faults})


def _read_version(path: Path) -> int | None:
    """Return a number that changes when a file does, or None if the file is missing."""
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return None
