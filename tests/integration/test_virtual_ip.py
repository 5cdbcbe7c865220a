"""End-to-end tests of virtual IP failover, with a client that can reach only the virtual IP.

Each host and the switch is a network namespace, so the real host's network is unaffected. The nodes use the hook
commands from the operations guide.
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

GUIDE_PATH = Path(__file__).resolve().parents[2] / "docs" / "operations.md"
VIRTUAL_IP = "192.0.2.10"
"""The address used in the guide."""
NODES = (1, 2, 3)
CLIENT = 99
TIMEOUT_S = 120.0


def skip_reason() -> str | None:
    """Return the reason these tests cannot run on this host, or None."""
    if os.geteuid() != 0:
        return "creating network namespaces requires root"
    for command, package in (("ip", "iproute2"), ("arping", "iputils-arping")):
        if shutil.which(command) is None:
            return f"{command} is not installed (Debian: apt-get install {package})"
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        return "this host does not permit network namespaces"
    return None


def extract_from_guide(pattern: str) -> str:
    """Return the first group that `pattern` matches in the operations guide."""
    match = re.search(pattern, GUIDE_PATH.read_text(encoding="utf-8"), re.DOTALL)
    assert match is not None, f"{GUIDE_PATH} does not match {pattern}"
    return match[1]


def hook_options() -> list[str]:
    """Return the documented node options that move the virtual IP."""
    return [
        argument
        for name in ("--on-promote", "--on-demote")
        for argument in (name, extract_from_guide(rf"{name} +'([^']+)'"))
    ]


def wait_until(condition: Callable[[], bool], message: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, message
        time.sleep(0.02)


class VirtualNetwork:
    """Three server hosts and one client host, connected by a bridge."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.name = f"vip-{secrets.token_hex(3)}"
        self.nodes: dict[int, subprocess.Popen[bytes]] = {}
        self.daemons: list[subprocess.Popen[bytes]] = []
        self.config = directory / "cluster.yml"
        lines = ["cluster: demo", "application: bank", "security: plaintext", "nodes:"]
        for node in NODES:
            fields = f"address: 192.0.2.{node}:7101, http: 192.0.2.{node}:7201, data_dir: data/{node}"
            lines.append(f"  - {{id: {node}, {fields}}}")
        self.config.write_text("\n".join([*lines, ""]))
        (directory / "data").mkdir()

    def command_on(self, host: int, *args: str) -> list[str]:
        """Build a command line that runs `args` in a host's namespace."""
        return ["ip", "netns", "exec", f"{self.name}-{host}", *args]

    def create(self) -> None:
        switch = f"{self.name}-0"
        _ip("netns", "add", switch)
        _ip("-n", switch, "link", "add", "switch", "up", "type", "bridge")
        for host in (*NODES, CLIENT):
            netns = f"{self.name}-{host}"
            _ip("netns", "add", netns)
            _ip("-n", netns, "link", "set", "lo", "up")
            veth_args = ("type", "veth", "peer", "name", f"port{host}", "netns", switch)
            _ip("-n", netns, "link", "add", "eth0", *veth_args)
            _ip("-n", switch, "link", "set", f"port{host}", "master", "switch", "up")
            # The client has no route to the nodes' own addresses, so it cannot follow redirects.
            _ip("-n", netns, "address", "add", f"192.0.2.{host}/{32 if host == CLIENT else 24}", "dev", "eth0")
            _ip("-n", netns, "link", "set", "eth0", "up")
        _ip("-n", f"{self.name}-{CLIENT}", "route", "add", VIRTUAL_IP, "dev", "eth0")

    def remove(self) -> None:
        for host in (*NODES, CLIENT, 0):
            netns = f"{self.name}-{host}"
            for pid in self.processes(host):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            subprocess.run(["ip", "netns", "delete", netns], capture_output=True, check=False)
        for process in (*self.nodes.values(), *self.daemons):
            process.wait()

    def start(self, node: int, *options: str) -> None:
        with (self.directory / f"node-{node}.log").open("ab") as log:
            self.nodes[node] = subprocess.Popen(
                self.command_on(
                    node, sys.executable, "-m", "paxos_twisted.server", "--config", str(self.config), "--node-id",
                    str(node), "--listen", "0.0.0.0:7101", *options,
                ),
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.directory,
            )  # fmt: skip

    def start_keepalived(self, node: int, config: Path) -> None:
        files = ["--use-file", str(config)]
        for option in ("--pid", "--vrrp_pid", "--checkers_pid"):
            files += [option, str(self.directory / f"{option.strip('-')}-{node}")]
        with (self.directory / f"keepalived-{node}.log").open("wb") as log:
            command = self.command_on(node, "keepalived", "--dont-fork", "--log-console", "--vrrp", *files)
            self.daemons.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def kill(self, node: int) -> None:
        self.nodes[node].kill()
        self.nodes[node].wait()

    def processes(self, host: int) -> list[int]:
        result = subprocess.run(
            ["ip", "netns", "pids", f"{self.name}-{host}"], capture_output=True, text=True, check=False
        )
        return [int(pid) for pid in result.stdout.split()]

    def holders(self) -> list[int]:
        """Return the hosts that have the virtual IP."""
        return [node for node in NODES if VIRTUAL_IP in _ip("-n", f"{self.name}-{node}", "-brief", "address")]

    def set_link_state(self, node: int, state: str) -> None:
        """Set a host's switch port to "up" or "down"."""
        _ip("-n", f"{self.name}-0", "link", "set", f"port{node}", state)

    def flush_arp_cache(self) -> None:
        """Make the client resolve the virtual IP again."""
        _ip("-n", f"{self.name}-{CLIENT}", "neighbour", "flush", "all")

    def wait_for_holder(self) -> int:
        """Wait until exactly one host has the virtual IP, and return it."""
        current_holders: list[int] = []

        def has_single_holder() -> bool:
            current_holders[:] = self.holders()
            return len(current_holders) == 1

        wait_until(has_single_holder, f"expected exactly one holder of the virtual IP{self.logs()}")
        return current_holders[0]

    def start_client(self) -> subprocess.Popen[str]:
        """Start a `bankclient` that knows only the virtual IP and reads commands from a pipe."""
        script = "from paxos_twisted_client.cli.bankclient import main; main()"
        client_args = [
            "--endpoints",
            f"{VIRTUAL_IP}:7101",
            "--plaintext",
            "--cluster",
            "demo",
            "--timeout",
            "30s",
            "--output",
            "json",
        ]
        return subprocess.Popen(
            self.command_on(CLIENT, sys.executable, "-c", script, *client_args),
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=self.directory,
        )  # fmt: skip

    def logs(self) -> str:
        return "".join(f"\n--- {log.name}\n{log.read_text()[-3000:]}" for log in sorted(self.directory.glob("*.log")))


