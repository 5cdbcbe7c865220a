"""Tests that build the request pipeline without a client port, mostly behind an API that has no socket."""

from collections.abc import Sequence
from typing import Any
from unittest.mock import create_autospec

import pytest
from twisted.internet.task import Clock

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, Bank, BankOp, BankResult
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.protocol.client import NoLeader, OpReply, ReadRequest, Reply, encode_request_batch
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.forwarding import ForwardedRun
from paxos_twisted.server.clients.admission import SPLIT_COST, AdmissionController
from paxos_twisted.server.clients.availability import Availability, DrainCause
from paxos_twisted.server.clients.codec import RequestCodec
from paxos_twisted.server.clients.fair_queue import USAGE_WINDOW_S
from paxos_twisted.server.clients.interfaces import CommandRun, ReadRun, Request
from paxos_twisted.server.clients.pending import PendingRequests
from paxos_twisted.server.clients.protocol import ClientProtocol, Login
from paxos_twisted.server.net.connections import ConnectionRegistry
from paxos_twisted.server.net.framing import FrameConnection
from paxos_twisted.server.net.turn import TurnScheduler
from tests.server.helpers import NODE_1, FakeMetrics, FakeRequestSink, deposit_request, encode

CLIENT = ClientId(7)
RESULT = BankResult(3, 10)
COMMAND = Command(CLIENT, -1, 1, 1, BankOp(DEPOSIT, 3, 10))
REQUESTS: dict[str, Request] = {
    "deposit": CommandRun(encode(COMMAND), [COMMAND], 1),
    "expensive deposit": CommandRun(encode(COMMAND), [COMMAND], 5000),
    "balance": ReadRun([ReadRequest(CLIENT, 1, BankOp(BALANCE, 3))], 0, 1),
    "deposit as read": ReadRun([ReadRequest(CLIENT, 1, COMMAND.op)], 0, 1),
}


class TextSource:
    """A `RequestSource` whose payloads are the keys of `REQUESTS`."""

    def __init__(self, user_id: int = 0) -> None:
        self.user_id = user_id
        self.is_closed = self.is_queued = self.accepts_batches = self.uses_forwarding = False
        self.replies: list[Reply] = []
        self.error = ""

    def decode(self, payload: str) -> Request:
        return REQUESTS[payload]

    def split(self, payload: str, request: Request) -> list[tuple[str, int]]:
        return [(payload, request.cost)]

    def set_queued(self, is_queued: bool) -> None:
        self.is_queued = is_queued

    def send(self, reply: Reply, *, is_read: bool = False) -> Reply:
        self.replies.append(reply)
        return reply

    def send_batch(self, replies: Sequence[OpReply[Any]], *, are_reads: bool = False) -> None:
        raise AssertionError("this source does not accept batches")

    def fail(self, detail: str) -> None:
        self.is_closed, self.error = True, detail


class Pipeline:
    """Admission control and pending requests around a fake driver."""

    def __init__(self) -> None:
        self.clock, self.sink, self.metrics = Clock(), FakeRequestSink(), FakeMetrics()
        self.turn = TurnScheduler(self.clock)
        self.pending = PendingRequests(Bank(), self.metrics, self.turn)
        self.admission = AdmissionController(self.sink, self.pending, Availability(NODE_1, {}), self.turn, self.clock)

    def submit(self, payload: str, user_id: int = 0) -> TextSource:
        source = TextSource(user_id)
        self.admission.on_frames(source, iter([payload]))
        self.admission.admit_pending()
        return source


@pytest.mark.parametrize("payload", ["deposit", "expensive deposit"])
def test_write_waits_for_budget_and_is_answered(payload: str) -> None:
    pipeline = Pipeline()
    pipeline.sink.is_congested = True
    source = pipeline.submit(payload)
    assert (source.is_queued, pipeline.sink.submitted) == (True, [])
    assert list(pipeline.admission.memory_usage()) == [(source, len(payload))]
    pipeline.sink.is_congested = False
    pipeline.admission.admit_pending()
    assert (source.is_queued, pipeline.sink.submitted) == (False, [(encode(COMMAND), COMMAND)])
    pipeline.pending.send_results([COMMAND], [RESULT])
    assert source.replies == [OpReply(CLIENT, 1, RESULT)]
    assert pipeline.metrics.client_requests["deposit", "ok"] == 1


def test_read_is_answered_without_a_session() -> None:
    pipeline = Pipeline()
    source = pipeline.submit("balance")
    (batch,) = pipeline.sink.read_batches
    batch.send_results([RESULT])
    assert source.replies == [OpReply(CLIENT, 1, RESULT)]
    assert not pipeline.pending.is_connected(CLIENT)


@pytest.mark.parametrize(
    ("payload", "user_id", "error"),
    [
        ("deposit", 5, "belongs to another user"),
        ("expensive deposit", 5, "belongs to another user"),
        ("balance", 5, "belongs to another user"),
        ("deposit as read", 0, "may write"),
        ("undecodable", 0, "failed to process"),
    ],
)
def test_invalid_request_fails_any_kind_of_source(payload: str, user_id: int, error: str) -> None:
    pipeline = Pipeline()
    assert error in pipeline.submit(payload, user_id).error
    assert (pipeline.sink.submitted, pipeline.sink.read_batches) == ([], [])


