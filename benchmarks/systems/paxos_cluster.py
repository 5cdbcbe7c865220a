"""Paxos-Twisted itself: the bank, in the way an operator would start it."""

import itertools
import platform
import shlex
import sqlite3
from functools import cache
from pathlib import Path

import twisted

from benchmarks.compiled import Bytes, ragged
from benchmarks.load import KEYS, Load
from benchmarks.systems.paxos_protocol import (
    OldSession,
    PaxosSession,
    SeriesSession,
    balances,
    deposits,
    gets,
    puts,
    series,
)
from benchmarks.systems.system import Address, WireSystem
from paxos_twisted import __version__
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster

CLUSTER = "bench"

FIRST_ACCOUNT = 1000
"""The numbers from here on have one length."""


@cache
def transactions(load: Load) -> Bytes:
    """What clients of the bank ask under this load."""
    accounts = range(FIRST_ACCOUNT, FIRST_ACCOUNT + KEYS)
    if load.batch > 1:
        return ragged([series(itertools.islice(itertools.cycle(accounts), load.batch))])
    return load.mix(deposits(accounts), balances(accounts))


@cache
def _operations(load: Load) -> Bytes:
    keys = [f"k{key:04d}" for key in range(KEYS)]
    return load.mix(puts(keys, bytes(load.value_bytes)), gets(keys))


def bank_session(address: Address, timeout_s: float, cluster: str, turn: int) -> PaxosSession:
    """Dial as a client of the bank who deposits 1 into one account after the other.

    Raises:
        OSError: nobody is there.
    """
    return PaxosSession(address, timeout_s, cluster, "bank", transactions(Load(1, 1)), turn)


class Ours(WireSystem):
    """Our nodes with the default profile: all metrics, all checks, every node applies."""

    name = "ours"
    title = "Paxos-Twisted"
    has_values = False
    has_batches = True
    application = "bank"
    session: type[PaxosSession] = PaxosSession
    security = "clear"
    """As those speak with whom we compare ourselves."""

    def __init__(self, nodes: int = 3) -> None:
        super().__init__(nodes)
        self._cluster: LocalCluster | None = None

    @classmethod
    def missing(cls) -> str | None:
        return None

    def version(self) -> str:
        return (
            f"{__version__}, Python {platform.python_version()}, Twisted {twisted.__version__}, "
            f"SQLite {sqlite3.sqlite_version}"
        )

    def settings(self) -> list[str]:
        return [
            "all defaults but for connections in clear text, as those of the others are: SQLite WAL with "
            "synchronous=FULL on every node, synced before it is spoken of",
            "deposits into the bank, about 30 bytes each; reads are balances",
        ]

    def command(self) -> str:
        process = self.cluster.process(NodeId(1))
        if process is None:
            return ""
        arguments = Path(f"/proc/{process.pid}/cmdline").read_bytes().decode().split("\0")[:-1]
        return shlex.join(arguments)

    @property
    def cluster(self) -> LocalCluster:
        """The cluster that runs."""
        assert self._cluster is not None, "start it first"
        return self._cluster

    def start(self, directory: Path) -> None:
        more = f"security: {self.security}"
        self._cluster = LocalCluster.create(
            directory, f=self.nodes // 2, name=CLUSTER, application=self.application, more=more
        )
        self._cluster.start()
        self._cluster.wait_ready()

    def stop(self) -> None:
        if self._cluster is not None:
            self._cluster.kill_all()
            self._cluster = None

    def restart(self, node: int) -> None:
        self.cluster.start(NodeId(node))
        self.cluster.wait_ready()

    def leader(self) -> int:
        return self.cluster.leader()

    def kill(self, node: int) -> None:
        self.cluster.kill(NodeId(node))

    def pids(self) -> list[int]:
        processes = [self.cluster.process(node) for node in self.cluster.alive()]
        return [process.pid for process in processes if process is not None]

    def addresses(self) -> dict[int, Address]:
        return {int(node.id): (node.address.host, node.address.port) for node in self.cluster.config.nodes}

    def dial(self, address: Address, timeout_s: float, load: Load, first: int) -> PaxosSession:
        kind = SeriesSession if load.batch > 1 else self.session
        requests = self.requests(load._replace(connections=1, outstanding=1))
        certificate = self.cluster.config.certs / "operator.crt" if self.security == "tls" else None
        return kind(address, timeout_s, CLUSTER, self.application, requests, first, certificate)

    def requests(self, load: Load) -> Bytes:
        """What clients ask, for `PaxosSession`."""
        return transactions(load)


class OursEncrypted(Ours):
    """As people use it who change nothing."""

    name = "ours-tls"
    title = "Paxos-Twisted (TLS)"
    security = "tls"

    def settings(self) -> list[str]:
        return ["all defaults: TLS 1.3 with certificates on both sides", *super().settings()[1:]]


class OursKv(Ours):
    """The same nodes with the key-value store."""

    name = "ours-kv"
    title = "Paxos-Twisted (kv)"
    has_values = True
    has_batches = False
    application = "kv"

    def settings(self) -> list[str]:
        return [super().settings()[0], "puts and gets of the key-value store, values as the others have them"]

    def requests(self, load: Load) -> Bytes:
        return _operations(load)


class OursOld(Ours):
    """The same nodes; reads may be old, as ZooKeeper's are."""

    name = "ours-old"
    title = "Paxos-Twisted (old reads)"
    has_writes = False
    session = OldSession

    def settings(self) -> list[str]:
        return [super().settings()[0], "balances that may be old: the node at hand answers without asking others"]
