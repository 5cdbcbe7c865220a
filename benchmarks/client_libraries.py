"""Benchmark of real clients, each against its own cluster: bankclient, kazoo (ZooKeeper) and etcd3 (etcd).

    python -m benchmarks client-libraries [--seconds 2] [--rounds 5] [--markdown FILE]

Each client is one process that keeps a fixed number of requests in flight, on one connection unless stated otherwise.
Workloads are interleaved. The table reports the median ± half the range and compares client and server CPU time;
bankclient should use less than the leader. Libraries that are not installed (dependency group `bench`) are skipped.
The blocking library is also compared with a bare TLS socket, which is the least that a Python client can cost.
"""

import importlib
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count as count_from
from pathlib import Path
from threading import Semaphore
from typing import Any, Final, NamedTuple

import click
import msgspec
from rich.console import Console

from benchmarks.clusters import run_system, scratch_directory
from benchmarks.load import KEY_COUNT, Load
from benchmarks.options import COUNT, DURATION, directory_option
from benchmarks.report import ResultTable, format_markdown_table, print_markdown_table
from benchmarks.sample import percentile, summarize
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.paxos_cluster import PaxosTwisted, PaxosTwistedTls
from benchmarks.systems.system import WireSystem
from benchmarks.systems.zookeeper import ZooKeeper
from benchmarks.usage import read_usage
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.client import OpReply, ReadRequest, ReadRequestBatch, ReplyBatch
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import HEADER_BYTES, encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome
from paxos_twisted.security.identity import load_client_identity
from paxos_twisted_client import connect as connect_library
from paxos_twisted_client.cluster_file import read_cluster_file
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_lab.backend import ClusterError

BANKCLIENT: Final = "from paxos_twisted_client.cli.bankclient import main; main()"
BANKCLIENT_WORKLOADS: Final = [
    ("1 × 1", 1.0, ["--clients", "1"]),
    ("1 × 32", 15.0, ["--clients", "1", "--outstanding", "32"]),
    ("64 × 1, separate connections", 10.0, ["--clients", "64"]),
    ("64 × 1, sharing one connection", 20.0, ["--clients", "64", "--shared-connection"]),
    ("1000 × 1, sharing one connection", 30.0, ["--clients", "1000", "--shared-connection"]),
    ("8 × 32", 30.0, ["--clients", "8", "--outstanding", "32"]),
    ("1 × 4 batches of 8190", 200.0, ["--batch", "8190", "--outstanding", "4"]),
]
"""`(label, thousands of transactions per second of run time, bankclient arguments)` for each workload."""
LIBRARY_WORKLOADS: Final = [Load(1, 1), Load(1, 32)]
COLUMNS: Final = (
    "client", "load", "commands/s", "p50 ms", "p99 ms", "client µs", "leader µs", "client : leader", "all servers µs"
)  # fmt: skip


class ClientMeasurement(NamedTuple):
    """The result of one measurement. CPU times are in microseconds per command."""

    throughput: float
    p50_ms: float
    p99_ms: float
    client_us: float
    leader_us: float | None
    """CPU time of the leader, or None if it was not measured separately."""
    client_leader_ratio: float | None
    servers_us: float


Measurements = dict[tuple[str, str], list[ClientMeasurement]]
"""Measurements by client name and workload label."""


def format_row(client: str, load: str, measurements: Sequence[ClientMeasurement]) -> tuple[str, ...]:
    """Format a table row with the median and spread of each metric."""
    columns = ([value for value in column if value is not None] for column in zip(*measurements, strict=True))
    return client, load, *(str(summarize(values)) if values else "–" for values in columns)


