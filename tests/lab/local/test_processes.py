"""Tests for process tracking, PID reuse and the cluster state file."""

import os
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from signal import SIGCONT, SIGKILL, SIGSTOP, SIGTERM

import msgspec
import pytest

from paxos_twisted_lab.local.processes import EXITED, PAUSED, RUNNING, Process, identify, spawn
from paxos_twisted_lab.local.state_file import ClusterState, read_state, update_state

pytestmark = pytest.mark.integration

TIMEOUT_S = 30.0


@pytest.fixture
def child() -> Iterator[subprocess.Popen[bytes]]:
    """Yield a process that blocks on stdin."""
    with subprocess.Popen(
        [sys.executable, "-c", "input()"], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        yield process
        process.kill()


def test_state_follows_stop_continue_and_kill_signals(child: subprocess.Popen[bytes]) -> None:
    process = identify(child.pid)
    assert process is not None
    assert process.state == RUNNING
    assert process.send(SIGSTOP)
    os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOWAIT)
    assert process.state == PAUSED
    assert process.send(SIGCONT)
    os.waitid(os.P_PID, child.pid, os.WCONTINUED | os.WNOWAIT)
    assert process.state == RUNNING
    assert process.send(SIGKILL)
    assert process.wait(TIMEOUT_S)
    assert process.state == EXITED


def test_zombie_counts_as_exited(child: subprocess.Popen[bytes]) -> None:
    process = identify(child.pid)
    assert process is not None
    process.send(SIGKILL)
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert process.state == EXITED
    assert not process.send(SIGTERM)


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"started": 1}, id="different start time"),
        pytest.param({"boot": "another"}, id="different boot ID"),
    ],
)
def test_reused_pid_does_not_match(child: subprocess.Popen[bytes], change: dict[str, int | str]) -> None:
    current = identify(child.pid)
    assert current is not None
    stale = msgspec.structs.replace(current, **change)
    assert stale.state == EXITED
    assert not stale.send(SIGKILL)
    assert stale.wait(0)
    assert current.state == RUNNING


@pytest.mark.skipif(sys.platform != "linux", reason="patches psutil's Linux backend")
def test_identity_survives_wall_clock_step(monkeypatch: pytest.MonkeyPatch) -> None:
    process = identify(os.getpid())
    monkeypatch.setattr("psutil._pslinux.boot_time", lambda: 1.0)
    assert identify(os.getpid()) == process


def test_unused_pid_counts_as_exited() -> None:
    missing = Process(2**22 + 1, 1, "boot")
    assert missing.state == EXITED
    assert not missing.send(SIGKILL)
    assert missing.wait(0)
    assert identify(missing.pid) is None


def test_wait_times_out_for_running_process(child: subprocess.Popen[bytes]) -> None:
    process = identify(child.pid)
    assert process is not None
    assert not process.wait(0.01)


def test_output_is_appended_to_log(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.write_text("before\n")
    popen, process = spawn(["this"], log, die_with_parent=False)
    assert process.wait(TIMEOUT_S)
    assert popen.wait(TIMEOUT_S) == 0
    assert log.read_text().startswith("before\nThe Zen of Python")


@pytest.mark.parametrize(
    "is_paused", [pytest.param(False, id="a running child"), pytest.param(True, id="a paused child")]
)
@pytest.mark.parametrize("has_prctl", [True, False], ids=["prctl", "watchdog"])
def test_child_dies_with_parent(
    tmp_path: Path, is_paused: bool, has_prctl: bool, request: pytest.FixtureRequest
) -> None:
    if not has_prctl:
        request.getfixturevalue("posix_only")
    (tmp_path / "waiting.py").write_text("import time; print('tied', flush=True); time.sleep(600)")
    parent_program = f"""
        import os, signal, time
        from pathlib import Path
        os.chdir({str(tmp_path)!r})
        from paxos_twisted_lab.local.processes import spawn
        log = Path({str(tmp_path / "log")!r})
        child, process = spawn(["waiting"], log, die_with_parent=True)
        while "tied" not in log.read_text():
            time.sleep(0.01)
        if {is_paused}:
            process.send(signal.SIGSTOP)
        print(child.pid, flush=True)
        input()
    """
    with subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(parent_program)], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as parent:
        assert parent.stdout is not None
        process = identify(int(parent.stdout.readline()))
        assert process is not None
        parent.kill()
    assert process.wait(TIMEOUT_S)


def test_state_file_round_trip(tmp_path: Path) -> None:
    process = identify(os.getpid())
    assert process is not None
    assert read_state(tmp_path) == ClusterState()
    with update_state(tmp_path) as state:
        state.nodes[1] = process
    with update_state(tmp_path) as state:
        assert state.nodes == {1: process}
        state.start_requests.append(2)
    assert read_state(tmp_path) == ClusterState(nodes={1: process}, start_requests=[2])


def test_corrupt_state_file_reads_as_empty(tmp_path: Path) -> None:
    (tmp_path / "processes.json").write_text('{"nodes": {"1": {"pid": "')
    assert read_state(tmp_path) == ClusterState()
