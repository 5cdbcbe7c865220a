"""Fairness benchmark: the latency of a light client while a heavy client saturates the node.

    python -m benchmarks fairness [--engine multipaxos] [--turns 5] [--only lists]

The heavy client runs as a different user in a separate process, with many connections and more requests in flight than
the node can serve. All connections use TLS. The light client continuously sends cheap requests, 1 or 32 at a time,
alternately with and without the heavy load. The table reports its slowdown factor.
"""

import multiprocessing
import os
import secrets
import socket
import struct
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from multiprocessing.synchronize import Event
from pathlib import Path
from statistics import fmean
from typing import Any, NamedTuple

import click
import msgspec
from rich.table import Table

from benchmarks.clusters import run_cluster
from benchmarks.load import LoadError
from benchmarks.options import COUNT
from benchmarks.results import METRIC_LABELS, Metrics
from benchmarks.sample import summarize
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp
from paxos_twisted.apps.chat.operations import History, Post, Rooms
from paxos_twisted.apps.kv.state_machine import Get, List, Put
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.console import make_console
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.client import ReadRequest, ReadRequestBatch
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, UserWelcome
from paxos_twisted.security.identity import load_client_identity
from paxos_twisted.statemachine.users import ALL_PERMISSIONS, make_session_id
from paxos_twisted_lab.local.cluster import LocalCluster

MEASUREMENT_S = 0.4
TIMEOUT_S = 30.0
METRICS = ("slowdown_1", "slowdown_32", "max_ms", "heavy_rate")


class HeavyWorkload(NamedTuple):
    """A workload for the heavy client."""

    application: str
    connections: int
    outstanding: int
    op: Any
    """The operation to send, or None to connect and disconnect repeatedly."""


LONG_POSTS = [Post("room", bytes([n]) * 16, "ann", "x" * 2000) for n in range(60)]
HEAVY_WORKLOADS = {
    "deposits": HeavyWorkload("bank", 100, 32, BankOp(DEPOSIT, 1, 1)),
    "single deposits": HeavyWorkload("bank", 100, 1, BankOp(DEPOSIT, 1, 1)),
    "connections": HeavyWorkload("bank", 100, 1, None),
    "large values": HeavyWorkload("kv", 100, 1, Put("large", bytes(65536))),
    "lists": HeavyWorkload("kv", 100, 8, List()),
    "posts": HeavyWorkload("chat", 100, 16, LONG_POSTS[0]),
    "histories": HeavyWorkload("chat", 100, 8, History("room")),
}
LIGHT_OPS = {
    "bank": (BankOp(DEPOSIT, 7, 1), BankOp(BALANCE, 7)),
    "kv": (Put("k", b"v"), Get("k")),
    "chat": (LONG_POSTS[1], Rooms()),
}
PRELOAD_OPS: dict[str, list[Any]] = {
    "bank": [],
    "kv": [Put(f"key{n:05d}", bytes(100)) for n in range(2000)],
    "chat": LONG_POSTS,
}


USERS = ("light", "heavy")

_cached_identity = cache(load_client_identity)


class Client:
    """A blocking client with one authenticated connection and one session."""

    def __init__(self, cert_dir: Path, address: tuple[str, int], application: str, user: str) -> None:
        tls = _cached_identity(cert_dir, str(cert_dir / f"{user}.crt")).credentials.client_context
        self.socket = tls.wrap_socket(socket.create_connection(address, timeout=TIMEOUT_S))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = self.socket.makefile("rb")
        self.seq = 0
        self.socket.sendall(
            encode_frame(msgspec.msgpack.encode(ClientHello(PROTOCOL_VERSION, "local", application, 0)))
        )
        welcome = msgspec.msgpack.decode(self.receive(), type=UserWelcome)
        self.supports_reads, self.client = (
            welcome.supports_read_index,
            make_session_id(welcome.user, secrets.randbits(62)),
        )
        self.application = APPLICATIONS[application].state_machine()

    def execute(self, ops: Sequence[Any]) -> None:
        """Send the operations and wait for all replies."""
        self.send(ops)
        for _ in ops:
            self.receive()

    def send(self, ops: Sequence[Any]) -> None:
        """Send the operations in one write, with one frame per request."""
        oldest, frames = self.seq + 1, []
        for op in ops:
            self.seq += 1
            request: Any = Command(self.client, 0, self.seq, oldest, op)
            if self.supports_reads and self.application.is_read(op):
                request = ReadRequestBatch(0, (ReadRequest(self.client, self.seq, op),))
            frames.append(encode_frame(msgspec.msgpack.encode(request)))
        self.socket.sendall(b"".join(frames))

    def receive(self) -> bytes:
        """Return the payload of the next frame, skipping keepalives."""
        while True:
            header = self.stream.read(4)
            if len(header) < 4:
                raise ConnectionError("the node has closed the connection")
            data = self.stream.read(struct.unpack(">I", header)[0])
            if data[:3] != b"\x92\x0e\x90":  # An empty reply batch is a busy keepalive.
                return data


