"""How long does a modest client wait while a greedy one asks for all that it can get?

    python -m benchmarks fairness [--engine multipaxos] [--turns 5] [--only lists]

The greedy client is another user. It has a process of its own, many connections, and always more requests open than the
node answers. All connections are encrypted, as they are by default. The modest client asks for small things without a
pause, one at a time or 32, in turns alone and beside the greedy one. The table shows how many times slower it is then.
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
from rich.console import Console
from rich.table import Table

from benchmarks.clusters import serving
from benchmarks.options import COUNT
from benchmarks.sample import figure
from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, BankOp, BankSeries
from paxos_twisted.apps.chat.state_machine import History, Post, Rooms
from paxos_twisted.apps.kv.state_machine import Get, List, Put
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.limits import SERIES_MAX
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.protocol.client import Read, Reads
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.protocol.frames import frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, UserWelcome
from paxos_twisted.security.identity import my_identity
from paxos_twisted.statemachine.users import ALL, session_id
from paxos_twisted.transport.handshake_limiter import CAPACITY_S, HANDSHAKE_COST_S

TURN_S = 0.4
PATIENCE_S = 30.0


class Greed(NamedTuple):
    """What the greedy clients do."""

    application: str
    connections: int
    outstanding: int
    op: Any
    """None: they connect, and leave again."""


BOOK = [Post("room", bytes([n]) * 16, "ann", "x" * 2000) for n in range(60)]
GREED = {
    "deposits": Greed("bank", 100, 32, BankOp(DEPOSIT, 1, 1)),
    "single deposits": Greed("bank", 100, 1, BankOp(DEPOSIT, 1, 1)),
    "series": Greed("bank", 4, 1, BankSeries.of([BankOp(DEPOSIT, n, 1) for n in range(SERIES_MAX)])),
    "connections": Greed("bank", 100, 1, None),
    "large values": Greed("kv", 100, 1, Put("large", bytes(65536))),
    "lists": Greed("kv", 100, 8, List()),
    "posts": Greed("chat", 100, 16, BOOK[0]),
    "histories": Greed("chat", 100, 8, History("room")),
}
MODEST = {
    "bank": (BankOp(DEPOSIT, 7, 1), BankOp(BALANCE, 7)),
    "kv": (Put("k", b"v"), Get("k")),
    "chat": (BOOK[1], Rooms()),
}
FILL: dict[str, list[Any]] = {"bank": [], "kv": [Put(f"key{n:05d}", bytes(100)) for n in range(2000)], "chat": BOOK}


USERS = ("modest", "greedy")

_identity = cache(my_identity)


class Client:
    """A connection of a user, and its session."""

    def __init__(self, folder: Path, address: tuple[str, int], application: str, user: str) -> None:
        tls = _identity(folder, str(folder / f"{user}.crt")).papers.dials
        self.socket = tls.wrap_socket(socket.create_connection(address, timeout=PATIENCE_S))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.stream = self.socket.makefile("rb")
        self.seq = 0
        self.socket.sendall(frame(msgspec.msgpack.encode(ClientHello(PROTOCOL_VERSION, "local", application, 0))))
        welcome = msgspec.msgpack.decode(self.hear(), type=UserWelcome)
        self.takes_reads, self.client = welcome.reads, session_id(welcome.user, secrets.randbits(62))
        self.application = APPLICATIONS[application].state_machine()

    def ask_for_all(self, ops: Sequence[Any]) -> None:
        """Ask, and wait for all answers."""
        self.ask(ops)
        for _ in ops:
            self.hear()

    def ask(self, ops: Sequence[Any]) -> None:
        """Send these requests at once, each in a frame of its own."""
        oldest, frames = self.seq + 1, []
        for op in ops:
            self.seq += 1
            request: Any = Command(self.client, 0, self.seq, oldest, op)
            if isinstance(op, BankSeries):
                request = Series(self.client, 0, self.seq, oldest, op)
            elif self.takes_reads and self.application.is_read(op):
                request = Reads(0, (Read(self.client, self.seq, op),))
            frames.append(frame(msgspec.msgpack.encode(request)))
        self.socket.sendall(b"".join(frames))

    def hear(self) -> bytes:
        """The next frame that is an answer."""
        while True:
            head = self.stream.read(4)
            if len(head) < 4:
                raise ConnectionError("the node has closed the connection")
            data = self.stream.read(struct.unpack(">I", head)[0])
            if data[:3] != b"\x92\x0e\x90":  # "be patient"
                return data


def take_all(connect: Callable[[], Client], greed: Greed, is_on: Event, answers: Any) -> None:
    """Be greedy while `is_on` is set, until the process is killed. Counts in `answers.value`."""
    os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))  # as if it had a machine of its own

    def go(client: Client) -> None:
        while is_on.wait():
            if greed.op is None:
                with suppress(OSError):  # Refused by the rate limit.
                    connect().socket.close()
                    answers.value += 1
            else:
                client.ask([greed.op] * greed.outstanding)
                for _ in range(greed.outstanding):
                    client.hear()
                    answers.value += 1

    for client in [connect() for _ in range(greed.connections)]:
        threading.Thread(target=go, args=(client,), daemon=True).start()
    threading.Event().wait()


def round_trips(client: Client, ops: Sequence[Any], count: int, seconds: float) -> list[float]:
    """Of a client that asks for `count` of each operation in turn, in milliseconds."""
    times: list[float] = []
    end = time.monotonic() + seconds
    while (begun := time.monotonic()) < end:
        client.ask_for_all([ops[len(times) % len(ops)]] * count)
        times.append((time.monotonic() - begun) * 1e3)
    return times


def beside(connect: Callable[[str], Client], greed: Greed, turns: int) -> list[str]:
    """The figures of one row of the table."""
    fork = multiprocessing.get_context("fork")
    is_on, answers = fork.Event(), fork.RawValue("q")
    process = fork.Process(target=take_all, args=(partial(connect, "greedy"), greed, is_on, answers), daemon=True)
    process.start()
    measure = partial(round_trips, connect("modest"), MODEST[greed.application], seconds=TURN_S)
    slower: dict[int, list[float]] = {1: [], 32: []}
    rates, longest = [], 0.0
    is_on.set()
    while greed.op is None and answers.value < CAPACITY_S / HANDSHAKE_COST_S:  # Use up the initial burst.
        time.sleep(TURN_S)
    for _ in range(turns):
        is_on.set()
        before = answers.value
        while answers.value == before:
            measure(1)
        before = answers.value
        times = {count: measure(count) for count in slower}
        rates.append((answers.value - before) / (len(slower) * TURN_S))
        longest = max(longest, *times[1])
        is_on.clear()
        while answers.value != before:
            before = answers.value
            time.sleep(TURN_S)
        for count, factors in slower.items():
            factors.append(fmean(times[count]) / fmean(measure(count)))
    process.kill()
    process.join()
    return [*(str(figure(factors)) for factors in slower.values()), f"{longest:.0f}", str(figure(rates))]


@click.command()
@click.option("--engine", type=click.Choice(sorted(ENGINES)), default="multipaxos", show_default=True)
@click.option("--turns", default=5, show_default=True, type=COUNT, help="Measurements of each kind.")
@click.option("--only", type=click.Choice(list(GREED)), multiple=True, help="Only this kind of greed.")
def main(engine: str, turns: int, only: tuple[str, ...]) -> None:
    """Measure how long a modest client waits beside a greedy one."""
    table = Table(
        "beside",
        "slower, 1 open",
        "slower, 32 open",
        "longest ms",
        "greedy requests/s",
        title=f"A modest client, {engine}",
    )
    for application, filling in FILL.items():
        kinds = {name: one for name, one in GREED.items() if one.application == application and name in (only or GREED)}
        if not kinds:
            continue
        with serving(None, engine=engine, application=application) as cluster:
            make_certificates(cluster.config, USERS)
            leading = cluster.leader() if engine != "epaxos" else NodeId(1)
            for user in USERS:
                cluster.apis[leading].order("users", {"kind": "set", "name": user, "rights": [ALL]})
            leader = cluster.config.node(leading).address
            address, folder = (leader.host, leader.port), cluster.config.certs
            connect = partial(Client, folder, address, application)
            client = connect("modest")
            for at in range(0, len(filling), 20):
                client.ask_for_all(filling[at : at + 20])
            for name, greed in kinds.items():
                table.add_row(name, *beside(connect, greed, turns))
    Console().print(table)
