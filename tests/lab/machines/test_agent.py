"""The fault injection agent heals its host when a controller disappears, and confines faults to its cluster."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted_lab.harness import faults
from paxos_twisted_lab.machines import agent, channel
from paxos_twisted_lab.machines.backend import Service


@pytest.mark.parametrize("disconnects", [True, False], ids=["disconnected", "silent"])
@pytest.mark.parametrize(("requests", "is_healed"), [(b"", True), (b'{"act', True), (b'\n{"action": "done"}\n', False)])
def test_host_is_healed_unless_the_controller_is_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, requests: bytes, is_healed: bool, disconnects: bool
) -> None:
    commands: list[str] = []
    monkeypatch.setattr(agent, "run", lambda *command, **_: commands.append(" ".join(command)))
    monkeypatch.setattr(channel, "SILENCE_TIMEOUT_S", 0.01)
    host = agent.Host(agent.HostConfig("", 0, "lab", 2, ["control"], "node.service", "", "cluster.yml", str(tmp_path)))
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(requests)
        if disconnects:
            theirs.shutdown(socket.SHUT_WR)
        agent.serve_controller(host, ours)
    assert ("control start --no-block node.service" in commands) == is_healed
    assert any(command.endswith("fault 2 clear") for command in commands) == is_healed


def test_packet_loss_has_an_equivalent_message_fault() -> None:
    (rule,) = faults.build_message_rules(faults.Fault(faults.PACKET_LOSS, (), {"lost": 50}))
    assert parse_rule(rule).loss == 0.05


# A real agent, with a network and mounts of its own

needs_namespaces = pytest.mark.requires("nft", "unshare", "nsenter", "mount", root=True)

CLUSTER_CONFIG = """
cluster: lab
application: etcd
nodes:
  - {id: 1, address: "10.0.0.1:7101", http: "10.0.0.1:7201", etcd: "10.0.0.1:2379", data_dir: /var/lib/node}
  - {id: 2, address: "10.0.0.2:7102", http: "10.0.0.2:7201", etcd: "10.0.0.2:2379", data_dir: /var/lib/node}
  - {id: 3, address: "10.0.0.3:7101", http: "10.0.0.3:7201", etcd: "10.0.0.3:2379", data_dir: /var/lib/node}
"""
CLUSTER_PORTS = [2379, 7101, 7102]


class RunningAgent:
    """An agent whose state directory is `disk/state`. `disk` is a file system of 8 MiB that stands for a shared one."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.cluster_config = directory / "cluster.yml"
        self.cluster_config.write_text(CLUSTER_CONFIG)
        self._state_dir = directory / "disk" / "state"
        config = agent.HostConfig(
            "test",
            0,
            "lab",
            1,
            ["sh", "-c", "echo inactive"],
            "node",
            "",
            str(self.cluster_config),
            str(self._state_dir),
        )
        (directory / "agent.json").write_bytes(msgspec.json.encode(config))
        script = 'mount -t tmpfs -o size=8m disk "$0"/disk; mkdir "$0"/disk/state; echo; exec "$@"'
        command = [sys.executable, "-m", agent.__name__, str(directory / "agent.json")]
        (directory / "disk").mkdir()
        self.process = stack.enter_context(
            subprocess.Popen(
                ["unshare", "--net", "--mount", "sh", "-ec", script, directory, *command], stdout=subprocess.PIPE
            )
        )
        stack.callback(self.process.kill)
        assert self.process.stdout is not None
        self.process.stdout.readline()
        self._login = ["nsenter", f"--target={self.process.pid}", "--net", "--mount", "sh", "-c"]
        self._session = Service(self._login, sys.executable, config.channel).connect(60)
        stack.callback(self._session.close)
        self.call = self._session.call
        self.state_dir = Path(f"/proc/{self.process.pid}/root{self._state_dir}")
        """The state directory, as seen from outside the agent's namespace."""

    def run(self, script: str) -> str:
        return subprocess.check_output([*self._login, script], text=True)

    def mount_data_disk(self, size: str = "4m") -> None:
        self.run(f"mount -t tmpfs -o size={size} data {self._state_dir}")

    def inject(self, kind: str, **options: Any) -> dict[str, Any]:
        return self.call({"action": "inject", "kind": kind, "options": {"ports": CLUSTER_PORTS} | options})


