"""A cluster of local node processes whose files all live in one directory.

The directory layout is::

    cluster.yml          configuration, written by `LocalCluster.create`
    certs/               certificates and keys (see `paxos_twisted.security.identity`)
    data/1, …            data directories
    logs/node-1.log, …   node output
    processes.json       the cluster's processes
"""

import os
import shutil
import sqlite3
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from types import TracebackType
from typing import Final, Self, Unpack

from paxos_twisted.admin.admin_client import (
    NodeError,
    NodeUnreachableError,
    fetch_statuses,
    find_leader,
    make_admin_clients,
)
from paxos_twisted.admin.consistency_check import is_available
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.limits import ADMIN_TIMEOUT_S
from paxos_twisted.common.ownership import check_not_planted
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import load, make_config
from paxos_twisted.config.render import ETCD_PORT_OFFSET, HTTP_PORT_OFFSET, ServiceKeys, is_lab_auction
from paxos_twisted.security.credential_files import CERT_DIR_NAME as CERTS
from paxos_twisted.storage.directory import bootstrap
from paxos_twisted.storage.directory import create as create_data_directory
from paxos_twisted.storage.errors import StoreError
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.load_factor import load_factor
from paxos_twisted_lab.local.ports import allocate_ports, are_free
from paxos_twisted_lab.local.processes import EXITED, PAUSED, RUNNING, Process, identify, spawn
from paxos_twisted_lab.local.state_file import ClusterState, read_state, update_state

CONFIG_FILE: Final = "cluster.yml"

READY_TIMEOUT_S: Final = 30.0
"""Default readiness timeout. A node normally becomes ready within a second."""

STOP_TIMEOUT_S: Final = 10.0
"""Time allowed for a graceful shutdown before the process is killed."""

POLL_INTERVAL_S: Final = 0.05
"""Minimum polling interval. Polling three nodes costs about 20 ms of CPU time, mostly for TLS."""

LOG_LINES_SHOWN: Final = 8

ANONYMOUS_READ_CONFIG: Final = "http_anonymous_read: true  # Remove this before exposing the nodes to other hosts.\n"


