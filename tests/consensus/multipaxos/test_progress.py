"""Tests that Multi-Paxos makes progress despite lost messages, lagging nodes and leader changes."""

import random
from typing import Any

import pytest

from paxos_twisted.common.limits import LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.engine import Batch, DecidedRun, DiskState, LinkState, StoredState
from paxos_twisted.consensus.events import RecordRepaired, SlotSkipped
from paxos_twisted.consensus.multipaxos import Accept, Learn, MultiPaxos, Prepare, Promise, Proposer, Settings, Vote
from paxos_twisted.consensus.multipaxos.election import YIELD_MS
from paxos_twisted.consensus.multipaxos.messages import (
    CatchUpReply,
    Decided,
    HeartbeatReply,
    PreVote,
    PreVoteReply,
    Reject,
    Resign,
)
from paxos_twisted.consensus.records import VoteRecord

LEADER, FOLLOWER, OTHER_PEER = NodeId(3), NodeId(1), NodeId(2)


def make_engine(node: NodeId, policy: str = "sticky", limits: Limits = LIMITS) -> MultiPaxos:
    engine = MultiPaxos(node, [FOLLOWER, OTHER_PEER, LEADER], Settings(policy=policy, limits=limits), random.Random(1))
    for peer in engine.peers:
        engine.on_link(peer, LinkState.UP)
    return engine


def drain(engine: MultiPaxos) -> list[object]:
    sent: list[object] = []
    while True:
        output = engine.take_output()
        sent += [message for _, message in output.sends] + [message for _, _, message in output.sends_after]
        if not output.records:
            return sent
        engine.on_persisted(output.write_no)


def test_lost_accept_is_retransmitted_while_later_slots_are_decided() -> None:
    engine = make_engine(LEADER, "monarchical")
    engine.on_tick(0)
    drain(engine)
    rnd = engine.proposer.crnd
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, rnd, ()))
    engine.on_propose(Batch(b"\x01", 1))
    drain(engine)  # Drop the Accept for slot 0.
    retransmitted: list[Accept] = []
    for slot in range(1, 60):
        engine.on_propose(Batch(b"\x02", 1))
        engine.on_tick(slot * 20)
        retransmitted += [message for message in drain(engine) if isinstance(message, Accept) and message.slot == 0]
        engine.on_message(FOLLOWER, Learn(FOLLOWER, slot, rnd, None))
        drain(engine)
    assert engine.adu == -1
    assert retransmitted


def test_bound_slots_count_toward_window_bytes() -> None:
    engine = make_engine(LEADER, "monarchical", Limits(window_bytes=10))
    engine.on_tick(0)
    drain(engine)
    engine.on_propose(Batch(b"\x01" * 5, 5))
    rnd = engine.proposer.crnd
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, rnd, (Vote(0, 1001, b"\x02" * 12, 12),)))
    assert [(message.slot, message.count) for message in drain(engine) if isinstance(message, Accept)] == [(0, 12)]
    engine.on_message(FOLLOWER, Learn(FOLLOWER, 0, rnd, None, 12))
    assert [(message.slot, message.count) for message in drain(engine) if isinstance(message, Accept)] == [(12, 5)]


def test_candidate_too_many_bytes_behind_is_rejected() -> None:
    engine = make_engine(FOLLOWER)
    engine.on_tick(0)
    value = b"\xc5\xff\xff" + bytes(65535)  # One 64 KiB command.
    for slot in range(40):
        engine.on_message(LEADER, CatchUpReply(LEADER, slot, 1, value, slot))
    drain(engine)
    assert engine.adu == 39
    engine.on_message(OTHER_PEER, Prepare(OTHER_PEER, 0, 2002))
    engine.on_message(OTHER_PEER, PreVote(OTHER_PEER, 1, -1))
    sent = drain(engine)
    assert [(message.rnd, message.adu) for message in sent if isinstance(message, Reject)] == [(-1, 39)]
    assert [message.granted for message in sent if isinstance(message, PreVoteReply)] == [False]
    engine.on_message(OTHER_PEER, Prepare(OTHER_PEER, 38, 2002))
    assert [message for message in drain(engine) if isinstance(message, Promise)]


