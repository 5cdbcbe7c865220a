"""Tests for a pool that meets nodes of different cluster incarnations."""

import pytest

from tests.client.harness import OP, ClientHarness


def make_harness(*incarnations: str, is_encrypted: bool = False) -> ClientHarness:
    harness = ClientHarness(len(incarnations), is_encrypted=is_encrypted)
    for node, incarnation in zip(harness.nodes, incarnations, strict=True):
        node.incarnation = incarnation
    return harness


def test_request_in_flight_is_not_resent_and_old_node_is_avoided() -> None:
    harness = make_harness("1-old", "2-new")
    old, new = harness.nodes
    session = harness.establish_session(old)
    request = harness.submit(session, OP)
    old.close()
    if old.has_pending_dial:
        old.refuse()
    assert new.welcome(applied=7).read_commands() == []
    assert (request.outcome, request.reason) == ("unknown", "recovered")

    later = harness.submit(session, OP)
    (command,) = new.read_commands()
    assert (command.client != request.client, command.session_start) == (True, 7)
    new.redirect(command, old)
    harness.advance(0.2)
    assert old.welcome().read_commands() == []
    assert "left over from before a recovery" in harness.pool.last_error
    new.send_result(command)
    assert later.outcome == "ok"
    harness.end()


@pytest.mark.parametrize(("is_in_doubt", "outcome"), [(False, "ok"), (True, "unknown")])
def test_new_client_passes_over_old_node_unless_request_is_in_doubt(is_in_doubt: bool, outcome: str) -> None:
    harness = make_harness("1-old", "2-new")
    old, new = harness.nodes
    request = harness.submit(harness.pool.open_session(), OP)
    (command,) = old.welcome(applied=99).read_commands()
    if is_in_doubt:
        old.close()
    else:
        old.send_no_leader(command)
    for command in new.welcome(applied=7).read_commands():
        assert command.session_start == 7
        new.send_result(command)
    assert (request.outcome, old.is_connected) == (outcome, False)
    harness.end()


def test_standby_connection_reveals_new_incarnation() -> None:
    harness = make_harness("1-old", "2-new", is_encrypted=True)
    old, new = harness.nodes
    session = harness.establish_session(old)
    while not new.has_pending_dial:
        assert harness.clock.seconds() < 10
        harness.advance(0.01)
    request = harness.submit(session, OP)
    assert new.welcome().read_commands() == []
    assert (request.reason, old.is_connected) == ("recovered", False)
    harness.end()
