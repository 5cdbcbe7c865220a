"""End-to-end test of nodes that run under twistd with the asyncio reactor."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output

pytestmark = pytest.mark.integration

TIMEOUT_S = 60.0
TWISTD = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()", "--reactor=asyncio", "-n"]


def test_cluster_serves_clients_on_asyncio_reactor(tmp_path: Path) -> None:
    cluster = LocalCluster.create(tmp_path / "cluster", name="asyncio")
    config = ["--config", str(cluster.config_path)]
    nodes = [
        subprocess.Popen(
            [*TWISTD, f"--pidfile={tmp_path / str(node)}", "paxosnode", *config, "--node-id", str(node)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        for node in cluster.members
    ]
    try:
        deadline = time.monotonic() + TIMEOUT_S
        while any(api.readiness_error() is not None for api in cluster.apis.values()):
            assert time.monotonic() < deadline, "not ready"
            assert all(node.poll() is None for node in nodes), "a node exited"
            time.sleep(0.05)
        check_output("bankclient", *config, "--bench", "--clients", 4, "-n", 50)
    finally:
        for process in nodes:
            process.terminate()
        for process in nodes:
            process.wait(TIMEOUT_S)
