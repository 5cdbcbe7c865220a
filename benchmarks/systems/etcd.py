"""etcd: the pinned version, else Debian's `etcd-server`."""

import http.client
import json
import shutil
import subprocess
from collections.abc import Iterable
from functools import cache, partial
from pathlib import Path
from typing import Any

from benchmarks.compiled import Bytes
from benchmarks.load import KEYS, Load
from benchmarks.systems.daemons import PINNED, DaemonSystem, place
from benchmarks.systems.grpc import GET_HEADERS, PUT_HEADERS, GrpcSession, call, put_message, range_message
from benchmarks.systems.system import Address, WireSystem
from paxos_twisted.security.ca import issue
from paxos_twisted.security.identity import read
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local.ports import free_ports


@cache
def _calls(load: Load) -> Bytes:
    keys, value = [b"k%04d" % i for i in range(KEYS)], b"v" * load.value_bytes
    puts = [call(PUT_HEADERS, put_message(key, value)) for key in keys]
    return load.mix(puts, [call(GET_HEADERS, range_message(key)) for key in keys])


def _program() -> str | None:
    pinned = PINNED / "etcd"
    return str(pinned) if pinned.exists() else shutil.which("etcd")


class Etcd(DaemonSystem, WireSystem):
    """etcd with its defaults; clients speak gRPC to the leader."""

    name = "etcd"
    title = "etcd"
    scheme = "http"
    certificate: Path | None = None
    """Of clients."""

    @classmethod
    def missing(cls) -> str | None:
        if _program() is None:
            return "etcd is not here; install Go, or on Debian: apt-get install --no-install-recommends etcd-server"
        return None

    def version(self) -> str:
        said = subprocess.run(
            [str(_program()), "--version"], capture_output=True, text=True, check=True, timeout=10
        ).stdout
        lines = dict(line.split(": ", 1) for line in said.splitlines() if ": " in line)
        return f"{lines.get('etcd Version', '?')}, {lines.get('Go Version', '?')}"

    def settings(self) -> list[str]:
        return [
            "all defaults: the log is synced before it is spoken of; no history is compacted",
            "Put and linearizable Range over gRPC (HTTP/2, headers indexed), every connection at the leader",
        ]

    def _prepare(self) -> Iterable[int]:
        ports = free_ports(2 * self.nodes)
        self._client_ports = dict(enumerate(ports[: self.nodes], 1))
        self._peer_ports = dict(enumerate(ports[self.nodes :], 1))
        return self._client_ports

    def _start(self, node: int, *options: str) -> None:
        client, peer = (f"{self.scheme}://{place(ports, node)}" for ports in (self._client_ports, self._peer_ports))
        everyone = ",".join(f"n{i}={self.scheme}://{place(self._peer_ports, i)}" for i in self._peer_ports)
        self._daemons.start(
            node,
            [
                str(_program()),
                *("--name", f"n{node}", "--data-dir", str(self._directory / f"n{node}")),
                *("--listen-client-urls", client, "--advertise-client-urls", client),
                *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                *("--initial-cluster", everyone, "--initial-cluster-token", "bench", "--initial-cluster-state", "new"),
                *options,
            ],
        )

    def _wait_ready(self) -> None:
        for node in self._client_ports:
            self._daemons.until(partial(self._health, node), f"etcd node {node} is not healthy")

    def leader(self) -> int:
        return self._daemons.until(self._who_leads, "etcd has no leader")

    def addresses(self) -> dict[int, Address]:
        return {node: ("127.0.0.1", port) for node, port in self._client_ports.items()}

    def dial(self, address: Address, timeout_s: float, load: Load, first: int) -> GrpcSession:
        return GrpcSession(
            address, timeout_s, _calls(load._replace(connections=1, outstanding=1)), first, self.certificate
        )

    def _health(self, node: int) -> bool | None:
        """True, or None."""
        answer = self._ask(node, "GET", "/health")
        return True if answer is not None and answer.get("health") == "true" else None

    def _who_leads(self) -> int | None:
        for node in self._client_ports:
            status = self._ask(node, "POST", "/v3/maintenance/status")
            if status is not None and status["header"]["member_id"] == status.get("leader"):
                return node
        return None

    def _ask(self, node: int, method: str, path: str) -> dict[str, Any] | None:
        connection = http.client.HTTPConnection("127.0.0.1", self._client_ports[node], timeout=5)
        if self.certificate is not None:
            tls = read(self.certificate).dials
            connection = http.client.HTTPSConnection(connection.host, connection.port, timeout=5, context=tls)
        try:
            connection.request(method, path, b"{}" if method == "POST" else None)
            answer = json.load(connection.getresponse())
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()
        if not isinstance(answer, dict):
            raise ClusterError(f"etcd answers {path} with {answer!r}")
        return answer


class EtcdEncrypted(Etcd):
    """The same with TLS, and certificates like ours."""

    name = "etcd-tls"
    title = "etcd (TLS)"
    scheme = "https"

    def settings(self) -> list[str]:
        return [*super().settings(), "TLS 1.3 with certificates on both sides, for clients and between nodes"]

    def _start(self, node: int, *options: str) -> None:
        certs = self._directory / "certs"
        issue(certs, "bench", {node: ["127.0.0.1"]})
        self.certificate = certs / "operator.crt"
        words = (
            f"cert-file={certs}/node-{node}.crt",
            f"key-file={certs}/node-{node}.key",
            f"trusted-ca-file={certs}/ca.crt",
            "client-cert-auth",
        )
        super()._start(node, *options, *(side + word for side in ("--", "--peer-") for word in words))
