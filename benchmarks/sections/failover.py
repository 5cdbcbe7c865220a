"""The section that measures the outage after a leader fails."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from signal import SIGKILL, SIGSTOP, Signals
from typing import Final

from benchmarks.outage import measure_outage
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.systems.system import WireSystem

SIGNALS: Final = {"killed": SIGKILL, "hung": SIGSTOP}


def format_case(fault: str, timeout_ms: int | None) -> str:
    """Return the name of a failover case."""
    return f"{fault} leader, {f'{timeout_ms} ms' if timeout_ms else 'default'} timeout"


def run_failover(runner: Runner) -> None:
    """Kill and suspend the leader of each system."""
    plan = runner.plan
    for timeout_ms in plan.timeouts_ms:
        for server in runner.create_servers(timeout_ms):
            with runner.start([server], warm_up=False) as systems:
                for system in systems * plan.rounds:
                    for fault in plan.faults:
                        runner.record(
                            system.title, format_case(fault, timeout_ms), partial(_fail_leader, system, fault)
                        )


def _fail_leader(system: WireSystem, fault: str) -> Metrics:
    return {"outage_ms": measure_outage(system, partial(_send_signal, SIGNALS[fault])) * 1e3}


@contextmanager
def _send_signal(signal: Signals, pid: int) -> Iterator[None]:
    os.kill(pid, signal)
    yield
