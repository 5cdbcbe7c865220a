"""Adapters for Paxos-Twisted clusters."""

import itertools
import platform
import shlex
import sqlite3
from functools import cache
from pathlib import Path

import twisted

from benchmarks.compiled import ByteArray, pack_ragged
from benchmarks.load import KEY_COUNT, Load
from benchmarks.systems.paxos_protocol import (
    BatchSession,
    PaxosSession,
    StaleReadSession,
    encode_balances,
    encode_deposit_batch,
    encode_deposits,
    encode_gets,
    encode_puts,
)
from benchmarks.systems.system import Address, WireSystem
from paxos_twisted import __version__
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster

CLUSTER = "bench"

FIRST_ACCOUNT = 1000
"""The first account number. It is chosen so that all account numbers have the same encoded length."""


@cache
def build_bank_requests(load: Load) -> ByteArray:
    """Build the bank request bodies for a workload."""
    accounts = range(FIRST_ACCOUNT, FIRST_ACCOUNT + KEY_COUNT)
    if load.batch > 1:
        return pack_ragged([encode_deposit_batch(itertools.islice(itertools.cycle(accounts), load.batch))])
    return load.mix(encode_deposits(accounts), encode_balances(accounts))


@cache
def _build_kv_requests(load: Load) -> ByteArray:
    keys = [f"k{key:04d}" for key in range(KEY_COUNT)]
    return load.mix(encode_puts(keys, bytes(load.value_bytes)), encode_gets(keys))


def open_bank_session(address: Address, timeout_s: float, cluster: str, first_body: int) -> PaxosSession:
    """Open a session that deposits 1 into each account in turn.

    Raises:
        OSError: The connection failed.
    """
    return PaxosSession(address, timeout_s, cluster, "bank", build_bank_requests(Load(1, 1)), first_body)


class PaxosTwisted(WireSystem):
    """A Paxos-Twisted bank cluster with the default profile, including all metrics and runtime checks."""

    name = "ours"
    title = "Paxos-Twisted"
    supports_value_sizes = False
    supports_batches = True
    application = "bank"
    session_class: type[PaxosSession] = PaxosSession
    security = "plaintext"
    """The `security` setting. Plaintext matches the defaults of the other systems."""

    def __init__(self, nodes: int = 3) -> None:
        super().__init__(nodes)
        self._cluster: LocalCluster | None = None

    @classmethod
    def unavailable_reason(cls) -> str | None:
        return None

    def version(self) -> str:
        return (
            f"{__version__}, Python {platform.python_version()}, Twisted {twisted.__version__}, "
            f"SQLite {sqlite3.sqlite_version}"
        )

    def settings(self) -> list[str]:
        return [
            "default settings, except plaintext connections as in the other systems: SQLite WAL with "
            "synchronous=FULL on every node, fsynced before acknowledgment",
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
        """The running cluster."""
        assert self._cluster is not None, "the cluster has not been started"
        return self._cluster

    def start(self, directory: Path) -> None:
        extra_config = f"security: {self.security}"
        self._cluster = LocalCluster.create(
            directory, f=self.nodes // 2, name=CLUSTER, application=self.application, extra_config=extra_config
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

    def dial(self, address: Address, timeout_s: float, load: Load, first_key: int) -> PaxosSession:
        session_class = BatchSession if load.batch > 1 else self.session_class
        requests = self.build_requests(load._replace(connections=1, outstanding=1))
        certificate = self.cluster.config.cert_dir / "operator.crt" if self.security == "tls" else None
        return session_class(address, timeout_s, CLUSTER, self.application, requests, first_key, certificate)

    def build_requests(self, load: Load) -> ByteArray:
        """Build the request bodies for a workload."""
        return build_bank_requests(load)


class PaxosTwistedTls(PaxosTwisted):
    """A Paxos-Twisted cluster with mutual TLS, which is the default configuration."""

    name = "ours-tls"
    title = "Paxos-Twisted (TLS)"
    security = "tls"

    def settings(self) -> list[str]:
        return ["default settings: mutual TLS 1.3", *super().settings()[1:]]


class PaxosTwistedKv(PaxosTwisted):
    """A Paxos-Twisted cluster that runs the key-value store."""

    name = "ours-kv"
    title = "Paxos-Twisted (kv)"
    supports_value_sizes = True
    supports_batches = False
    application = "kv"

    def settings(self) -> list[str]:
        return [super().settings()[0], "key-value puts and gets, with the same value sizes as the other systems"]

    def build_requests(self, load: Load) -> ByteArray:
        return _build_kv_requests(load)


class PaxosTwistedStaleReads(PaxosTwisted):
    """A Paxos-Twisted cluster whose clients accept stale reads, as ZooKeeper's do."""

    name = "ours-stale"
    title = "Paxos-Twisted (stale reads)"
    measures_writes = False
    session_class = StaleReadSession

    def settings(self) -> list[str]:
        return [super().settings()[0], "stale balance reads, served from local state without contacting a quorum"]
