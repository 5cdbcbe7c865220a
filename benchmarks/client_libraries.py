"""The clients that people really use, each against its own cluster: bankclient, kazoo (ZooKeeper), etcd3 (etcd).

    python -m benchmarks client-libraries [--seconds 2] [--rounds 5] [--markdown FILE]

One client process each, on one connection unless said otherwise, a fixed number of requests under way; the loads in
turns. The table has medians and, behind ±, half the range, and shows what the client itself costs beside the servers:
ours has to stay below what its leader spends. A client library that is not installed (dependency group bench) is
skipped with a sentence.
"""

import importlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from threading import Semaphore
from typing import Any, Final, NamedTuple

import click
from rich.console import Console

from benchmarks.clusters import running, scratch
from benchmarks.load import KEYS, Load
from benchmarks.options import COUNT, LENGTH, directory_option
from benchmarks.report import Sheet, show_lines, table_lines
from benchmarks.sample import figure, percentile
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.paxos_cluster import Ours, OursEncrypted
from benchmarks.systems.system import WireSystem
from benchmarks.systems.zookeeper import ZooKeeper
from benchmarks.usage import usage_of
from paxos_twisted_lab.backend import ClusterError

BANKCLIENT: Final = "from paxos_twisted_client.cli.bankclient import main; main()"
OURS: Final = [
    ("1 × 1", 1.0, ["--clients", "1"]),
    ("1 × 32", 15.0, ["--clients", "1", "--outstanding", "32"]),
    ("64 × 1, own connections", 10.0, ["--clients", "64"]),
    ("64 × 1, sharing one connection", 20.0, ["--clients", "64", "--share"]),
    ("1000 × 1, sharing one connection", 30.0, ["--clients", "1000", "--share"]),
    ("8 × 32", 30.0, ["--clients", "8", "--outstanding", "32"]),
    ("1 × 4 batches of 8190", 200.0, ["--batch", "8190", "--outstanding", "4"]),
]
"""What is shown, thousands of transactions for a second of load, and the words of the bench."""
OTHERS: Final = [Load(1, 1), Load(1, 32)]
COLUMNS: Final = (
    "client", "load", "commands/s", "p50 ms", "p99 ms", "client µs", "leader µs", "client : leader", "all servers µs"
)  # fmt: skip


class Cost(NamedTuple):
    """What one measurement found; CPU times are µs a command."""

    per_s: float
    p50_ms: float
    p99_ms: float
    client_us: float
    leader_us: float | None
    """None: not told apart from the other servers."""
    client_by_leader: float | None
    servers_us: float


Costs = dict[tuple[str, str], list[Cost]]
"""By client and load."""


def row(client: str, load: str, costs: Sequence[Cost]) -> tuple[str, ...]:
    """Medians and their spread."""
    columns = ([value for value in column if value is not None] for column in zip(*costs, strict=True))
    return client, load, *(str(figure(values)) if values else "–" for values in columns)


def cpu_us(pid: int) -> float:
    """CPU time of a process so far."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e3


def ours(place: Path, seconds: float, rounds: int) -> Costs:
    """`bankclient --bench`, in turns with two clusters: one that is encrypted, and one that is not."""
    systems = {"bankclient": OursEncrypted(3), "bankclient, clear text": Ours(3)}
    costs: Costs = {(name, shown): [] for shown, _, _ in OURS for name in systems}
    with ExitStack() as stack:
        for system in systems.values():
            stack.enter_context(running(system, place))
        for shown, thousands, words in OURS * rounds:
            for name, system in systems.items():
                costs[name, shown].append(_bench(system, int(thousands * 1000 * seconds), words))
    return costs


def _bench(system: Ours, transactions: int, words: Sequence[str]) -> Cost:
    leader = dict(zip(map(int, system.cluster.alive()), system.pids(), strict=True))[system.leader()]
    clients = int(words[words.index("--clients") + 1]) if "--clients" in words else 1
    batch = int(words[words.index("--batch") + 1]) if "--batch" in words else 1
    requests = max(transactions // clients // batch, 1)
    before, all_before = cpu_us(leader), usage_of(system.pids()).cpu_s
    config = ["--config", str(system.cluster.config_path), "--bench", "--no-progress", "--output", "json"]
    command = [sys.executable, "-c", BANKCLIENT, *config, "-n", str(requests), *words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=600)
    report = json.loads(done.stdout)
    count = report["together"]["answered"] * batch
    rtt = report["together"]["rtt_ms"]
    client_us, leader_us = report["cpu_s"] / count * 1e6, (cpu_us(leader) - before) / count
    servers_us = (usage_of(system.pids()).cpu_s - all_before) / count * 1e6
    return Cost(
        report["throughput_per_s"], rtt["median"], rtt["p99"], client_us, leader_us, client_us / leader_us, servers_us
    )


Writer = Callable[[str, bytes, Callable[[BaseException | None], object]], object]
"""Writes a value and calls back when that is done, with what went wrong."""


def other(
    system: WireSystem, name: str, connect: Callable[[str, int], tuple[Writer, Callable[[], object]]], place: Path,
    seconds: float, rounds: int,
) -> Costs:  # fmt: skip
    """The same loop around another system's own library, which runs threads of its own."""
    costs: Costs = {(name, str(load)): [] for load in OTHERS}
    with running(system, place):
        for load in OTHERS * rounds:
            host, port = system.addresses()[system.leader()]
            write, close = connect(host, port)
            servers, client, began = usage_of(system.pids()).cpu_s, time.process_time(), time.perf_counter()
            rtts = write_for(write, load.outstanding, seconds)
            took, client = time.perf_counter() - began, time.process_time() - client
            servers = usage_of(system.pids()).cpu_s - servers
            close()
            ranked = sorted(rtts)
            costs[name, str(load)].append(
                Cost(
                    len(rtts) / took,
                    percentile(ranked, 50) * 1e3,
                    percentile(ranked, 99) * 1e3,
                    client / len(rtts) * 1e6,
                    None,
                    None,
                    servers / len(rtts) * 1e6,
                )
            )
    return costs


