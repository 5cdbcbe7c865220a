"""What holds for every test: those that start processes leave none behind."""

import contextlib
import gc
import os
import signal
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest
from hypothesis import HealthCheck, settings

from paxos_twisted.process import GC_THRESHOLD

gc.set_threshold(GC_THRESHOLD)  # as in our programs

settings.register_profile("local", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("ci", settings.get_profile("local"), derandomize=True, print_blob=True)
settings.load_profile("ci" if os.environ.get("CI") else "local")

# A shell starts background jobs with SIGINT ignored, and what we start inherits that: ctrl-C could not be tested.
signal.signal(signal.SIGINT, signal.default_int_handler)

MARK = "PAXOS_TEST_RUN"
"""Environment variable that every process started by this one inherits, also when it detaches itself later."""

ENDING_S = 30.0
"""The helpers of a browser, and the nodes of a program that was killed, end a moment after it."""

os.environ[MARK] = uuid.uuid4().hex

# Each worker has ports of its own where programs would take those that people remember.
os.environ["PAXOS_BASE_PORT"] = str(7900 + 200 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")))


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Each file goes to one worker, which makes its cluster once. Long ones come first, so that all end together."""
    slow = {item.path for item in items if {"integration", "simulation"} & {mark.name for mark in item.iter_markers()}}
    items.sort(key=lambda item: (item.path.name != "test_pages.py", item.path not in slow))


def pytest_collection_finish() -> None:
    """Thousands of tests and all their modules stay to the end: nobody need look for garbage among them."""
    gc.freeze()


def descendants() -> dict[int, str]:
    """Living processes that were started from this one: process id -> command line."""
    return {
        process.pid: " ".join(process.info["cmdline"] or ())
        for process in psutil.process_iter(["environ", "cmdline"])
        if process.pid != os.getpid() and (process.info["environ"] or {}).get(MARK) == os.environ[MARK]
    }


@pytest.fixture
def posix_only(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hide Linux-only features from the Python processes that the test starts."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).with_name("posix_only")), prepend=os.pathsep)


@pytest.fixture(autouse=True, scope="module")
def _no_process_is_left() -> Iterator[None]:
    """Fail the last test of a module after which a process started by it still runs, and end that process."""
    before = descendants()
    yield
    deadline = time.monotonic() + ENDING_S
    while left := {pid: command for pid, command in descendants().items() if pid not in before}:
        if time.monotonic() > deadline:
            break
        time.sleep(0.05)
    for pid in left:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    assert not left, f"processes were left behind: {left}"
