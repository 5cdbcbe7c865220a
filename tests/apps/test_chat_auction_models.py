"""Tests for the chat and auction checker models, using handwritten and generated histories."""

from collections.abc import Callable
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.api import Declined
from paxos_twisted.apps.auction.model import AuctionModel
from paxos_twisted.apps.auction.operations import AuctionOp, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.auction.state_machine import AuctionList, AuctionStatus, BidResult
from paxos_twisted.apps.chat.model import ChatModel
from paxos_twisted.apps.chat.operations import ChatOp, History, Post, Rooms
from paxos_twisted.apps.chat.operations import Remove as RemoveRoom
from paxos_twisted.apps.chat.state_machine import ChatMessage, Page, Posted, RoomList
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.explain import explain
from paxos_twisted.checker.history import History as Recorder
from paxos_twisted.checker.history import read_history, write_history
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_loaded_history
from paxos_twisted.statemachine.state_machine import StateMachine
from tests.apps.helpers import apply_at, make_auction_house, make_chat
from tests.example_counts import scale_examples

Row = tuple[Any, Any, int, int]
"""An (operation, result or None if unknown, invocation time, completion time) tuple."""


def build_history(rows: list[Row]) -> Recorder[Any, Any]:
    history: Recorder[Any, Any] = Recorder()
    events = sorted(
        [(row[2], 0, index) for index, row in enumerate(rows)] + [(row[3], 1, index) for index, row in enumerate(rows)]
    )
    for time, is_end, index in events:
        op, result, _, _ = rows[index]
        if not is_end:
            history.invoke(index, index, 1, op, time)
        elif result is None:
            history.unknown(index, index, 1, "timeout", time)
        else:
            history.ok(index, index, 1, result, time)
    return history


def check_rows(name: str, rows: list[Row], *, fresh: bool = True) -> Outcome:
    return check_loaded_history(APPLICATIONS[name].make_model(fresh=fresh), build_history(rows)).outcome


def make_post(number: int, room: str = "hall") -> Post:
    return Post(room, number.to_bytes(16, "big"), "ann", f"message {number}")


def make_message(number: int) -> ChatMessage:
    return ChatMessage(number.to_bytes(16, "big"), 77, "ann", f"message {number}")


def make_status(is_live: bool, highest: int, bidder: str = "ann", bids: int = 1, **overrides: Any) -> AuctionStatus:
    fields = {"edition": 1, "started": 100, "deadline": 200, "ended": 0 if is_live else 200}
    fields |= {"remaining_ms": 50 if is_live else None, "is_yours": False} | overrides
    return AuctionStatus(name="vase", is_live=is_live, highest=highest, bidder=bidder, bids=bids, **fields)


STARTED: Row = (Start("vase", 100), make_status(True, 0, "", 0, remaining_ms=100), 0, 1)
STARTED_WITHOUT_DEADLINE: Row = (Start("vase", 0), make_status(True, 0, "", 0, deadline=0, remaining_ms=None), 0, 1)


def make_success(amount: int, bidder: str = "ann") -> BidResult:
    return BidResult("success", amount, bidder, True)


def make_failure(highest: int, bidder: str = "ann", is_live: bool = True) -> BidResult:
    return BidResult("fail", highest, bidder, is_live, "low" if is_live else "over")


