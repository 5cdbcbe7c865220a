"""Tests that the storm and the hung disk really happen, because a fault that has no effect looks like a good result."""

from collections.abc import Iterator
from itertools import count
from pathlib import Path
from threading import Thread

import pytest

from benchmarks.clusters import run_system
from benchmarks.compiled import pack_ragged
from benchmarks.hosts import get_hung_disk_unavailable_reason, hang_disk
from benchmarks.load import REQUEST_TIMEOUT_S, LoadError, Session
from benchmarks.storm import connect_at_once, measure_storm
from benchmarks.systems.paxos_cluster import EtcdApplication
from paxos_twisted.common.types import NodeId

pytestmark = pytest.mark.integration


@pytest.fixture
def system(tmp_path: Path) -> Iterator[EtcdApplication]:
    system = EtcdApplication()
    with run_system(system, tmp_path):
        yield system


def test_storm_restarts_the_node_that_it_killed(system: EtcdApplication) -> None:
    before = set(system.pids())
    assert measure_storm(system, 20)["attempts"] >= 1
    after = set(system.pids())
    assert (len(after), len(after - before)) == (3, 1)


def test_storm_counts_failed_attempts(system: EtcdApplication) -> None:
    attempts = count()
    bodies = pack_ragged([system.encode_write("key", b"")])

    def refuse_five_times() -> Session:
        if next(attempts) < 5:
            raise ConnectionRefusedError
        return system.dial(system.addresses()[1], REQUEST_TIMEOUT_S, bodies, 0)

    _, total_attempts = connect_at_once(refuse_five_times, 10, 60)
    assert total_attempts == next(attempts) >= 15


def test_storm_with_unserved_clients_has_no_result() -> None:
    def refuse() -> Session:
        raise ConnectionRefusedError

    with pytest.raises(LoadError, match="only 0 of 3 clients"):
        connect_at_once(refuse, 3, 0.1)


def test_storm_ends_if_its_threads_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    start = Thread.start
    threads = count()

    def start_only_two(thread: Thread) -> None:
        if next(threads) >= 2:
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(Thread, "start", start_only_two)
    with pytest.raises(LoadError, match="cannot run 3 threads"):
        connect_at_once(pytest.fail, 3, 60)


def test_hung_disk_keeps_the_node_from_being_ready(system: EtcdApplication) -> None:
    if reason := get_hung_disk_unavailable_reason():
        pytest.skip(reason)
    follower = NodeId(system.leader() % system.nodes + 1)
    with hang_disk(system.pid(follower)):
        system.fill(1000)
        system.cluster.wait_until(
            lambda: "disk" in (system.cluster.apis[follower].readiness_error() or ""), 60, "the disk did not hang"
        )
