"""Adapter for ZooKeeper. It uses the pinned version if available, and otherwise the Debian package."""

import shutil
import socket
import subprocess
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from benchmarks.compiled import ByteArray
from benchmarks.systems.daemons import PINNED_DIR
from benchmarks.systems.jute import JuteSession, encode_create, encode_get_data, encode_set_data
from benchmarks.systems.system import HEARTBEATS_PER_TIMEOUT, Address, WireSystem
from paxos_twisted_lab.local.ports import allocate_ports

JAR = Path("/usr/share/java/zookeeper.jar")
LOG_CONFIG_DIR = Path("/etc/zookeeper/conf_example")
"""Directory that contains Debian's `log4j.properties`, which logs to a file as the packaged service does."""


def _find_class_path() -> str | None:
    if list(PINNED_DIR.glob("zookeeper/zookeeper-[0-9]*.jar")):
        return f"{PINNED_DIR}/zookeeper/*"
    return f"{LOG_CONFIG_DIR}:{JAR}" if JAR.exists() else None


class ZooKeeper(WireSystem):
    """A ZooKeeper ensemble with Debian's settings. Clients connect to the leader using the native protocol."""

    name = "zookeeper"
    title = "ZooKeeper"
    warm_up_s = 20.0
    warm_ups_max = 30  # The JIT compiler keeps raising the rate for minutes.

    @classmethod
    def unavailable_reason(cls) -> str | None:
        if shutil.which("java") is None or _find_class_path() is None:
            return "ZooKeeper is not installed; install Maven, or Debian's package: apt-get install zookeeper"
        return None

    def version(self) -> str:
        output = subprocess.run(["java", "-version"], capture_output=True, text=True, check=True, timeout=30).stderr
        jar_dir = PINNED_DIR / "zookeeper" if str(PINNED_DIR) in str(_find_class_path()) else JAR.parent
        jars = [path.stem.removeprefix("zookeeper-") for path in jar_dir.glob("zookeeper-[0-9]*.jar")]
        return f"{', '.join(jars) or '?'}, {output.splitlines()[0]}"

    def settings(self) -> list[str]:
        return [
            "mutual TLS (Netty)",
            "settings from Debian's zoo.cfg: the log is fsynced before acknowledgment (forceSync)",
            "maxClientCnxns=0 (the default allows 60 connections per address); admin server off",
            "reads may be stale",
        ]

    def _prepare(self) -> Iterable[int]:
        ports = allocate_ports(4 * self.nodes)
        self._ports = dict(enumerate(ports[: self.nodes], 1))
        self._status_ports = dict(enumerate(ports[3 * self.nodes :], 1))
        self._issue_certificates(self._ports)
        tick_ms = self.timeout_ms // HEARTBEATS_PER_TIMEOUT if self.timeout_ms else 2000
        servers = [
            f"server.{node}=127.0.0.1:{quorum}:{election}"
            for node, quorum, election in zip(
                self._ports, ports[self.nodes : 2 * self.nodes], ports[2 * self.nodes : 3 * self.nodes], strict=True
            )
        ]
        for node, port in self._ports.items():
            data_dir = self._directory / f"n{node}"
            data_dir.mkdir()
            (data_dir / "myid").write_text(f"{node}\n", encoding="ascii")
            key_store = data_dir / "node.pem"
            key_store.write_bytes(
                b"".join((self.cert_dir / f"node-{node}.{kind}").read_bytes() for kind in ("key", "crt"))
            )
            stores = (
                f"keyStore.location={key_store}",
                f"trustStore.location={self.cert_dir}/ca.crt",
                "trustStore.type=PEM",
            )
            lines = [
                *(f"tickTime={tick_ms}", f"syncLimit={HEARTBEATS_PER_TIMEOUT}"),
                # These keep their default durations when the tick is shorter.
                *(f"initLimit={20_000 // tick_ms}", "maxSessionTimeout=40000"),
                *(f"secureClientPort={port}", "secureClientPortAddress=127.0.0.1"),
                *(f"clientPort={self._status_ports[node]}", "clientPortAddress=127.0.0.1"),
                *("sslQuorum=true", "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory"),
                *(prefix + store for prefix in ("ssl.", "ssl.quorum.") for store in stores),
                *(f"dataDir={data_dir}", "maxClientCnxns=0", "admin.enableServer=false", *servers),
            ]
            (data_dir / "zoo.cfg").write_text("\n".join(lines) + "\n", encoding="utf-8")
        return self._ports

    def _start(self, node: int) -> None:
        data_dir = self._directory / f"n{node}"
        self._daemons.start(
            node,
            [
                *("java", "-cp", str(_find_class_path())),
                *(f"-Dzookeeper.log.dir={data_dir}", "-Dzookeeper.root.logger=INFO,ROLLINGFILE"),
                *("org.apache.zookeeper.server.quorum.QuorumPeerMain", str(data_dir / "zoo.cfg")),
            ],
        )

    def _wait_ready(self) -> None:
        for node in self._ports:
            self._daemons.wait_for(partial(self._query_mode, node), f"ZooKeeper node {node} is not ready")

    def leader(self) -> int:
        return self._daemons.wait_for(
            lambda: next((node for node in self._ports if self._query_mode(node) == "leader"), None),
            "ZooKeeper has no leader",
        )

    def addresses(self) -> dict[int, Address]:
        return {node: ("127.0.0.1", port) for node, port in self._ports.items()}

    def dial(self, address: Address, timeout_s: float, bodies: ByteArray, first_body: int) -> JuteSession:
        return JuteSession(address, timeout_s, bodies, first_body, self.certificate)

    def encode_create(self, key: str, value: bytes) -> bytes:
        return encode_create(key, value)

    def encode_write(self, key: str, value: bytes) -> bytes:
        return encode_set_data(key, value)

    def encode_read(self, key: str) -> bytes:
        return encode_get_data(key)

    def _query_mode(self, node: int) -> str | None:
        """Return "leader" or "follower", or None if the node is not ready."""
        try:
            with socket.create_connection(("127.0.0.1", self._status_ports[node]), timeout=5) as connection:
                connection.sendall(b"srvr")
                output = b""
                while chunk := connection.recv(65536):
                    output += chunk
        except OSError:
            return None
        modes = [line.split(b": ")[1] for line in output.splitlines() if line.startswith(b"Mode: ")]
        return modes[0].decode() if modes else None