VALID_HISTORIES = [
    pytest.param("chat", [(make_post(1), Posted(0), 0, 1), (make_post(2), Posted(1), 2, 3)], id="sequential posts"),
    pytest.param("chat", [(make_post(1), Posted(1), 0, 9), (make_post(2), Posted(0), 0, 9)], id="concurrent posts"),
    pytest.param(
        "chat",
        [
            (make_post(1), None, 0, 1),
            (make_post(2), Posted(1), 2, 3),
            (History("hall", 0), Page(0, (make_message(1), make_message(2)), 0, 2), 4, 5),
        ],
        id="unacknowledged post is applied",
    ),
    pytest.param(
        "chat", [(make_post(1), None, 0, 1), (make_post(2), Posted(0), 2, 3)], id="unacknowledged post is lost"
    ),
    pytest.param("chat", [(make_post(1), Posted(0), 0, 1), (make_post(1), Posted(0), 2, 3)], id="duplicate post"),
    pytest.param(
        "chat", [(History("hall"), Page(0, (), 0, 0), 0, 1), (Rooms(), RoomList((), True), 0, 1)], id="empty chat"
    ),
    pytest.param("auction", [STARTED, (Bid("vase", "ann", 5), make_success(5), 2, 3)], id="a bid"),
    pytest.param(
        "auction",
        [STARTED, (Bid("vase", "ann", 5), make_success(5), 2, 9), (Bid("vase", "bob", 5), make_failure(5), 2, 9)],
        id="one of two equal bids succeeds",
    ),
    pytest.param(
        "auction",
        [STARTED, (Bid("vase", "ann", 5), make_success(5), 2, 3), (Status("vase"), make_status(False, 5), 4, 5)],
        id="auction expires",
    ),
    pytest.param(
        "auction",
        [STARTED, (Bid("vase", "ann", 5), None, 2, 3), (Bid("vase", "bob", 4), make_failure(5), 4, 5)],
        id="unacknowledged bid is applied",
    ),
    pytest.param(
        "auction",
        [
            STARTED_WITHOUT_DEADLINE,
            (Close("vase"), None, 2, 3),
            (Status("vase"), make_status(False, 0, "", 0, deadline=0, ended=150), 4, 5),
        ],
        id="unacknowledged close is applied",
    ),
    pytest.param(
        "auction",
        [
            STARTED,
            (
                Start("vase", 100),
                make_status(True, 0, "", 0, edition=2, started=300, deadline=400, remaining_ms=100),
                2,
                3,
            ),
        ],
        id="auction restarts",
    ),
]

INVALID_HISTORIES = [
    pytest.param("chat", [(make_post(1), Posted(0), 0, 1), (make_post(2), Posted(0), 2, 3)], id="duplicate position"),
    pytest.param("chat", [(make_post(1), Posted(1), 0, 1), (make_post(2), Posted(0), 2, 3)], id="reordered posts"),
    pytest.param(
        "chat", [(make_post(1), Posted(0), 0, 1), (History("hall"), Page(0, (), 0, 0), 2, 3)], id="a lost message"
    ),
    pytest.param(
        "chat",
        [(make_post(1), Posted(0), 0, 1), (History("hall", 0), Page(0, (make_message(2),), 0, 1), 2, 3)],
        id="phantom message",
    ),
    pytest.param("chat", [(make_post(1), Posted(0), 0, 1), (Rooms(), RoomList((), True), 2, 3)], id="missing room"),
    pytest.param("chat", [(make_post(1), RoomList((), True), 0, 1)], id="wrong chat result type"),
    pytest.param(
        "chat",
        [(make_post(1), Posted(0), 0, 1), (make_post(2), Declined("name", ""), 2, 3)],
        id="name of existing room is rejected",
    ),
    pytest.param(
        "auction",
        [
            STARTED,
            (Bid("vase", "ann", 5), make_success(5), 2, 9),
            (Bid("vase", "bob", 5), make_success(5, "bob"), 2, 9),
        ],
        id="two equal bids succeed",
    ),
    pytest.param(
        "auction",
        [STARTED, (Bid("vase", "ann", 5), make_success(5), 2, 3), (Status("vase"), make_status(True, 0, "", 0), 4, 5)],
        id="an acknowledged bid is lost",
    ),
    pytest.param(
        "auction",
        [STARTED, (Status("vase"), make_status(False, 0, "", 0), 2, 3), (Bid("vase", "ann", 5), make_success(5), 4, 5)],
        id="bid succeeds after close",
    ),
    pytest.param(
        "auction",
        [STARTED_WITHOUT_DEADLINE, (Status("vase"), make_status(False, 0, "", 0, deadline=0, ended=150), 2, 3)],
        id="auction without deadline expires",
    ),
    pytest.param(
        "auction",
        [
            STARTED,
            (Bid("vase", "ann", 5), make_success(5), 2, 3),
            (Bid("vase", "ann", 5), make_failure(5), 4, 5),
            (Bid("vase", "bob", 6), make_failure(5), 6, 7),
        ],
        id="a higher bid fails",
    ),
    pytest.param(
        "auction",
        [STARTED, (Bid("vase", "ann", 5), BidResult("exception", 0, "", False, "unknown"), 2, 3)],
        id="an auction vanishes",
    ),
    pytest.param(
        "auction",
        [STARTED, (Status("vase", "ann"), make_status(True, 0, "", 0, is_yours=True), 2, 3)],
        id="highest bidder never bid",
    ),
    pytest.param("auction", [STARTED, (Auctions(), AuctionList((), True), 2, 3)], id="auction missing from listing"),
    pytest.param(
        "auction",
        [STARTED, (Status("vase"), make_status(True, 0, "", 0, started=101), 2, 3)],
        id="start time changes",
    ),
    pytest.param("auction", [(Bid("vase", "ann", 5), Declined("no", ""), 0, 1)], id="wrong auction result type"),
]


