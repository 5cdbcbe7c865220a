"""The fault injection agent authenticates each connection, and heals its host when a controller disappears."""

import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from paxos_twisted.server.peers.faults import parse_rule
from paxos_twisted_lab import faults
from paxos_twisted_lab.machines import agent


def answer_challenge(answer: Callable[[bytes], bytes]) -> tuple[bool, bytes]:
    """Return whether the agent accepts the answer, and the answer."""
    ours, theirs = socket.socketpair()
    with ours, theirs, ours.makefile("rwb") as stream, theirs.makefile("rb") as lines, ThreadPoolExecutor() as threads:
        is_accepted = threads.submit(agent.authenticate, stream, "secret", 1)
        theirs.sendall(line := answer(lines.readline()))
        return is_accepted.result(), line


def test_answer_needs_the_token_and_cannot_be_replayed() -> None:
    is_accepted, line = answer_challenge(lambda challenge: agent.sign("secret", 1, challenge))
    assert is_accepted
    assert b"secret" not in line
    assert not answer_challenge(lambda _: line)[0]
    assert not answer_challenge(lambda challenge: agent.sign("guess", 1, challenge))[0]


def test_answer_for_another_node_is_rejected() -> None:
    assert not answer_challenge(lambda challenge: agent.sign("secret", 2, challenge))[0]


@pytest.mark.parametrize(("requests", "is_healed"), [(b"", True), (b'{"action": "done"}\n', False)])
def test_host_is_healed_unless_the_controller_is_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, requests: bytes, is_healed: bool
) -> None:
    commands: list[str] = []
    monkeypatch.setattr(agent, "run", lambda *command, **_: commands.append(" ".join(command)))
    monkeypatch.setattr(agent.Host, "describe", lambda _: {})
    host = agent.Host(agent.HostConfig("", "", "lab", 2, ["control"], "node.service", "", "cluster.yml", str(tmp_path)))
    ours, theirs = socket.socketpair()
    with ours, theirs, ours.makefile("rwb") as stream:
        theirs.sendall(requests)
        theirs.shutdown(socket.SHUT_WR)
        agent.serve_controller(host, stream)
    assert ("control start --no-block node.service" in commands) == is_healed
    assert any(command.endswith("fault 2 clear") for command in commands) == is_healed


def test_packet_loss_has_an_equivalent_message_fault() -> None:
    (rule,) = faults.build_message_rules(faults.Fault(faults.PACKET_LOSS, (), {"lost": 50}))
    assert parse_rule(rule).loss == 0.05
