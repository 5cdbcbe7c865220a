"""Throughput and latency benchmarks for the Python client libraries."""

import json
import sys
from functools import partial
from typing import Final

from benchmarks import python_client
from benchmarks.load import KEY_COUNT, VALUE_BYTES, Load
from benchmarks.measure import measure, summarize_sample
from benchmarks.results import Metrics
from benchmarks.runner import Runner
from benchmarks.sample import Sample
from benchmarks.systems.daemons import run_program
from benchmarks.systems.paxos_cluster import PaxosTwisted
from benchmarks.systems.pysyncobj import PySyncObj
from benchmarks.systems.system import WireSystem, format_key

CONTENDERS: Final = 8
LIBRARIES: Final = {"ours": ("asyncio", "threads"), "etcd": ("aetcd",), "zookeeper": ("kazoo",)}


def run_python(runner: Runner) -> None:
    """Measure one Python process with each library."""
    plan = runner.plan
    with (
        runner.start(runner.create_servers()) as systems,
        runner.start([PaxosTwisted(application="etcd")], warm_up=False) as etcd_applications,
    ):
        clients = [(system, library) for system in systems for library in LIBRARIES[system.name]]
        clients += [(system, "aetcd") for system in etcd_applications]
        for writers in plan.writers:
            for system, library in clients * plan.rounds:
                measurement = partial(_measure_library, system, library, writers, plan.seconds)
                runner.record(f"{system.title}, {library}", writers, measurement)
    # PySyncObj runs alone, because it polls even when it is idle.
    with runner.start([PySyncObj()]) as embedded:
        for writers in plan.writers:
            for peer in embedded * plan.rounds:
                runner.record(peer.title, writers, partial(measure, peer, Load(writers, 1), plan.seconds))


def run_locks(runner: Runner) -> None:
    """Measure how often contenders in one Python process can hand over a lock."""
    peers = [system for system in runner.create_servers() if not isinstance(system, PaxosTwisted)]
    with runner.start([PaxosTwisted(application="etcd")], warm_up=False) as ours, runner.start(peers) as others:
        for system in [*ours, *others] * runner.plan.rounds:
            library = LIBRARIES[system.name][0]
            measurement = partial(_measure_library, system, library, CONTENDERS, runner.plan.seconds, uses_lock=True)
            runner.record(f"{system.title}, {library}", CONTENDERS, measurement)


def _measure_library(
    system: WireSystem, library: str, writers: int, seconds: float, *, uses_lock: bool = False
) -> Metrics:
    if isinstance(system, PaxosTwisted) and library in LIBRARIES[system.name]:
        python, target = system.python, str(system.cluster.config_path)
    else:
        python, target = [sys.executable, "-I"], "{}:{}".format(*system.addresses()[system.leader()])
    keys = ["/lock"] if uses_lock else [format_key(index) for index in range(KEY_COUNT)]
    return run_job(
        python, python_client.Job(library, target, str(system.cert_dir), writers, keys, VALUE_BYTES, seconds, uses_lock)
    )


def run_job(python: list[str], job: python_client.Job) -> Metrics:
    """Run `benchmarks.python_client` with the given interpreter command."""
    elapsed_s, cpu_s, rtts_s = json.loads(run_program([*python, python_client.__file__, json.dumps(job)], job.seconds))
    return summarize_sample(Sample(len(rtts_s), elapsed_s, rtts_s), cpu_s)