@pytest.mark.parametrize("value", [b"\x01", b"\x02"], ids=["its own proposal", "another value"])
def test_leader_catches_up_only_by_stepping_down(value: bytes) -> None:
    engine = make_engine(LEADER, "monarchical")
    engine.on_tick(0)
    drain(engine)
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, engine.proposer.crnd, ()))
    engine.on_propose(Batch(b"\x01", 1))
    drain(engine)
    reply = CatchUpReply(OTHER_PEER, 0, 1, value, 0)
    engine.on_message(OTHER_PEER, reply)
    assert (engine.role, engine.adu) == ("leader", -1), "phase 2 has time to decide the slot"
    for now_ms in range(20, engine.settings.phase2_ms + 40, 20):
        engine.on_tick(now_ms)
    engine.on_message(OTHER_PEER, reply)
    assert (engine.role, engine.adu) == ("follower", 0)
    assert [(item.batch.body, item.proposed) for item in engine.take_output().returned] == [(b"\x01", True)]


def test_leader_steps_down_on_higher_round_vote() -> None:
    engine = make_engine(LEADER, "monarchical")
    engine.on_tick(0)
    drain(engine)
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, engine.proposer.crnd, ()))
    assert engine.role == "leader"
    engine.on_message(OTHER_PEER, Learn(OTHER_PEER, 0, engine.proposer.crnd + 1, None))
    assert engine.role == "follower"


def test_malformed_run_gets_no_vote() -> None:
    engine = make_engine(FOLLOWER)
    engine.on_tick(0)
    drain(engine)
    for values, count in ((b"\x01\x02", 3), (b"\x01\x02\x03", 2), (b"\xc1", 1), (b"", 1)):
        engine.on_message(LEADER, Accept(LEADER, 0, 3003, values, count))
        engine.on_message(LEADER, CatchUpReply(LEADER, 0, count, values, 9))
        assert not [message for message in drain(engine) if isinstance(message, Learn)]
    assert engine.adu == -1
    engine.on_message(LEADER, Accept(LEADER, 0, 3003, b"\x01\x02", 2))
    assert [message.count for message in drain(engine) if isinstance(message, Learn)] == [2]


def test_alpha_1_proposes_batch_one_slot_at_a_time() -> None:
    engine = MultiPaxos(
        LEADER, [FOLLOWER, OTHER_PEER, LEADER], Settings(policy="monarchical", alpha=1), random.Random(1)
    )
    engine.on_tick(0)
    drain(engine)
    rnd = engine.proposer.crnd
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, rnd, ()))
    engine.on_propose(Batch(bytes(range(100)), 100))
    values = b""
    for slot in range(100):
        (accept,) = [message for message in drain(engine) if isinstance(message, Accept)]
        assert (accept.slot, accept.count) == (slot, 1)
        values += accept.values
        engine.on_message(FOLLOWER, Learn(FOLLOWER, slot, rnd, None))
    assert values == bytes(range(100))


def test_bound_slots_are_merged_into_one_run() -> None:
    engine = make_engine(LEADER, "monarchical")
    engine.on_tick(0)
    drain(engine)
    votes = tuple(Vote(slot, 1, bytes([slot])) for slot in range(100) if slot != 50)
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, engine.proposer.crnd, votes))
    (accept,) = [message for message in drain(engine) if isinstance(message, Accept)]
    assert (accept.slot, accept.count) == (0, 100)
    assert accept.values == bytes(range(50)) + b"\xc0" + bytes(range(51, 100))


def test_next_run_is_learned_even_if_longer_than_buffer() -> None:
    # Phase 1 can bind more slots than a learner buffers, and they are re-proposed as one run. Dropping its Learns would
    # leave it undecided forever.
    engine = make_engine(FOLLOWER, limits=Limits(decisions_buffered=2))
    engine.on_message(LEADER, Accept(LEADER, 0, 1003, b"\x01\x02\x03\x04\x05\x06", 6))
    drain(engine)
    for sender in (LEADER, OTHER_PEER):
        engine.on_message(sender, Learn(sender, 0, 1003, None, 6))
    assert engine.adu == 5


