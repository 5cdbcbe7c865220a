"""Tests for the auction state machine: bidding, deadlines, events and snapshots."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.api import Declined
from paxos_twisted.apps.auction.limits import AUCTION_BID_MAX, AUCTION_EVENTS_MAX, AUCTIONS_LISTED_MAX
from paxos_twisted.apps.auction.operations import AuctionOp, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.auction.state_machine import (
    DEFAULT_DURATION_MS,
    AuctionList,
    AuctionStatus,
    BidResult,
)
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.applications.adapter import TimerFired
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from tests.apps.helpers import apply_at, make_auction_house, observe_topics, stamp

T0 = 1_700_000_000_000
"""An arbitrary start time in Unix milliseconds."""


class AuctionHarness:
    """An auction house with a manual clock. It starts the auction "vase" unless `duration_ms` is None."""

    def __init__(self, duration_ms: int | None = DEFAULT_DURATION_MS) -> None:
        self.machine = make_auction_house()
        self.topic = self.machine.topics.find("vase")
        self.now = T0
        if duration_ms is not None:
            assert isinstance(self.apply(Start("vase", duration_ms)), AuctionStatus)

    def apply(self, op: AuctionOp, client: int = 7) -> object:
        return apply_at(self.machine, op, self.now, client)

    def bid(self, amount: int, bidder: str = "ann", offset_ms: int | None = None) -> BidResult:
        self.now = self.now if offset_ms is None else T0 + offset_ms
        result = self.apply(Bid("vase", bidder, amount))
        assert isinstance(result, BidResult)
        return result

    def status(self, bidder: str = "", offset_ms: int | None = None) -> AuctionStatus:
        self.now = self.now if offset_ms is None else T0 + offset_ms
        result = self.apply(Status("vase", bidder))
        assert isinstance(result, AuctionStatus)
        return result

    def events(self, start: int = 0) -> list[tuple[str, int, str]]:
        return [(event.kind, event.highest, event.bidder) for event in self.topic.read(start, 1000)[1]]


# Bids


def test_new_auction_reports_start_time_and_no_bids() -> None:
    house = AuctionHarness()
    assert house.status(offset_ms=1_000) == AuctionStatus(
        "vase", 1, True, 0, "", False, 0, T0, T0 + 45_000, 0, remaining_ms=44_000
    )


def test_bid_succeeds_only_above_highest_bid() -> None:
    house = AuctionHarness()
    assert house.bid(10, "ann") == BidResult("success", 10, "ann", True)
    assert house.bid(9, "bob") == BidResult("fail", 10, "ann", True, "low")
    assert house.bid(11, "bob") == BidResult("success", 11, "bob", True)
    assert house.bid(12, "bob").outcome == "success", "bidders may raise their own bids"
    assert house.machine.collect_metrics()[-1] == {"success": 3, "fail": 1, "exception": 0}


def test_only_first_of_equal_bids_succeeds() -> None:
    house = AuctionHarness()
    assert [house.bid(50, "ann").outcome, house.bid(50, "bob").outcome] == ["success", "fail"]
    assert house.status("ann").is_yours
    assert not house.status("bob").is_yours


@pytest.mark.parametrize("amount", [0, -1, AUCTION_BID_MAX + 1, -(2**63)])
def test_out_of_range_bid_is_an_exception(amount: int) -> None:
    house = AuctionHarness()
    house.bid(5)
    result = house.bid(amount, "bob")
    assert (result.outcome, result.highest, result.bidder) == ("exception", 5, "ann")
    assert result.error == "amount"


def test_operations_on_missing_auction_fail() -> None:
    house = AuctionHarness(None)
    assert house.bid(5) == BidResult("exception", 0, "", False, "unknown")
    for op in Status("vase"), Close("vase"), Remove("vase"):
        assert house.apply(op) == Declined("unknown", "auction 'vase' does not exist")


# Closing


def test_bid_at_deadline_fails_and_status_stays_available() -> None:
    house = AuctionHarness()
    assert house.bid(10, "ann", offset_ms=44_999).outcome == "success"
    late = house.bid(99, "bob", offset_ms=45_000)
    assert late == BidResult("fail", 10, "ann", False, "over")
    status = house.status("ann", offset_ms=100_000)
    assert (status.is_live, status.highest, status.bidder, status.is_yours) == (False, 10, "ann", True)
    assert (status.ended, status.remaining_ms) == (T0 + 45_000, None)


def test_expired_auction_is_due_and_close_is_idempotent() -> None:
    house = AuctionHarness()
    house.bid(10, "ann", offset_ms=100)
    assert house.machine.due_operations(T0 + 44_999) == []
    (due,) = house.machine.due_operations(T0 + 45_000)
    house.now = T0 + 45_020
    assert house.apply(due) == house.apply(due) == TimerFired()
    assert house.machine.due_operations(T0 + 10**9) == []
    assert [kind for kind, _, _ in house.events()] == ["started", "bid", "closed"]
    assert house.status().ended == T0 + 45_000


def test_stale_close_does_not_end_next_edition() -> None:
    house = AuctionHarness()
    (due,) = house.machine.due_operations(T0 + 45_000)
    house.now = T0 + 45_000
    house.apply(due)
    assert isinstance(house.apply(Start("vase", 10_000)), AuctionStatus)
    house.apply(due)
    assert (house.status().is_live, house.status().edition) == (True, 2)


def test_auction_stays_closed_under_leader_with_slower_clock() -> None:
    house = AuctionHarness()
    assert house.bid(10, "ann", offset_ms=44_000).outcome == "success"
    assert not house.status(offset_ms=45_001).is_live  # The old leader's clock is two seconds ahead.
    assert house.bid(99, "bob", offset_ms=43_500) == BidResult("fail", 10, "ann", False, "over")
    assert not house.status(offset_ms=43_600).is_live


def test_remaining_time_never_increases() -> None:
    house = AuctionHarness()
    assert house.status(offset_ms=30_000).remaining_ms == 15_000
    assert house.status(offset_ms=28_000).remaining_ms == 15_000
    assert house.status(offset_ms=31_000).remaining_ms == 14_000


def test_auction_without_deadline_closes_only_manually() -> None:
    house = AuctionHarness(0)
    assert house.status(offset_ms=10**9).remaining_ms is None
    assert house.machine.due_operations(T0 + 10**12) == []
    house.bid(7, "ann")
    closed = house.apply(Close("vase"))
    assert isinstance(closed, AuctionStatus)
    assert (closed.is_live, closed.ended, closed.highest) == (False, T0 + 10**9, 7)
    assert house.bid(8, "bob").outcome == "fail"


def test_auction_can_be_closed_before_deadline() -> None:
    house = AuctionHarness()
    house.now = T0 + 5_000
    closed = house.apply(Close("vase"))
    assert isinstance(closed, AuctionStatus) and closed.ended == T0 + 5_000
    assert house.machine.due_operations(T0 + 10**9) == []


# Multiple auctions


def test_only_finished_auction_can_be_restarted() -> None:
    house = AuctionHarness()
    house.bid(10, "ann")
    assert isinstance(house.apply(Start("vase")), Declined)
    house.now = T0 + 50_000  # Expired, but not yet closed.
    restarted = house.apply(Start("vase", 1_000))
    assert restarted == AuctionStatus("vase", 2, True, 0, "", False, 0, T0 + 50_000, T0 + 51_000, 0, 1_000)
    assert [kind for kind, _, _ in house.events()] == ["started", "bid", "closed", "started"]


def test_auctions_are_independent_and_listing_is_paginated() -> None:
    house = AuctionHarness()
    for number in range(AUCTIONS_LISTED_MAX + 10):
        house.apply(Start(f"lot-{number:04}", 0))
    house.apply(Bid("lot-0003", "ann", 5))
    first = house.apply(Auctions())
    assert isinstance(first, AuctionList) and not first.is_last_page and len(first.auctions) == AUCTIONS_LISTED_MAX
    assert [status.highest for status in first.auctions[:5]] == [0, 0, 0, 5, 0]
    rest = house.apply(Auctions(first.auctions[-1].name))
    assert isinstance(rest, AuctionList) and rest.is_last_page and len(rest.auctions) == 11


def test_only_closed_auction_can_be_removed() -> None:
    house = AuctionHarness()
    assert house.apply(Remove("vase")) == Declined("open", "auction 'vase' is open; close it before you remove it")
    house.apply(Close("vase"))
    assert isinstance(house.apply(Remove("vase")), AuctionStatus)
    assert isinstance(house.apply(Start("vase")), AuctionStatus)
    assert list(house.topic.family.events) == [("vase", 2)]


# Subscriptions


def test_every_change_emits_event_with_unique_position() -> None:
    house = AuctionHarness()
    house.bid(10, "ann")
    house.bid(10, "bob")
    house.bid(20, "bob")
    house.apply(Close("vase"))
    expected = [("started", 0, ""), ("bid", 10, "ann"), ("bid", 20, "bob"), ("closed", 20, "bob")]
    assert house.events() == expected
    house.apply(Remove("vase"))
    house.apply(Start("vase"))
    assert house.topic.read(4, 10)[0] == 4
    assert house.events(4) == [("started", 0, "")]


def test_event_retention_is_bounded() -> None:
    house = AuctionHarness()
    for amount in range(1, AUCTION_EVENTS_MAX + 10):
        house.bid(amount)
    first, events = house.topic.read(0, 1000)
    assert (first, len(events)) == (10, AUCTION_EVENTS_MAX)
    assert len(house.topic.family.events) == AUCTION_EVENTS_MAX
    assert house.topic.read(-1, 10)[0] == first + AUCTION_EVENTS_MAX - 1


def test_changes_notify_subscribers() -> None:
    house = AuctionHarness()
    topics = observe_topics(house.machine)
    bid = Bid("vase", "ann", 5)
    for op, offset_ms, notifies in (
        (bid, 0, True),
        (bid, 0, False),
        (Status("vase"), 0, False),
        (Auctions(), 0, False),
        (Status("vase"), 45_000, True),
        (Start("vase"), 46_000, True),
        (Bid("vase", "bob", 9), 100_000, True),
        (Remove("lot"), 0, False),
    ):
        house.now = T0 + offset_ms
        topics.clear()
        house.apply(op)
        assert topics == ["vase"] * notifies, op


# Invariants and replication


ops = st.one_of(
    st.builds(Start, st.sampled_from(["a", "b"]), st.sampled_from([0, 50, 100])),
    st.builds(Bid, st.sampled_from(["a", "b", "c"]), st.sampled_from(["x", "y"]), st.integers(-1, 20)),
    st.builds(Status, st.sampled_from(["a", "b"]), st.sampled_from(["x", ""])),
    st.builds(Close, st.sampled_from(["a", "b"])),
    st.builds(Remove, st.sampled_from(["a", "b"])),
    st.builds(Auctions),
)


@given(st.lists(st.tuples(ops, st.integers(-30, 60)), max_size=60))
def test_invariants_hold_under_clock_skew(
    steps: list[tuple[AuctionOp, int]],
) -> None:
    house = make_auction_house()
    now = T0
    ended: dict[tuple[str, int], tuple[int, str]] = {}
    highest: dict[tuple[str, int], int] = {}
    for op, step in steps:
        now += step  # A negative step simulates another node's clock.
        result = apply_at(house, op, now)
        for timer in house.due_operations(now):
            apply_at(house, timer, now)
        for name, auction in house.application.catalog.items():
            key = name, auction.edition
            assert auction.highest >= highest.get(key, 0)
            highest[key] = auction.highest
            assert (auction.highest > 0) == (auction.bids > 0) == bool(auction.bidder)
            if key in ended:
                assert (auction.highest, auction.bidder) == ended[key]
                assert auction.ended
            elif auction.ended:
                ended[key] = auction.highest, auction.bidder
            assert not auction.deadline or auction.started < auction.deadline
            assert auction.ended == 0 or auction.started <= auction.ended
        if isinstance(op, Remove) and isinstance(result, AuctionStatus):
            for removed in [key for key in ended if key[0] == op.name]:
                del ended[removed]
            highest = {key: value for key, value in highest.items() if key[0] != op.name}


@given(seed=st.integers(0, 2**32))
def test_replicas_agree_and_snapshot_restores_state(seed: int) -> None:
    rng = Random(seed)
    commands: list[Command[AuctionOp] | None] = []
    for number in range(60):
        name = rng.choice("ab")
        op: AuctionOp = rng.choice(
            [
                Start(name, 40),
                Bid(name, rng.choice("xy"), rng.randrange(30)),
                Status(name, "x"),
                Close(name),
                Remove(name),
            ]
        )
        commands.append(stamp(Command(ClientId(rng.randrange(3)), -1, number + 1, 1, op), T0 + number))
    batched, sequential = ReplicatedState(make_auction_house(), 10**6), ReplicatedState(make_auction_house(), 10**6)
    assert batched.apply(0, commands) == [
        result for command in commands for result in sequential.apply(sequential.applied + 1, [command])
    ]
    chunks = list(iter_snapshot_chunks(batched))
    digest = compute_snapshot_digest(batched.applied, chunks)
    assert digest == compute_snapshot_digest(sequential.applied, list(iter_snapshot_chunks(sequential)))
    restored = ReplicatedState(make_auction_house(), 10**6)
    restored.install(batched.applied, chunks, digest)
    bid = stamp(Command(ClientId(9), -1, 1, 1, Bid("a", "z", 50)), T0 + 70)
    assert batched.apply(60, [bid]) == restored.apply(60, [bid])


def test_retried_bid_returns_original_result() -> None:  # [rule 83]
    state = ReplicatedState(make_auction_house(), 10**6)
    bid = Command(ClientId(2), -1, 1, 1, Bid("vase", "ann", 10))
    state.apply(0, [stamp(Command(ClientId(1), -1, 1, 1, Start("vase", 0)), T0)])
    first, second = state.apply(1, [stamp(bid, T0), stamp(bid, T0 + 5_000)])  # Restamped by a new leader.
    assert first == second == BidResult("success", 10, "ann", True)


def test_operation_names_and_read_flags() -> None:
    house = make_auction_house()
    all_ops: list[AuctionOp] = [Start("a"), Bid("a", "b", 1), Status("a"), Close("a"), Remove("a"), Auctions()]
    assert (*map(house.op_name, all_ops), "timer") == house.op_names
    assert [house.is_read(op) for op in all_ops] == [False, False, False, False, False, True]