def _ip(*args: str) -> str:
    result = subprocess.run(["ip", *args], capture_output=True, text=True, check=False)
    assert result.returncode == 0, f"ip {' '.join(args)}: {result.stderr}"
    return result.stdout


@pytest.fixture
def network(tmp_path: Path) -> Iterator[VirtualNetwork]:
    """Create the namespaces without starting any nodes."""
    reason = skip_reason()
    if reason is not None:
        pytest.skip(reason)
    virtual_network = VirtualNetwork(tmp_path)
    try:
        virtual_network.create()
        yield virtual_network
    finally:
        virtual_network.remove()


@pytest.fixture
def cluster(network: VirtualNetwork) -> VirtualNetwork:
    """Start nodes with the virtual IP hooks."""
    for node in NODES:
        network.start(node, "--init", *hook_options())
    network.wait_for_holder()
    return network


def make_deposits(client: subprocess.Popen[str], count: int, *, expect_failover: bool = False) -> list[int]:
    """Make `count` sequential deposits of 1, and return the resulting balances.

    Retries are allowed only for the first deposit, and only if `expect_failover` is set.
    """
    assert client.stdin is not None
    assert client.stdout is not None
    balances = []
    for index in range(count):
        client.stdin.write("deposit 17 1\n")
        client.stdin.flush()
        reply = json.loads(client.stdout.readline())
        assert reply["outcome"] == "ok", reply
        assert reply["attempts"] == 1 or (expect_failover and index == 0), f"unexpected retry: {reply}"
        balances.append(reply["result"]["balance"])
    return balances


def test_virtual_ip_moves_when_leader_crashes(cluster: VirtualNetwork) -> None:
    old_leader = cluster.wait_for_holder()
    with cluster.start_client() as client:
        balances = make_deposits(client, 20)
        cluster.kill(old_leader)
        balances += make_deposits(client, 20, expect_failover=True)
        while cluster.processes(old_leader):  # Wait for the old leader's promotion hook to exit.
            balances += make_deposits(client, 20)
        (new_leader,) = set(cluster.holders()) - {old_leader}
        cluster.start(old_leader, *hook_options())
        wait_until(
            lambda: cluster.holders() == [new_leader],
            f"node {old_leader} kept the virtual IP after restart{cluster.logs()}",
        )
        cluster.flush_arp_cache()
        balances += make_deposits(client, 20)
        client.stdin.close()
    assert balances == list(range(1, len(balances) + 1)), "each deposit must apply exactly once"


def test_virtual_ip_moves_when_leader_is_partitioned(cluster: VirtualNetwork) -> None:
    old_leader = cluster.wait_for_holder()
    with cluster.start_client() as client:
        balances = make_deposits(client, 20)
        cluster.set_link_state(old_leader, "down")
        balances += make_deposits(client, 20, expect_failover=True)
        wait_until(
            lambda: old_leader not in cluster.holders(),
            f"isolated node {old_leader} kept the virtual IP{cluster.logs()}",
        )
        cluster.set_link_state(old_leader, "up")
        cluster.flush_arp_cache()
        balances += make_deposits(client, 20)
        client.stdin.close()
    assert balances == list(range(1, 61)), "each deposit must apply exactly once"


@pytest.mark.requires("keepalived")
def test_keepalived_moves_virtual_ip(network: VirtualNetwork) -> None:
    script = network.directory / "paxos-leads"
    script.write_text(extract_from_guide(r"<<'END'\n(#!/bin/sh.*?)END\n"))
    script.chmod(0o755)
    config = network.directory / "keepalived.conf"
    config.write_text(
        extract_from_guide(r"```\n(vrrp_script.*?)```").replace("/usr/local/bin/paxos-leads", str(script))
    )
    for node in NODES:
        network.start(node, "--init", "--http", "0.0.0.0:7201")
        network.start_keepalived(node, config)
    old_leader = network.wait_for_holder()
    with network.start_client() as client:
        balances = make_deposits(client, 20)
        network.kill(old_leader)
        balances += make_deposits(client, 20, expect_failover=True)
        client.stdin.close()
    assert balances == list(range(1, 41)), "each deposit must apply exactly once"