def test_learns_far_beyond_gap_are_dropped() -> None:
    engine = make_engine(FOLLOWER, limits=Limits(decisions_buffered=2))
    for slot in range(2, 40):
        for voter in (OTHER_PEER, LEADER):
            engine.on_message(voter, Learn(voter, slot, 1003, b"\x01"))
    assert engine.status()["log"]["buffered_slots"] == 0


def test_follower_votes_to_leader_and_learns_from_its_adu() -> None:
    engine = make_engine(FOLLOWER)
    engine.on_message(LEADER, Accept(LEADER, 0, 1003, b"\x01\x02", 2))
    output = engine.take_output()
    assert [(receivers, type(message)) for _, receivers, message in output.sends_after] == [((LEADER,), Learn)]
    engine.on_persisted(output.write_no)
    assert engine.adu == -1
    engine.on_message(LEADER, Accept(LEADER, 2, 1003, b"\x03", 1, adu=1))
    output = engine.take_output(urgent_only=True)
    assert output.is_partial
    assert output.decided == []
    assert [record.slot for record in output.records if isinstance(record, VoteRecord)] == [2], "the vote comes first"
    output = engine.take_output()
    assert not output.is_partial
    assert [(run.slot, run.body) for run in output.decided] == [(0, b"\x01\x02")]
    engine.on_message(LEADER, Decided(LEADER, 1003, 2))
    assert [(run.slot, run.body) for run in engine.take_output().decided] == [(2, b"\x03")]


@pytest.mark.parametrize("order", ["decided first", "accept first"])
def test_decided_and_accept_can_arrive_in_either_order(order: str) -> None:
    engine = make_engine(FOLLOWER)
    messages = [Decided(LEADER, 1003, 1), Accept(LEADER, 0, 1003, b"\x01\x02", 2)]
    for message in messages if order == "decided first" else reversed(messages):
        engine.on_message(LEADER, message)
    engine.take_output()
    assert engine.adu == 1


def test_decided_does_not_apply_to_accept_from_other_round() -> None:
    # The new leader decided a different value, and its Accept was lost. Its Decided message must not commit the old
    # leader's proposal.
    engine = make_engine(FOLLOWER)
    engine.on_message(LEADER, Accept(LEADER, 0, 1003, b"\x01"))
    engine.on_message(OTHER_PEER, Decided(OTHER_PEER, 2002, 0))
    assert engine.adu == -1
    engine.on_message(OTHER_PEER, Accept(OTHER_PEER, 0, 2002, b"\x02"))
    assert [run.body for run in engine.take_output().decided] == [b"\x02"]


def test_leader_announces_adu_once_on_next_tick() -> None:
    engine = make_engine(LEADER, "monarchical")
    engine.on_tick(0)
    drain(engine)
    rnd = engine.proposer.crnd
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, rnd, ()))
    engine.on_propose(Batch(b"\x01", 1))
    drain(engine)
    engine.on_message(FOLLOWER, Learn(FOLLOWER, 0, rnd, None))
    assert [message for message in drain(engine) if isinstance(message, Decided)] == []
    engine.on_tick(20)
    assert [message for message in drain(engine) if isinstance(message, Decided)] == [Decided(LEADER, rnd, 0)]
    engine.on_tick(40)
    assert [message for message in drain(engine) if isinstance(message, Decided)] == []