class LocalCluster:
    """A manager for the nodes in a cluster directory. As a context manager, it kills the nodes it started on exit.

    All methods block. By default, nodes die with the thread that started them, so start them from the main thread.
    """

    def __init__(self, directory: str | os.PathLike[str], *, die_with_parent: bool = True) -> None:
        """Open an existing cluster directory.

        Raises:
            ClusterError: The directory does not contain a cluster.
            ConfigError: The configuration is invalid.
        """
        self.directory = Path(directory).absolute()
        self.config_path = self.directory / CONFIG_FILE
        if not has_cluster(self.directory):
            raise ClusterError(
                f"no cluster found in {self.directory}; run `paxoscluster up`, or select another directory with --dir"
            )
        self.config = load(self.config_path)
        self.members = self.config.members
        self.apis = make_admin_clients(self.config)
        self._die_with_parent = die_with_parent
        self._children: dict[NodeId, subprocess.Popen[bytes]] = {}
        self._failed: list[NodeId] = []
        self.options: dict[NodeId, list[str]] = {}
        """Extra command-line options for each node, applied at its next start."""
        self.startup_faults: dict[NodeId, str] = {}
        """The fault to inject into each node at its next start. See `paxos_twisted_lab.local.faulty_node`."""
        self.versions_ahead: dict[NodeId, int] = dict.fromkeys(self.members, 0)
        """Number of future versions that each node emulates from its next start."""

    @classmethod
    def create(
        cls,
        directory: str | os.PathLike[str],
        f: int = 1,
        *,
        name: str = "local",
        base_port: int | None = None,
        nodes: int | None = None,
        extra_config: str = "",
        die_with_parent: bool = True,
        **keys: Unpack[ServiceKeys],
    ) -> Self:
        """Create the configuration, certificates and data directories of a new cluster without starting it.

        On failure, the files created so far are removed.

        Args:
            directory: The cluster directory.
            f: The number of failures to tolerate. The cluster has 2f+1 nodes.
            name: The cluster name.
            base_port: The start of the preferred port range. If it is None or in use, free ports are allocated.
            nodes: The number of nodes, which overrides `f`.
            extra_config: YAML to append to the configuration.
            die_with_parent: Whether the nodes are killed when this process exits.
            **keys: The engine, application and profile, and the settings of a lab auction.

        Raises:
            ClusterError: The directory already contains a cluster or is not writable.
            ConfigError: The resulting configuration is invalid.
            ValueError: An argument is invalid.
            OSError: Not enough ports are free.
        """
        root = Path(directory).absolute()
        path = root / CONFIG_FILE
        if has_cluster(root):
            raise ClusterError(f"cannot create a cluster: {path} already exists")
        if is_lab_auction(keys) and "service_port" not in keys:
            keys["service_port"] = base_port if base_port and are_free([base_port]) else allocate_ports(1)[0]
        text = make_config(
            f,
            cluster=name,
            ports=_choose_ports(2 * f + 1 if nodes is None else nodes, base_port, keys.get("application")),
            nodes=nodes,
            extra_config=extra_config
            if "http_anonymous_read:" in extra_config
            else ANONYMOUS_READ_CONFIG + extra_config,
            **keys,
        )
        try:
            with ExitStack() as undo:
                _write_config(root, text, undo)
                if not (root / CERTS).exists():
                    undo.callback(shutil.rmtree, root / CERTS, ignore_errors=True)
                cluster = cls(root, die_with_parent=die_with_parent)
                cluster._initialize(undo)
                undo.pop_all()
        except (OSError, sqlite3.Error, StoreError) as error:
            reason = getattr(error, "strerror", None) or error
            raise ClusterError(f"cannot create a cluster in {root}: {reason}") from error
        return cluster

    def initialize_if_new(self) -> None:
        """Create the data directories if the cluster has only a configuration, as after `paxosctl config generate`.

        If any node has data or was ever started, a missing directory means data loss and is not recreated.
        """
        if not any(node.data_dir.exists() or self.process(node.id) for node in self.config.nodes):
            with ExitStack() as undo:
                self._initialize(undo)
                undo.pop_all()

    def refresh_certificates(self) -> None:
        """Issue the certificates that are missing or about to expire, and name them on stderr.

        Raises:
            IdentityError: The CA is missing. A new one would lock out everyone who has a copy of the old files.
        """
        if self.config.tls_enabled and (changes := ensure_certificates(self.config, may_create_ca=False).describe()):
            print(f"certificates in {self.config.cert_dir}:\n{changes}", file=sys.stderr)

    def erase(self) -> None:
        """Stop all nodes and replace their data with that of a new cluster. Ports and certificates remain.

        Each deleted directory is named on stderr.

        Raises:
            ClusterError: A data directory is outside the cluster's directory, as in a handwritten configuration.
        """
        directories = [node.data_dir for node in self.config.nodes]
        if outside := [path for path in directories if self.directory.resolve() not in path.resolve().parents]:
            raise ClusterError(f"{outside[0]} is not inside {self.directory}, so it was not deleted")
        self.stop(*self.members)
        self.disown()
        for directory in filter(Path.exists, directories):
            shutil.rmtree(directory)
            print(f"deleted {directory}", file=sys.stderr)
        with ExitStack() as undo:
            self._initialize(undo)
            undo.pop_all()

    def _initialize(self, undo: ExitStack) -> None:
        """Create the data directories of a new cluster, and its CA unless it has one."""
        if self.config.tls_enabled:
            ensure_certificates(self.config)
        created: dict[NodeId, tuple[Path, str]] = {}
        for node in self.config.nodes:
            if not node.data_dir.exists():  # Never remove a directory that already existed.
                undo.callback(shutil.rmtree, node.data_dir, ignore_errors=True)
            storage_id = create_data_directory(node.data_dir, self.config.shared.cluster, node.id)
            created[node.id] = node.data_dir, storage_id
        bootstrap(created, self.config.shared.cluster)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.kill_all()

    # Queries

    def process(self, node: NodeId) -> Process | None:
        """Return the node's most recent process, which may have exited, or None if it was never started."""
        return read_state(self.directory).nodes.get(node)

    def state(self, node: NodeId) -> str:
        """Return the state of the node's process: `EXITED`, `RUNNING` or `PAUSED`."""
        self._reap(node)
        process = self.process(node)
        return EXITED if process is None else process.state

    def alive(self) -> list[NodeId]:
        """Return the nodes whose processes are running or paused."""
        return [node for node in self.members if self.state(node) != EXITED]

    def supervisor(self) -> Process | None:
        """Return the foreground process that supervises the nodes, or None if there is none other than this one."""
        supervisor = read_state(self.directory).supervisor
        if supervisor is None or supervisor.state == EXITED or supervisor.pid == os.getpid():
            return None
        return supervisor

    def log_path(self, node: NodeId) -> Path:
        """Return the path of the node's log file."""
        return self.directory / "logs" / f"node-{node}.log"

    def statuses(self) -> dict[NodeId, NodeStatus | NodeError]:
        """Return each node's status or error. Exited and paused nodes are reported as unreachable without a request."""
        for api in self.apis.values():
            api.timeout_s = ADMIN_TIMEOUT_S * load_factor()
        states = {node: self.state(node) for node in self.members}
        responses = fetch_statuses({node: self.apis[node] for node, state in states.items() if state == RUNNING})
        errors = {node: NodeUnreachableError(f"process {state}") for node, state in states.items()}
        return {node: responses.get(node, errors[node]) for node in self.members}

    def leader(self, timeout_s: float = READY_TIMEOUT_S, *, other_than: NodeId | None = None) -> NodeId:
        """Wait until a node other than `other_than` is the leader, and return its ID.

        Raises:
            ClusterError: The timeout expired.
        """
        leader: NodeId | None = None

        def has_leader() -> bool:
            nonlocal leader
            leader = find_leader(self.statuses().values())
            return leader is not None and leader != other_than

        self.wait_until(has_leader, timeout_s, "no leader")
        assert leader is not None
        return leader

    def wait_available(self, timeout_s: float = READY_TIMEOUT_S) -> dict[NodeId, NodeStatus | NodeError]:
        """Wait until the cluster has a leader or, for a leaderless engine, a ready node.

        Returns:
            The statuses that satisfied the condition. On a busy host, the leader may have changed since.

        Raises:
            ClusterError: The timeout expired.
        """
        statuses: dict[NodeId, NodeStatus | NodeError] = {}

        def poll() -> bool:
            nonlocal statuses
            statuses = self.statuses()
            return is_available(statuses.values())

        self.wait_until(poll, timeout_s, "the cluster is still unavailable")
        return statuses

    # Process control

    def use_roles(self, roles_file: Path | None) -> None:
        """Select custom Paxos roles, or the built-in ones, for every node that any command starts from now on."""
        with update_state(self.directory) as state:
            state.roles_file = "" if roles_file is None else str(roles_file.absolute())

    def start(self, *nodes: NodeId) -> None:
        """Start the given nodes (all by default) unless they are running. Do not wait for readiness.

        Raises:
            OSError: A process could not be spawned, or the state file could not be written. Any processes started by
                this call are killed.
        """
        previous_children = self._children.copy()
        try:
            with update_state(self.directory) as state:
                self._start(state, nodes or self.members)
                state.supervisor = identify(os.getpid()) if self._die_with_parent else None
        except OSError:
            for node, child in self._children.items():
                if previous_children.get(node) is not child:
                    child.kill()  # Other commands could not stop a process that is missing from the state file.
                    child.wait()
            raise

    def wait_ready(self, *nodes: NodeId, timeout_s: float = READY_TIMEOUT_S, max_failures: int = 0) -> None:
        """Wait until nodes are ready.

        Args:
            *nodes: The nodes to wait for. The default is all nodes.
            timeout_s: The timeout on an idle host.
            max_failures: The number of nodes that may exit or time out.

        Raises:
            ClusterError: More than `max_failures` nodes failed. The message includes log excerpts.
        """
        waiting = list(nodes or self.members)
        reasons: dict[NodeId, str] = {}
        exited: list[NodeId] = []

        def poll() -> bool:
            for node in list(waiting):
                reason = self.apis[node].readiness_error()
                if reason is None:
                    waiting.remove(node)
                elif self.state(node) == EXITED and node not in read_state(self.directory).start_requests:
                    waiting.remove(node)
                    exited.append(node)
                else:
                    reasons[node] = reason
            return len(exited) > max_failures or not waiting

        try:
            self.wait_until(poll, timeout_s, "not ready")
        except ClusterError as error:
            if len(exited) + len(waiting) <= max_failures:
                return
            node = waiting[0]
            text = f"node {node} is not ready after {timeout_s:g} s: {reasons.get(node)}\n{self.read_log_tail(node)}"
            raise ClusterError("\n".join([text, *map(self._describe_exit, exited)])) from error
        if len(exited) > max_failures:
            raise ClusterError("\n".join(map(self._describe_exit, exited)))

    def wait_running(self, node: NodeId) -> None:
        """Wait until a node has recovered its log. Unlike readiness, that needs no quorum.

        Raises:
            ClusterError: The node exited, or the timeout expired.
        """

        def is_running() -> bool:
            if self.state(node) == EXITED:
                raise ClusterError(self._describe_exit(node))
            status = self.statuses()[node]
            return isinstance(status, NodeStatus) and not status.is_starting

        self.wait_until(is_running, READY_TIMEOUT_S, f"node {node} has not started")

    def take_failures(self) -> list[str]:
        """Return a message with a log excerpt for each child that exited with an error since the last call."""
        for node in self.members:
            if self.state(node) == EXITED:  # The main thread has exited, but other threads may still be running.
                self._wait_exited(node, STOP_TIMEOUT_S)
        failed, self._failed = self._failed, []
        return [self._describe_exit(node) for node in failed]

    def kill(self, *nodes: NodeId) -> list[NodeId]:
        """Send SIGKILL to the nodes, wait for them to exit, and return those that were alive."""
        signaled = self._signal(nodes, SIGKILL)
        for node in nodes:  # Also reap nodes that had already exited.
            self._wait_exited(node, STOP_TIMEOUT_S)
        return signaled

    def kill_all(self) -> None:
        """Kill every node that this object started, including paused ones."""
        self.kill(*self.owned_nodes())

    def pause(self, *nodes: NodeId) -> list[NodeId]:
        """Suspend nodes with SIGSTOP, leaving their sockets open. Return the nodes that were signaled."""
        return self._signal(nodes, SIGSTOP)

    def resume(self, *nodes: NodeId) -> list[NodeId]:
        """Resume nodes with SIGCONT. Return the nodes that were signaled."""
        return self._signal(nodes, SIGCONT)

    def stop(self, *nodes: NodeId, timeout_s: float = STOP_TIMEOUT_S) -> list[NodeId]:
        """Shut nodes down gracefully with SIGTERM. Kill and return any that have not exited after `timeout_s`."""
        signaled = self._signal(nodes, SIGTERM)
        self._signal(nodes, SIGCONT)
        deadline = time.monotonic() + timeout_s
        timed_out = [node for node in signaled if not self._wait_exited(node, max(0.0, deadline - time.monotonic()))]
        self.kill(*timed_out)
        return timed_out

    def restart(self, node: NodeId) -> None:
        """Stop a node and start it again, without waiting for readiness."""
        self.stop(node)
        self.start(node)

    def owned_nodes(self) -> list[NodeId]:
        """Return the nodes whose most recent process was started by this object."""
        processes = read_state(self.directory).nodes
        # Comparing PIDs is safe, because the PID of an unreaped child cannot be reused.
        return [
            node
            for node, child in self._children.copy().items()
            if node in processes and processes[node].pid == child.pid
        ]

    def is_supervisor(self) -> bool:
        """Return whether the state file still names this process as the supervisor."""
        return read_state(self.directory).supervisor == identify(os.getpid())

    def disown(self) -> None:
        """Clear the supervisor in the state file, which causes that process to exit."""
        with update_state(self.directory) as state:
            state.supervisor = None
            state.start_requests = []

    def start_requested(self) -> None:
        """Start the nodes that other commands have queued with `request_start`."""
        if read_state(self.directory).start_requests:
            with update_state(self.directory) as state:
                if state.supervisor == identify(os.getpid()):
                    self._start(state, map(NodeId, state.start_requests))

    def request_start(self, *nodes: NodeId) -> None:
        """Start the given nodes (all by default), through the supervisor if there is one so that they exit with it."""
        if self.supervisor() is None:
            self.start(*nodes)
            return
        with update_state(self.directory) as state:
            state.start_requests += nodes or self.members

    def read_log_tail(self, node: NodeId) -> str:
        """Return the last lines of the node's log, indented for use in an error message."""
        try:
            lines = self.log_path(node).read_text(encoding="utf-8", errors="replace").splitlines()
        except OSError:
            lines = []
        tail = lines[-LOG_LINES_SHOWN:] or ["(the log is empty)"]
        return "\n".join(f"    {line}" for line in tail) + f"\n    (full log: {self.log_path(node)})"

    # Helpers

    def _start(self, state: ClusterState, nodes: Iterable[NodeId]) -> None:
        for node in nodes:
            state.start_requests = [other for other in state.start_requests if other != node]
            previous = state.nodes.get(node)
            if previous is not None and previous.state != EXITED:
                continue
            if previous is not None:
                previous.wait(STOP_TIMEOUT_S)  # Wait for it to release its ports and data directory.
            self._reap(node)
            fault_kind = self.startup_faults.get(node, "")
            versions_ahead = self.versions_ahead.get(node, 0)
            program = (
                ["paxos_twisted_lab.local.faulty_node", str(versions_ahead), fault_kind, state.roles_file]
                if fault_kind or versions_ahead or state.roles_file
                else ["paxos_twisted.server"]
            )
            arguments = [*program, "--config", str(self.config_path), "--node-id", str(node)]
            arguments += self.options.get(node, [])
            # A cluster restored from a backup has no log directory yet.
            self.log_path(node).parent.mkdir(exist_ok=True)
            child, process = spawn(arguments, self.log_path(node), die_with_parent=self._die_with_parent)
            self._children[node] = child
            state.nodes[node] = process

    def _signal(self, nodes: Iterable[NodeId], signum: Signals) -> list[NodeId]:
        processes = read_state(self.directory).nodes
        return [node for node in nodes if node in processes and processes[node].send(signum)]

    def _wait_exited(self, node: NodeId, timeout_s: float) -> bool:
        process = self.process(node)
        has_exited = process is None or process.wait(timeout_s * load_factor())
        self._reap(node)
        return has_exited

    def _reap(self, node: NodeId) -> None:
        """Reap the node's process if it has exited, and record a failure if it exited with an error."""
        child = self._children.get(node)
        if child is not None and child.poll() is not None:
            del self._children[node]
            if child.returncode > 0:  # Zero is a clean exit, and negative codes are signals.
                self._failed.append(node)

    def _describe_exit(self, node: NodeId) -> str:
        return f"node {node} exited:\n{self.read_log_tail(node)}"

    def wait_until(self, condition: Callable[[], bool], timeout_s: float, error_message: str) -> None:
        """Poll until `condition` returns True. The timeout is scaled by the host's load factor.

        Raises:
            ClusterError: The timeout expired. The message starts with `error_message`.
        """
        started = polled_at = time.monotonic()
        while not condition():
            now = time.monotonic()
            if now - started >= timeout_s * load_factor():
                raise ClusterError(f"{error_message} after {timeout_s:g} s (logs: {self.directory / 'logs'})")
            time.sleep(max(POLL_INTERVAL_S, now - polled_at))  # Back off if the nodes are slow to respond.
            polled_at = time.monotonic()


