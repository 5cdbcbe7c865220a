"""Capture the JSON schemas and exit codes of the programs, which scripts depend on."""

import os
import subprocess
from pathlib import Path
from typing import Any

from paxos_twisted_lab.local.cluster import LocalCluster
from tests import relaxed_timeouts
from tests.golden.shapes import output_schema

BANK_COMMANDS = [
    "bankclient balance 17",
    "bankclient deposit 17 100",
    "bankclient withdraw 17 1000",
    "bankclient transfer 17 18 40",
    "bankclient deposit 17 much",
    "bankclient borrow 17 100",
    "bankclient --endpoints 127.0.0.1:9 --plaintext --timeout 200ms balance 17",
    "bankclient --bench -n 20 --clients 2 --no-progress --seed 1 --history history.jsonl",
    "kvclient get greeting",
    "paxosctl status",
    "paxosctl leader",
    "paxosctl move-leader",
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
    "paxosctl member list",
    "paxosctl user list",
    "paxosctl cert list",
    "paxosctl backup all.backup",
    "paxoscluster demo --backend simulated --seed 1 --requests 20 --output json",
]
"""Commands to run against a three-node bank cluster."""

APP_COMMANDS = {
    "kv": ["kvclient put hello world", "kvclient get hello", "kvclient list h"],
    "chat": ["chatclient --name ann post hall hello", "chatclient history hall", "chatclient rooms"],
    "auction": ["auctionclient start lot open", "auctionclient --id ann bid 10 lot", "auctionclient auctions"],
}
"""Commands to run against a single node, by application."""


def capture_outputs(directory: Path) -> dict[str, Any]:
    """Run each command against a cluster in `directory`, and return its exit code and output schema."""
    outputs = _run_commands(directory / "bank", 1, BANK_COMMANDS)
    for application, commands in APP_COMMANDS.items():
        outputs |= _run_commands(directory / application, 0, commands)
    return outputs


def _run_commands(directory: Path, f: int, commands: list[str]) -> dict[str, Any]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_") or "TEST" in name}
    directory.mkdir()
    with LocalCluster.create(
        directory, f=f, application=directory.name, extra_config=relaxed_timeouts.RELAXED_CONFIG
    ) as cluster:
        environment |= {"PAXOS_CONFIG": str(cluster.config_path), "PAXOS_OUTPUT": "json"}
        cluster.start()
        cluster.wait_ready()
        outputs = {}
        for command in commands:
            program, *args = command.split()
            result = subprocess.run(
                [*relaxed_timeouts.program_argv(program), *args],
                cwd=directory, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
            )  # fmt: skip
            outputs[command] = {"exit": result.returncode, "stdout": output_schema(result.stdout)}
    return outputs
