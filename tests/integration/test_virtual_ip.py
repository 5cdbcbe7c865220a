"""The floating address really moves: three machines, a client that knows and reaches nothing but that address.

Each machine is a network namespace, and the switch between them is another one: this host's own network is not touched,
and all of it is gone with the namespaces. The nodes are started with the commands that docs/operations.md shows.
"""

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.integration

PAGE = Path(__file__).resolve().parents[2] / "docs" / "operations.md"
FLOATING = "192.0.2.10"
"""The page's."""
NODES = (1, 2, 3)
CLIENT = 99
PATIENCE_S = 30.0
"""For what takes a second or two, on a busy machine."""


def reason_why_not() -> str | None:
    """What is missing here, in a sentence."""
    if os.geteuid() != 0:
        return "only root may make network namespaces"
    for command, package in (("ip", "iproute2"), ("arping", "iputils-arping")):
        if shutil.which(command) is None:
            return f"{command} is not installed (Debian: apt-get install {package})"
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        return "this machine does not let root make network namespaces"
    return None


def documented(pattern: str) -> str:
    """What the page says there."""
    found = re.search(pattern, PAGE.read_text(encoding="utf-8"), re.DOTALL)
    assert found is not None, f"{PAGE} has nothing like {pattern}"
    return found[1]


def hooks() -> list[str]:
    """The options of the nodes that move the address."""
    return [word for name in ("--on-lead", "--on-follow") for word in (name, documented(rf"{name} +'([^']+)'"))]


def until(is_so: Callable[[], bool], trouble: str) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not is_so():
        assert time.monotonic() < deadline, trouble
        time.sleep(0.02)


class Machines:
    """Three machines with a node each, and a client's machine, at one switch."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.name = f"door-{secrets.token_hex(3)}"
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.others: list[subprocess.Popen[bytes]] = []
        self.config = folder / "cluster.yml"
        lines = ["cluster: demo", "application: bank", "security: clear", "nodes:"]
        for node in NODES:
            where = f"address: 192.0.2.{node}:7101, http: 192.0.2.{node}:7201, data_dir: data/{node}"
            lines.append(f"  - {{id: {node}, {where}}}")
        self.config.write_text("\n".join([*lines, ""]))
        (folder / "data").mkdir()

    def inside(self, machine: int, *words: str) -> list[str]:
        """The command line that runs a command on a machine."""
        return ["ip", "netns", "exec", f"{self.name}-{machine}", *words]

    def plug_in(self) -> None:
        switch = f"{self.name}-0"
        _ip("netns", "add", switch)
        _ip("-n", switch, "link", "add", "switch", "up", "type", "bridge")
        for machine in (*NODES, CLIENT):
            netns = f"{self.name}-{machine}"
            _ip("netns", "add", netns)
            _ip("-n", netns, "link", "set", "lo", "up")
            cable = ("type", "veth", "peer", "name", f"port{machine}", "netns", switch)
            _ip("-n", netns, "link", "add", "eth0", *cable)
            _ip("-n", switch, "link", "set", f"port{machine}", "master", "switch", "up")
            # The client has no way to the nodes' own addresses: a redirection to one leads nowhere.
            _ip("-n", netns, "address", "add", f"192.0.2.{machine}/{32 if machine == CLIENT else 24}", "dev", "eth0")
            _ip("-n", netns, "link", "set", "eth0", "up")
        _ip("-n", f"{self.name}-{CLIENT}", "route", "add", FLOATING, "dev", "eth0")

    def remove(self) -> None:
        for machine in (*NODES, CLIENT, 0):
            netns = f"{self.name}-{machine}"
            for pid in self.processes(machine):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            subprocess.run(["ip", "netns", "delete", netns], capture_output=True, check=False)
        for process in (*self.nodes.values(), *self.others):
            process.wait()

    def start(self, node: int, *options: str) -> None:
        with (self.folder / f"node-{node}.log").open("ab") as log:
            self.nodes[node] = subprocess.Popen(
                self.inside(
                    node, sys.executable, "-m", "paxos_twisted.server", "--config", str(self.config), "--node-id",
                    str(node), "--listen", "0.0.0.0:7101", *options,
                ),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.folder,
            )  # fmt: skip

    def keep_alive(self, node: int, config: Path) -> None:
        """Start keepalived there."""
        files = ["--use-file", str(config)]
        for option in ("--pid", "--vrrp_pid", "--checkers_pid"):
            files += [option, str(self.folder / f"{option.strip('-')}-{node}")]
        with (self.folder / f"keepalived-{node}.log").open("wb") as log:
            command = self.inside(node, "keepalived", "--dont-fork", "--log-console", "--vrrp", *files)
            self.others.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def kill(self, node: int) -> None:
        self.nodes[node].kill()
        self.nodes[node].wait()

    def processes(self, machine: int) -> list[int]:
        found = subprocess.run(
            ["ip", "netns", "pids", f"{self.name}-{machine}"], capture_output=True, text=True, check=False
        )
        return [int(pid) for pid in found.stdout.split()]

    def holders(self) -> list[int]:
        """The machines that have the floating address."""
        return [node for node in NODES if FLOATING in _ip("-n", f"{self.name}-{node}", "-brief", "address")]

    def set_cable(self, node: int, state: str) -> None:
        """Pull a machine's cable (down), or plug it in again (up)."""
        _ip("-n", f"{self.name}-0", "link", "set", f"port{node}", state)

    def forget_neighbours(self) -> None:
        """The client's machine has to ask again who has the address."""
        _ip("-n", f"{self.name}-{CLIENT}", "neighbour", "flush", "all")

    def holder(self) -> int:
        """Who has the address, once that is one machine. While it moves there may be two, or none."""
        found: list[int] = []

        def is_one() -> bool:
            found[:] = self.holders()
            return len(found) == 1

        until(is_one, f"not one machine has the address{self.logs()}")
        return found[0]

    def client(self) -> "subprocess.Popen[str]":
        """A bankclient that is told the floating address and nothing else, and takes commands through a pipe."""
        start = "from paxos_twisted_client.cli.bankclient import main; main()"
        to = [
            "--nodes",
            f"{FLOATING}:7101",
            "--identity",
            "clear",
            "--cluster",
            "demo",
            "--timeout",
            "30s",
            "--output",
            "json",
        ]
        return subprocess.Popen(
            self.inside(CLIENT, sys.executable, "-c", start, *to),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=self.folder,
        )  # fmt: skip

    def logs(self) -> str:
        return "".join(f"\n--- {log.name}\n{log.read_text()[-3000:]}" for log in sorted(self.folder.glob("*.log")))


