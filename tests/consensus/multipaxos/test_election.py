"""Tests for `StickyElection`."""

import random

import pytest

from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.consensus.multipaxos.election import STAGGER_MS, YIELD_MS, StickyElection
from paxos_twisted.consensus.multipaxos.messages import PreVoteReply
from tests.consensus.harness import make_idle_links, make_voters

MEMBERS = [NodeId(1), NodeId(2), NodeId(3)]

STAGGER_CASES = [
    ("the highest connected ID campaigns immediately", 2, [1, 2], False, 0),
    ("the next ID waits one step", 1, [1, 2], False, 1),
    ("the lost leader does not count", 2, [1, 2, 3], False, 0),
    ("a lagging node goes last", 2, [1, 2], True, 2),
    ("a lagging node still campaigns", 2, [2], True, 1),
]


def make_election(node: int, size: int = 3) -> StickyElection:
    voters = make_voters(node, range(1, size + 1))
    return StickyElection(NodeId(node), size, 250, random.Random(1), make_idle_links(), voters)


@pytest.mark.parametrize(
    ("node", "connected", "is_behind", "rank"),
    [case[1:] for case in STAGGER_CASES],
    ids=[case[0] for case in STAGGER_CASES],
)
def test_campaigns_are_staggered_after_leader_loss(node: int, connected: list[int], is_behind: bool, rank: int) -> None:
    election = make_election(node)
    election.follow(NodeId(3), 3003, 1000)
    election.on_leader_lost(1000, [NodeId(peer) for peer in connected], is_behind)
    assert election.leader == NO_NODE
    due_times = [now for now in range(1000, 1400) if election.is_due(now)]
    assert due_times[0] == 1000 + rank * STAGGER_MS


def test_pre_vote_is_won_once_by_distinct_majority() -> None:
    election = make_election(2, size=5)
    pre_vote = election.start_campaign(0, -1)

    def make_reply(sender: int, campaign_id: int, granted: bool = True) -> PreVoteReply:
        return PreVoteReply(NodeId(sender), campaign_id, granted, NO_NODE, -1, -1)

    assert not election.record_vote(make_reply(1, pre_vote.campaign_id))
    assert not election.record_vote(make_reply(1, pre_vote.campaign_id))
    assert not election.record_vote(make_reply(3, pre_vote.campaign_id - 1))
    assert not election.record_vote(make_reply(4, pre_vote.campaign_id, granted=False))
    assert election.record_vote(make_reply(5, pre_vote.campaign_id))
    assert not election.record_vote(make_reply(3, pre_vote.campaign_id))


def test_live_leader_requires_link_and_recent_contact() -> None:
    election = make_election(2)
    assert not election.has_live_leader(0, 800)
    election.follow(NodeId(3), 3003, 100)
    assert election.has_live_leader(900, 800)
    assert not election.has_live_leader(901, 800)
    election.on_link(election.leader, is_up=False)
    assert not election.has_live_leader(200, 800)


def test_node_yields_only_once_per_lost_leader() -> None:
    """A candidate that cannot receive replies retries forever, and must not block other campaigns."""
    election = make_election(2)
    election.follow(NodeId(3), 3003, 1000)
    election.on_leader_lost(1000, MEMBERS[:2])
    for now in range(1000, 1000 + YIELD_MS):
        election.yield_to_candidate(now)
        assert not election.is_due(now)
    assert election.is_due(1000 + YIELD_MS)
    election.on_leader_lost(2000, MEMBERS[:2])
    election.yield_to_candidate(2010)
    assert not election.is_due(2010)
    assert election.is_due(2010 + YIELD_MS)


def test_yield_before_leader_loss_still_applies() -> None:
    """Regression test: a node granted a pre-vote and then deposed the winner with its own campaign."""
    election = make_election(1)
    election.follow(NodeId(3), 3, 990)
    election.on_link(election.leader, is_up=False)
    election.yield_to_candidate(1000)
    election.on_leader_lost(1004, MEMBERS[:2])
    assert not election.is_due(1000 + YIELD_MS - 1)
    assert election.is_due(1000 + YIELD_MS)
    election.yield_to_candidate(1000 + YIELD_MS)  # Ignored, because the node has already yielded once.
    assert election.is_due(1000 + YIELD_MS)


def test_node_yields_again_after_each_new_leader() -> None:
    election = make_election(1)
    election.on_leader_lost(1000, MEMBERS[:2])
    election.yield_to_candidate(1000)
    for start, leader in ((5000, 2), (9000, 3)):
        election.follow(NodeId(leader), leader, start - 10)
        election.on_link(election.leader, is_up=False)
        election.yield_to_candidate(start)
        election.on_leader_lost(start + 4, MEMBERS[:2])
        assert not election.is_due(start + YIELD_MS - 1)
        assert election.is_due(start + YIELD_MS)


def test_yield_ends_when_new_leader_is_lost() -> None:
    election = make_election(1)
    election.on_leader_lost(1000, MEMBERS[:2])
    election.yield_to_candidate(1000)
    election.follow(NodeId(2), 5, 1010)
    election.on_leader_lost(1020, MEMBERS[:1])
    assert election.is_due(1020)


def test_leader_of_lower_round_is_ignored() -> None:
    election = make_election(2)
    assert election.follow(NodeId(3), 3003, 0)
    assert not election.follow(NodeId(1), 2001, 10)
    assert election.leader == 3


def test_backoff_grows_and_is_bounded() -> None:
    election = make_election(2)
    delays: list[int] = []
    now = 0
    for _ in range(12):
        election.start_campaign(now, -1)
        election.back_off(now, 800)
        start = now
        while not election.is_due(now):
            now += 1
        delays.append(now - start)
    assert max(delays) <= 2 * 800 + STAGGER_MS
    assert sum(delays[-3:]) > sum(delays[:3])
