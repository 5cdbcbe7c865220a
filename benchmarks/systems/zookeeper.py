"""ZooKeeper: the pinned version, else Debian's `zookeeper`."""

import shutil
import socket
import subprocess
from collections.abc import Iterable
from contextlib import closing
from functools import cache, partial
from pathlib import Path

from benchmarks.compiled import Bytes
from benchmarks.load import KEYS, Load, LoadError
from benchmarks.systems.daemons import PINNED, DaemonSystem
from benchmarks.systems.jute import JuteSession, get_data_body, set_data_body
from benchmarks.systems.system import TIMEOUT_S, Address, WireSystem
from paxos_twisted_lab.backend import ClusterError
from paxos_twisted_lab.local.ports import free_ports

JAR = Path("/usr/share/java/zookeeper.jar")
LOGGING = Path("/etc/zookeeper/conf_example")
"""Debian's log4j.properties: the log goes to a file, as in its service."""

PATHS = [f"/k{i:04d}" for i in range(KEYS)]


@cache
def _requests(load: Load) -> Bytes:
    value = b"v" * load.value_bytes
    return load.mix([set_data_body(path, value) for path in PATHS], [get_data_body(path) for path in PATHS])


def _class_path() -> str | None:
    if list(PINNED.glob("zookeeper/zookeeper-[0-9]*.jar")):
        return f"{PINNED}/zookeeper/*"
    return f"{LOGGING}:{JAR}" if JAR.exists() else None


class ZooKeeper(DaemonSystem, WireSystem):
    """ZooKeeper as Debian starts it; clients speak its own protocol to the leader."""

    name = "zookeeper"
    title = "ZooKeeper"
    warm_up_s = 8.0  # until the JVM has compiled what is hot

    @classmethod
    def missing(cls) -> str | None:
        if shutil.which("java") is None or _class_path() is None:
            return "ZooKeeper is not here; install Maven, or Debian's package: apt-get install zookeeper"
        return None

    def version(self) -> str:
        said = subprocess.run(["java", "-version"], capture_output=True, text=True, check=True, timeout=30).stderr
        place = PINNED / "zookeeper" if str(PINNED) in str(_class_path()) else JAR.parent
        jars = [path.stem.removeprefix("zookeeper-") for path in place.glob("zookeeper-[0-9]*.jar")]
        return f"{', '.join(jars) or '?'}, {said.splitlines()[0]}"

    def settings(self) -> list[str]:
        return [
            "the settings of Debian's zoo.cfg: the log is synced before it is spoken of (forceSync)",
            "maxClientCnxns=0 (the default refuses more than 60 connections of one address); admin server off",
            "setData and getData of existing nodes in its own protocol, every connection at the leader",
        ]

    def start(self, directory: Path) -> None:
        super().start(directory)
        self._create()

    def _prepare(self) -> Iterable[int]:
        ports = free_ports(3 * self.nodes)
        self._ports = dict(enumerate(ports[: self.nodes], 1))
        servers = [
            f"server.{node}=127.0.0.1:{quorum}:{election}"
            for node, quorum, election in zip(
                self._ports, ports[self.nodes : 2 * self.nodes], ports[2 * self.nodes :], strict=True
            )
        ]
        for node, port in self._ports.items():
            place = self._directory / f"n{node}"
            place.mkdir()
            (place / "myid").write_text(f"{node}\n", encoding="ascii")
            lines = [
                *("tickTime=2000", "initLimit=10", "syncLimit=5"),
                *(f"dataDir={place}", f"clientPort={port}", "clientPortAddress=127.0.0.1"),
                *("maxClientCnxns=0", "admin.enableServer=false", *servers),
            ]
            (place / "zoo.cfg").write_text("\n".join(lines) + "\n", encoding="utf-8")
        return self._ports

    def _start(self, node: int) -> None:
        place = self._directory / f"n{node}"
        self._daemons.start(
            node,
            [
                *("java", "-cp", str(_class_path())),
                *(f"-Dzookeeper.log.dir={place}", "-Dzookeeper.root.logger=INFO,ROLLINGFILE"),
                *("org.apache.zookeeper.server.quorum.QuorumPeerMain", str(place / "zoo.cfg")),
            ],
        )

    def _create(self) -> None:
        with closing(self.dial(self.addresses()[self.leader()], TIMEOUT_S, Load(1, 1), 0)) as session:
            session.greet()
            try:
                session.create(PATHS, b"v" * 16)
            except (LoadError, OSError) as error:
                raise ClusterError(f"the nodes cannot be made: {error}") from error
            session.socket.sendall(session.farewell())
            session.receive()

    def _wait_ready(self) -> None:
        for node in self._ports:
            self._daemons.until(partial(self._mode, node), f"ZooKeeper node {node} does not serve")

    def leader(self) -> int:
        return self._daemons.until(
            lambda: next((node for node in self._ports if self._mode(node) == "leader"), None),
            "ZooKeeper has no leader",
        )

    def addresses(self) -> dict[int, Address]:
        return {node: ("127.0.0.1", port) for node, port in self._ports.items()}

    def dial(self, address: Address, timeout_s: float, load: Load, first: int) -> JuteSession:
        return JuteSession(address, timeout_s, _requests(load._replace(connections=1, outstanding=1)), first)

    def _mode(self, node: int) -> str | None:
        """leader or follower; None: it does not serve."""
        try:
            with socket.create_connection(("127.0.0.1", self._ports[node]), timeout=5) as connection:
                connection.sendall(b"srvr")
                said = b""
                while chunk := connection.recv(65536):
                    said += chunk
        except OSError:
            return None
        modes = [line.split(b": ")[1] for line in said.splitlines() if line.startswith(b"Mode: ")]
        return modes[0].decode() if modes else None
