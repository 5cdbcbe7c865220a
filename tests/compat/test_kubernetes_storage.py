"""Kubernetes' storage tests pass on three nodes and, as a control, on three members of the pinned etcd.

All tests of `k8s.io/apiserver/pkg/storage/etcd3` run. They call everything that `pkg/storage/testing` exports, except
for the benchmarks and `RunTestOptionalWatchBookmarksWithCorrectResourceVersion`. That test needs the bookmarks of the
API server's watch cache, which no etcd provides.
"""

import os
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

import pytest

from benchmarks.clusters import run_system
from benchmarks.systems.etcd import Etcd
from tests.compat.helpers import TIMEOUT_S, list_endpoints, require_pinned, run_etcd_application
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = pytest.mark.stage("compat")

Server = Callable[[Path], AbstractContextManager[str]]

NEED_NEW_CLUSTER: Final = (
    "TestCorrectness",
    "TestTooLargeResourceVersionErrorForWatchList",
    "TestWatch/RangeStream=false/WatchSemantics",
    "TestWatch/RangeStream=false/WatchSemanticsWithConcurrentDecode",
    "TestWatch/RangeStream=true/WatchSemantics",
    "TestWatch/RangeStream=true/WatchSemanticsWithConcurrentDecode",
)
"""Tests that depend on absolute revisions. For the others, it is enough to delete all keys."""

TIMED: Final = (
    "TestCreateWithTTL",
    "TestGuaranteedUpdateWithTTL",
    "TestListContinuation",
    "TestListContinuationWithFilter",
    "TestWatch/DelayedWatchDelivery",
    "TestWatch/WatchDispatchBookmarkEvents",
    "TestWatch/WatcherTimeout",
    "TestWatch/WatchInitializationSignal",
)
"""Tests that race with a timer of one to five seconds. Only these are repeated if they fail."""

ATTEMPTS_MAX: Final = 5

SHARED_TESTS_MIN: Final = 422
"""The number of other tests and subtests in the pinned version, so that a wrong filter cannot go unnoticed."""


@contextmanager
def paxos(directory: Path) -> Iterator[str]:
    with run_etcd_application(directory, "security: plaintext\n" + RELAXED_CONFIG) as cluster:
        yield list_endpoints(cluster, "")


@contextmanager
def etcd(directory: Path) -> Iterator[str]:
    require_pinned("etcd")
    system = Etcd(timeout_ms=3000, tls=False)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "1s")
        with run_system(system, directory):
            yield ",".join(f"{host}:{port}" for host, port in system.addresses().values())


def make_filter(*tests: str) -> str:
    return "|".join("/".join(f"^{part}$" for part in test.split("/")) for test in tests)


def run_tests(endpoints: str, selection: str) -> tuple[set[str], set[str]]:
    """Return the names of the selected tests that passed and of those that failed."""
    program, env = require_pinned("kubernetes-storage"), os.environ | {"STORAGE_TEST_ENDPOINTS": endpoints}
    command = [str(program), "-test.v", "-test.parallel=8", f"-test.timeout={10 * TIMEOUT_S}s", selection]
    result = subprocess.run(command, env=env, capture_output=True, errors="replace", check=False)
    passed, failed = (set(re.findall(rf"--- {status}: (\S+)", result.stdout)) for status in ("PASS", "FAIL"))
    print(f"{len(passed)} passed; failed: {sorted(failed)}")
    if result.returncode:
        print(re.sub(r"(?m)^ *(=== (PAUSE|CONT)|--- PASS).*\n", "", result.stdout))
    assert result.returncode == (1 if failed else 0), result.stderr
    return passed, failed


def passes(endpoints: str, test: str) -> bool:
    passed, _ = run_tests(endpoints, f"-test.run={make_filter(test)}")
    return test in passed


@pytest.mark.parametrize("server", [etcd, paxos])
def test_suite_passes_on_a_shared_cluster(server: Server, tmp_path: Path) -> None:
    with server(tmp_path) as endpoints:
        passed, failed = run_tests(endpoints, f"-test.skip={make_filter(*NEED_NEW_CLUSTER, *TIMED)}")
        for test in TIMED:
            if not any(passes(endpoints, test) for _ in range(ATTEMPTS_MAX)):
                failed.add(test)
    assert not failed
    assert len(passed) >= SHARED_TESTS_MIN


@pytest.mark.parametrize("server", [etcd, paxos])
@pytest.mark.parametrize("test", NEED_NEW_CLUSTER)
def test_case_passes_on_a_new_cluster(server: Server, tmp_path: Path, test: str) -> None:
    with server(tmp_path) as endpoints:
        assert passes(endpoints, test)
