"""Tests of request forwarding between the drivers of an in-memory cluster."""

import msgspec
import pytest

from paxos_twisted.common.limits import CHEAP_REQUEST_COST_MAX, LIMITS
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import NoLeader, OpReply, OutcomeUnknown, RequestRejected
from paxos_twisted.protocol.command import SettingsChange
from paxos_twisted.protocol.forwarding import UNAVAILABLE, ForwardedRun, ForwardRejected
from paxos_twisted.replica.requests import forwarding
from paxos_twisted.replica.requests.forwarding import FORWARD_TIMEOUT_MS
from paxos_twisted.statemachine.users import make_session_id
from tests.replica.test_driver import CLIENT, MEMBERS, make_command, start_cluster


class Route:
    """A follower and its leader, whose admission queue the test drains."""

    def __init__(self, follower_index: int = 0) -> None:
        self.cluster, self.leader, leader_host = start_cluster()
        node = [member for member in MEMBERS if member != self.leader.node][follower_index]
        self.follower, self.replies = self.cluster.drivers[node], self.cluster.hosts[node].replies
        self.queue = leader_host.forwarded

    def forward(self, *seqs: int, cost: int = 1) -> None:
        for raw, command in map(make_command, seqs):
            self.follower.forward(raw, (command,), cost)
        self.cluster.settle()

    def admit(self) -> None:
        while self.queue:
            self.leader.on_forwarded(self.queue.pop(0))
        self.cluster.settle()

    @property
    def reply_types(self) -> list[type]:
        return [type(reply) for reply in self.replies]


@pytest.mark.parametrize("follower_index", [0, 1])
def test_follower_replies_without_a_tick_even_outside_the_thrifty_quorum(follower_index: int) -> None:
    route = Route(follower_index)
    for seq in range(1, 6):
        route.forward(seq)
        route.admit()
        assert route.reply_types == [OpReply] * seq


def test_commands_share_cheap_runs_and_use_the_budget_until_applied() -> None:
    route = Route()
    route.forward(*range(1, CHEAP_REQUEST_COST_MAX + 3))
    assert [run.count for run in route.queue] == [CHEAP_REQUEST_COST_MAX, 2]
    assert route.follower.admission_budget == LIMITS.inflight_cost - CHEAP_REQUEST_COST_MAX - 2
    route.admit()
    assert route.follower.admission_budget == LIMITS.inflight_cost


@pytest.mark.parametrize("cause", ["timeout", "link", "election"])
def test_lost_command_has_unknown_outcome(cause: str) -> None:
    route = Route()
    route.forward(1)
    if cause == "link":
        route.follower.on_link(route.leader.node, LinkState.LOST)
    elif cause == "election":
        route.leader.resign()
    route.cluster.run(FORWARD_TIMEOUT_MS if cause == "timeout" else 100)
    assert route.reply_types == [OutcomeUnknown]
    assert route.follower.admission_budget == LIMITS.inflight_cost


def test_leader_bounds_its_queue() -> None:
    route = Route()
    route.forward(*range(1, 11), cost=LIMITS.inflight_cost)
    assert len(route.queue) == 6
    assert [reply.reason for reply in route.replies if isinstance(reply, RequestRejected)] == ["overloaded"] * 4


def test_rejection_of_one_command_reaches_the_client() -> None:
    route = Route()
    for host in route.cluster.hosts.values():
        host.free_bytes = 0
    route.cluster.run(1000)
    route.forward(1)
    route.admit()
    assert [reply.reason for reply in route.replies if isinstance(reply, RequestRejected)] == ["disk-full"]


def test_rejection_of_an_earlier_attempt_is_ignored() -> None:
    route = Route()
    route.forward(1, 2)
    first = route.queue.pop()
    route.forward(1)
    route.follower.on_message(route.leader.node, ForwardRejected(route.leader.node, first.run_id, UNAVAILABLE, ""))
    route.admit()
    assert [(type(reply), reply.seq) for reply in route.replies] == [(NoLeader, 2), (OpReply, 1)]


def test_duplicate_of_a_rejected_run_is_not_proposed() -> None:
    route = Route()
    route.forward(1)
    run = route.queue.pop()
    route.leader.on_forwarded(run, is_draining=True)
    route.leader.on_message(run.sender, run)
    route.admit()
    assert route.reply_types == [NoLeader]


def test_run_that_another_driver_queued_is_dropped() -> None:
    old, new = Route(), Route()
    old.forward(1)
    new.queue += old.queue
    new.admit()
    assert not new.leader.state.commands_applied


