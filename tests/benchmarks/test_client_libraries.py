"""The loop around the client libraries of other systems ends, also when their writes do not succeed."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from benchmarks.client_libraries import write_for
from paxos_twisted_lab.backend import ClusterError


def test_every_write_is_waited_for() -> None:
    written: list[str] = []
    with ThreadPoolExecutor(4) as threads:

        def write(key: str, _value: bytes, done: Callable[[BaseException | None], object]) -> None:
            threads.submit(written.append, key).add_done_callback(lambda result: done(result.exception()))

        rtts = write_for(write, 4, 0.05)
    assert len(rtts) == len(written) > 0


def test_a_write_that_fails_ends_the_measurement_with_its_reason() -> None:
    with ThreadPoolExecutor(4) as threads:

        def write(_key: str, value: bytes, done: Callable[[BaseException | None], object]) -> None:
            threads.submit(int, value).add_done_callback(lambda result: done(result.exception()))

        with pytest.raises(ClusterError, match=r"a write failed: ValueError"):
            write_for(write, 4, 60.0)