@pytest.mark.parametrize("payload", ["deposit", "balance"])
def test_draining_node_submits_nothing(payload: str) -> None:
    pipeline = Pipeline()
    pipeline.admission.availability.drain_causes.add(DrainCause.STOPPING)
    assert [type(reply) for reply in pipeline.submit(payload).replies] == [NoLeader]
    assert (pipeline.sink.submitted, pipeline.sink.read_batches) == ([], [])


def test_session_outlives_its_previous_channel() -> None:
    pending, old, new = Pipeline().pending, TextSource(), TextSource()
    for channel in old, new:
        assert pending.add_commands(channel, [COMMAND], 0.0)
    pending.remove_channel(old)
    pending.send_results([COMMAND], [RESULT])
    assert (old.replies, new.replies) == ([], [OpReply(CLIENT, 1, RESULT)])
    pending.remove_channel(new)
    assert (pending.sessions, pending.count_sessions(new)) == ({}, 0)


def test_protocol_splits_frame_into_parts_that_are_not_split_again() -> None:
    pipeline = Pipeline()
    protocol = ClientProtocol(
        create_autospec(FrameConnection, instance=True),  # Decoding does not use the connection.
        Login(CLIENT, 0, ""),
        codec=RequestCodec(Bank(), supports_read_index=True),
        admission=pipeline.admission,
        pending=pipeline.pending,
        subscriptions=None,
        connections=ConnectionRegistry(pipeline.clock, pipeline.turn, {}),
        on_closed=lambda protocol: None,
    )
    frame = encode_request_batch([deposit_request(seq) for seq in range(1, 501)])
    request = protocol.decode(frame)
    assert isinstance(request, CommandRun)
    seqs = []
    for payload, cost in protocol.split(frame, request):
        part = protocol.decode(payload)
        assert isinstance(part, CommandRun)
        assert part.cost <= cost <= SPLIT_COST + 1
        seqs += [command.seq for command in part.commands]
    assert seqs == list(range(1, 501))


@pytest.mark.parametrize("leader", [1, 2])
@pytest.mark.parametrize("uses_forwarding", [False, True])
def test_follower_forwards_only_for_sources_that_ask(leader: NodeId, uses_forwarding: bool) -> None:
    pipeline, source = Pipeline(), TextSource()
    pipeline.sink.leader, source.uses_forwarding = leader, uses_forwarding
    pipeline.admission.on_frames(source, iter(["deposit", "balance"]))
    pipeline.admission.admit_pending()
    is_forwarded = uses_forwarding and leader != NODE_1
    assert (len(pipeline.sink.forwarded), len(pipeline.sink.submitted)) == (is_forwarded, not is_forwarded)


def test_session_of_another_user_is_not_forwarded() -> None:
    pipeline, source = Pipeline(), TextSource(user_id=5)
    pipeline.sink.leader, source.uses_forwarding = NodeId(2), True
    pipeline.admission.on_frames(source, iter(["deposit"]))
    pipeline.admission.admit_pending()
    assert "another user" in source.error
    assert not pipeline.sink.forwarded


def test_forwarded_runs_wait_for_the_budget_and_are_queued_fairly() -> None:
    pipeline = Pipeline()
    pipeline.sink.is_congested = True
    for run_id, user_id in enumerate([1, 1, 1, 2]):
        pipeline.admission.enqueue_forwarded(ForwardedRun(NodeId(2), run_id, user_id, b"body", 1, 100))
    pipeline.admission.admit_pending()
    assert not pipeline.sink.submitted
    pipeline.sink.is_congested = False
    pipeline.admission.admit_pending()
    assert [run.user_id for _, run in pipeline.sink.submitted] == [1, 2, 1, 1]


@pytest.mark.parametrize(
    ("counts", "quorum_latency_s", "admitted"),
    [
        pytest.param({1: 100, 2: 1}, 0.001, 16, id="a light user"),
        pytest.param({1: 100, 3: 100, 2: 1}, 0.001, 24, id="two heavy users"),
        pytest.param({1: 100, 2: 1}, 0.025, 100, id="a slow network"),
        pytest.param({1: 100, 2: 50}, 0.001, 200, id="similar users"),
        pytest.param({1: 100}, 0.001, 200, id="a single user"),
    ],
)
def test_work_ahead_of_a_light_user_is_bounded(counts: dict[int, int], quorum_latency_s: float, admitted: int) -> None:
    pipeline = Pipeline()
    sink, admission = pipeline.sink, pipeline.admission
    sink.quorum_latency_s = quorum_latency_s

    def on_forwarded(run: ForwardedRun, *, is_draining: bool) -> None:
        sink.inflight_cost += run.cost

    def submit(user_id: int, count: int, cost: int = 1) -> int:
        for _ in range(count):
            admission.enqueue_forwarded(ForwardedRun(NodeId(2), 0, user_id, b"body", 1, cost))
        admission.admit_pending()
        return sink.inflight_cost

    sink.on_forwarded = on_forwarded
    for user_id, count in counts.items():
        submit(user_id, count)
    sink.inflight_cost = 0
    pipeline.turn.now += USAGE_WINDOW_S
    assert submit(1, 100, cost=2) == admitted
    assert admission.is_limiting_users == (admitted < 200)
    assert submit(2, 1) == admitted + 1
    for _ in range(2):
        pipeline.turn.now += USAGE_WINDOW_S
        admission.admit_pending()
    assert sink.inflight_cost == 201, "the limit ends when the light user has left"