@pytest.mark.parametrize("loss_event", [LinkState.LOST, LinkState.REFUSED, Resign(LEADER, 3003)])
@pytest.mark.parametrize(("after_ms", "expected_grants"), [(20, [False, True]), (YIELD_MS + 20, [False])])
def test_recently_denied_pre_vote_is_granted_on_leader_loss(
    loss_event: LinkState | Resign, after_ms: int, expected_grants: list[bool]
) -> None:
    # A busy node can process the pre-vote just before it notices that the leader's connection has closed.
    engine = make_engine(FOLLOWER)
    engine.on_tick(0)
    engine.on_message(LEADER, Accept(LEADER, 0, 3003, b"\x01", 1))
    engine.on_message(OTHER_PEER, PreVote(OTHER_PEER, 7, -1))
    for now_ms in range(20, after_ms + 1, 20):
        engine.on_tick(now_ms)
    if isinstance(loss_event, Resign):
        engine.on_message(LEADER, loss_event)
    else:
        engine.on_link(LEADER, loss_event)
    engine.on_link(LEADER, LinkState.REFUSED)
    replies = [(message.campaign_id, message.granted) for message in drain(engine) if isinstance(message, PreVoteReply)]
    assert replies == [(7, granted) for granted in expected_grants]


def elect_monarch(votes: tuple[Vote, ...] = (), **settings: Any) -> MultiPaxos:
    """Return a leader whose phase 1 has found `votes`."""
    engine = MultiPaxos(LEADER, [1, 2, 3], Settings(policy="monarchical", **settings), random.Random(1))
    engine.on_tick(0)
    drain(engine)
    engine.on_message(FOLLOWER, Promise(LEADER, FOLLOWER, engine.proposer.crnd, votes))
    return engine


def list_proposals(engine: MultiPaxos) -> list[tuple[int, bytes]]:
    return [(message.slot, message.values) for message in drain(engine) if isinstance(message, Accept)]


def time_campaign(engine: MultiPaxos, start_ms: int) -> int:
    """Tick until the engine requests a pre-vote, and return the time."""
    for now_ms in range(start_ms, start_ms + 2000, 20):
        engine.on_tick(now_ms)
        if any(isinstance(message, PreVote) for message in drain(engine)):
            return now_ms
        for peer in engine.links_up:
            engine.on_peer_alive(peer)
    raise AssertionError("the engine did not campaign")


@pytest.mark.parametrize("is_highest_up", [True, False])
def test_new_cluster_waits_for_the_highest_id_only_briefly(is_highest_up: bool) -> None:
    engine = make_engine(OTHER_PEER)
    if is_highest_up:
        assert time_campaign(engine, 0) == engine.settings.delay_ms
    else:
        engine.on_tick(0)
        engine.on_tick(20)
        engine.on_link(LEADER, LinkState.REFUSED)
        assert time_campaign(engine, 40) == 40


@pytest.mark.parametrize("has_won_pre_vote", [True, False])
def test_preempted_candidate_waits_for_the_winner(has_won_pre_vote: bool) -> None:
    engine = make_engine(LEADER)
    engine.on_tick(0)
    (pre_vote,) = (message for message in drain(engine) if isinstance(message, PreVote))
    grant = PreVoteReply(FOLLOWER, pre_vote.campaign_id, True, -1, -1, -1)
    if has_won_pre_vote:
        engine.on_message(FOLLOWER, grant)
        assert engine.role == "candidate"
    engine.on_message(OTHER_PEER, Prepare(OTHER_PEER, 0, 2002))
    engine.on_message(FOLLOWER, grant)
    assert engine.role == "follower"
    assert time_campaign(engine, 20) == YIELD_MS


def test_malformed_promise_is_not_counted() -> None:
    assert elect_monarch((Vote(0, 1, b"\x01", 2),)).role == "candidate"


def test_queued_batches_are_merged_up_to_the_run_size() -> None:
    engine = elect_monarch((Vote(0, 1, b"\x00\x00\x00", 3),), alpha=3, limits=Limits(run_bytes=2))
    for command in (b"\x01", b"\x02", b"\x03"):
        engine.on_propose(Batch(command, 1))
    drain(engine)
    engine.on_message(FOLLOWER, Learn(FOLLOWER, 0, engine.round, None, 3))
    assert list_proposals(engine) == [(3, b"\x01\x02"), (5, b"\x03")]


def test_skipped_slots_leave_gaps_for_one_term() -> None:
    engine = elect_monarch()
    engine.proposer.skipped_slots = frozenset({1, 2})
    engine.on_propose(Batch(b"\x01\x02\x03", 3))
    assert list_proposals(engine) == [(0, b"\x01"), (3, b"\x02\x03")]
    engine.resign("requested")
    assert not engine.proposer.skipped_slots


