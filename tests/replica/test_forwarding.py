"""Tests of request forwarding between the drivers of an in-memory cluster."""

import msgspec
import pytest

from paxos_twisted.common.limits import CHEAP_REQUEST_COST_MAX, LIMITS
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.protocol.client import NoLeader, OpReply, OutcomeUnknown, RequestRejected
from paxos_twisted.protocol.command import SettingsChange
from paxos_twisted.protocol.forwarding import UNAVAILABLE, ForwardRejected
from paxos_twisted.replica.forwarding import FORWARD_TIMEOUT_MS
from tests.replica.test_driver import MEMBERS, make_command, start_cluster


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