def _ip(*words: str) -> str:
    done = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"ip {' '.join(words)}: {done.stderr}"
    return done.stdout


@pytest.fixture
def network(tmp_path: Path) -> Iterator[Machines]:
    """The machines; nothing runs there."""
    why = reason_why_not()
    if why is not None:
        pytest.skip(why)
    made = Machines(tmp_path)
    try:
        made.plug_in()
        yield made
    finally:
        made.remove()


@pytest.fixture
def machines(network: Machines) -> Machines:
    """With nodes that move the address."""
    for node in NODES:
        network.start(node, "--first-start", *hooks())
    network.holder()
    return network


def deposits(client: "subprocess.Popen[str]", count: int, *, moves: bool = False) -> list[int]:
    """Pay in 1 so many times, one after the other, and return what the account held after each. `moves`: the first one
    may need several attempts, because the leader has just gone."""
    assert client.stdin is not None
    assert client.stdout is not None
    held = []
    for number in range(count):
        client.stdin.write("deposit 17 1\n")
        client.stdin.flush()
        answer = json.loads(client.stdout.readline())
        assert answer["outcome"] == "ok", answer
        assert answer["attempts"] == 1 or (moves and number == 0), f"it was served, and then not any more: {answer}"
        held.append(answer["result"]["balance"])
    return held


def test_a_client_is_served_at_the_same_address_when_the_leader_is_killed(machines: Machines) -> None:
    old = machines.holder()
    with machines.client() as client:
        held = deposits(client, 20)
        machines.kill(old)
        held += deposits(client, 20, moves=True)
        while machines.processes(old):  # the command that announced the address when this node began to lead
            held += deposits(client, 20)
        (new,) = set(machines.holders()) - {old}
        machines.start(old, *hooks())
        until(lambda: machines.holders() == [new], f"node {old} has come back and kept the address{machines.logs()}")
        machines.forget_neighbours()
        held += deposits(client, 20)
        client.stdin.close()
    assert held == list(range(1, len(held) + 1)), "each deposit was made once"


def test_a_client_is_served_at_the_same_address_when_the_leader_is_cut_off(machines: Machines) -> None:
    old = machines.holder()
    with machines.client() as client:
        held = deposits(client, 20)
        machines.set_cable(old, "down")
        held += deposits(client, 20, moves=True)
        until(lambda: old not in machines.holders(), f"node {old} hears nobody and keeps the address{machines.logs()}")
        machines.set_cable(old, "up")
        machines.forget_neighbours()
        held += deposits(client, 20)
        client.stdin.close()
    assert held == list(range(1, 61)), "each deposit was made once"


@pytest.mark.requires("keepalived")
def test_keepalived_moves_the_address_as_well(network: Machines) -> None:
    script = network.folder / "paxos-leads"
    script.write_text(documented(r"<<'END'\n(#!/bin/sh.*?)END\n"))
    script.chmod(0o755)
    config = network.folder / "keepalived.conf"
    config.write_text(documented(r"```\n(vrrp_script.*?)```").replace("/usr/local/bin/paxos-leads", str(script)))
    for node in NODES:
        network.start(node, "--first-start", "--http", "0.0.0.0:7201")
        network.keep_alive(node, config)
    old = network.holder()
    with network.client() as client:
        held = deposits(client, 20)
        network.kill(old)
        held += deposits(client, 20, moves=True)
        client.stdin.close()
    assert held == list(range(1, 41)), "each deposit was made once"