def write_for(write: Writer, outstanding: int, seconds: float) -> list[float]:
    """Round-trip times, in seconds, of writes of which so many are always under way.

    Raises ClusterError when one fails.
    """
    rtts: list[float] = []
    failures: list[BaseException] = []
    free = Semaphore(outstanding)
    end = time.perf_counter() + seconds
    number = 0
    while not failures and (now := time.perf_counter()) < end:
        free.acquire()
        number += 1

        def done(failure: BaseException | None, sent: float = now) -> None:
            if failure is None:
                rtts.append(time.perf_counter() - sent)
            else:
                failures.append(failure)
            free.release()

        write(f"k{number % KEYS:04d}", b"v" * 16, done)
    for _ in range(outstanding):
        free.acquire()
    if failures:
        raise ClusterError(f"a write failed: {failures[0]!r}")
    return rtts


def _kazoo(host: str, port: int) -> tuple[Writer, Callable[[], object]]:
    client = importlib.import_module("kazoo.client").KazooClient(hosts=f"{host}:{port}")
    client.start(timeout=20)
    for key in range(KEYS):
        client.ensure_path(f"/k{key:04d}")

    def write(key: str, value: bytes, done: Callable[[BaseException | None], object]) -> None:
        client.set_async(f"/{key}", value).rawlink(lambda result: done(result.exception))

    return write, client.stop


def _etcd3(host: str, port: int) -> tuple[Writer, Callable[[], object]]:
    client = importlib.import_module("etcd3").client(host=host, port=port)
    threads = ThreadPoolExecutor(32)  # its calls block

    def write(key: str, value: bytes, done: Callable[[BaseException | None], object]) -> None:
        threads.submit(client.put, key, value).add_done_callback(lambda result: done(result.exception()))

    return write, threads.shutdown


LIBRARIES: Final[list[tuple[str, type[WireSystem], Any]]] = [
    ("kazoo", ZooKeeper, _kazoo),
    ("etcd3", Etcd, _etcd3),
]


@click.command()
@click.option("--seconds", default=2.0, show_default=True, type=LENGTH, help="Length of one measurement, roughly.")
@click.option("--rounds", default=5, show_default=True, type=COUNT, help="Measurements of each load.")
@directory_option
@click.option("--markdown", "page", type=click.Path(path_type=Path), help="Also write the table to this file.")
def main(seconds: float, rounds: int, directory: Path | None, page: Path | None) -> None:
    """Measure the client programs that people use."""
    os.environ.setdefault("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")  # etcd3's messages are old
    console = Console()
    with scratch(directory) as place:
        costs = ours(place, seconds, rounds)
        for name, kind, connect in LIBRARIES:
            reason = kind.missing()
            with suppress(ImportError):
                importlib.import_module(name)
            if reason is None and name not in sys.modules:
                reason = f"{name} is not installed (dependency group bench)."
            if reason is not None:
                console.print(f"Skipped: {reason}", markup=False)
                continue
            try:
                costs |= other(kind(3), name, connect, place, seconds, rounds)
            except ClusterError as error:
                console.print(f"{name}: {error}", markup=False)
    sheet = Sheet("Client programs", COLUMNS, [row(*key, measured) for key, measured in costs.items()])
    show_lines(sheet, console)
    if page is not None:
        page.write_text("\n".join(table_lines(sheet)) + "\n", encoding="utf-8")
