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

import psutil
import pytest

from paxos_twisted_client import connect
from paxos_twisted_client.cli.lock.command import find_missing_executable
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

DAEMON_JOB = """
trap 'echo terminated' TERM
(setsid env -i sh -c 'trap "" TERM; echo $$ $0; exec sleep 600' $PAXOS_LOCK_KEY &)
while :; do sleep 600 & wait; done
"""
"""A script that starts a daemon, which has left its parent, its session and its environment, and ignores SIGTERM."""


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


@pytest.mark.parametrize("fault", ["lost", "killed", "stopped", "watchdog-killed", "watchdog-stopped"])
def test_no_descendant_outlives_the_lock(cluster: LocalCluster, fault: str) -> None:
    with connect(cluster.config_path, "etcd", timeout=60) as store, start(cluster, fault, DAEMON_JOB) as holder:
        daemon, key = holder.stdout.readline().split()
        (watchdog,) = psutil.Process(holder.pid).children()
        if fault == "lost":
            store.delete(key)
            assert holder.stdout.readline() == "terminated\n"
            assert holder.wait(60) == 124
        elif fault == "watchdog-killed":
            watchdog.kill()
            assert holder.wait(60) == 125
        elif fault == "watchdog-stopped":
            watchdog.suspend()
            store.delete(key)
            assert holder.wait(60) == 124
        else:
            holder.send_signal(signal.SIGKILL if fault == "killed" else signal.SIGSTOP)
        with store.lock(fault, ttl=60, timeout=60):
            cluster.wait_until(lambda: not is_running(daemon), 5, "the daemon is still running")


def test_daemons_are_gone_when_the_job_has_ended(cluster: LocalCluster) -> None:
    code, daemons = run(cluster, "daemons", "for _ in 1 2 3; do (setsid sleep 600 >&- 2>&- & echo $!); done; exit 4")
    assert (code, [is_running(pid) for pid in daemons.split()]) == (4, [False] * 3)


def test_job_dies_if_both_of_its_supervisors_are_killed(cluster: LocalCluster) -> None:
    with start(cluster, "both", "echo $$; exec sleep 600") as holder:
        job = holder.stdout.readline().strip()
        (watchdog,) = psutil.Process(holder.pid).children()
        holder.send_signal(signal.SIGSTOP)
        watchdog.kill()
        holder.kill()
        cluster.wait_until(lambda: not is_running(job), 60, "the job is still running")


@pytest.mark.usefixtures("posix_only")
def test_session_is_killed_without_a_subreaper(cluster: LocalCluster) -> None:
    with start(cluster, "session", STUBBORN_JOB) as holder:
        grandchild, _ = holder.stdout.readline().split()
        holder.kill()
        cluster.wait_until(lambda: not is_running(grandchild), 60, "the grandchild is still running")


def test_inherited_child_is_spared_and_inherited_state_reaches_the_job(cluster: LocalCluster) -> None:
    wrapper = 'sleep 600 >&- 2>&- & echo $!; trap "" HUP; exec "$@" 7>&1'
    script = "kill -HUP $$; echo survived >&7; kill -KILL $PPID; sleep 600"
    command = ["sh", "-c", wrapper, "sh", *make_command(cluster, "inherited", script)]
    result = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120, check=False)
    child, *output = result.stdout.split()
    assert is_running(child)
    os.kill(int(child), signal.SIGKILL)
    assert (result.returncode, output) == (125, ["survived"])


def write_script(directory: Path, text: str) -> Path:
    path = directory / "job"
    path.write_text(text)
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(
    ("text", "code"), [("#!/missing/python\n", 127), ("#!/usr/bin/env missing-python\n", 127), ("\0", 126)]
)
def test_job_that_cannot_start_leaves_the_period(cluster: LocalCluster, tmp_path: Path, text: str, code: int) -> None:
    options = f"{tmp_path.name} --once-per 5000w"
    broken = [*make_command(cluster, options, "")[:-3], write_script(tmp_path, text)]
    assert subprocess.run(broken, timeout=120, check=False).returncode == code
    assert [run(cluster, options, "echo ran; exit 127") for _ in range(2)] == [(127, "ran\n"), (0, "")]


@pytest.mark.stage("quick")
@pytest.mark.parametrize(
    ("line", "missing"),
    [
        ("#!/usr/bin/env sh\n", None),
        ("#! /bin/env missing3.15", "missing3.15"),
        ("#!/usr/bin/env -S missing -u\n", "missing"),
        ("#!/usr/bin/env -S PATH=/opt/bin missing\n", None),
        ("#!/usr/bin/env\nmissing\n", None),
        ("", None),
    ],
)
def test_interpreter_behind_env_is_looked_up(tmp_path: Path, line: str, missing: str | None) -> None:
    assert find_missing_executable(str(write_script(tmp_path, line))) == missing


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
    with suppress(psutil.NoSuchProcess):
        for descendant in psutil.Process(process.pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                descendant.send_signal(number)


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
