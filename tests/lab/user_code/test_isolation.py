"""Tests of the disposable processes in which submissions are tested."""

import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import psutil
import pytest

from paxos_twisted_lab.user_code.isolation import Worker, WorkerError

pytestmark = [pytest.mark.stage("checks"), pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]

UNLIMITED = 2**50


def start_daemon() -> int:
    """Return the ID of an orphan in its own session, which holds all of this process's pipes."""
    reader, writer = os.pipe()
    if not os.fork():
        os.setsid()
        if not os.fork():
            os.write(writer, b"%d" % os.getpid())
            time.sleep(600)
        os._exit(0)
    return int(os.read(reader, 20))


@pytest.mark.parametrize(
    ("fail", "text"),
    [
        (sys.exit, "SystemExit"),
        (lambda: os._exit(0), "exited with code 0"),
        (lambda: os.killpg(0, signal.SIGKILL), "killed by signal 9"),
    ],
)
def test_failure_is_reported_and_leaves_no_process(fail: Callable[[], Any], text: str) -> None:
    def produce() -> Iterator[int]:
        yield start_daemon()
        fail()

    pids: list[int] = []
    with pytest.raises(WorkerError, match=text), Worker(produce, 600, UNLIMITED) as worker:
        pids.extend(worker)
    assert not psutil.pid_exists(pids[0])


@pytest.mark.parametrize(("timeout_s", "memory", "text"), [(0.1, UNLIMITED, "still running"), (600, 1, "of memory")])
def test_limits_apply_to_code_that_cannot_be_interrupted(timeout_s: float, memory: int, text: str) -> None:
    with pytest.raises(WorkerError, match=text), Worker(lambda: [sum(range(2**60))], timeout_s, memory) as worker:
        list(worker)


def test_threads_and_output_are_discarded(capfd: pytest.CaptureFixture[str]) -> None:
    def produce() -> list[int]:
        threading.Thread(target=time.sleep, args=(600,)).start()
        return [os.write(1, b"x"), os.write(2, b"x")]

    with Worker(produce, 600, UNLIMITED) as worker:
        assert list(worker) == [1, 1]
    assert capfd.readouterr() == ("", "")


def test_worker_does_not_outlive_a_killed_caller() -> None:
    source = f"""
import os, time
from {Worker.__module__} import Worker
def produce():
    yield os.getpid()
    time.sleep(600)
for pid in Worker(produce, 600, {UNLIMITED}):
    print(pid, flush=True)
"""
    with subprocess.Popen([sys.executable, "-c", source], stdout=subprocess.PIPE) as caller:
        worker = psutil.Process(int(caller.stdout.readline()))
        caller.kill()
    worker.wait(60)