@pytest.mark.parametrize(("name", "rows"), VALID_HISTORIES)
def test_valid_history_passes(name: str, rows: list[Row]) -> None:
    assert check_rows(name, rows) is Outcome.OK


@pytest.mark.parametrize(("name", "rows"), INVALID_HISTORIES)
def test_invalid_history_fails(name: str, rows: list[Row]) -> None:
    model = APPLICATIONS[name].make_model()
    history = build_history(rows)
    verdict = check_loaded_history(model, history)
    assert verdict.outcome is Outcome.VIOLATION
    assert explain(verdict, history, model)


@pytest.mark.parametrize(("name", "rows"), VALID_HISTORIES + INVALID_HISTORIES)
def test_history_file_round_trip(name: str, rows: list[Row], tmp_path: Any) -> None:
    model = APPLICATIONS[name].make_model()
    path = tmp_path / "history.jsonl"
    path.write_bytes(b"".join(write_history(build_history(rows), model)))
    loaded = read_history([path], model)
    assert sorted((str(o.op), str(o.result)) for o in loaded.operations) == sorted(
        (str(op), str(r)) for op, r, *_ in rows
    )


# Generated histories


def generate_chat_op(rng: Random) -> ChatOp:
    room = rng.choice(["hall", "yard"])
    if rng.random() < 0.6:
        return make_post(rng.randrange(8), room)
    if rng.random() < 0.2:
        return RemoveRoom(room)
    return rng.choice([History(room, rng.randrange(-3, 4), rng.randrange(1, 5)), Rooms(rng.choice(["", "hall"]))])


def generate_auction_op(rng: Random) -> AuctionOp:
    name = rng.choice(["vase", "lamp"])
    ops: list[AuctionOp] = [
        Start(name, rng.choice([0, 10, 25])), Status(name, "ann"), Close(name), Auctions(), Remove(name),
        *[Bid(name, rng.choice(["ann", "bob"]), rng.randrange(12))] * 4,
    ]  # fmt: skip
    return rng.choice(ops)


def generate_rows(
    rng: Random, application: StateMachine, generate_op: Callable[[Random], Any], prior_ops: int = 0
) -> list[Row]:
    """Generate a linearizable history that starts after `prior_ops` unrecorded operations."""
    rows: list[Row] = []
    for number in range(prior_ops + 40):
        op = generate_op(rng)
        if number < prior_ops and isinstance(op, Post):  # The model assumes that the history's message IDs are new.
            op = msgspec.structs.replace(op, id=(100 + number).to_bytes(16, "big"))
        result = apply_at(application, op, 1000 + number + rng.randrange(-2, 3))
        for timer in application.due_operations(1000 + number):
            if rng.random() < 0.5:
                apply_at(application, timer, 1000 + number)
        if number >= prior_ops:
            effect_time = 100 * number
            observed = None if rng.random() < 0.1 else result
            rows.append((op, observed, effect_time - rng.randrange(250), effect_time + rng.randrange(1, 250)))
    return [(op, result, call + 1000, end + 1000) for op, result, call, end in rows]


@pytest.mark.parametrize("name", ["chat", "auction"])
@pytest.mark.parametrize("prior_ops", [0, 10], ids=["empty state", "unknown state"])
@given(seed=st.integers(0, 2**32))
@settings(max_examples=scale_examples(60))
def test_generated_history_passes(name: str, prior_ops: int, seed: int) -> None:
    rng = Random(seed)
    rows = (
        generate_rows(rng, make_chat(), generate_chat_op, prior_ops)
        if name == "chat"
        else generate_rows(rng, make_auction_house(), generate_auction_op, prior_ops)
    )
    assert check_rows(name, rows, fresh=not prior_ops) is Outcome.OK


