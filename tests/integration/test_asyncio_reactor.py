"""A node also runs under twistd and on another reactor."""

import subprocess
import sys
import time
from pathlib import Path

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import succeed

pytestmark = pytest.mark.integration

WAIT_S = 60.0
TWISTD = [sys.executable, "-c", "from twisted.scripts.twistd import run; run()", "--reactor=asyncio", "-n"]


def test_a_cluster_on_asyncio_serves(tmp_path: Path) -> None:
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
        until = time.monotonic() + WAIT_S
        while any(api.not_ready() is not None for api in cluster.apis.values()):
            assert time.monotonic() < until, "not ready"
            assert all(node.poll() is None for node in nodes), "a node has ended"
            time.sleep(0.05)
        succeed("bankclient", *config, "--bench", "--clients", 4, "-n", 50)
    finally:
        for process in nodes:
            process.terminate()
        for process in nodes:
            process.wait(WAIT_S)
