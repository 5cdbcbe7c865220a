"""The submitter on the real request pipeline and state machine. The tests play the consensus engine."""

from typing import Any

import pytest

from paxos_twisted.apps.etcd.errors import PERMISSION_DENIED
from paxos_twisted.apps.etcd.operations import Put, PutResult
from paxos_twisted.apps.etcd.state_machine import Etcd
from paxos_twisted.common.limits import COMMAND_BYTES_MAX, LIMITS
from paxos_twisted.protocol.client import RequestRejected
from paxos_twisted.server.etcd import failures
from paxos_twisted.server.etcd.submission import LOGGED, REQUEST_TIMEOUT_S, Submitter
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.server.helpers import ServerHarness


class Node:
    def __init__(self) -> None:
        self.state = ReplicatedState(Etcd(), 100_000)
        self.server = ServerHarness(Etcd())
        self.submitter = Submitter(self.server.clients, self.state)
        self.results: list[Any] = []

    def put(self, value: bytes = b"", connection: int = 0, user_id: int = 0) -> None:
        self.submitter.submit(user_id, connection, Put(b"k", value), LOGGED, list.append, self.results)

    def take_proposals(self, now: float = 0) -> list[Any]:
        self.submitter.on_tick(now)
        self.server.turn.schedule_flush()
        self.server.end_turn()
        submitted, self.server.requests.submitted = self.server.requests.submitted, []
        return [command for _, command in submitted]

    def apply_silently(self, commands: list[Any]) -> list[Any]:
        return self.state.apply(self.state.applied + 1, commands)

    def decide(self) -> None:
        while commands := self.take_proposals():
            self.server.clients.pending.send_results(commands, self.apply_silently(commands))


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.mark.parametrize("is_pipeline_replaced", [False, True])
@pytest.mark.parametrize("was_applied", [False, True])
def test_write_with_unknown_outcome_is_applied_once(node: Node, was_applied: bool, is_pipeline_replaced: bool) -> None:
    node.put()
    node.apply_silently(node.take_proposals() * was_applied)
    if is_pipeline_replaced:
        node.server = ServerHarness(Etcd())
        node.submitter.on_epoch_started(node.server.clients, node.state)
    else:
        node.server.clients.pending.abort_all("leader changed")
    node.decide()
    assert node.results == [PutResult(2)]


def test_expired_session_is_replaced_without_repeating_a_write(node: Node) -> None:
    node.put()
    node.apply_silently(node.take_proposals())
    node.server.clients.pending.abort_all("leader changed")
    node.state.sessions.expire_all(node.state.applied)
    node.put()
    node.decide()
    assert node.results == [failures.TIMED_OUT, PutResult(3)]


@pytest.mark.parametrize("is_in_doubt", [False, True])
def test_full_disk_is_reported_only_if_no_attempt_was_applied(node: Node, is_in_doubt: bool) -> None:
    node.put()
    if is_in_doubt:
        node.apply_silently(node.take_proposals())
        node.server.clients.pending.abort_all("leader changed")
    (command,) = node.take_proposals()
    node.server.clients.pending.reply(command.client, RequestRejected(command.client, command.seq, "disk-full", ""))
    assert node.results == [failures.TIMED_OUT if is_in_doubt else failures.NO_SPACE]


def test_burst_beyond_the_session_window_waits(node: Node) -> None:
    count = 2 * LIMITS.session_window + 5
    for _ in range(count):
        node.put()
    node.decide()
    assert node.results == [PutResult(2 + index) for index in range(count)]


def test_short_connections_reuse_one_session(node: Node) -> None:
    for connection in range(20):
        node.put(connection=connection)
        node.decide()
    assert (node.results[-1], len(node.state.sessions), node.server.clients.pending.sessions) == (PutResult(21), 1, {})


def test_sessions_are_not_shared_between_users(node: Node) -> None:
    for user_id in 0, 7:
        node.put(user_id=user_id)
        node.decide()
    assert node.results == [PutResult(2), PERMISSION_DENIED]


def test_stalled_node_bounds_and_expires_its_queue(node: Node) -> None:
    node.server.requests.is_congested = True
    for _ in range(40):
        node.put(bytes(1 << 20))
    assert set(node.results) == {failures.TOO_MANY_REQUESTS}
    node.results.clear()
    node.put(connection=1)
    assert node.take_proposals(REQUEST_TIMEOUT_S - 1) == node.results == []
    node.take_proposals(REQUEST_TIMEOUT_S)
    assert (set(node.results), node.server.clients.admission.queued_frames) == ({failures.TIMED_OUT}, {})
    node.server.requests.is_congested = False
    node.put(bytes(1 << 20))
    node.decide()
    assert node.results[-1] == PutResult(2)


def test_oversized_request_is_not_proposed(node: Node) -> None:
    node.put(bytes(COMMAND_BYTES_MAX))
    assert (node.take_proposals(), node.results) == ([], [failures.TOO_LARGE])
