"""Adapter for etcd. It uses the pinned version if available, and otherwise the one on `PATH`."""

import http.client
import json
import shutil
import subprocess
from collections.abc import Iterable
from functools import cache, partial
from pathlib import Path
from typing import Any

from benchmarks.compiled import ByteArray
from benchmarks.load import KEY_COUNT, Load
from benchmarks.systems.daemons import PINNED_DIR, DaemonSystem, format_address
from benchmarks.systems.grpc import GET_HEADERS, PUT_HEADERS, GrpcSession, encode_put, encode_range, pack_call
from benchmarks.systems.system import Address, WireSystem
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.identity import load_credentials
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local.ports import allocate_ports


@cache
def _build_calls(load: Load) -> ByteArray:
    keys, value = [b"k%04d" % i for i in range(KEY_COUNT)], b"v" * load.value_bytes
    puts = [pack_call(PUT_HEADERS, encode_put(key, value)) for key in keys]
    return load.mix(puts, [pack_call(GET_HEADERS, encode_range(key)) for key in keys])


def _find_executable() -> str | None:
    pinned = PINNED_DIR / "etcd"
    return str(pinned) if pinned.exists() else shutil.which("etcd")


class Etcd(DaemonSystem, WireSystem):
    """An etcd cluster with default settings. Clients connect to the leader over gRPC."""

    name = "etcd"
    title = "etcd"
    scheme = "http"
    certificate: Path | None = None
    """The client certificate, or None for plaintext."""

    @classmethod
    def unavailable_reason(cls) -> str | None:
        if _find_executable() is None:
            return (
                "etcd is not installed; install Go, or on Debian: apt-get install --no-install-recommends etcd-server"
            )
        return None

    def version(self) -> str:
        output = subprocess.run(
            [str(_find_executable()), "--version"], capture_output=True, text=True, check=True, timeout=10
        ).stdout
        lines = dict(line.split(": ", 1) for line in output.splitlines() if ": " in line)
        return f"{lines.get('etcd Version', '?')}, {lines.get('Go Version', '?')}"

    def settings(self) -> list[str]:
        return [
            "default settings: the log is fsynced before acknowledgment; no history compaction",
            "Put and linearizable Range over gRPC (HTTP/2, headers indexed), all connections to the leader",
        ]

    def _prepare(self) -> Iterable[int]:
        ports = allocate_ports(2 * self.nodes)
        self._client_ports = dict(enumerate(ports[: self.nodes], 1))
        self._peer_ports = dict(enumerate(ports[self.nodes :], 1))
        return self._client_ports

    def _start(self, node: int, *options: str) -> None:
        client, peer = (
            f"{self.scheme}://{format_address(ports, node)}" for ports in (self._client_ports, self._peer_ports)
        )
        initial_cluster = ",".join(
            f"n{i}={self.scheme}://{format_address(self._peer_ports, i)}" for i in self._peer_ports
        )
        self._daemons.start(
            node,
            [
                str(_find_executable()),
                *("--name", f"n{node}", "--data-dir", str(self._directory / f"n{node}")),
                *("--listen-client-urls", client, "--advertise-client-urls", client),
                *("--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer),
                *(
                    "--initial-cluster",
                    initial_cluster,
                    "--initial-cluster-token",
                    "bench",
                    "--initial-cluster-state",
                    "new",
                ),
                *options,
            ],
        )

    def _wait_ready(self) -> None:
        for node in self._client_ports:
            self._daemons.wait_for(partial(self._probe_health, node), f"etcd node {node} is not healthy")

    def leader(self) -> int:
        return self._daemons.wait_for(self._find_leader, "etcd has no leader")

    def addresses(self) -> dict[int, Address]:
        return {node: ("127.0.0.1", port) for node, port in self._client_ports.items()}

    def dial(self, address: Address, timeout_s: float, load: Load, first_key: int) -> GrpcSession:
        return GrpcSession(
            address, timeout_s, _build_calls(load._replace(connections=1, outstanding=1)), first_key, self.certificate
        )

    def _probe_health(self, node: int) -> bool | None:
        """Return True if the node is healthy, otherwise None."""
        response = self._request(node, "GET", "/health")
        return True if response is not None and response.get("health") == "true" else None

    def _find_leader(self) -> int | None:
        for node in self._client_ports:
            status = self._request(node, "POST", "/v3/maintenance/status")
            if status is not None and status["header"]["member_id"] == status.get("leader"):
                return node
        return None

    def _request(self, node: int, method: str, path: str) -> dict[str, Any] | None:
        connection = http.client.HTTPConnection("127.0.0.1", self._client_ports[node], timeout=5)
        if self.certificate is not None:
            tls = load_credentials(self.certificate).client_context
            connection = http.client.HTTPSConnection(connection.host, connection.port, timeout=5, context=tls)
        try:
            connection.request(method, path, b"{}" if method == "POST" else None)
            response = json.load(connection.getresponse())
        except (OSError, http.client.HTTPException, ValueError):
            return None
        finally:
            connection.close()
        if not isinstance(response, dict):
            raise ClusterError(f"unexpected response from etcd for {path}: {response!r}")
        return response


class EtcdEncrypted(Etcd):
    """An etcd cluster with mutual TLS, using the same kind of certificates as Paxos-Twisted."""

    name = "etcd-tls"
    title = "etcd (TLS)"
    scheme = "https"

    def settings(self) -> list[str]:
        return [*super().settings(), "mutual TLS 1.3 for clients and peers"]

    def _start(self, node: int, *options: str) -> None:
        certs = self._directory / "certs"
        issue_certificates(certs, "bench", {node: ["127.0.0.1"]})
        self.certificate = certs / "operator.crt"
        flags = (
            f"cert-file={certs}/node-{node}.crt",
            f"key-file={certs}/node-{node}.key",
            f"trusted-ca-file={certs}/ca.crt",
            "client-cert-auth",
        )
        super()._start(node, *options, *(prefix + flag for prefix in ("--", "--peer-") for flag in flags))
