"""Benchmark of snapshots, catch-up, restart, backup and restore with a million accounts.

    python -m benchmarks large-state [--accounts 1000000] [--away 1000000] [--seconds 10] [--connections 64]

After creating the accounts, the benchmark measures the following and compares each result with a target:

1. The p99 latency under load while every node takes a snapshot, relative to the baseline.
2. The time for a follower that missed many commands to catch up under load.
3. The time to restart one node, and all nodes.
4. The duration of a backup under load, and the maximum client latency during it.
5. The time to restore the backup into a new cluster.
"""

import compileall
import shutil
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import click
from rich.console import Console

import paxos_twisted
from benchmarks.clusters import get_leader_address, run_cluster, run_deposits, scratch_directory
from benchmarks.compiled import pack_ragged
from benchmarks.load import LoadError, run_load
from benchmarks.options import COUNT, DURATION, directory_option
from benchmarks.retry import retry_on_load_error
from benchmarks.sample import Sample
from benchmarks.systems.paxos_protocol import PaxosSession, encode_deposits
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.console import make_console
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import paxosctl

P99_GROWTH_MAX = 3.0
CATCH_UP_S_MAX = 60.0
RESTART_S_MAX = 3.0
BACKUP_S_MAX = 10.0
RESTORE_S_MAX = 20.0
PAUSE_MS_MAX = 100.0
"""Target for the maximum latency during a backup. Users perceive shorter delays as instantaneous."""
POLL_S = 0.05


FIRST_ACCOUNT = 2**16
"""The first account number. It is chosen so that all account numbers have the same encoded length."""


class Harness:
    """A cluster under test and its load generator."""

    def __init__(self, cluster: LocalCluster, connections: int) -> None:
        self.cluster = cluster
        self.connections = connections
        self.name = cluster.config.shared.cluster

    def status(self, node: NodeId) -> NodeStatus | None:
        """Return the node's status, or None if the node is unreachable."""
        status = self.cluster.statuses()[node]
        return status if isinstance(status, NodeStatus) else None

    def load(self, seconds: float) -> Sample:
        """Send deposits, with one in flight per connection."""
        return run_deposits(self.cluster, self.connections, 1, seconds)

    def load_while(self, work: Callable[[], object], seconds_min: float) -> tuple[Sample, float]:
        """Apply load while `work` runs, and for at least `seconds_min`.

        `work` runs in the calling thread, because the kernel kills a node when the thread that started it exits.

        Returns:
            The combined sample, and the duration of `work` in seconds.

        Raises:
            click.ClickException: The load failed while `work` was running.
        """
        finished = threading.Event()
        samples: list[Sample] = []

        def load() -> None:
            while not finished.is_set() or sum(sample.seconds for sample in samples) < seconds_min:
                samples.append(self.load(2.0))

        with ThreadPoolExecutor(1) as executor:
            future = executor.submit(load)
            started = time.monotonic()
            try:
                work()
            finally:
                finished.set()
            elapsed = time.monotonic() - started
            try:
                future.result()
            except LoadError as error:
                raise click.ClickException(f"MISSED: the background load failed: {error}") from error
        rtts = [rtt for sample in samples for rtt in sample.rtts_s]
        return Sample(len(rtts), sum(sample.seconds for sample in samples), rtts), elapsed

    def fill(self, accounts: int) -> None:
        """Deposit into `accounts` accounts, creating those that do not exist."""
        deposits = pack_ragged(encode_deposits(range(FIRST_ACCOUNT, FIRST_ACCOUNT + accounts)))

        def send_deposits(first: int) -> int:
            dial = partial(PaxosSession, get_leader_address(self.cluster), 30.0, self.name, "bank", deposits, first)
            return run_load(dial, connections=1, outstanding=512, seconds=0.5).commands

        completed = 0
        while completed < accounts:
            completed += retry_on_load_error(partial(send_deposits, completed))

    def snapshot(self) -> None:
        """Trigger a snapshot on every node, and wait until all snapshots are durable."""
        slots = {node: self.cluster.apis[node].post("snapshot", {})["slot"] for node in self.cluster.members}
        waiting = dict(slots)
        while waiting:
            time.sleep(POLL_S)
            for node, slot in list(waiting.items()):
                status = self.status(node)
                if status is not None and status.snapshot is not None and status.snapshot.slot >= slot:
                    del waiting[node]

    def catch_up(self, node: NodeId) -> None:
        """Start a node, and wait until it is ready and within 1,000 slots of the leader."""
        self.cluster.start(node)
        while True:
            leader = self.status(self.cluster.leader())
            follower = self.status(node)
            if leader is not None and follower is not None and follower.ready and follower.adu >= leader.adu - 1000:
                return
            time.sleep(POLL_S)