def test_each_skipped_slot_is_reported_once_it_is_reached() -> None:
    engine = elect_monarch()
    engine.proposer.skipped_slots = frozenset({1, 4})
    for skipped, gaps in ([], []), ([1], [1]), ([], [1]), ([4], [1, 4]):
        engine.on_propose(Batch(b"\x01", 1))
        assert [event.slot for event in engine.take_output().events if isinstance(event, SlotSkipped)] == skipped
        assert engine.status()["log"]["skipped_slots"] == gaps
    engine.resign("requested")
    assert engine.status()["log"]["skipped_slots"] == []


def test_leader_that_installs_a_snapshot_returns_its_commands() -> None:
    engine = elect_monarch()
    engine.on_propose(Batch(b"\x01", 1))
    drain(engine)
    engine.on_installed(5)
    assert (engine.role, engine.adu) == ("follower", 5)
    assert [(item.batch.body, item.proposed) for item in engine.take_output().returned] == [(b"\x01", True)]


def test_snapshot_that_the_log_has_overtaken_only_compacts_votes() -> None:
    engine = make_engine(FOLLOWER)
    engine.on_message(LEADER, CatchUpReply(LEADER, 0, 3, b"\x00\x01\x02", 2))
    engine.on_installed(1)
    assert engine.adu == 2
    drain(engine)
    engine.on_message(LEADER, Accept(LEADER, 0, 1003, b"\x00\x01\x02", 3))
    assert [(message.slot, message.count) for message in drain(engine) if isinstance(message, Learn)] == [(2, 1)]


def test_votes_that_overtake_the_accept_decide_it() -> None:
    engine = make_engine(FOLLOWER)
    for voter in (LEADER, OTHER_PEER):
        engine.on_message(voter, Learn(voter, 0, 1003))
    assert engine.adu == -1
    engine.on_message(LEADER, Accept(LEADER, 0, 1003, b"\x01"))
    assert [run.body for run in engine.take_output().decided] == [b"\x01"]


def test_resignation_from_an_earlier_round_is_ignored() -> None:
    engine = make_engine(FOLLOWER)
    engine.on_message(LEADER, Accept(LEADER, 0, 2003, b"\x01"))
    engine.on_message(LEADER, Resign(LEADER, 1003))
    assert engine.leader == LEADER


def test_monarchical_policy_ignores_the_initial_leader() -> None:
    engine = make_engine(FOLLOWER, "monarchical")
    engine.set_initial_leader(FOLLOWER)
    assert engine.role == "follower"


def test_monarchical_successor_starts_phase_1_when_the_leader_exits() -> None:
    for node, role in ((FOLLOWER, "follower"), (OTHER_PEER, "candidate")):
        engine = make_engine(node, "monarchical")
        engine.on_tick(0)
        engine.on_message(LEADER, Accept(LEADER, 0, 1003, b"\x01"))
        engine.on_link(LEADER, LinkState.REFUSED)
        assert (engine.role, engine.leader) == (role, OTHER_PEER)


def test_monarchical_successor_waits_for_its_first_tick_and_for_disk_space() -> None:
    engine = make_engine(OTHER_PEER, "monarchical")
    engine.on_link(LEADER, LinkState.REFUSED)
    assert engine.role == "follower"
    engine.on_disk(DiskState.FULL)
    engine.on_tick(0)
    assert engine.take_output().records == []
    engine.on_disk(DiskState.GOOD)
    engine.on_tick(20)
    assert engine.role == "candidate"


def test_snapshot_that_ends_within_a_buffered_decision_is_followed_by_the_rest() -> None:
    engine = make_engine(FOLLOWER)
    for peer in engine.peers:
        engine.on_message(peer, Learn(peer, 1, 1003, b"\x01\x02\x03", 3))
    engine.on_installed(1)
    assert engine.take_output().decided == [DecidedRun(2, 2, b"\x02\x03")]