@pytest.mark.parametrize(
    "changes", [{"user_id": 5}, {"count": 2}, {"body": b"\xc0"}, {"body": msgspec.msgpack.encode(SettingsChange(""))}]
)
def test_invalid_run_is_rejected(changes: dict[str, object]) -> None:
    route = Route()
    route.forward(1)
    route.queue[0] = msgspec.structs.replace(route.queue[0], **changes)
    route.admit()
    assert route.reply_types == [NoLeader]


def test_every_command_of_a_run_is_validated() -> None:
    route = Route()
    route.forward(1)
    foreign = msgspec.structs.replace(make_command(2)[1], client=make_session_id(5, 77))
    second = msgspec.msgpack.encode(foreign)
    route.queue[0] = msgspec.structs.replace(route.queue[0], body=route.queue[0].body + second, count=2)
    route.admit()
    assert (route.reply_types, route.leader.state.commands_applied) == ([NoLeader], 0)


def test_rejection_that_arrives_after_the_timeout_is_ignored() -> None:
    route = Route()
    route.forward(1)
    route.cluster.run(FORWARD_TIMEOUT_MS)
    route.leader.on_forwarded(route.queue.pop(), is_draining=True)
    route.cluster.settle()
    assert route.reply_types == [OutcomeUnknown]


def test_rejection_of_one_command_does_not_answer_its_retry() -> None:
    """The retry may still be applied, so the client must not learn that its request was not."""
    route = Route()
    route.forward(1, 2)
    route.forward(1)
    rejection = ForwardRejected(route.leader.node, route.queue.pop(0).run_id, "disk-full", "", CLIENT, 1)
    route.follower.on_message(route.leader.node, rejection)
    route.admit()
    assert route.reply_types == [OpReply]


@pytest.mark.parametrize(("cause", "text"), [("fenced", "is fenced"), ("no leader", "no leader is known")])
def test_follower_explains_why_it_cannot_forward(cause: str, text: str) -> None:
    route = Route()
    if cause == "fenced":
        route.follower.join_guard.leave("it was removed")
    else:
        route.cluster.isolated.add(route.follower.node)
        route.follower.on_link(route.leader.node, LinkState.REFUSED)
    route.forward(1)
    assert (route.reply_types, route.queue) == ([NoLeader], [])
    assert text in route.replies[0].text


def test_run_that_is_abandoned_before_the_end_of_the_turn_is_not_sent() -> None:
    route = Route()
    raw, command = make_command(1)
    route.follower.forward(raw, (command,), 1)
    route.follower.forwarder.abandon_all("gave up")
    route.forward(2)
    assert [(run.count, run.body) for run in route.queue] == [(1, make_command(2)[0])]


def test_duplicate_of_a_queued_run_is_dropped_after_its_id_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forwarding, "RECENT_RUNS_MAX", 1)
    route = Route()
    route.forward(1)
    route.forward(2)
    route.leader.on_message(route.follower.node, route.queue[0])
    assert (len(route.queue), len(route.leader._forward_receiver._recent)) == (2, 1)


def test_command_is_refused_without_a_connection_to_the_leader() -> None:
    route = Route()
    route.follower.on_link(route.leader.node, LinkState.LOST)
    route.forward(1)
    assert (route.reply_types, route.queue) == ([NoLeader], [])
    assert "no connection to the leader" in route.replies[0].text


def test_only_the_forwarder_gets_the_decision_at_once() -> None:
    cluster, leader, host = start_cluster()
    followers = [driver for driver in cluster.drivers.values() if driver is not leader]
    for seq in range(1, 41):
        forwarder, other = followers[seq % 2], followers[1 - seq % 2]
        body, command = make_command(seq)
        forwarder.forward(body, [command], 1)
        cluster.settle()
        leader.on_forwarded(host.forwarded.pop())
        cluster.settle()
        assert forwarder.engine.adu == leader.engine.adu == seq - 1
    assert (other.engine.acceptor.votes.stop, other.engine.adu) == (39, 38)


def test_queued_run_of_a_removed_member_is_not_announced_to_it() -> None:
    cluster, leader, host = start_cluster()
    body, command = make_command(1)
    leader.on_forwarded(ForwardedRun(44, 1, 0, body, 1, 1))
    leader.on_requests(body, [command])
    cluster.settle()
    assert len(host.replies) == 1


def test_follower_limits_heavy_readers_but_leaves_forwarded_commands_to_the_leader() -> None:
    cluster, leader, _ = start_cluster()
    follower = next(driver for driver in cluster.drivers.values() if driver is not leader)
    body, command = make_command(1)
    follower.forward(body, [command], 100)
    assert (follower.inflight_cost, follower.quorum_latency_s) == (0, 0)