def run_heavy_client(connect: Callable[[], Client], workload: HeavyWorkload, enabled: Event, reply_count: Any) -> None:
    """Generate heavy load whenever `enabled` is set, counting replies in `reply_count`. Never returns."""
    # Yield the CPU, to approximate a client on a separate host.
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))

    def run_connection(client: Client) -> None:
        while enabled.wait():
            if workload.op is None:
                with suppress(OSError):  # Rejected by the handshake rate limit.
                    connect().socket.close()
                    reply_count.value += 1
            else:
                client.send([workload.op] * workload.outstanding)
                for _ in range(workload.outstanding):
                    client.receive()
                    reply_count.value += 1

    for client in [connect() for _ in range(workload.connections)]:
        threading.Thread(target=run_connection, args=(client,), daemon=True).start()
    threading.Event().wait()


def measure_round_trips(client: Client, ops: Sequence[Any], count: int, seconds: float) -> list[float]:
    """Send bursts of `count` requests, cycling through `ops`, and return each burst's latency in milliseconds."""
    times: list[float] = []
    end = time.monotonic() + seconds
    while (started := time.monotonic()) < end:
        client.execute([ops[len(times) % len(ops)]] * count)
        times.append((time.monotonic() - started) * 1e3)
    return times


def measure_slowdown(connect: Callable[[str], Client], workload: HeavyWorkload, turns: int) -> list[Metrics]:
    """Measure the light client with and without the heavy workload, and return the metrics of each turn."""
    fork = multiprocessing.get_context("fork")
    enabled, reply_count = fork.Event(), fork.RawValue("q")
    process = fork.Process(
        target=run_heavy_client, args=(partial(connect, "heavy"), workload, enabled, reply_count), daemon=True
    )
    process.start()
    try:
        light = connect("light")
        measure = partial(measure_round_trips, light, LIGHT_OPS[workload.application], seconds=MEASUREMENT_S)
        enabled.set()
        return [_measure_turn(measure, enabled, reply_count) for _ in range(turns)]
    finally:
        process.kill()
        process.join()


def _measure_turn(measure: Callable[[int], list[float]], enabled: Event, reply_count: Any) -> Metrics:
    enabled.set()
    before, deadline = reply_count.value, time.monotonic() + TIMEOUT_S
    while reply_count.value == before:
        if time.monotonic() > deadline:
            raise LoadError("the heavy client received no reply; it runs only while a CPU is idle")
        measure(1)
    before = reply_count.value
    times = {count: measure(count) for count in (1, 32)}
    metrics = {"max_ms": max(times[1]), "heavy_rate": (reply_count.value - before) / (len(times) * MEASUREMENT_S)}
    enabled.clear()
    while reply_count.value != before:
        before = reply_count.value
        time.sleep(MEASUREMENT_S)
    return metrics | {f"slowdown_{count}": fmean(times[count]) / fmean(measure(count)) for count in times}


def prepare_cluster(cluster: LocalCluster, node: NodeId, application: str) -> Callable[[str], Client]:
    """Create the users and the initial state, and return a function that connects a user to `node`."""
    ensure_certificates(cluster.config, USERS)
    for user in USERS:
        cluster.apis[node].post("users", {"kind": "set", "name": user, "permissions": [ALL_PERMISSIONS]})
    address = cluster.config.node(node).address
    connect = partial(Client, cluster.config.cert_dir, (address.host, address.port), application)
    client, ops = connect("light"), PRELOAD_OPS[application]
    for offset in range(0, len(ops), 20):
        client.execute(ops[offset : offset + 20])
    return connect


@click.command()
@click.option("--engine", type=click.Choice(sorted(ENGINES)), default="multipaxos", show_default=True)
@click.option("--turns", default=5, show_default=True, type=COUNT, help="Number of measurements per workload.")
@click.option("--only", type=click.Choice(list(HEAVY_WORKLOADS)), multiple=True, help="Run only this heavy workload.")
def main(engine: str, turns: int, only: tuple[str, ...]) -> None:
    """Measure how much a heavy client slows down a light client."""
    table = Table(
        "Heavy workload", *(METRIC_LABELS[metric] for metric in METRICS), title=f"Light client latency, {engine}"
    )
    for application in PRELOAD_OPS:
        workloads = {
            name: workload
            for name, workload in HEAVY_WORKLOADS.items()
            if workload.application == application and name in (only or HEAVY_WORKLOADS)
        }
        if not workloads:
            continue
        with run_cluster(None, engine=engine, application=application) as cluster:
            connect = prepare_cluster(cluster, cluster.leader() if engine != "epaxos" else NodeId(1), application)
            for name, workload in workloads.items():
                results = measure_slowdown(connect, workload, turns)
                table.add_row(name, *(str(summarize([turn[metric] for turn in results])) for metric in METRICS))
    make_console().print(table)
