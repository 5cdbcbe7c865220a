"""Tests for the write loop that drives third-party client libraries."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.client_libraries import run_writes
from paxos_twisted_lab.backend import ClusterError


def test_waits_for_all_writes() -> None:
    written: list[str] = []
    with ThreadPoolExecutor(4) as executor:

        def write(key: str, _value: bytes, on_done: Callable[[BaseException | None], object]) -> None:
            executor.submit(written.append, key).add_done_callback(lambda result: on_done(result.exception()))

        rtts = run_writes(write, 4, 0.05)
    assert len(rtts) == len(written) > 0


def test_failed_write_aborts_measurement() -> None:
    with ThreadPoolExecutor(4) as executor:

        def write(_key: str, value: bytes, on_done: Callable[[BaseException | None], object]) -> None:
            executor.submit(int, value).add_done_callback(lambda result: on_done(result.exception()))

        with pytest.raises(ClusterError, match=r"a write failed: ValueError"):
            run_writes(write, 4, 60.0)