def read_cpu_us(pid: int) -> float:
    """Return the cumulative CPU time of a process, in microseconds."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{pid}/task").glob("*/schedstat")) / 1e3


def measure_bankclient(work_dir: Path, seconds: float, rounds: int) -> Measurements:
    """Run `bankclient --bench` alternately against a TLS cluster and a plaintext cluster."""
    systems = {"bankclient": PaxosTwistedTls(3), "bankclient, plaintext": PaxosTwisted(3)}
    measurements: Measurements = {(name, label): [] for label, _, _ in BANKCLIENT_WORKLOADS for name in systems}
    with ExitStack() as stack:
        for system in systems.values():
            stack.enter_context(run_system(system, work_dir))
        for label, thousands, args in BANKCLIENT_WORKLOADS * rounds:
            for name, system in systems.items():
                measurements[name, label].append(_run_bankclient(system, int(thousands * 1000 * seconds), args))
    return measurements


def _run_bankclient(system: PaxosTwisted, transactions: int, args: Sequence[str]) -> ClientMeasurement:
    leader = dict(zip(map(int, system.cluster.alive()), system.pids(), strict=True))[system.leader()]
    clients = int(args[args.index("--clients") + 1]) if "--clients" in args else 1
    batch = int(args[args.index("--batch") + 1]) if "--batch" in args else 1
    requests = max(transactions // clients // batch, 1)
    before, servers_before = read_cpu_us(leader), read_usage(system.pids()).cpu_s
    config = ["--config", str(system.cluster.config_path), "--bench", "--no-progress", "--output", "json"]
    command = [sys.executable, "-c", BANKCLIENT, *config, "-n", str(requests), *args]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=True, timeout=600)
    report = json.loads(result.stdout)
    count = report["totals"]["answered"] * batch
    rtt = report["totals"]["rtt_ms"]
    client_us, leader_us = report["cpu_s"] / count * 1e6, (read_cpu_us(leader) - before) / count
    servers_us = (read_usage(system.pids()).cpu_s - servers_before) / count * 1e6
    return ClientMeasurement(
        report["throughput_per_s"], rtt["median"], rtt["p99"], client_us, leader_us, client_us / leader_us, servers_us
    )


def measure_blocking_calls(work_dir: Path, seconds: float, rounds: int) -> Measurements:
    """Alternate between the blocking library and a bare TLS socket, on the same cluster."""
    system = PaxosTwistedTls(3)
    measurements: Measurements = {}
    with (
        run_system(system, work_dir),
        connect_library(system.cluster.config_path, "bank") as bank,
        _open_bare_socket(system) as (read, write),
    ):
        calls: dict[tuple[str, str], Callable[[], object]] = {
            ("blocking library", "1 × 1 reads"): lambda: bank.balance(1),
            ("bare TLS socket", "1 × 1 reads"): read,
            ("blocking library", "1 × 1"): lambda: bank.deposit(1, 1),
            ("bare TLS socket", "1 × 1"): write,
        }
        for key, call in list(calls.items()) * rounds:
            call()
            measurements.setdefault(key, []).append(_measure(system, partial(_repeat, call, seconds)))
    return measurements


@contextmanager
def _open_bare_socket(system: PaxosTwisted) -> Iterator[tuple[Callable[[], object], Callable[[], object]]]:
    """Yield read and write functions that only encode, send, receive and decode, with a socket timeout."""
    target, codec, seqs, client = (
        read_cluster_file(system.cluster.config_path),
        Codec("bank"),
        count_from(1),
        ClientId(1),
    )
    assert target.certs is not None
    context = load_client_identity(target.certs).credentials.client_context
    with context.wrap_socket(socket.create_connection(system.addresses()[system.leader()], 10)) as sock:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.sendall(encode_frame(codec.encode(ClientHello(PROTOCOL_VERSION, target.cluster, "bank", client))))
        start = msgspec.msgpack.decode(sock.recv(4096)[HEADER_BYTES:], type=ClientWelcome).applied

        def exchange(message: object) -> object:
            sock.sendall(encode_frame(codec.encode(message)))
            while (reply := codec.decode(sock.recv(4096)[HEADER_BYTES:])) == keepalive:
                pass
            if type(reply) not in (OpReply, ReplyBatch):
                raise ClusterError(f"a request failed: {reply}")
            return reply

        keepalive: ReplyBatch[Any] = ReplyBatch(())
        yield (
            lambda: exchange(ReadRequestBatch(0, (ReadRequest(client, 1, BankOp(BALANCE, 1)),))),
            lambda: exchange(Command(client, start, seq := next(seqs), seq, BankOp(DEPOSIT, 1, 1))),
        )


def _repeat(call: Callable[[], object], seconds: float) -> list[float]:
    rtts: list[float] = []
    end = time.perf_counter() + seconds
    while (started := time.perf_counter()) < end or not rtts:
        call()
        rtts.append(time.perf_counter() - started)
    return rtts


def _measure(system: WireSystem, run: Callable[[], list[float]]) -> ClientMeasurement:
    """Measure a workload that runs in this process and returns its round-trip times in seconds."""
    servers, client, started = read_usage(system.pids()).cpu_s, time.process_time(), time.perf_counter()
    rtts = run()
    elapsed, client = time.perf_counter() - started, time.process_time() - client
    servers = read_usage(system.pids()).cpu_s - servers
    rtts.sort()
    p50_ms, p99_ms, count = percentile(rtts, 50) * 1e3, percentile(rtts, 99) * 1e3, len(rtts)
    return ClientMeasurement(count / elapsed, p50_ms, p99_ms, client / count * 1e6, None, None, servers / count * 1e6)


Writer = Callable[[str, bytes, Callable[[BaseException | None], object]], object]
"""An asynchronous write function. Its callback receives the exception, or None on success."""


def measure_library(
    system: WireSystem, name: str, connect: Callable[[str, int], tuple[Writer, Callable[[], object]]], work_dir: Path,
    seconds: float, rounds: int,
) -> Measurements:  # fmt: skip
    """Benchmark another system through its own thread-based client library."""
    measurements: Measurements = {(name, str(load)): [] for load in LIBRARY_WORKLOADS}
    with run_system(system, work_dir):
        for load in LIBRARY_WORKLOADS * rounds:
            host, port = system.addresses()[system.leader()]
            write, close = connect(host, port)
            measurements[name, str(load)].append(
                _measure(system, partial(run_writes, write, load.outstanding, seconds))
            )
            close()
    return measurements


def run_writes(write: Writer, outstanding: int, seconds: float) -> list[float]:
    """Keep `outstanding` writes in flight for `seconds`, and return their round-trip times in seconds.

    Raises:
        ClusterError: A write failed.
    """
    rtts: list[float] = []
    failures: list[BaseException] = []
    permits = Semaphore(outstanding)
    end = time.perf_counter() + seconds
    count = 0
    while not failures and (now := time.perf_counter()) < end:
        permits.acquire()
        count += 1

        def on_done(failure: BaseException | None, sent: float = now) -> None:
            if failure is None:
                rtts.append(time.perf_counter() - sent)
            else:
                failures.append(failure)
            permits.release()

        write(f"k{count % KEY_COUNT:04d}", b"v" * 16, on_done)
    for _ in range(outstanding):
        permits.acquire()
    if failures:
        raise ClusterError(f"a write failed: {failures[0]!r}")
    return rtts


def _connect_kazoo(host: str, port: int) -> tuple[Writer, Callable[[], object]]:
    client = importlib.import_module("kazoo.client").KazooClient(hosts=f"{host}:{port}")
    client.start(timeout=20)
    for key in range(KEY_COUNT):
        client.ensure_path(f"/k{key:04d}")

    def write(key: str, value: bytes, on_done: Callable[[BaseException | None], object]) -> None:
        client.set_async(f"/{key}", value).rawlink(lambda result: on_done(result.exception))

    return write, client.stop


def _connect_etcd3(host: str, port: int) -> tuple[Writer, Callable[[], object]]:
    client = importlib.import_module("etcd3").client(host=host, port=port)
    threads = ThreadPoolExecutor(32)  # The etcd3 API is blocking.

    def write(key: str, value: bytes, on_done: Callable[[BaseException | None], object]) -> None:
        threads.submit(client.put, key, value).add_done_callback(lambda result: on_done(result.exception()))

    return write, threads.shutdown


LIBRARIES: Final[list[tuple[str, type[WireSystem], Any]]] = [
    ("kazoo", ZooKeeper, _connect_kazoo),
    ("etcd3", Etcd, _connect_etcd3),
]


@click.command()
@click.option(
    "--seconds", default=2.0, show_default=True, type=DURATION, help="Approximate duration of each measurement."
)
@click.option("--rounds", default=5, show_default=True, type=COUNT, help="Number of measurements per workload.")
@directory_option
@click.option("--markdown", "markdown_path", type=click.Path(path_type=Path), help="Also write the table to this file.")
def main(seconds: float, rounds: int, directory: Path | None, markdown_path: Path | None) -> None:
    """Compare the performance of real client libraries."""
    # etcd3 ships outdated generated protobuf code.
    os.environ.setdefault("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    console = Console()
    with scratch_directory(directory) as work_dir:
        measurements = measure_bankclient(work_dir, seconds, rounds) | measure_blocking_calls(work_dir, seconds, rounds)
        for name, system_class, connect in LIBRARIES:
            reason = system_class.unavailable_reason()
            with suppress(ImportError):
                importlib.import_module(name)
            if reason is None and name not in sys.modules:
                reason = f"{name} is not installed (dependency group bench)."
            if reason is not None:
                console.print(f"Skipped: {reason}", markup=False)
                continue
            try:
                measurements |= measure_library(system_class(3), name, connect, work_dir, seconds, rounds)
            except ClusterError as error:
                console.print(f"{name}: {error}", markup=False)
    table = ResultTable(
        "Client programs", COLUMNS, [format_row(*key, measured) for key, measured in measurements.items()]
    )
    print_markdown_table(table, console)
    if markdown_path is not None:
        markdown_path.write_text("\n".join(format_markdown_table(table)) + "\n", encoding="utf-8")