def test_node_is_not_ready_until_its_last_corrupt_vote_is_repaired() -> None:
    stored = StoredState([], [VoteRecord(1003, 0, 2, b"\x01\x02", -1).header])
    engine = MultiPaxos(FOLLOWER, [FOLLOWER, OTHER_PEER, LEADER], Settings(), random.Random(1), stored)
    for slot in range(2):
        assert "corrupt votes" in engine.not_ready_reason
        engine.on_message(LEADER, CatchUpReply(sender=LEADER, slot=slot, count=1, values=b"\x01", adu=1))
        assert (RecordRepaired(slot) in engine.take_output().events) == (slot == 1)
    assert "corrupt votes" not in engine.not_ready_reason


def test_full_disk_learns_nothing_from_peers() -> None:
    """It could not store the decision, although its later records would claim that it had."""
    engine = make_engine(FOLLOWER)
    engine.on_disk(DiskState.FULL)
    for peer in engine.peers:
        engine.on_message(peer, Learn(peer, 0, 1003, b"\x01", 1))
    assert engine.adu == -1


@pytest.mark.parametrize("policy", ["sticky", "monarchical"])
def test_refused_connection_deposes_the_leader_only_under_the_sticky_policy(policy: str) -> None:
    engine = make_engine(OTHER_PEER, policy)
    engine.on_tick(0)
    engine.on_link(LEADER, LinkState.REFUSED)  # The detector suspects it already, so the policy is not consulted again.
    engine.on_message(LEADER, Accept(LEADER, 0, 5003, b"\x01"))
    drain(engine)
    assert engine.election.leader == LEADER
    engine.on_link(LEADER, LinkState.REFUSED)
    assert engine.election.leader == (NO_NODE if policy == "sticky" else LEADER)


@pytest.mark.parametrize("obstacle", ["none", "promise", "full disk"])
def test_designated_leader_skips_phase_1_only_in_an_untouched_log(obstacle: str) -> None:
    engine = make_engine(LEADER)
    if obstacle == "promise":
        engine.on_message(FOLLOWER, Prepare(FOLLOWER, 0, 1001))
    elif obstacle == "full disk":
        engine.on_disk(DiskState.FULL)
    engine.set_initial_leader(LEADER)
    assert engine.accepts_proposals == (obstacle == "none")


def test_monarchical_candidate_withdraws_when_a_higher_node_returns() -> None:
    engine = make_engine(OTHER_PEER, "monarchical")
    engine.on_tick(0)
    engine.on_link(LEADER, LinkState.REFUSED)
    engine.on_tick(20)
    assert engine.role == "candidate"
    engine.on_link(LEADER, LinkState.UP)
    engine.on_message(LEADER, HeartbeatReply(sender=LEADER, stamp=20, adu=-1, first=0, lag_ms=0))
    assert engine.role == "follower"


def test_leader_with_a_full_disk_does_not_tally_the_proposal_that_it_cannot_store() -> None:
    engine = MultiPaxos(LEADER, [FOLLOWER, OTHER_PEER, LEADER], Settings(alpha=1), random.Random(1))
    for peer in engine.peers:
        engine.on_link(peer, LinkState.UP)
    engine.set_initial_leader(LEADER)
    for body in b"\x01", b"\x02":
        engine.on_propose(Batch(body, 1))
    write_no = engine.take_output().write_no
    engine.on_message(FOLLOWER, Learn(FOLLOWER, 0, engine.round, None, 1))
    engine.on_disk(DiskState.FULL)
    engine.on_persisted(write_no)
    drain(engine)
    assert (engine.adu, len(engine.proposer.in_flight), len(engine.learner.tallies)) == (0, 1, 0)


@pytest.mark.parametrize("has_leader", [True, False])
def test_lagging_monarch_waits_indefinitely_only_while_another_node_leads(has_leader: bool) -> None:
    engine = make_engine(LEADER, "monarchical")
    for now_ms in range(0, engine.settings.delay_ms + 100, 20):
        if has_leader or not now_ms:
            engine.on_message(OTHER_PEER, Accept(OTHER_PEER, 101, 1002, b"\x01"))
        engine.on_message(FOLLOWER, HeartbeatReply(FOLLOWER, stamp=now_ms, adu=100, first=0, lag_ms=0))
        engine.on_tick(now_ms)
        assert engine.role == ("follower" if has_leader or now_ms < engine.settings.delay_ms else "candidate")


