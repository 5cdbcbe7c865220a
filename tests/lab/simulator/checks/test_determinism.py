"""Tests of the detection of an application's calls to clocks."""

import gc
import time

from paxos_twisted_lab.simulator.checks.determinism import watch_for_nondeterminism


def test_function_is_not_blamed_for_a_callback_of_the_garbage_collector() -> None:
    def read_clock(phase: str, info: object) -> None:
        time.perf_counter()

    gc.callbacks.append(read_clock)
    try:
        _, use = watch_for_nondeterminism(lambda: [[] for _ in range(2 * gc.get_threshold()[0])])
    finally:
        gc.callbacks.remove(read_clock)
    assert use == ""
    assert gc.isenabled()
