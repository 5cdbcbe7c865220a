"""The fault injection agent heals its host when a controller disappears."""

import socket
from pathlib import Path

import pytest

from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted_lab import faults
from paxos_twisted_lab.machines import agent, channel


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
