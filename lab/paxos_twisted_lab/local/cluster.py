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
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM, Signals
from types import TracebackType
from typing import Final, Self

from paxos_twisted.admin.admin_client import (
    TIMEOUT_S,
    NodeError,
    NodeStatus,
    NodeUnreachable,
    all_statuses,
    apis_of,
    who_leads,
)
from paxos_twisted.admin.consistency_check import is_served
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.config.config import load, make_config
from paxos_twisted.security.identity import FOLDER as CERTS
from paxos_twisted.storage.directory import begin
from paxos_twisted.storage.directory import create as create_data_directory
from paxos_twisted.storage.errors import StoreError
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local.load_factor import crowd
from paxos_twisted_lab.local.ports import are_free, free_ports
from paxos_twisted_lab.local.processes import FROZEN, GONE, RUNNING, Process, identify, spawn
from paxos_twisted_lab.local.state_file import Memory, recall, remembering

CONFIG: Final = "cluster.yml"

READY_S: Final = 30.0
"""Default readiness timeout. A node normally becomes ready within a second."""

STOP_S: Final = 10.0
"""Time allowed for a graceful shutdown before the process is killed."""

POLL_S: Final = 0.05
"""Minimum polling interval. Polling three nodes costs about 20 ms of CPU time, mostly for TLS."""

LOG_LINES_SHOWN: Final = 8

OPEN_PAGES: Final = "pages: open  # browsers and curl may look. Remove this before other machines reach the nodes\n"


