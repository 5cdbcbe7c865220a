"""Tests that repeat one command line, as a service manager does: with `--init`, and with the documented script."""

import http.client
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.config.config import load, make_config
from paxos_twisted_client import connect
from paxos_twisted_lab.local.ports import allocate_ports
from tests.cluster_tools import COMMAND_TIMEOUT_S, check_output
from tests.relaxed_timeouts import RELAXED_CONFIG

pytestmark = pytest.mark.integration

GUIDE = Path(__file__).resolve().parents[2] / "docs" / "operations.md"
NODES = (1, 2, 3)


def read_documented_script() -> str:
    section = GUIDE.read_text().partition("### Run with a fixed command line")[2]
    return str(re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[0])


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + COMMAND_TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


class Orchestrator:
    """Runner of one shell script per node, with the probes that the guide recommends."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "cluster.yml"
        self.script = read_documented_script()
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def configure(self, count: int) -> None:
        ports = allocate_ports(2 * count)
        pairs = list(zip(ports[:count], ports[count:], strict=True))
        self.path.write_text(make_config(nodes=count, ports=pairs, application="kv", extra_config=RELAXED_CONFIG))
        self.config = load(self.path)
        ensure_certificates(self.config)

    def start(self, *nodes: int) -> None:
        for node in nodes:
            environ = os.environ | {
                "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
                "PAXOS_CONFIG": str(self.path),
                "PAXOS_NODE_ID": str(node),
            }
            with self.path.with_name(f"{node}.log").open("wb") as log:
                self.processes[node] = subprocess.Popen(["sh", "-c", self.script], env=environ, stdout=log, stderr=log)

    def kill(self, *nodes: int) -> None:
        for node in nodes:
            process = self.processes.pop(node)
            process.kill()
            process.wait()

    def run_to_exit(self, node: int) -> int:
        self.start(node)
        return self.processes[node].wait(COMMAND_TIMEOUT_S)

    def read_log(self, node: int) -> str:
        return self.path.with_name(f"{node}.log").read_text()

    def permit_init(self, *nodes: int) -> None:
        """Leave exactly the `init` files of these nodes."""
        for file in self.path.parent.glob("init-*"):
            file.unlink()
        for node in nodes:
            self.path.with_name(f"init-{node}").touch()

    def lose_disks(self, *nodes: int) -> None:
        self.kill(*nodes)
        for node in nodes:
            shutil.rmtree(self.config.node(node).data_dir)
            self.config.node(node).data_dir.mkdir()

    def has_started(self, node: int) -> bool:
        assert self.processes[node].poll() is None, self.read_log(node)
        address = self.config.node(node).address
        with socket.socket() as probe:
            return probe.connect_ex((address.host, address.port)) == 0

    def probe(self, node: int, path: str) -> str:
        """Wait for the startup probe, and return the body of an HTTP probe."""
        wait_until(lambda: self.has_started(node))
        address = self.config.node(node).http
        assert address is not None
        with closing(http.client.HTTPConnection(address.host, address.port, timeout=COMMAND_TIMEOUT_S)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode().strip()

    def wait_ready(self, *nodes: int) -> None:
        wait_until(lambda: all(self.probe(node, "/readyz") == "ready" for node in nodes))

    def wait_unready(self, node: int, reason: str) -> None:
        """Wait until a node is not ready for this reason. The liveness probe must not restart it."""
        wait_until(lambda: reason in self.probe(node, "/readyz"))
        assert self.probe(node, "/livez") == "alive"

    def read_greeting(self) -> bytes | None:
        with connect(self.path, "kv", timeout=COMMAND_TIMEOUT_S) as kv:
            return kv.get("greeting")


@pytest.fixture
def orchestrator(tmp_path: Path) -> Iterator[Orchestrator]:
    orchestrator = Orchestrator(tmp_path)
    yield orchestrator
    orchestrator.kill(*orchestrator.processes)


def test_same_command_succeeds_after_failed_first_starts(orchestrator: Orchestrator) -> None:
    """A single node is the hardest case, because it needs no peer to join its cluster."""
    orchestrator.configure(1)
    orchestrator.script = "exec paxosnode --init"
    node = orchestrator.config.node(1)
    assert node.http is not None

    certificate = orchestrator.config.cert_dir / "node-1.crt"
    valid_certificate = certificate.read_bytes()
    certificate.write_text("not a certificate")
    assert orchestrator.run_to_exit(1) == 2
    certificate.write_bytes(valid_certificate)

    valid_config = orchestrator.path.read_text()
    orchestrator.path.write_text(valid_config.replace(str(node.address), f"node.invalid:{node.address.port}"))
    assert orchestrator.run_to_exit(1) == 70
    assert "cannot listen on node.invalid" in orchestrator.read_log(1)
    orchestrator.path.write_text(valid_config)

    for address in node.http, node.address:
        with socket.create_server((address.host, address.port)):
            assert orchestrator.run_to_exit(1) == 70
        assert f"on {address}: " in orchestrator.read_log(1)

    orchestrator.start(1)
    orchestrator.wait_ready(1)
    orchestrator.kill(1)
    assert orchestrator.run_to_exit(1) == 2
    assert "already joined" in orchestrator.read_log(1)


def test_documented_script_restarts_nodes_but_admits_no_lost_disk(orchestrator: Orchestrator) -> None:
    orchestrator.configure(3)
    orchestrator.permit_init(*NODES)
    orchestrator.start(1)
    orchestrator.wait_unready(1, "bootstrap requires all nodes")
    orchestrator.kill(1)
    orchestrator.start(*NODES)
    orchestrator.wait_ready(*NODES)
    with connect(orchestrator.path, "kv", timeout=COMMAND_TIMEOUT_S) as kv:
        kv.put("greeting", b"hello")

    # A member restarts with or without its file.
    orchestrator.kill(*NODES)
    orchestrator.permit_init(1)
    orchestrator.start(*NODES)
    orchestrator.wait_ready(*NODES)
    assert orchestrator.read_greeting() == b"hello"

    # One disk is lost. The node needs its file to start, and readmission to serve, however often it restarts.
    orchestrator.lose_disks(2)
    assert orchestrator.run_to_exit(2) == 2
    orchestrator.permit_init(2)
    orchestrator.start(2)
    orchestrator.wait_unready(2, "member apply")
    orchestrator.kill(2)
    orchestrator.start(2)
    orchestrator.wait_unready(2, "member apply")
    check_output("paxosctl", "--config", orchestrator.path, "member", "apply", "--wait", "3m")
    orchestrator.wait_ready(*NODES)
    assert orchestrator.read_greeting() == b"hello"

    # A majority is lost while the files are still there, and while the only witness is down.
    orchestrator.permit_init(*NODES)
    orchestrator.kill(3)
    orchestrator.lose_disks(1, 2)
    orchestrator.start(1, 2)
    for node in 1, 2:
        orchestrator.wait_unready(node, "bootstrap requires all nodes: waiting for 3")
    orchestrator.start(3)
    for node in 1, 2:
        orchestrator.wait_unready(node, "member apply")
    orchestrator.wait_unready(3, "not ready")
    orchestrator.kill(3)
    check_output("paxosctl", "--config", orchestrator.path, "force-new-cluster", 3, text="y\n")
    orchestrator.start(3)
    orchestrator.wait_ready(3)
    check_output("paxosctl", "--config", orchestrator.path, "member", "apply", "--wait", "3m")
    orchestrator.wait_ready(*NODES)
    assert orchestrator.read_greeting() == b"hello"

    # All disks are lost. Without the files, no empty cluster takes the place of the old one.
    orchestrator.permit_init()
    orchestrator.lose_disks(*NODES)
    assert [orchestrator.run_to_exit(node) for node in NODES] == [2, 2, 2]
