"""Management of server processes, which exit together with the benchmark."""

import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from signal import SIGKILL, Signals

from benchmarks.usage import read_usage
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.processes import EXITED, Process, spawn

READY_TIMEOUT_S = 60.0
"""Startup timeout. It allows for a JVM on a busy host."""
EXIT_TIMEOUT_S = 10.0
"""Maximum time to wait for a killed process to exit."""
POLL_INTERVAL_S = 0.05
LOG_LINES_SHOWN = 8

PINNED_DIR = Path(sys.prefix) / "peers"
"""Directory in which `make bench` installs the versions pinned in `benchmarks/systems/pinned`."""


class Daemons:
    """Server processes by node ID. Start them from the main thread, because they die with their parent thread."""

    def __init__(self, log_dir: Path) -> None:
        self._log_dir = log_dir
        self._children: dict[int, tuple[subprocess.Popen[bytes], Process]] = {}

    def start(self, node: int, command: Sequence[str]) -> None:
        """Start a node.

        Raises:
            ClusterError: The process could not be spawned.
        """
        try:
            started = spawn(["benchmarks.execute", *command], self._log_path(node), die_with_parent=True)
        except OSError as error:
            raise ClusterError(f"cannot start {command[0]}: {error}") from error
        self._children[node] = started

    def is_alive(self, node: int) -> bool:
        """Return whether the node's process exists."""
        return node in self._children and self._children[node][1].state != EXITED

    def pid(self, node: int) -> int:
        """Return the process ID of a node."""
        return self._children[node][1].pid

    def pids(self, exclude: int | None = None) -> list[int]:
        """Return the process IDs of all running nodes except `exclude`."""
        return [self.pid(node) for node in self._children if node != exclude and self.is_alive(node)]

    def cpu_s(self, node: int) -> float:
        """Return the cumulative CPU time of a running node."""
        return read_usage([self.pid(node)]).cpu_s

    def send_signal(self, node: int, signal: Signals) -> None:
        """Send a signal to a node without waiting for its effect."""
        self._children[node][1].send(signal)

    def kill(self, *nodes: int) -> None:
        """Send SIGKILL to the nodes, and wait for them to exit."""
        children = [self._children.pop(node) for node in nodes]
        for _, process in children:
            process.send(SIGKILL)
        for child, process in children:
            process.wait(EXIT_TIMEOUT_S)
            child.wait(EXIT_TIMEOUT_S)

    def stop(self) -> None:
        """Kill all nodes. Their data is discarded, so no graceful shutdown is needed."""
        self.kill(*self._children)

    def wait_for[Value](
        self, probe: Callable[[], Value | None], error_message: str, seconds: float = READY_TIMEOUT_S
    ) -> Value:
        """Poll `probe` until it returns a value other than None, and return that value.

        Raises:
            ClusterError: The timeout expired, or a process exited.
        """
        deadline = time.monotonic() + seconds
        while True:
            result = probe()
            if result is not None:
                return result
            for node, (_, process) in self._children.items():
                if process.state == EXITED:
                    raise ClusterError(f"node {node} exited:\n{self._read_log_tail(node)}")
            if time.monotonic() >= deadline:
                node = min(self._children)
                raise ClusterError(
                    f"{error_message} after {seconds:g} s; log of node {node}:\n{self._read_log_tail(node)}"
                )
            time.sleep(POLL_INTERVAL_S)

    def _log_path(self, node: int) -> Path:
        return self._log_dir / f"node-{node}.log"

    def _read_log_tail(self, node: int) -> str:
        lines = self._log_path(node).read_text(encoding="utf-8", errors="replace").splitlines()
        return "\n".join(f"    {line}" for line in lines[-LOG_LINES_SHOWN:])


def format_address(ports: Mapping[int, int], node: int) -> str:
    """Return the node's address as `host:port`."""
    return f"127.0.0.1:{ports[node]}"


def run_program(command: Sequence[str], seconds: float = 0.0) -> str:
    """Run a program that is expected to take `seconds`, and return its output.

    Raises:
        ClusterError: The program failed or timed out.
    """
    try:
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=seconds + READY_TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ClusterError(str(error)) from error
    if result.returncode:
        raise ClusterError(f"{command[0]} exited with code {result.returncode}: {result.stderr.strip()[-500:]}")
    return result.stdout.strip()