def has_cluster(directory: Path) -> bool:
    """Return whether a directory has a cluster's configuration.

    Raises:
        ClusterError: Another user has planted the directory or the configuration, which names code to import.
    """
    exists = (directory / CONFIG_FILE).exists()
    try:
        check_not_planted(directory / CONFIG_FILE)
    except OSError as error:
        raise ClusterError(f"{error}; select another directory with --dir") from error
    return exists


def _write_config(root: Path, config: str, undo: ExitStack) -> None:
    """Create the parent of the data directories and write the configuration, registering its removal in `undo`."""
    check_not_planted(root / "data", claim=True)
    (root / "data").mkdir(parents=True, exist_ok=True)
    undo.callback((root / CONFIG_FILE).unlink, missing_ok=True)
    (root / CONFIG_FILE).write_text(config, encoding="utf-8")


def _choose_ports(count: int, base_port: int | None, application: str | None) -> list[tuple[int, ...]]:
    """Return each node's port, HTTP port and, for the etcd application, etcd port."""
    offsets = (0, HTTP_PORT_OFFSET, ETCD_PORT_OFFSET) if application == "etcd" else (0, HTTP_PORT_OFFSET)
    if base_port is not None:
        groups = [tuple(base_port + offset + i for offset in offsets) for i in range(1, count + 1)]
        if are_free([port for group in groups for port in group]):
            return groups
    ports = allocate_ports(len(offsets) * count)
    return [tuple(ports[i::count]) for i in range(count)]


__all__ = ["EXITED", "PAUSED", "RUNNING", "ClusterError", "LocalCluster", "has_cluster"]