def _print_result(console: Console, label: str, result: str, target: str, is_met: bool) -> None:
    console.print(
        f"{label}: {result} (target: {target}) {'met' if is_met else 'MISSED'}",
        markup=False,
        highlight=False,
        soft_wrap=True,
    )


@click.command()
@click.option("--accounts", default=1_000_000, show_default=True, type=COUNT)
@click.option(
    "--away", default=1_000_000, show_default=True, type=COUNT, help="Number of commands that the follower misses."
)
@click.option("--seconds", default=10.0, show_default=True, type=DURATION, help="Minimum duration of each load.")
@click.option("--connections", default=64, show_default=True, type=COUNT)
@directory_option
def main(accounts: int, away: int, seconds: float, connections: int, directory: Path | None) -> None:
    """Benchmark maintenance operations on a cluster with a large state."""
    console = make_console()
    # Precompile, as installation does, so that restart times do not include compilation.
    compileall.compile_dir(Path(paxos_twisted.__file__).parent, quiet=1)
    with scratch_directory(directory) as work_dir, run_cluster(work_dir, extra_config="security: plaintext") as cluster:
        harness = Harness(cluster, connections)
        started = time.monotonic()
        harness.fill(accounts)
        console.print(f"{accounts:,} accounts created in {time.monotonic() - started:.0f} s")
        baseline_p99 = retry_on_load_error(partial(harness.load, seconds)).percentile_ms(99)
        console.print(f"p99 under load: {baseline_p99:.1f} ms")
        sample, elapsed = harness.load_while(harness.snapshot, seconds)
        growth = sample.percentile_ms(99) / baseline_p99
        result = f"p99 {sample.percentile_ms(99):.1f} ms, {growth:.1f} times the baseline; done in {elapsed:.1f} s"
        _print_result(
            console, "snapshots of all nodes", result, f"at most {P99_GROWTH_MAX:g} times", growth <= P99_GROWTH_MAX
        )
        _measure_catch_up(console, harness, away, seconds, baseline_p99)
        _measure_restart(console, harness)
        _measure_backup(console, harness, work_dir / "backup")
        cluster.stop(*cluster.members)
        _measure_restore(console, work_dir / "backup", work_dir / "second")


def _measure_catch_up(
    console: Console, harness: Harness, missed_commands: int, seconds: float, baseline_p99: float
) -> None:
    cluster = harness.cluster
    follower = next(node for node in cluster.members if node != cluster.leader())
    cluster.kill(follower)
    harness.fill(missed_commands)
    sample, elapsed = harness.load_while(lambda: harness.catch_up(follower), seconds)
    result = f"caught up in {elapsed:.1f} s; p99 {sample.percentile_ms(99):.1f} ms, baseline {baseline_p99:.1f} ms"
    _print_result(
        console,
        f"a node that missed {missed_commands:,} commands",
        result,
        f"{CATCH_UP_S_MAX:g} s",
        elapsed <= CATCH_UP_S_MAX,
    )


def _measure_restart(console: Console, harness: Harness) -> None:
    cluster = harness.cluster
    follower = next(node for node in cluster.members if node != cluster.leader())
    for label, nodes in (("one node", (follower,)), ("all nodes at once", tuple(cluster.members))):
        cluster.stop(*nodes)
        started = time.monotonic()
        cluster.start(*nodes)
        cluster.wait_ready()
        elapsed = time.monotonic() - started
        _print_result(
            console, f"restart of {label}", f"{elapsed:.2f} s", f"{RESTART_S_MAX:g} s", elapsed < RESTART_S_MAX
        )


def _measure_backup(console: Console, harness: Harness, file: Path) -> None:
    sample, elapsed = harness.load_while(lambda: paxosctl(harness.cluster.config_path, "backup", file), 1.0)
    result = f"{file.stat().st_size / 1e6:.1f} MB in {elapsed:.1f} s"
    _print_result(console, "backup under load", result, f"{BACKUP_S_MAX:g} s", elapsed <= BACKUP_S_MAX)
    max_latency_ms = max(sample.rtts_s) * 1e3
    _print_result(
        console,
        "maximum latency during the backup",
        f"{max_latency_ms:.0f} ms",
        f"{PAUSE_MS_MAX:g} ms",
        max_latency_ms <= PAUSE_MS_MAX,
    )


def _measure_restore(console: Console, file: Path, directory: Path) -> None:
    with LocalCluster.create(directory, name="second") as restored_cluster:
        shutil.rmtree(directory / "data")
        started = time.monotonic()
        paxosctl(restored_cluster.config_path, "restore", file, "all")
        restored_cluster.start()
        restored_cluster.wait_ready()
        elapsed = time.monotonic() - started
    _print_result(
        console,
        "restore, until three nodes are ready",
        f"{elapsed:.1f} s",
        f"{RESTORE_S_MAX:g} s",
        elapsed <= RESTORE_S_MAX,
    )
