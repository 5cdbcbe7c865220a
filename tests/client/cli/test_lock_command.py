"""`paxosclient etcd lock` on real nodes."""

import os
import pty
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted_client import connect
from paxos_twisted_client.cli.watchdog import signal_session
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.server.etcd.conftest import etcd_cluster  # noqa: F401 - a fixture

pytestmark = pytest.mark.integration

PAXOSCLIENT = Path(sys.executable).with_name("paxosclient")
STUBBORN_JOB = """
trap 'echo terminated' TERM
timeout 600 sh -c 'trap "" TERM; echo $$ $PAXOS_LOCK_KEY; exec sleep 600' &
wait; wait
"""
"""A script whose grandchild is in another process group, and ignores SIGTERM."""


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> LocalCluster:
    return request.getfixturevalue("etcd_cluster")


def make_command(cluster: LocalCluster, options: str, script: str) -> list[Any]:
    return [PAXOSCLIENT, "etcd", "-c", cluster.config_path, "lock", *options.split(), "--", "sh", "-c", script]


def run(cluster: LocalCluster, options: str, script: str) -> tuple[int, str]:
    command = make_command(cluster, options, script)
    result = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    return result.returncode, result.stdout + result.stderr


@contextmanager
def start(cluster: LocalCluster, options: str, script: str) -> Iterator[Any]:
    with subprocess.Popen(make_command(cluster, options, script), stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def is_running(pid: str) -> bool:
    state = subprocess.run(["ps", "-o", "stat=", "-p", pid], capture_output=True, text=True, check=False).stdout
    return bool(state) and not state.strip().startswith("Z")


@pytest.mark.stage("core")
def test_exit_codes(cluster: LocalCluster) -> None:
    code, token = run(cluster, "codes", "echo $PAXOS_LOCK_TOKEN; exit 7")
    assert (code, int(token) > 0) == (7, True)
    assert run(cluster, "codes", "kill -KILL $$")[0] == 128 + signal.SIGKILL
    with start(cluster, "codes --identifier ann --ttl 600", "trap 'exit 3' TERM; echo; sleep 600 & wait") as holder:
        holder.stdout.readline()
        assert run(cluster, "codes --no-wait", "true") == (75, "lock 'codes' is held by 'ann'\n")
        holder.terminate()
        assert holder.wait(60) == 3
    assert run(cluster, "codes --no-wait", "true") == (0, "")
    assert run(cluster, "codes --no-wait --timeout 1s --endpoints 127.0.0.1:1", "true")[0] == 69
    missing = [*make_command(cluster, "codes --once-per 36500d", "")[:-3], "/missing"]
    assert subprocess.run(missing, check=False).returncode == 127
    assert [run(cluster, "codes --once-per 36500d", "echo ran") for _ in range(2)] == [(0, "ran\n"), (0, "")]


@pytest.mark.parametrize("fault", ["lost", "killed", "stopped"])
def test_no_child_outlives_the_lock(cluster: LocalCluster, fault: str) -> None:
    with connect(cluster.config_path, "etcd", timeout=60) as store, start(cluster, fault, STUBBORN_JOB) as holder:
        grandchild, key = holder.stdout.readline().split()
        if fault == "lost":
            store.delete(key)
            assert holder.stdout.readline() == "terminated\n"
            assert holder.wait(60) == 124
        else:
            holder.send_signal(signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
        with store.lock(fault, ttl=60, timeout=60):
            cluster.wait_until(lambda: not is_running(grandchild), 5, "the grandchild is still running")


def test_job_can_read_the_terminal(cluster: LocalCluster) -> None:
    controller, terminal = pty.openpty()
    command = ["setsid", "--ctty", "--wait", *make_command(cluster, "terminal", "read answer; exit $answer")]
    try:
        os.write(controller, b"5\n")
        assert subprocess.run(command, stdin=terminal, timeout=120, check=False).returncode == 5
    finally:
        os.close(controller)
        os.close(terminal)


def signal_host(process: subprocess.Popen[bytes], number: int) -> None:
    """Send a signal to the program, its watchdog and its job."""
    process.send_signal(number)
    children = subprocess.run(["pgrep", "-P", str(process.pid)], capture_output=True, check=False).stdout.split()
    for child in children:
        signal_session(int(child), number)


def run_cron(cluster: LocalCluster, log: Path, periods: int, period_s: int) -> list[int]:
    """Start the same job on three hosts in each period, while faults occur. Return the periods' start times."""
    rng = random.Random(0)
    options = f"cron --once-per {period_s}s --ttl 2"
    script = f"echo $PAXOS_LOCK_PERIOD $PAXOS_LOCK_TOKEN >> {log}; sleep 0.5"
    first = (int(time.time()) // period_s + 1) * period_s
    starts = list(range(first, first + periods * period_s, period_s))
    processes = []
    paused: list[subprocess.Popen[bytes]] = []
    for number, start_s in enumerate(starts):
        time.sleep(max(start_s - time.time(), 0))
        killed = cluster.kill(cluster.leader()) if number % 3 == 1 else []
        for host in range(3):
            processes.append(subprocess.Popen(make_command(cluster, options, script), start_new_session=True))
            time.sleep(rng.uniform(0, 0.4))
            if host == 0 and number % 5 == 2:
                paused.append(processes[-1])
                signal_host(paused[-1], signal.SIGSTOP)
        if number % 5 == 3 or start_s == starts[-1]:
            while paused:
                signal_host(paused.pop(), signal.SIGCONT)
        if killed:
            time.sleep(1)
            cluster.start(*killed)
            cluster.wait_ready()
    for process in processes:
        with suppress(subprocess.TimeoutExpired):
            process.wait(60)
        process.kill()
    return starts


def test_no_period_runs_twice_through_faults(cluster: LocalCluster, tmp_path: Path) -> None:
    run_cron(cluster, log := tmp_path / "runs", periods=5, period_s=5)
    runs = [tuple(map(int, line.split())) for line in log.read_text().splitlines()]
    assert max(Counter(period for period, _ in runs).values()) == 1
    assert sorted(runs) == sorted(runs, key=lambda run: run[1]), "tokens follow the periods"