class LocalCluster:
    """A manager for the nodes in a cluster directory. As a context manager, it kills the nodes it started on exit.

    All methods block. By default, nodes die with the thread that started them, so start them from the main thread.
    """

    def __init__(self, directory: str | os.PathLike[str], *, dies_with_us: bool = True) -> None:
        """Open an existing cluster directory.

        Raises:
            ClusterError: The directory does not contain a cluster.
            ConfigError: The configuration is invalid.
        """
        self.directory = Path(directory).absolute()
        self.config_path = self.directory / CONFIG
        if not self.config_path.exists():
            raise ClusterError(
                f"there is no cluster in {self.directory}; start one: paxoscluster up; or name its folder: --dir"
            )
        self.config = load(self.config_path)
        self.members = self.config.members
        self.apis = apis_of(self.config)
        self._dies_with_us = dies_with_us
        self._children: dict[NodeId, subprocess.Popen[bytes]] = {}
        self._failed: list[NodeId] = []
        self.options: dict[NodeId, list[str]] = {}
        """Extra command-line options for each node, applied at its next start."""
        self.harms: dict[NodeId, str] = {}
        """The fault to inject into each node at its next start. See `paxos_twisted_lab.local.faulty_node`."""
        self.ahead: dict[NodeId, int] = dict.fromkeys(self.members, 0)
        """Number of future versions that each node emulates from its next start."""

    @classmethod
    def create(
        cls,
        directory: str | os.PathLike[str],
        f: int = 1,
        *,
        engine: str = "multipaxos",
        application: str = "bank",
        profile: str = "default",
        name: str = "local",
        base_port: int | None = None,
        nodes: int | None = None,
        more: str = "",
        dies_with_us: bool = True,
    ) -> Self:
        """Create the configuration, certificates and data directories of a new cluster without starting it.

        On failure, the files created so far are removed.

        Args:
            directory: The cluster directory.
            f: The number of failures to tolerate. The cluster has 2f+1 nodes.
            engine: The name of the consensus engine.
            application: The name of the application.
            profile: The configuration profile.
            name: The cluster name.
            base_port: The start of the preferred port range. If it is None or in use, free ports are allocated.
            nodes: The number of nodes, which overrides `f`.
            extra_config: YAML to append to the configuration.
            die_with_parent: Whether the nodes are killed when this process exits.

        Raises:
            ClusterError: The directory already contains a cluster or is not writable.
            ConfigError: The resulting configuration is invalid.
            ValueError: An argument is invalid.
            OSError: Not enough ports are free.
        """
        folder = Path(directory).absolute()
        path = folder / CONFIG
        if path.exists():
            raise ClusterError(f"{path} exists: there is a cluster in this directory already")
        text = make_config(
            f,
            cluster=name,
            engine=engine,
            application=application,
            profile=profile,
            ports=_ports(2 * f + 1 if nodes is None else nodes, base_port),
            nodes=nodes,
            more=more if "pages:" in more else OPEN_PAGES + more,
        )
        try:
            with ExitStack() as undo:
                _write_all(folder, text, undo)
                if not (folder / CERTS).exists():
                    undo.callback(shutil.rmtree, folder / CERTS, ignore_errors=True)
                config = load(path)
                if config.is_encrypted:
                    make_certificates(config)
                cluster = cls(folder, dies_with_us=dies_with_us)
                cluster._make_data(undo)
                undo.pop_all()
        except (OSError, sqlite3.Error, StoreError) as error:
            why = getattr(error, "strerror", None) or error
            raise ClusterError(f"no cluster can be made in {folder}: {why}") from error
        return cluster

    def begin_if_new(self) -> None:
        """Create the data directories if the cluster has only a configuration, as after `paxosctl config generate`.

        If any node has data or was ever started, a missing directory means data loss and is not recreated.
        """
        if not any(node.data_dir.exists() or self.process(node.id) for node in self.config.nodes):
            with ExitStack() as undo:
                self._make_data(undo)
                undo.pop_all()

    def _make_data(self, undo: ExitStack) -> None:
        made: dict[NodeId, tuple[Path, str]] = {}
        for node in self.config.nodes:
            if not node.data_dir.exists():  # Never remove a directory that already existed.
                undo.callback(shutil.rmtree, node.data_dir, ignore_errors=True)
            identity = create_data_directory(node.data_dir, self.config.shared.cluster, node.id)
            made[node.id] = node.data_dir, identity
        begin(made, self.config.shared.cluster)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill_all()

    # Queries

    def process(self, node: NodeId) -> Process | None:
        """Return the node's most recent process, which may have exited, or None if it was never started."""
        return recall(self.directory).nodes.get(node)

    def state(self, node: NodeId) -> str:
        """Return the state of the node's process: `EXITED`, `RUNNING` or `PAUSED`."""
        self._reap(node)
        process = self.process(node)
        return GONE if process is None else process.state

    def alive(self) -> list[NodeId]:
        """Return the nodes whose processes are running or paused."""
        return [node for node in self.members if self.state(node) != GONE]

    def runner(self) -> Process | None:
        """Return the foreground process that supervises the nodes, or None if there is none other than this one."""
        runner = recall(self.directory).runner
        if runner is None or runner.state == GONE or runner.pid == os.getpid():
            return None
        return runner

    def log(self, node: NodeId) -> Path:
        """Return the path of the node's log file."""
        return self.directory / "logs" / f"node-{node}.log"

    def statuses(self) -> dict[NodeId, NodeStatus | NodeError]:
        """Return each node's status or error. Exited and paused nodes are reported as unreachable without a request."""
        for api in self.apis.values():
            api.timeout_s = TIMEOUT_S * crowd()
        states = {node: self.state(node) for node in self.members}
        told = all_statuses({node: self.apis[node] for node, state in states.items() if state == RUNNING})
        silent = {node: NodeUnreachable(f"its process is {state}") for node, state in states.items()}
        return {node: told.get(node, silent[node]) for node in self.members}

    def leader(self, timeout_s: float = READY_S, *, other_than: NodeId | None = None) -> NodeId:
        """Wait until a node other than `other_than` is the leader, and return its ID.

        Raises:
            ClusterError: The timeout expired.
        """
        found: NodeId | None = None

        def is_found() -> bool:
            nonlocal found
            found = who_leads(self.statuses().values())
            return found is not None and found != other_than

        self.until(is_found, timeout_s, "no node leads")
        assert found is not None
        return found

    def wait_served(self, timeout_s: float = READY_S) -> dict[NodeId, NodeStatus | NodeError]:
        """Wait until the cluster has a leader or, for a leaderless engine, a ready node.

        Returns:
            The statuses that satisfied the condition. On a busy host, the leader may have changed since.

        Raises:
            ClusterError: The timeout expired.
        """
        found: dict[NodeId, NodeStatus | NodeError] = {}

        def is_done() -> bool:
            nonlocal found
            found = self.statuses()
            return is_served(found.values())

        self.until(is_done, timeout_s, "no node serves")
        return found

    # Process control

    def start(self, *nodes: NodeId) -> None:
        """Start the given nodes (all by default) unless they are running. Do not wait for readiness.

        Raises:
            OSError: A process could not be spawned, or the state file could not be written. Any processes started by
                this call are killed.
        """
        before = self._children.copy()
        try:
            with remembering(self.directory) as memory:
                self._start(memory, nodes or self.members)
                memory.runner = identify(os.getpid()) if self._dies_with_us else None
        except OSError:
            for node, child in self._children.items():
                if before.get(node) is not child:
                    child.kill()  # Other commands could not stop a process that is missing from the state file.
                    child.wait()
            raise

    def wait_ready(self, *nodes: NodeId, timeout_s: float = READY_S, may_fail: int = 0) -> None:
        """Wait until nodes are ready.

        Args:
            *nodes: The nodes to wait for. The default is all nodes.
            timeout_s: The timeout on an idle host.
            max_failures: The number of nodes that may exit or time out.

        Raises:
            ClusterError: More than `max_failures` nodes failed. The message includes log excerpts.
        """
        waiting = list(nodes or self.members)
        why: dict[NodeId, str] = {}
        ended: list[NodeId] = []

        def is_over() -> bool:
            for node in list(waiting):
                reason = self.apis[node].not_ready()
                if reason is None:
                    waiting.remove(node)
                elif self.state(node) == GONE and node not in recall(self.directory).wanted:
                    waiting.remove(node)
                    ended.append(node)
                else:
                    why[node] = reason
            return len(ended) > may_fail or not waiting

        try:
            self.until(is_over, timeout_s, "not ready")
        except ClusterError as error:
            if len(ended) + len(waiting) <= may_fail:
                return
            node = waiting[0]
            text = f"node {node} is not ready after {timeout_s:g} s: {why.get(node)}\n{self.log_end(node)}"
            raise ClusterError("\n".join([text, *map(self._how_ended, ended)])) from error
        if len(ended) > may_fail:
            raise ClusterError("\n".join(map(self._how_ended, ended)))

    def take_failures(self) -> list[str]:
        """Return a message with a log excerpt for each child that exited with an error since the last call."""
        for node in self.members:
            if self.state(node) == GONE:  # The main thread has exited, but other threads may still be running.
                self._wait_gone(node, STOP_S)
        failed, self._failed = self._failed, []
        return [self._how_ended(node) for node in failed]

    def kill(self, *nodes: NodeId) -> list[NodeId]:
        """Send SIGKILL to the nodes, wait for them to exit, and return those that were alive."""
        hit = self._signal(nodes, SIGKILL)
        for node in nodes:  # Also reap nodes that had already exited.
            self._wait_gone(node, STOP_S)
        return hit

    def kill_all(self) -> None:
        """Kill every node that this object started, including paused ones."""
        self.kill(*self.ours())

    def freeze(self, *nodes: NodeId) -> list[NodeId]:
        """Suspend nodes with SIGSTOP, leaving their sockets open. Return the nodes that were signaled."""
        return self._signal(nodes, SIGSTOP)

    def thaw(self, *nodes: NodeId) -> list[NodeId]:
        """Resume nodes with SIGCONT. Return the nodes that were signaled."""
        return self._signal(nodes, SIGCONT)

    def stop(self, *nodes: NodeId, timeout_s: float = STOP_S) -> list[NodeId]:
        """Shut nodes down gracefully with SIGTERM. Kill and return any that have not exited after `timeout_s`."""
        hit = self._signal(nodes, SIGTERM)
        self._signal(nodes, SIGCONT)
        deadline = time.monotonic() + timeout_s
        late = [node for node in hit if not self._wait_gone(node, max(0.0, deadline - time.monotonic()))]
        self.kill(*late)
        return late

    def restart(self, node: NodeId) -> None:
        """Stop a node and start it again, without waiting for readiness."""
        self.stop(node)
        self.start(node)

    def ours(self) -> list[NodeId]:
        """Return the nodes whose most recent process was started by this object."""
        known = recall(self.directory).nodes
        # Comparing PIDs is safe, because the PID of an unreaped child cannot be reused.
        return [node for node, child in self._children.copy().items() if node in known and known[node].pid == child.pid]

    def is_runner(self) -> bool:
        """Return whether the state file still names this process as the supervisor."""
        return recall(self.directory).runner == identify(os.getpid())

    def disown(self) -> None:
        """Clear the supervisor in the state file, which causes that process to exit."""
        with remembering(self.directory) as memory:
            memory.runner = None
            memory.wanted = []

    def start_wanted(self) -> None:
        """Start the nodes that other commands have queued with `request_start`."""
        if recall(self.directory).wanted:
            with remembering(self.directory) as memory:
                if memory.runner == identify(os.getpid()):
                    self._start(memory, map(NodeId, memory.wanted))

    def request_start(self, *nodes: NodeId) -> None:
        """Start the given nodes (all by default), through the supervisor if there is one so that they exit with it."""
        if self.runner() is None:
            self.start(*nodes)
            return
        with remembering(self.directory) as memory:
            memory.wanted += nodes or self.members

    def log_end(self, node: NodeId) -> str:
        """Return the last lines of the node's log, indented for use in an error message."""
        try:
            lines = self.log(node).read_text(encoding="utf-8", errors="replace").splitlines()
        except OSError:
            lines = []
        shown = lines[-LOG_LINES_SHOWN:] or ["(it has printed nothing)"]
        return "\n".join(f"    {line}" for line in shown) + f"\n    (all of it: {self.log(node)})"

    # Helpers

    def _start(self, memory: Memory, nodes: Iterable[NodeId]) -> None:
        for node in nodes:
            memory.wanted = [other for other in memory.wanted if other != node]
            self._reap(node)
            known = memory.nodes.get(node)
            if known is not None and known.state != GONE:
                continue
            if known is not None:
                known.wait(STOP_S)  # Wait for it to release its ports and data directory.
            harm, ahead = self.harms.get(node, ""), self.ahead.get(node, 0)
            program = (
                ["paxos_twisted_lab.local.faulty_node", str(ahead), harm] if harm or ahead else ["paxos_twisted.server"]
            )
            arguments = [*program, "--config", str(self.config_path), "--node-id", str(node)]
            arguments += self.options.get(node, [])
            # A cluster restored from a backup has no log directory yet.
            self.log(node).parent.mkdir(exist_ok=True)
            child, process = spawn(arguments, self.log(node), dies_with_us=self._dies_with_us)
            self._children[node] = child
            memory.nodes[node] = process

    def _signal(self, nodes: Iterable[NodeId], number: Signals) -> list[NodeId]:
        known = recall(self.directory).nodes
        return [node for node in nodes if node in known and known[node].send(number)]

    def _wait_gone(self, node: NodeId, timeout_s: float) -> bool:
        process = self.process(node)
        is_gone = process is None or process.wait(timeout_s * crowd())
        self._reap(node)
        return is_gone

    def _reap(self, node: NodeId) -> None:
        """Reap the node's process if it has exited, and record a failure if it exited with an error."""
        child = self._children.get(node)
        if child is not None and child.poll() is not None:
            del self._children[node]
            if child.returncode > 0:  # Zero is a clean exit, and negative codes are signals.
                self._failed.append(node)

    def _how_ended(self, node: NodeId) -> str:
        return f"node {node} has ended:\n{self.log_end(node)}"

    def until(self, is_done: Callable[[], bool], timeout_s: float, trouble: str) -> None:
        """Poll until `condition` returns True. The timeout is scaled by the host's load factor.

        Raises:
            ClusterError: The timeout expired. The message starts with `error_message`.
        """
        started = asked = time.monotonic()
        while not is_done():
            now = time.monotonic()
            if now - started >= timeout_s * crowd():
                raise ClusterError(f"{trouble} after {timeout_s:g} s (logs: {self.directory / 'logs'})")
            time.sleep(max(POLL_S, now - asked))  # Back off if the nodes are slow to respond.
            asked = time.monotonic()


def _write_all(folder: Path, config: str, undo: ExitStack) -> None:
    """Create the parent of the data directories and write the configuration, registering its removal in `undo`."""
    (folder / "data").mkdir(parents=True, exist_ok=True)
    undo.callback((folder / CONFIG).unlink, missing_ok=True)
    (folder / CONFIG).write_text(config, encoding="utf-8")


def _ports(count: int, base_port: int | None) -> list[tuple[int, int]]:
    """Return a `(port, HTTP port)` pair for each node."""
    if base_port is not None:
        pairs = [(base_port + i, base_port + 100 + i) for i in range(1, count + 1)]
        if are_free([port for pair in pairs for port in pair]):
            return pairs
    ports = free_ports(2 * count)
    return list(zip(ports[:count], ports[count:], strict=True))


__all__ = ["FROZEN", "GONE", "RUNNING", "ClusterError", "LocalCluster"]
