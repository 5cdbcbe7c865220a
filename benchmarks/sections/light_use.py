"""Sections that measure light use: an idle cluster, and one caller."""

import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.clusters import scratch_directory
from benchmarks.python_client import Job
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.sections.clients import run_job
from benchmarks.systems.daemons import Daemons
from benchmarks.systems.paxos_cluster import PaxosTwisted
from benchmarks.systems.system import CLUSTER
from benchmarks.usage import read_usage
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted_lab.local.ports import allocate_ports

FLOOR_TITLE: Final = "Twisted, TLS and SQLite"
DEPOSIT_BYTES: Final = 40


def run_idle(runner: Runner) -> None:
    """Measure the CPU time of nodes that have no clients."""
    plan = runner.plan
    with runner.start(runner.create_ours(application="bank"), warm_up=False) as systems:
        time.sleep(plan.seconds)  # Let the nodes finish starting.
        for system in systems * plan.rounds:
            runner.record(system.title, "idle", partial(_measure_idle, system, plan.seconds))


def _measure_idle(system: PaxosTwisted, seconds: float) -> Metrics:
    before_s = read_usage(system.pids()).cpu_s
    time.sleep(seconds)
    return {"cpu_percent": (read_usage(system.pids()).cpu_s - before_s) / seconds / system.nodes * 100}


def run_deposit(runner: Runner) -> None:
    """Measure one caller's deposits, in turn with writes to `benchmarks.floor`."""
    plan = runner.plan
    job = partial(Job, writers=1, keys=[""], value_bytes=DEPOSIT_BYTES, seconds=plan.seconds)
    with (
        runner.start(runner.create_ours(application="bank"), warm_up=False) as systems,
        scratch_directory(plan.directory) as directory,
        ExitStack() as stack,
    ):
        clients = [
            (system.title, system.python, job("bank", str(system.cluster.config_path), str(system.cert_dir)))
            for system in systems
        ]
        with runner.step(f"{FLOOR_TITLE}: start"):
            address = stack.enter_context(_run_floor(directory))
            clients.append((FLOOR_TITLE, [sys.executable, "-I"], job("floor", address, str(directory))))
        for title, python, client_job in clients * plan.rounds:
            runner.record(title, "deposit", partial(run_job, python, client_job))


@contextmanager
def _run_floor(directory: Path) -> Iterator[str]:
    """Run a follower and a leader with all their files in `directory`, and yield the leader's address."""
    issue_certificates(directory, CLUSTER, {node: ["127.0.0.1"] for node in (1, 2)})
    daemons, (follower, leader) = Daemons(directory), allocate_ports(2)
    try:
        for node, ports in enumerate(([follower], [leader, follower]), 1):
            files = (f"{directory}/node-{node}.{suffix}" for suffix in ("db", "crt"))
            daemons.start(node, [sys.executable, "-m", "benchmarks.floor", *files, *map(str, ports)])
            daemons.wait_for(partial(_probe_port, ports[0]), f"node {node} is not listening")
        yield f"127.0.0.1:{leader}"
    finally:
        daemons.stop()


def _probe_port(port: int) -> bool | None:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0 or None
