"""Tests for `paxoscluster` running in the foreground on a terminal."""

import os
import threading
from collections.abc import Iterator
from pathlib import Path
from signal import SIGINT, SIGKILL, SIGTERM, Signals

import pexpect
import pytest

from paxos_twisted_lab.local.cluster import EXITED, LocalCluster
from paxos_twisted_lab.local.processes import Process
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import program_argv

pytestmark = [pytest.mark.integration, pytest.mark.stage("examples")]

TIMEOUT_S = 60.0


class Terminal:
    """`paxoscluster up` on a pseudo-terminal, with a thread that drains its output so that it never blocks."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        python, *args = *program_argv("paxoscluster"), "up", "--dir", str(directory)
        self.child = pexpect.spawn(python, args, dimensions=(40, 100), encoding="utf-8", timeout=TIMEOUT_S)
        self.child.expect("leader: node")
        self.output = ""
        self._reader = threading.Thread(target=self._read)
        self._reader.start()
        self.cluster = LocalCluster(directory, die_with_parent=False)

    def _read(self) -> None:
        self.child.expect(pexpect.EOF, timeout=4 * TIMEOUT_S)
        self.output = str(self.child.before)

    def processes(self) -> list[Process]:
        """Return the process of each node."""
        processes = [self.cluster.process(node) for node in self.cluster.members]
        return [process for process in processes if process is not None]

    def end(self, signum: Signals) -> int | None:
        """Send a signal and wait for the exit. Return the exit code, or None if the signal killed the process."""
        self.child.kill(signum)
        self._reader.join(4 * TIMEOUT_S)
        self.child.close()
        code: int | None = self.child.exitstatus
        return code


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    """Yield a cluster that is running in the foreground."""
    session = Terminal(tmp_path / "cluster")
    yield session
    session.end(SIGKILL)


@pytest.mark.parametrize("signum", [SIGINT, SIGTERM])
def test_signal_stops_all_nodes_gracefully(terminal: Terminal, signum: Signals) -> None:
    processes = terminal.processes()
    assert len(processes) == 3
    assert terminal.end(signum) == 0
    assert "all nodes have stopped" in terminal.output
    assert [process.state for process in processes] == [EXITED] * 3


def test_nodes_exit_when_supervisor_is_killed(terminal: Terminal) -> None:
    processes = terminal.processes()
    terminal.end(SIGKILL)
    assert all(process.wait(TIMEOUT_S) for process in processes)


def test_restarted_nodes_exit_with_supervisor(terminal: Terminal) -> None:
    before = terminal.processes()
    check_output("paxoscluster", "kill", 1, "--dir", terminal.directory)
    assert "node 1 restarted" in check_output("paxoscluster", "restart", 1, "--dir", terminal.directory)
    after = terminal.processes()
    assert after[0] != before[0]
    terminal.end(SIGKILL)
    assert all(process.wait(TIMEOUT_S) for process in after)


def test_interrupted_soak_reports_progress(tmp_path: Path) -> None:
    python, *args = *program_argv("paxoscluster"), "soak", "--rounds", "500", "--seed", "1", "--fault", "kill-follower"
    env = os.environ | {"TMPDIR": str(tmp_path)}
    child = pexpect.spawn(python, args, dimensions=(40, 100), encoding="utf-8", timeout=TIMEOUT_S, env=env)
    child.expect(r"[1-9]\d*/500 faults")  # The progress display may skip some counts.
    child.sendintr()
    child.expect(r"interrupted after [1-9]\d* faults?")
    child.expect(pexpect.EOF)
    child.close()
    assert child.exitstatus == 130
    assert list(tmp_path.iterdir()) == []
