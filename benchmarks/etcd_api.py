"""Benchmark of the etcd API: the same Go client (`etcdload`) against this project and etcd, in alternating turns."""

import json
import subprocess
from collections.abc import Sequence
from typing import Final, NamedTuple

import click
from rich.console import Console
from rich.table import Table

from benchmarks.clusters import run_cluster, run_system
from benchmarks.options import COUNT
from benchmarks.sample import summarize
from benchmarks.systems.daemons import PINNED_DIR
from benchmarks.systems.etcd import Etcd
from benchmarks.usage import read_usage

ETCDLOAD: Final = PINNED_DIR / "etcdload"

WORKLOADS: Final = {
    "put": ("-callers=64", "put"),
    "get": ("-callers=64", "get"),
    "txn": ("-callers=64", "txn"),
    "single-put": ("-callers=1", "put"),
    "idle-watchers": ("-callers=64", "-idle-watchers=1000", "put"),
}
COLUMNS: Final = {"rate": "requests/s", "p50_ms": "p50 ms", "p99_ms": "p99 ms", "cpu_us": "server CPU µs"}


class Target(NamedTuple):
    """A running cluster that serves the etcd API to the benchmark."""

    title: str
    endpoints: Sequence[str]
    pids: Sequence[int]


def measure(target: Target, workload: str, seconds: float) -> dict[str, float]:
    """Run one workload over all endpoints, and return a value for each of `COLUMNS`."""
    command = [str(ETCDLOAD), f"-endpoints={','.join(target.endpoints)}", f"-duration={seconds}s", *WORKLOADS[workload]]
    cpu_before_s = read_usage(target.pids).cpu_s
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise click.ClickException(f"workload {workload} failed on {target.title}: {result.stderr.strip()}")
    report: dict[str, float] = json.loads(result.stdout)
    return report | {"cpu_us": (read_usage(target.pids).cpu_s - cpu_before_s) / report["requests"] * 1e6}


@click.command()
@click.option("--turns", default=5, show_default=True, type=COUNT, help="Number of measurements per workload.")
@click.option("--seconds", default=2.0, show_default=True, type=click.FloatRange(0.1), help="Length of a measurement.")
@click.option("--only", type=click.Choice(list(WORKLOADS)), multiple=True, help="Run only this workload.")
def main(turns: int, seconds: float, only: tuple[str, ...]) -> None:
    """Compare the etcd application with etcd, using etcd's Go client."""
    if not ETCDLOAD.exists():
        raise click.ClickException(f"{ETCDLOAD} does not exist; install Go and run `make bench-etcd-api`")
    table = Table("workload", "system", *COLUMNS.values(), title="etcd API: three nodes, fsync, no TLS")
    etcd = Etcd()
    with run_system(etcd, None), run_cluster(None, application="etcd", extra_config="security: plaintext\n") as cluster:
        pids = [process.pid for process in map(cluster.process, cluster.members) if process]
        targets = (
            Target("Paxos-Twisted", [str(node.etcd) for node in cluster.config.nodes], pids),
            Target("etcd", [f"{host}:{port}" for host, port in etcd.addresses().values()], etcd.pids()),
        )
        for target in targets:  # Warm up, and create the keys that the reads use.
            measure(target, "put", seconds)
        for workload in only or WORKLOADS:
            reports = [[measure(target, workload, seconds) for target in targets] for _ in range(turns)]
            for index, target in enumerate(targets):
                cells = (str(summarize([turn[index][column] for turn in reports])) for column in COLUMNS)
                table.add_row(workload, target.title, *cells)
    Console().print(table)