@pytest.fixture
def running(tmp_path: Path) -> Iterator[RunningAgent]:
    with ExitStack() as stack:
        yield RunningAgent(tmp_path, stack)


@needs_namespaces
def test_every_fault_of_the_catalog_that_needs_an_agent_is_accepted(running: RunningAgent) -> None:
    filters = faults.PARTITION, faults.PACKET_LOSS, faults.BANDWIDTH_LIMIT
    for spec in faults.FAULTS.values():
        if spec.kind in filters:
            assert running.inject(spec.kind, **spec.options) == {}
            assert "tcp dport { 2379, 7101, 7102 }" in running.run("nft list ruleset")
            assert running.call({"action": "heal"}) == {}
            assert running.run("nft list ruleset") == ""
    assert running.inject(faults.PAUSE) == {}
    assert running.inject(faults.KILL, stagger_s=0.05) == {}


@needs_namespaces
def test_invalid_requests_are_refused_and_change_nothing(running: RunningAgent) -> None:
    replies = [
        running.inject("partition", ports=[22]),
        running.inject("partition", ports=[7101, 7201]),
        running.inject("partition", ports=[]),
        running.inject("partition", ports=["7101 }; flush ruleset"]),
        running.inject("partition", direction="forward"),
        running.inject("packet-loss", lost=-1),
        running.inject("bandwidth-limit", kbytes_per_s=1 << 70),
        running.inject("reboot"),
        running.call({"action": "run-client", "requests": 1 << 40, "seed": 1}),
        running.call({"action": "run-client", "requests": 1, "seed": "--help"}),
        running.call({"action": "inject"}),
        running.call({"action": "shell"}),
        running.call({}),
    ]
    assert [reply for reply in replies if "error" not in reply] == []
    assert "cannot block the ports [22]" in replies[0]["error"]
    assert running.run("nft list ruleset") == ""


@needs_namespaces
def test_ports_are_not_taken_from_a_file_that_another_user_can_change(running: RunningAgent) -> None:
    os.chown(running.cluster_config, 4321, 4321)
    assert "belongs to another user" in running.inject("partition")["error"]


@needs_namespaces
@pytest.mark.parametrize("layout", ["shared disk", "large disk", "link to a small disk"])
def test_only_a_small_disk_of_the_node_is_filled(running: RunningAgent, layout: str) -> None:
    if layout == "large disk":
        running.mount_data_disk(f"{agent.DATA_MB_MAX + 1}m")
    elif layout == "link to a small disk":
        running.state_dir.rmdir()
        running.state_dir.symlink_to(".")
    assert not running.call({"action": "describe"})["has_small_disk"]
    assert "error" in running.inject("disk-full")
    assert shutil.disk_usage(running.state_dir).used == 0


@needs_namespaces
def test_disk_is_full_until_it_is_healed(running: RunningAgent) -> None:
    running.mount_data_disk()
    (running.state_dir / "data").mkdir()
    (running.state_dir / "data" / "ballast").write_bytes(bytes(1 << 20))
    assert running.call({"action": "describe"})["has_small_disk"]
    for _ in range(2):
        assert running.inject("disk-full") == {}
        assert shutil.disk_usage(running.state_dir).free == 0
    assert not (running.state_dir / "data" / "ballast").exists()
    assert running.call({"action": "heal"}) == {}
    assert shutil.disk_usage(running.state_dir).used == 0


@needs_namespaces
@pytest.mark.parametrize(
    "plant",
    [
        pytest.param(lambda path: path.symlink_to("../ballast"), id="link to a file"),
        pytest.param(lambda path: path.symlink_to("../missing"), id="dangling link"),
        pytest.param(lambda path: path.symlink_to(".."), id="link to a directory"),
        pytest.param(lambda path: path.hardlink_to(path.with_name("kept")), id="hard link"),
        pytest.param(os.mkfifo, id="FIFO"),
    ],
)
def test_files_that_the_node_plants_are_not_used(running: RunningAgent, plant: Callable[[Path], None]) -> None:
    running.mount_data_disk()
    victims = running.state_dir.parent / "ballast", running.state_dir / "kept"
    for victim in victims:
        victim.write_text("intact")
    for name in "crash-test-filler", "data":
        plant(running.state_dir / name)
    running.inject("disk-full")
    assert running.call({"action": "heal"}) == {}
    assert [victim.read_text() for victim in victims] == ["intact", "intact"]
    assert not (running.state_dir.parent / "missing").exists()
