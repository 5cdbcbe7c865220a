"""Adapter for PySyncObj, an embedded Raft library."""

import importlib.metadata
import importlib.util
import platform
import socket
import sys
from collections.abc import Callable, Iterable

import msgspec

from benchmarks.load import Load, LoadError
from benchmarks.sample import Sample
from benchmarks.systems.daemons import format_address
from benchmarks.systems.system import System
from paxos_twisted_lab.harness.backend import ClusterError
from paxos_twisted_lab.local.ports import allocate_ports

TIMEOUT_S = 30.0
CLIENT_NODE = 0
"""ID of the non-voting node that acts as the client."""


class PySyncObj(System):
    """A replicated dictionary whose journal is fsynced before acknowledgment, as in the other systems."""

    name = "pysyncobj"
    title = "PySyncObj"

    @classmethod
    def unavailable_reason(cls) -> str | None:
        if importlib.util.find_spec("pysyncobj") is None:
            return "PySyncObj is not installed; run pip install pysyncobj (or: pip install --group bench)"
        return None

    def version(self) -> str:
        return f"{importlib.metadata.version('pysyncobj')}, Python {platform.python_version()}"

    def settings(self) -> list[str]:
        return [
            "no TLS (not supported)",
            "journal file, fsynced by the benchmark before acknowledgment (PySyncObj does not fsync)",
            "appendEntriesPeriod=5 ms (the default, 100 ms, makes every single command wait that long)",
            "ReplDict.set with callbacks; calls from one client process, which is a non-voting node",
        ]

    def _prepare(self) -> Iterable[int]:
        ports = allocate_ports(2 * self.nodes + 1)
        self._ports = dict(enumerate(ports[: self.nodes], 1))
        self._control_ports = dict(zip([*self._ports, CLIENT_NODE], ports[self.nodes :], strict=True))
        for node in self._control_ports:
            (self._directory / f"n{node}").mkdir()
        return self._control_ports

    def _wait_ready(self) -> None:
        self.leader()

    def _start(self, node: int) -> None:
        address = "-" if node == CLIENT_NODE else format_address(self._ports, node)
        peers = [format_address(self._ports, other) for other in self._ports if other != node]
        data_dir, control = str(self._directory / f"n{node}"), str(self._control_ports[node])
        module = "benchmarks.systems.pysyncobj_node"
        self._daemons.start(node, [sys.executable, "-m", module, data_dir, control, address, *peers])

    def leader(self) -> int:
        return self._daemons.wait_for(self._find_agreed_leader, "PySyncObj has no leader")

    def pids(self) -> list[int]:
        return self._daemons.pids(exclude=CLIENT_NODE)

    def client_cpu_s(self) -> float:
        return self._daemons.cpu_s(CLIENT_NODE)

    def load(self, load: Load, seconds: float, on_start: Callable[[], None], on_end: Callable[[], None]) -> Sample:
        on_start()
        report = self._request(
            CLIENT_NODE,
            {
                "kind": "load",
                "loops": load.connections * load.outstanding,
                "keys": load.keys,
                "value_bytes": load.value_bytes,
                "seconds": seconds,
            },
            seconds + 2 * TIMEOUT_S,
        )
        on_end()
        if report.error is not None:
            raise LoadError(report.error)
        return Sample(len(report.rtts_s), report.seconds, report.rtts_s)

    def _find_agreed_leader(self) -> int | None:
        """Return the leader if all running nodes agree on one, otherwise None."""
        leaders: set[str | None] = set()
        for node in self._control_ports:
            if self._daemons.is_alive(node):
                try:
                    leaders.add(self._request(node, {"kind": "leader"}, TIMEOUT_S).leader)
                except OSError:
                    return None
        node_by_address = {format_address(self._ports, node): node for node in self._ports}
        return node_by_address.get(leaders.pop() or "") if len(leaders) == 1 else None

    def _request(self, node: int, request: dict[str, str | int | float], timeout_s: float) -> _Report:
        with self._connect(node, timeout_s) as connection:
            connection.sendall(msgspec.json.encode(request) + b"\n")
            return _read_report(connection)

    def _connect(self, node: int, timeout_s: float) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self._control_ports[node]), timeout=timeout_s)


class _Report(msgspec.Struct):
    """A copy of `pysyncobj_node.Report`, which cannot be imported unless PySyncObj is installed."""

    leader: str | None
    seconds: float
    rtts_s: list[float]
    error: str | None


def _read_report(connection: socket.socket) -> _Report:
    with connection.makefile("rb") as file:
        line = file.readline()
    if not line:
        raise ClusterError("a PySyncObj node closed the control connection without replying")
    return msgspec.json.decode(line, type=_Report)
