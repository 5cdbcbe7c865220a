"""Adapter for etcd. It uses the pinned version if available, and otherwise the one on `PATH`."""

import http.client
import json
import shutil
import subprocess
from collections.abc import Iterable
from functools import partial
from typing import Any

from benchmarks.compiled import ByteArray
from benchmarks.systems.daemons import PINNED_DIR
from benchmarks.systems.grpc import GET_HEADERS, PUT_HEADERS, GrpcSession, encode_put, encode_range, pack_call
from benchmarks.systems.system import HEARTBEATS_PER_TIMEOUT, Address, WireSystem
from paxos_twisted.security.tls_contexts import load_credentials
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.ports import allocate_ports


def _find_executable() -> str | None:
    pinned = PINNED_DIR / "etcd"
    return str(pinned) if pinned.exists() else shutil.which("etcd")


class EtcdApiSystem(WireSystem):
    """A system that the load generator reaches through etcd's gRPC API."""

    _tls = True

    def dial(self, address: Address, timeout_s: float, bodies: ByteArray, first_body: int) -> GrpcSession:
        return GrpcSession(address, timeout_s, bodies, first_body, self.certificate if self._tls else None)

    def encode_write(self, key: str, value: bytes) -> bytes:
        return pack_call(PUT_HEADERS, encode_put(key.encode(), value))

    def encode_read(self, key: str) -> bytes:
        return pack_call(GET_HEADERS, encode_range(key.encode()))


class Etcd(EtcdApiSystem):
    """An etcd cluster with default settings. Clients connect to the leader over gRPC."""

    name = "etcd"
    title = "etcd"

    def __init__(self, nodes: int = 3, timeout_ms: int | None = None, *, tls: bool = True) -> None:
        super().__init__(nodes, timeout_ms)
        self._tls = tls
        self._scheme = "https" if tls else "http"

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
            "mutual TLS" if self._tls else "no TLS",
            "the log is fsynced before acknowledgment; no history compaction",
            "linearizable reads",
        ]

    def _prepare(self) -> Iterable[int]:
        ports = allocate_ports(2 * self.nodes)
        self._client_ports = dict(enumerate(ports[: self.nodes], 1))
        self._peer_ports = dict(enumerate(ports[self.nodes :], 1))
        self._issue_certificates(self._client_ports)
        return self._client_ports

    def _start(self, node: int) -> None:
        options = []
        if self._tls:
            flags = (
                f"cert-file={self.cert_dir}/node-{node}.crt",
                f"key-file={self.cert_dir}/node-{node}.key",
                f"trusted-ca-file={self.cert_dir}/ca.crt",
                "client-cert-auth",
            )
            options += [prefix + flag for prefix in ("--", "--peer-") for flag in flags]
        if self.timeout_ms:
            options += [
                f"--election-timeout={self.timeout_ms}",
                f"--heartbeat-interval={self.timeout_ms // HEARTBEATS_PER_TIMEOUT}",
            ]
        client, peer = (self._format_url(ports, node) for ports in (self._client_ports, self._peer_ports))
        initial_cluster = ",".join(f"n{i}={self._format_url(self._peer_ports, i)}" for i in self._peer_ports)
        self._daemons.start(
            node,
            [
                *self.hosts.wrap(node, [str(_find_executable())]),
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

    def _format_url(self, ports: dict[int, int], node: int) -> str:
        return f"{self._scheme}://{self.hosts.get_address(node)}:{ports[node]}"

    def _wait_ready(self) -> None:
        for node in self._client_ports:
            self._daemons.wait_for(partial(self._probe_health, node), f"etcd node {node} is not healthy")

    def leader(self) -> int:
        return self._daemons.wait_for(self._find_leader, "etcd has no leader")

    def addresses(self) -> dict[int, Address]:
        return {node: (self.hosts.get_address(node), port) for node, port in self._client_ports.items()}

    def _probe_health(self, node: int) -> bool | None:
        """Return True if the node is healthy, otherwise None."""
        response = self._request(node, "GET", "/health")
        return True if response is not None and response.get("health") == "true" else None

    def _find_leader(self) -> int | None:
        for node in self._client_ports:
            status = self._request(node, "POST", "/v3/maintenance/status")
            if status is not None and "header" in status and status["header"]["member_id"] == status.get("leader"):
                return node
        return None

    def _request(self, node: int, method: str, path: str) -> dict[str, Any] | None:
        connection = http.client.HTTPConnection(*self.addresses()[node], timeout=5)
        if self._tls:
            tls = load_credentials(self.certificate).client_context
            connection = http.client.HTTPSConnection(connection.host, connection.port, timeout=5, context=tls)
        try:
            connection.request(method, path, b"{}" if method == "POST" else None)
            response = json.load(connection.getresponse())
        except OSError, http.client.HTTPException, ValueError:
            return None
        finally:
            connection.close()
        if not isinstance(response, dict):
            raise ClusterError(f"unexpected response from etcd for {path}: {response!r}")
        return response
