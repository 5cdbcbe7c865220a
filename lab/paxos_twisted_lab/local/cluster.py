"""A cluster on this machine: real processes, real disks, one directory.

DIR/cluster.yml                 configuration, made by `create`
DIR/certs/                      who is who: `paxos_twisted.security.identity`
DIR/data/1 …                    data directories
DIR/logs/node-1.log …           what the nodes print
DIR/processes.json              which processes are ours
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
"""A node is ready within a second of its start; a busy machine gets this long."""

STOP_S: Final = 10.0
"""A clean stop takes a fraction of a second; then the process is killed."""

POLL_S: Final = 0.05
"""Between two looks. One look at three nodes costs some 20 ms of processor time, mostly for TLS."""

LOG_LINES_SHOWN: Final = 8

OPEN_PAGES: Final = "pages: open  # browsers and curl may look. Remove this before other machines reach the nodes\n"


class LocalCluster:
    """The nodes of one directory. As a context manager it leaves no process behind.

    Calls block, a few milliseconds unless they say that they wait. Nodes that die with us (the default) must be started
    by a thread that lives as long as they do: the main thread.
    """

    def __init__(self, directory: str | os.PathLike[str], *, dies_with_us: bool = True) -> None:
        """Open a directory that `create` has made.

        Raises:
            ClusterError: there is no cluster.
            ConfigError: its configuration cannot be used.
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
        """Further options of nodes, from their next start on."""
        self.harms: dict[NodeId, str] = {}
        """What is wrong with them from then on, see `paxos_twisted_lab.local.faulty_node`."""
        self.ahead: dict[NodeId, int] = dict.fromkeys(self.members, 0)
        """By how many versions they pretend to be newer from then on."""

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
        """Make the configuration and the data directories of a new cluster of 2f+1 nodes. Nothing is started. When
        something goes wrong, nothing of it is left.

        Args:
            nodes: how many, instead of 2f+1; see `make_config`.
            engine, application: by name; which there are, the registries say.
            base_port: take ports from here on if they are free; otherwise, and by default, any that are.
            more: further lines of the configuration.

        Raises:
            ClusterError: there is a cluster in this directory already, or the directory cannot be written.
            ConfigError, ValueError: the configuration would not be usable.
            OSError: there are no free ports.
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
        """Make the data directories of a cluster that has nothing but a configuration: `paxosctl config make` wrote it.
        Where one node has data, or was ever started here, those that have none have lost it."""
        if not any(node.data_dir.exists() or self.process(node.id) for node in self.config.nodes):
            with ExitStack() as undo:
                self._make_data(undo)
                undo.pop_all()

    def _make_data(self, undo: ExitStack) -> None:
        made: dict[NodeId, tuple[Path, str]] = {}
        for node in self.config.nodes:
            if not node.data_dir.exists():  # else it is not ours to remove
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

    # What is there

    def process(self, node: NodeId) -> Process | None:
        """The newest process of a node; it may have ended. None: it was never started."""
        return recall(self.directory).nodes.get(node)

    def state(self, node: NodeId) -> str:
        """GONE, RUNNING or FROZEN."""
        self._reap(node)
        process = self.process(node)
        return GONE if process is None else process.state

    def alive(self) -> list[NodeId]:
        """Nodes whose process is there, frozen or not."""
        return [node for node in self.members if self.state(node) != GONE]

    def runner(self) -> Process | None:
        """Another living program in the foreground to which the nodes belong."""
        runner = recall(self.directory).runner
        if runner is None or runner.state == GONE or runner.pid == os.getpid():
            return None
        return runner

    def log(self, node: NodeId) -> Path:
        """What the node has printed."""
        return self.directory / "logs" / f"node-{node}.log"

    def statuses(self) -> dict[NodeId, NodeStatus | NodeError]:
        """What every node says of itself. Those whose process is gone or frozen are not asked."""
        for api in self.apis.values():
            api.timeout_s = TIMEOUT_S * crowd()
        states = {node: self.state(node) for node in self.members}
        told = all_statuses({node: self.apis[node] for node, state in states.items() if state == RUNNING})
        silent = {node: NodeUnreachable(f"its process is {state}") for node, state in states.items()}
        return {node: told.get(node, silent[node]) for node in self.members}

    def leader(self, timeout_s: float = READY_S, *, other_than: NodeId | None = None) -> NodeId:
        """Wait until a node says that it leads (another one than `other_than`), and return it.

        Raises:
            ClusterError: none did in time.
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
        """Wait until clients are served: a node leads, or, where there are no leaders, one is ready.

        Returns:
            What the nodes said of themselves at that moment. A little later, on a busy machine, another one may lead.

        Raises:
            ClusterError: not in time.
        """
        found: dict[NodeId, NodeStatus | NodeError] = {}

        def is_done() -> bool:
            nonlocal found
            found = self.statuses()
            return is_served(found.values())

        self.until(is_done, timeout_s, "no node serves")
        return found

    # What can be done

    def start(self, *nodes: NodeId) -> None:
        """Start nodes (all, if none is named). Does not wait until they are ready; those that run are left alone.

        Raises:
            OSError: a process cannot be started, or not be remembered because the disk is full. Then none runs.
        """
        before = self._children.copy()
        try:
            with remembering(self.directory) as memory:
                self._start(memory, nodes or self.members)
                memory.runner = identify(os.getpid()) if self._dies_with_us else None
        except OSError:
            for node, child in self._children.items():
                if before.get(node) is not child:
                    child.kill()  # nobody would ever stop it
                    child.wait()
            raise

    def wait_ready(self, *nodes: NodeId, timeout_s: float = READY_S, may_fail: int = 0) -> None:
        """Wait until nodes (all, if none is named) serve.

        Args:
            may_fail: so many may have ended, or not be ready in time.

        Raises:
            ClusterError: more than that have ended, or are not ready in time; with the end of their logs.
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
        """How nodes that we have started have ended by themselves, since this was asked last; with the end of their
        logs."""
        for node in self.members:
            if self.state(node) == GONE:  # its first thread has ended, and the others are about to
                self._wait_gone(node, STOP_S)
        failed, self._failed = self._failed, []
        return [self._how_ended(node) for node in failed]

    def kill(self, *nodes: NodeId) -> list[NodeId]:
        """kill -9, all at the same moment; waits until they are gone. Returns those that were there."""
        hit = self._signal(nodes, SIGKILL)
        for node in nodes:  # also those that had ended already: their parent has to take note
            self._wait_gone(node, STOP_S)
        return hit

    def kill_all(self) -> None:
        """kill -9 to every node that we have started; frozen ones too."""
        self.kill(*self.ours())

    def freeze(self, *nodes: NodeId) -> list[NodeId]:
        """Stop nodes in their tracks (SIGSTOP): their sockets stay open, nobody answers. Returns those hit."""
        return self._signal(nodes, SIGSTOP)

    def thaw(self, *nodes: NodeId) -> list[NodeId]:
        """Let frozen nodes go on (SIGCONT)."""
        return self._signal(nodes, SIGCONT)

    def stop(self, *nodes: NodeId, timeout_s: float = STOP_S) -> list[NodeId]:
        """Ask nodes to stop (SIGTERM): they hand over, finish what is under way, and end. Waits; a node that has not
        ended after `timeout_s` is killed. Returns those that had to be killed."""
        hit = self._signal(nodes, SIGTERM)
        self._signal(nodes, SIGCONT)
        deadline = time.monotonic() + timeout_s
        late = [node for node in hit if not self._wait_gone(node, max(0.0, deadline - time.monotonic()))]
        self.kill(*late)
        return late

    def restart(self, node: NodeId) -> None:
        """Stop a node and start it again. Does not wait until it is ready."""
        self.stop(node)
        self.start(node)

    def ours(self) -> list[NodeId]:
        """Nodes whose newest process was started by this very object, and not by another command."""
        known = recall(self.directory).nodes
        # A child that was not waited for keeps its number, so nobody else can have it.
        return [node for node, child in self._children.copy().items() if node in known and known[node].pid == child.pid]

    def is_runner(self) -> bool:
        """Whether the nodes still belong to this program: nobody has taken them down since, or started them anew."""
        return recall(self.directory).runner == identify(os.getpid())

    def disown(self) -> None:
        """Let the nodes belong to nobody. The program in the foreground that has started them takes note, and ends."""
        with remembering(self.directory) as memory:
            memory.runner = None
            memory.wanted = []

    def start_wanted(self) -> None:
        """Start what another command has asked for, see `request_start`."""
        if recall(self.directory).wanted:
            with remembering(self.directory) as memory:
                if memory.runner == identify(os.getpid()):
                    self._start(memory, map(NodeId, memory.wanted))

    def request_start(self, *nodes: NodeId) -> None:
        """Start nodes (all, if none is named): by the runner, if there is one, because they are to end with it; else by
        ourselves."""
        if self.runner() is None:
            self.start(*nodes)
            return
        with remembering(self.directory) as memory:
            memory.wanted += nodes or self.members

    def log_end(self, node: NodeId) -> str:
        """The last lines that a node has printed, indented."""
        try:
            lines = self.log(node).read_text(encoding="utf-8", errors="replace").splitlines()
        except OSError:
            lines = []
        shown = lines[-LOG_LINES_SHOWN:] or ["(it has printed nothing)"]
        return "\n".join(f"    {line}" for line in shown) + f"\n    (all of it: {self.log(node)})"

    # Inside

    def _start(self, memory: Memory, nodes: Iterable[NodeId]) -> None:
        for node in nodes:
            memory.wanted = [other for other in memory.wanted if other != node]
            self._reap(node)
            known = memory.nodes.get(node)
            if known is not None and known.state != GONE:
                continue
            if known is not None:
                known.wait(STOP_S)  # its ports and its data directory are free
            harm, ahead = self.harms.get(node, ""), self.ahead.get(node, 0)
            program = (
                ["paxos_twisted_lab.local.faulty_node", str(ahead), harm] if harm or ahead else ["paxos_twisted.server"]
            )
            arguments = [*program, "--config", str(self.config_path), "--node-id", str(node)]
            arguments += self.options.get(node, [])
            self.log(node).parent.mkdir(exist_ok=True)  # the data may have come from a backup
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
        """Take note of a child's end, so that nothing of it is left in the table of processes."""
        child = self._children.get(node)
        if child is not None and child.poll() is not None:
            del self._children[node]
            if child.returncode > 0:  # neither stopped in order nor killed
                self._failed.append(node)

    def _how_ended(self, node: NodeId) -> str:
        return f"node {node} has ended:\n{self.log_end(node)}"

    def until(self, is_done: Callable[[], bool], timeout_s: float, trouble: str) -> None:
        """Wait until something is so. `timeout_s` is for an idle machine.

        Raises:
            ClusterError: it is not, in time; with `trouble`.
        """
        started = asked = time.monotonic()
        while not is_done():
            now = time.monotonic()
            if now - started >= timeout_s * crowd():
                raise ClusterError(f"{trouble} after {timeout_s:g} s (logs: {self.directory / 'logs'})")
            time.sleep(max(POLL_S, now - asked))  # whoever is asked has other things to do
            asked = time.monotonic()


def _write_all(folder: Path, config: str, undo: ExitStack) -> None:
    """Write what a new cluster has beside its data directories. `undo` gets to know how each file is removed."""
    (folder / "data").mkdir(parents=True, exist_ok=True)
    undo.callback((folder / CONFIG).unlink, missing_ok=True)
    (folder / CONFIG).write_text(config, encoding="utf-8")


def _ports(count: int, base_port: int | None) -> list[tuple[int, int]]:
    """(port, HTTP port) of each node."""
    if base_port is not None:
        pairs = [(base_port + i, base_port + 100 + i) for i in range(1, count + 1)]
        if are_free([port for pair in pairs for port in pair]):
            return pairs
    ports = free_ports(2 * count)
    return list(zip(ports[:count], ports[count:], strict=True))


__all__ = ["FROZEN", "GONE", "RUNNING", "ClusterError", "LocalCluster"]
