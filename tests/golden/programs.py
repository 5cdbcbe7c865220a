"""What programs print as JSON for a real cluster, and how they end. Scripts rely on both."""

import os
import subprocess
from pathlib import Path
from typing import Any

from paxos_twisted_lab.local.cluster import LocalCluster
from tests import relaxed_timeouts
from tests.golden.shapes import shape_of_output

CALLS = [
    "bankclient balance 17",
    "bankclient deposit 17 100",
    "bankclient withdraw 17 1000",
    "bankclient transfer 17 18 40",
    "bankclient deposit 17 much",
    "bankclient borrow 17 100",
    "bankclient --nodes 127.0.0.1:9 --identity clear --timeout 200ms balance 17",
    "bankclient --bench -n 20 --clients 2 --no-progress --seed 1 --history history.jsonl",
    "kvclient get greeting",
    "paxosctl status",
    "paxosctl leader",
    "paxosctl leader --move",
    "paxosctl verify",
    "paxosctl events",
    "paxosctl snapshot 1",
    "paxosctl fault 1 set 1->2",
    "paxosctl fault 1 show",
    "paxosctl fault 1 clear",
    "paxosctl fault 9 show",
    "paxosctl config check",
    "paxosctl check-history history.jsonl",
    "paxosctl nonsense",
    "paxosctl members",
    "paxosctl users",
    "paxosctl certs",
    "paxosctl backup all.backup",
    "paxoscluster demo --world simulated --seed 1 --requests 20 --output json",
]
"""At a bank of three nodes."""

OTHER_CALLS = {
    "kv": ["kvclient put hello world", "kvclient get hello", "kvclient list h"],
    "chat": ["chatclient --name ann post hall hello", "chatclient history hall", "chatclient rooms"],
    "auction": ["auctionclient start lot open", "auctionclient --id ann bid 10 lot", "auctionclient auctions"],
}
"""At a single node, by its application."""


def observed(folder: Path) -> dict[str, Any]:
    """Each call, made in turn at a cluster below `folder`: its exit code, and the shape of what it printed."""
    found = _observed(folder / "bank", 1, CALLS)
    for application, calls in OTHER_CALLS.items():
        found |= _observed(folder / application, 0, calls)
    return found


def _observed(folder: Path, f: int, calls: list[str]) -> dict[str, Any]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_") or "TEST" in name}
    folder.mkdir()
    with LocalCluster.create(folder, f=f, application=folder.name, more=relaxed_timeouts.STEADY) as cluster:
        environment |= {"PAXOS_CONFIG": str(cluster.config_path), "PAXOS_OUTPUT": "json"}
        cluster.start()
        cluster.wait_ready()
        found = {}
        for call in calls:
            program, *words = call.split()
            done = subprocess.run(
                [*relaxed_timeouts.program(program), *words],
                cwd=folder, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
            )  # fmt: skip
            found[call] = {"exit": done.returncode, "stdout": shape_of_output(done.stdout)}
    return found
