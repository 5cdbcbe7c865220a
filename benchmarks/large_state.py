"""A million accounts: does a snapshot disturb, does a node that was away come back, how long do a restart, a backup and
a restore take?

    python -m benchmarks large-state [--accounts 1000000] [--away 1000000] [--seconds 10] [--connections 64]

1. The accounts are made with batches. 2. p99 under load, without a snapshot and while every node takes one. 3. A
follower is killed, the others apply many commands; it comes back under load: how long until it has caught up, and what
p99 does meanwhile. 4. All nodes are stopped and started: how long until all are ready. 5. A backup under load: how long
it takes, and how long a client waits. 6. A new cluster is made of it: how long until that is ready. Each is compared
with what we want.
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
from benchmarks.clusters import deposit, leader_at, scratch, serving
from benchmarks.compiled import Bytes, ragged
from benchmarks.load import BATCH, LoadError, run_load
from benchmarks.options import COUNT, LENGTH, directory_option
from benchmarks.retry import once_more_if_broken_off
from benchmarks.sample import Sample
from benchmarks.systems.paxos_protocol import SeriesSession, series
from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import paxosctl

P99_GROWTH_MAX = 3.0
BACK_S_MAX = 60.0
RESTART_S_MAX = 3.0
BACKUP_S_MAX = 10.0
RESTORE_S_MAX = 20.0
PAUSE_MS_MAX = 100.0
"""What a person takes for at once."""
POLL_S = 0.05


FIRST_ACCOUNT = 2**16
"""The numbers from here on have one length."""


def filling(accounts: int) -> Bytes:
    """Batches that deposit into every account once."""
    end = FIRST_ACCOUNT + accounts
    return ragged([series(range(first, first + BATCH)) for first in range(FIRST_ACCOUNT, end, BATCH)])


class Stage:
    """A cluster and its load."""

    def __init__(self, cluster: LocalCluster, connections: int) -> None:
        self.cluster = cluster
        self.connections = connections
        self.name = cluster.config.shared.cluster

    def status(self, node: NodeId) -> NodeStatus | None:
        """What a node says of itself, if it does."""
        status = self.cluster.statuses()[node]
        return status if isinstance(status, NodeStatus) else None

    def load(self, seconds: float) -> Sample:
        """Single deposits, one at a time on each connection."""
        return deposit(self.cluster, self.connections, 1, seconds)

    def load_while(self, work: Callable[[], object], seconds_min: float) -> tuple[Sample, float]:
        """Load until `work` has ended, and at least for so long. Returns all samples as one, and how long it took.

        Another thread loads, not works: the kernel ends a node of ours together with the thread that started it.

        Raises:
            ClickException: the load was broken off, so `work` disturbs more than it may.
        """
        has_ended = threading.Event()
        samples: list[Sample] = []

        def load() -> None:
            while not has_ended.is_set() or sum(sample.seconds for sample in samples) < seconds_min:
                samples.append(self.load(2.0))

        with ThreadPoolExecutor(1) as thread:
            loading = thread.submit(load)
            began = time.monotonic()
            try:
                work()
            finally:
                has_ended.set()
            took = time.monotonic() - began
            try:
                loading.result()
            except LoadError as error:
                raise click.ClickException(f"MISSED: the load was broken off meanwhile: {error}") from error
        rtts = [rtt for sample in samples for rtt in sample.rtts_s]
        return Sample(len(rtts), sum(sample.seconds for sample in samples), rtts), took

    def fill(self, accounts: int) -> None:
        """Make accounts, or at least apply so many transactions."""
        batches = filling(accounts)

        def some(first: int) -> int:
            seconds = 0.5 if len(batches) - first < 4 else 2.0
            dial = partial(SeriesSession, leader_at(self.cluster), 30.0, self.name, "bank", batches, first)
            return run_load(dial, 1, 1, seconds).commands

        done = 0
        while done < len(batches):
            done += once_more_if_broken_off(partial(some, done))

    def snapshot(self) -> None:
        """Let every node take a snapshot, and wait until all are durable."""
        slots = {node: self.cluster.apis[node].order("snapshot", {})["slot"] for node in self.cluster.members}
        waiting = dict(slots)
        while waiting:
            time.sleep(POLL_S)
            for node, slot in list(waiting.items()):
                status = self.status(node)
                if status is not None and status.snapshot is not None and status.snapshot.slot >= slot:
                    del waiting[node]

    def catch_up(self, node: NodeId) -> None:
        """Start a node and wait until it has applied what the leader had applied when it was asked last."""
        self.cluster.start(node)
        while True:
            leader = self.status(self.cluster.leader())
            mine = self.status(node)
            if leader is not None and mine is not None and mine.ready and mine.adu >= leader.adu - 1000:
                return
            time.sleep(POLL_S)


def _say(console: Console, what: str, found: str, target: str, is_met: bool) -> None:
    console.print(
        f"{what}: {found} (wanted: {target}) {'met' if is_met else 'MISSED'}",
        markup=False,
        highlight=False,
        soft_wrap=True,
    )


@click.command()
@click.option("--accounts", default=1_000_000, show_default=True, type=COUNT)
@click.option("--away", default=1_000_000, show_default=True, type=COUNT, help="Commands that a follower misses.")
@click.option("--seconds", default=10.0, show_default=True, type=LENGTH, help="Length of a load, at least.")
@click.option("--connections", default=64, show_default=True, type=COUNT)
@directory_option
def main(accounts: int, away: int, seconds: float, connections: int, directory: Path | None) -> None:
    """Measure a cluster with a large state."""
    console = Console()
    # An installed program starts from bytecode; sources that were changed here would be compiled by each node.
    compileall.compile_dir(Path(paxos_twisted.__file__).parent, quiet=1)
    with scratch(directory) as place, serving(place, more="security: clear") as cluster:
        stage = Stage(cluster, connections)
        began = time.monotonic()
        stage.fill(accounts)
        console.print(f"{accounts:,} accounts made in {time.monotonic() - began:.0f} s")
        usual = once_more_if_broken_off(partial(stage.load, seconds)).percentile_ms(99)
        console.print(f"p99 under load: {usual:.1f} ms")
        sample, took = stage.load_while(stage.snapshot, seconds)
        growth = sample.percentile_ms(99) / usual
        found = f"p99 {sample.percentile_ms(99):.1f} ms, {growth:.1f} times the usual; done in {took:.1f} s"
        _say(console, "snapshots of all nodes", found, f"at most {P99_GROWTH_MAX:g} times", growth <= P99_GROWTH_MAX)
        _return(console, stage, away, seconds, usual)
        _restart(console, stage)
        _back_up(console, stage, place / "backup")
        cluster.stop(*cluster.members)
        _restore(console, place / "backup", place / "second")


def _return(console: Console, stage: Stage, away: int, seconds: float, usual: float) -> None:
    cluster = stage.cluster
    follower = next(node for node in cluster.members if node != cluster.leader())
    cluster.kill(follower)
    stage.fill(away)
    sample, took = stage.load_while(lambda: stage.catch_up(follower), seconds)
    found = f"back after {took:.1f} s; p99 meanwhile {sample.percentile_ms(99):.1f} ms, usual {usual:.1f}"
    _say(console, f"a node that missed {away:,} commands", found, f"{BACK_S_MAX:g} s", took <= BACK_S_MAX)


def _restart(console: Console, stage: Stage) -> None:
    cluster = stage.cluster
    follower = next(node for node in cluster.members if node != cluster.leader())
    for what, nodes in (("one node", (follower,)), ("all nodes at once", tuple(cluster.members))):
        cluster.stop(*nodes)
        began = time.monotonic()
        cluster.start(*nodes)
        cluster.wait_ready()
        took = time.monotonic() - began
        _say(console, f"restart of {what}", f"{took:.2f} s", f"{RESTART_S_MAX:g} s", took < RESTART_S_MAX)


def _back_up(console: Console, stage: Stage, file: Path) -> None:
    sample, took = stage.load_while(lambda: paxosctl(stage.cluster.config_path, "backup", file), 1.0)
    found = f"{file.stat().st_size / 1e6:.1f} MB in {took:.1f} s"
    _say(console, "backup under load", found, f"{BACKUP_S_MAX:g} s", took <= BACKUP_S_MAX)
    longest = max(sample.rtts_s) * 1e3
    _say(console, "longest wait meanwhile", f"{longest:.0f} ms", f"{PAUSE_MS_MAX:g} ms", longest <= PAUSE_MS_MAX)


def _restore(console: Console, file: Path, folder: Path) -> None:
    with LocalCluster.create(folder, name="second") as second:
        shutil.rmtree(folder / "data")
        began = time.monotonic()
        paxosctl(second.config_path, "restore", file, "all")
        second.start()
        second.wait_ready()
        took = time.monotonic() - began
    _say(console, "restore, until three nodes serve", f"{took:.1f} s", f"{RESTORE_S_MAX:g} s", took <= RESTORE_S_MAX)
