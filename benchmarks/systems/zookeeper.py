"""Adapter for ZooKeeper. It uses the pinned version if available, and otherwise the Debian package."""

import shutil
import socket
import subprocess
from collections.abc import Iterable
from contextlib import closing
from functools import cache, partial
from pathlib import Path

from benchmarks.compiled import ByteArray
from benchmarks.load import KEY_COUNT, Load, LoadError
from benchmarks.systems.daemons import PINNED_DIR, DaemonSystem
from benchmarks.systems.jute import JuteSession, encode_get_data, encode_set_data
from benchmarks.systems.system import TIMEOUT_S, Address, WireSystem
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local.ports import allocate_ports

JAR = Path("/usr/share/java/zookeeper.jar")
LOG_CONFIG_DIR = Path("/etc/zookeeper/conf_example")
"""Directory that contains Debian's `log4j.properties`, which logs to a file as the packaged service does."""

PATHS = [f"/k{i:04d}" for i in range(KEY_COUNT)]


@cache
def _build_requests(load: Load) -> ByteArray:
    value = b"v" * load.value_bytes
    return load.mix([encode_set_data(path, value) for path in PATHS], [encode_get_data(path) for path in PATHS])


def _find_class_path() -> str | None:
    if list(PINNED_DIR.glob("zookeeper/zookeeper-[0-9]*.jar")):
        return f"{PINNED_DIR}/zookeeper/*"
    return f"{LOG_CONFIG_DIR}:{JAR}" if JAR.exists() else None


class ZooKeeper(DaemonSystem, WireSystem):
    """A ZooKeeper ensemble with Debian's settings. Clients connect to the leader using the native protocol."""

    name = "zookeeper"
    title = "ZooKeeper"
    warm_up_s = 8.0  # Give the JIT time to compile the hot paths.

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
            "settings from Debian's zoo.cfg: the log is fsynced before acknowledgment (forceSync)",
            "maxClientCnxns=0 (the default allows 60 connections per address); admin server off",
            "setData and getData on existing znodes over the native protocol, all connections to the leader",
        ]

    def start(self, directory: Path) -> None:
        super().start(directory)
        self._create_znodes()

    def _prepare(self) -> Iterable[int]:
        ports = allocate_ports(3 * self.nodes)
        self._ports = dict(enumerate(ports[: self.nodes], 1))
        servers = [
            f"server.{node}=127.0.0.1:{quorum}:{election}"
            for node, quorum, election in zip(
                self._ports, ports[self.nodes : 2 * self.nodes], ports[2 * self.nodes :], strict=True
            )
        ]
        for node, port in self._ports.items():
            data_dir = self._directory / f"n{node}"
            data_dir.mkdir()
            (data_dir / "myid").write_text(f"{node}\n", encoding="ascii")
            lines = [
                *("tickTime=2000", "initLimit=10", "syncLimit=5"),
                *(f"dataDir={data_dir}", f"clientPort={port}", "clientPortAddress=127.0.0.1"),
                *("maxClientCnxns=0", "admin.enableServer=false", *servers),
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

    def _create_znodes(self) -> None:
        with closing(self.dial(self.addresses()[self.leader()], TIMEOUT_S, Load(1, 1), 0)) as session:
            session.finish_handshake()
            try:
                session.create(PATHS, b"v" * 16)
            except (LoadError, OSError) as error:
                raise ClusterError(f"cannot create the znodes: {error}") from error
            session.socket.sendall(session.encode_close())
            session.receive()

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

    def dial(self, address: Address, timeout_s: float, load: Load, first_key: int) -> JuteSession:
        return JuteSession(address, timeout_s, _build_requests(load._replace(connections=1, outstanding=1)), first_key)

    def _query_mode(self, node: int) -> str | None:
        """Return "leader" or "follower", or None if the node is not ready."""
        try:
            with socket.create_connection(("127.0.0.1", self._ports[node]), timeout=5) as connection:
                connection.sendall(b"srvr")
                output = b""
                while chunk := connection.recv(65536):
                    output += chunk
        except OSError:
            return None
        modes = [line.split(b": ")[1] for line in output.splitlines() if line.startswith(b"Mode: ")]
        return modes[0].decode() if modes else None