@given(seed=st.integers(0, 2**32))
@settings(max_examples=scale_examples(60))
def test_lost_acknowledged_bid_is_detected(seed: int) -> None:
    rng = Random(seed)
    rows = [
        row for row in generate_rows(rng, make_auction_house(), generate_auction_op) if not isinstance(row[0], Auctions)
    ]
    last = max(end for *_, end in rows)
    base: list[Row] = [
        (
            Start("gem", 0),
            msgspec.structs.replace(make_status(True, 0, "", 0, deadline=0, remaining_ms=None), name="gem"),
            0,
            1,
        )
    ]
    lost_bid: Row = (Bid("gem", "ann", 100), make_success(100), 10, 20)
    lower_bid: Row = (Bid("gem", "bob", 50), make_success(50, "bob"), last + 1, last + 2)
    assert check_rows("auction", [*base, *rows, lower_bid]) is Outcome.OK
    assert check_rows("auction", [*base, *rows, lost_bid, lower_bid]) is Outcome.VIOLATION


class UnrankedAuctionModel(AuctionModel):
    """An auction model without the ranking optimization."""

    def rank(self, op: AuctionOp, result: Any) -> int | None:
        return None


@pytest.mark.parametrize("prior_ops", [0, 10], ids=["empty state", "unknown state"])
@given(seed=st.integers(0, 2**32))
@settings(max_examples=scale_examples(150))
def test_ranking_does_not_change_verdict(prior_ops: int, seed: int) -> None:
    """Randomly moving operations in time makes some of the histories invalid."""
    rng = Random(seed)
    rows = generate_rows(rng, make_auction_house(), generate_auction_op, prior_ops)
    for _ in range(rng.randrange(3)):
        index, other = rng.randrange(len(rows)), rng.randrange(len(rows))
        rows[index] = (*rows[index][:2], *rows[other][2:])
    fresh = not prior_ops
    expected = check_loaded_history(UnrankedAuctionModel(fresh=fresh), build_history(rows)).outcome
    assert check_rows("auction", rows, fresh=fresh) is expected


@pytest.mark.parametrize("prior_ops", [0, 1], ids=["empty state", "unknown state"])
def test_lower_bid_may_succeed_after_restart(prior_ops: int) -> None:
    house = make_auction_house()
    ops = [Start("vase", 0), Bid("vase", "ann", 9), Close("vase"), Start("vase", 0), Bid("vase", "bob", 3)]
    rows: list[Row] = [(op, apply_at(house, op, 1 + index), index, 100 + index) for index, op in enumerate(ops)]
    assert check_rows("auction", rows[prior_ops:], fresh=not prior_ops) is Outcome.OK


@pytest.mark.stage("checks")
def test_hundreds_of_concurrent_bids_get_a_verdict() -> None:
    """Model a partitioned primary, after which 400 queued requests complete out of order."""
    rng, house = Random(1), make_auction_house()
    apply_at(house, Start("vase", 0), 1)
    ops: list[AuctionOp] = []
    for number in range(400):
        ops.append(Status("vase", "ann") if number % 5 == 4 else Bid("vase", "ann", number + rng.randrange(20)))
    order = sorted(range(400), key=lambda index: index + rng.randrange(400))
    results = {index: apply_at(house, ops[index], 1) for index in order}
    rows: list[Row] = [(op, results[index], index, 1000 + order.index(index)) for index, op in enumerate(ops)]
    assert check_rows("auction", rows, fresh=False) is Outcome.OK
    stale: Row = (Bid("vase", "ann", 1), make_failure(1), 2000, 2001)
    assert check_rows("auction", [*rows, stale], fresh=False) is Outcome.VIOLATION


def test_model_formatting() -> None:
    chat, auction = ChatModel(), AuctionModel()
    assert chat.format_op(make_post(1)) == "post hall message 1"
    assert chat.format_result(make_post(3), Posted(3)) == "message 3"
    assert chat.format_value("hall", chat.initial_value("hall")) == "hall does not exist"
    assert auction.format_op(Bid("vase", "ann", 5)) == "bid 5 by ann in vase"
    assert auction.format_result(Bid("vase", "ann", 5), make_success(5)) == "success, highest 5 by ann"
    assert auction.format_value("vase", auction.initial_value("vase")) == "auction vase does not exist"
