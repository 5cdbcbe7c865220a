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
    """Return whether the agent accepts the answer, and the answer. An earlier connection is silent meanwhile."""
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as threads:
        accepted = threads.submit(agent.accept_controller, server, "secret", 1)
        accepted.add_done_callback(lambda future: future.result().sendall(b"welcome"))
        address = server.getsockname()
        with socket.create_connection(address) as silent, socket.create_connection(address) as tested:
            tested.sendall(line := answer(tested.recv(100)))
            if not (is_accepted := bool(tested.recv(100))):
                silent.sendall(agent.sign("secret", 1, silent.recv(100)))
            threads.shutdown()
        accepted.result().close()
    return is_accepted, line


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
