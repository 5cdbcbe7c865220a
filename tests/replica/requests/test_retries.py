"""Tests that a retry is answered without a second slot, and is proposed if it has none."""

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import BALANCE, BankOp
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.protocol.client import NoLeader, OpReply, Redirect, RequestRejected
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.clients.sessions import PackedSession, SessionManager
from tests.replica.requests.test_forwarding import Route
from tests.replica.test_driver import CLIENT, InMemoryCluster, make_command, make_run, start_cluster

READ = Command(CLIENT, 0, 1, 1, BankOp(BALANCE, 1, 0))


def crash_leader(command: Command[BankOp], progress: str) -> InMemoryCluster:
    """Return a cluster in which node 3 has crashed after proposing `command`, and node 2 has just begun phase 1."""
    cluster, leader, host = start_cluster(policy="monarchical")
    cluster.isolated = {"lost": {3}, "accepted": {2}, "applied": set()}[progress]
    host.is_disk_stalled = progress != "applied"
    leader.on_requests(msgspec.msgpack.encode(command), [command])
    cluster.run(40)
    cluster.isolated = {3}
    for node in 1, 2:
        cluster.drivers[node].on_link(3, LinkState.REFUSED)
        cluster.hosts[node].replies.clear()
    return cluster


@pytest.mark.parametrize("progress", ["lost", "accepted", "applied"])
@pytest.mark.parametrize(("command", "balance"), [(make_command(1)[1], 10), (READ, 0)])
def test_retry_at_a_new_leader_is_answered_from_one_slot(command: Command[BankOp], balance: int, progress: str) -> None:
    cluster = crash_leader(command, progress)
    raw, later = make_command(2, account=2)
    cluster.drivers[2].on_requests(msgspec.msgpack.encode(command) + raw, [command, later])
    cluster.settle()
    assert {(reply.seq, reply.result.balance) for reply in cluster.hosts[2].replies} == {(1, balance), (2, 10)}
    assert cluster.drivers[2].state.applied == 1


def test_held_commands_use_the_budget_until_the_candidate_gives_up() -> None:
    cluster = crash_leader(READ, "lost")
    candidate = cluster.drivers[2]
    candidate.on_requests(*make_run(1), cost=7)
    assert candidate.admission_budget == LIMITS.inflight_cost - 7
    candidate.resign()
    cluster.settle()
    (reply,) = cluster.hosts[2].replies
    assert isinstance(reply, NoLeader | Redirect)
    assert candidate.admission_budget == LIMITS.inflight_cost


def test_command_that_was_held_in_an_earlier_campaign_is_not_dropped_as_a_repeat() -> None:
    cluster = crash_leader(READ, "lost")
    candidate = cluster.drivers[2]
    host = cluster.hosts[2]
    candidate.on_requests(*make_run(1))
    candidate.resign()
    cluster.settle()
    assert isinstance(host.replies.pop(), NoLeader | Redirect)

    host.is_disk_stalled = True  # The next campaign stays in phase 1, because the candidate cannot store its promise.
    candidate.engine.election._candidacy_hold.release()  # It would last for as long as the only quorum is stalled.
    while not candidate.accepts_commands:
        assert cluster.now_ms < 10_000, "the node does not campaign again"
        cluster.run(TICK_MS)
    candidate.on_requests(*make_run(1))
    assert candidate.engine.leader_claim is None
    host.is_disk_stalled = False
    cluster.run(100)
    assert [(type(reply), reply.seq) for reply in host.replies] == [(OpReply, 1)]


def test_reused_sequence_number_does_not_get_the_cached_result() -> None:
    cluster, leader, host = start_cluster()
    for account in 1, 2:
        leader.on_requests(*make_run(1, account))
        cluster.settle()
    assert list(map(type, host.replies)) == [OpReply, RequestRejected]


def test_follower_answers_a_retry_that_it_has_applied() -> None:
    route = Route()
    route.forward(1)
    route.admit()
    route.forward(1)
    assert (route.reply_types, route.queue) == ([OpReply] * 2, [])


@pytest.mark.parametrize(("is_filtered", "duplicates"), [(True, 0), (False, 1)])
def test_forwarded_retry_takes_a_slot_only_if_unfiltered(is_filtered: bool, duplicates: int) -> None:
    route = Route()
    route.forward(1)
    route.queue[0] = msgspec.structs.replace(route.queue[0], is_filtered=is_filtered and route.queue[0].is_filtered)
    route.leader.on_requests(*make_run(1))
    route.cluster.settle()
    route.admit()
    assert route.reply_types == [OpReply] * (1 + duplicates)
    assert route.leader.state.duplicates == duplicates


def test_lookup_leaves_a_session_packed() -> None:
    """Packing affects eviction, so a lookup on one replica must not undo it."""
    sessions, command = SessionManager(str, 10**6), make_command(1)[1]
    sessions.store(0, command, "result")
    index = CLIENT % sessions.limits.shards
    sessions._sweep_shard(10**5, index)
    assert sessions.peek([command]) == {0: "result"}
    assert type(sessions.table.shards[index][CLIENT]) is PackedSession


@pytest.mark.parametrize("progress", ["lost", "accepted"])
@pytest.mark.parametrize("command", [make_command(1)[1], READ])
def test_retry_that_is_repeated_during_recovery_takes_one_slot(command: Command[BankOp], progress: str) -> None:
    cluster = crash_leader(command, progress)
    for commands in [command], [command], [command, make_command(2)[1]]:
        cluster.drivers[2].on_requests(b"".join(map(msgspec.msgpack.encode, commands)), commands)
    cluster.run(100)
    assert {(type(reply), reply.seq) for reply in cluster.hosts[2].replies} == {(OpReply, 1), (OpReply, 2)}
    assert cluster.drivers[2].state.applied == 1