def test_lagging_monarchical_successor_does_not_wait() -> None:
    engine = make_engine(OTHER_PEER, "monarchical")
    engine.on_tick(0)
    engine.on_message(FOLLOWER, HeartbeatReply(FOLLOWER, stamp=0, adu=100, first=0, lag_ms=0))
    engine.on_link(LEADER, LinkState.REFUSED)
    assert engine.role == "candidate"


def test_lagging_monarch_gets_a_promise() -> None:
    """It has already raised its round, so a rejection would depose the leader without electing another."""
    engine = MultiPaxos(FOLLOWER, [1, 2, 3], Settings(policy="monarchical", alpha=1), random.Random(1))
    engine.on_link(LEADER, LinkState.REFUSED)
    engine.on_message(OTHER_PEER, Accept(OTHER_PEER, 0, 1002, bytes(100), 100, adu=99))
    drain(engine)
    engine.on_message(LEADER, Prepare(LEADER, 1, 2003))
    assert list(map(type, drain(engine))) == [Promise]


def test_alpha_1_reproposes_recovered_slots_in_one_accept() -> None:
    proposer = Proposer(LEADER, 1, alpha=1)
    proposer.propose(Batch(b"\x02", 1))
    proposer.handle_promise(Promise(LEADER, LEADER, proposer.crnd, tuple(Vote(slot, 1, b"\x01") for slot in range(40))))
    assert [(accept.slot, accept.count) for accept in proposer.take_accepts()] == [(0, 40)]


def test_successor_leads_until_the_monarch_prepares() -> None:
    successor, follower = engines = [make_engine(node, "monarchical") for node in (OTHER_PEER, FOLLOWER)]
    for engine in engines:
        engine.on_tick(0)
        engine.on_link(LEADER, LinkState.REFUSED)
        drain(engine)
    successor.on_message(FOLLOWER, Promise(OTHER_PEER, FOLLOWER, successor.round, ()))
    follower.on_message(OTHER_PEER, successor.make_heartbeat())
    for engine in engines:
        engine.on_message(LEADER, HeartbeatReply(LEADER, stamp=0, adu=-1, first=0, lag_ms=0))
        assert engine.leader == OTHER_PEER
        engine.on_message(LEADER, Prepare(LEADER, 0, 2003))
        assert (engine.role, engine.leader) == ("follower", LEADER)


@pytest.mark.parametrize("contact", [Accept(3, 1001, 1003, b"\x01"), Prepare(3, 0, 1003)], ids=["known", "unknown"])
def test_returning_node_that_suspects_a_higher_one_does_not_depose_the_leader(contact: Accept | Prepare) -> None:
    engine = MultiPaxos(4, [1, 2, 3, 4, 5], Settings(policy="monarchical"), random.Random(1))
    engine.on_tick(0)
    engine.on_message(3, contact)
    for peer in 1, 2, 3:
        engine.on_message(peer, HeartbeatReply(peer, stamp=0, adu=1000, first=0, lag_ms=0))
    engine.on_link(5, LinkState.REFUSED)
    engine.on_tick(20)
    assert engine.role == "follower"


def test_full_disk_is_not_reported_as_lag() -> None:
    engine = make_engine(FOLLOWER)
    engine.on_disk(DiskState.FULL)
    heartbeat = engine.make_heartbeat()
    assert (heartbeat.lag_ms, heartbeat.is_eligible) == (0, False)


@pytest.mark.parametrize("policy", ["Sticky", "leaderless"])
def test_invalid_policy_is_rejected(policy: str) -> None:
    with pytest.raises(ValueError, match=policy):
        make_engine(FOLLOWER, policy)


def test_invalid_cause_of_resignation_is_rejected() -> None:
    with pytest.raises(ValueError, match="operator"):
        make_engine(FOLLOWER).resign("operator")
