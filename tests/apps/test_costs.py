"""What an operation does is bounded by its price, whatever the state holds; and what is derived follows the state."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import pytest

from paxos_twisted.apps.auction import state_machine as auction
from paxos_twisted.apps.auction.limits import AUCTIONS_LISTED_MAX
from paxos_twisted.apps.chat import state_machine as chat
from paxos_twisted.apps.chat.limits import CHAT_PAGE_MESSAGES_MAX
from paxos_twisted.apps.kv import state_machine as kv
from paxos_twisted.apps.kv.limits import KV_PAGE_KEYS_MAX
from paxos_twisted.common.types import Slot
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of

STEPS_PER_PRICE = 400
"""Lines of Python that an operation may execute for each unit of its price: some 10 µs."""


class Steps:
    count = 0


@contextmanager
def counted() -> Iterator[Steps]:
    """Count the lines that are executed: unlike time, the same on every machine and however busy it is."""
    steps = Steps()

    def trace(frame: Any, event: str, argument: Any) -> Any:
        steps.count += 1
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        yield steps
    finally:
        sys.settrace(before)


def kv_op(rng: Random) -> Any:
    key = f"key/{rng.randrange(3000)}"
    match rng.randrange(8):
        case 0:
            return kv.Delete(key)
        case 1:
            return kv.Get(key)
        case 2:
            return kv.CompareAndSet(key, None, b"x" * rng.randrange(100))
        case 3 if rng.random() < 0.1:
            return kv.List(rng.choice(["", "key", "key/1"]), key, rng.choice([1, 10, KV_PAGE_KEYS_MAX]))
        case _:
            return kv.Put(key, b"x" * rng.randrange(100))


def chat_op(rng: Random) -> Any:
    room = f"room {int(rng.random() ** 3 * 500)}"
    match rng.randrange(20):
        case 0:
            return chat.Rooms(rng.choice(["", room])) if rng.random() < 0.7 else chat.Remove(room)
        case 1:
            return chat.History(room, rng.randrange(-200, 200), rng.randint(1, CHAT_PAGE_MESSAGES_MAX))
        case number:
            return chat.Post(room, rng.randbytes(16), "somebody", "a" * (2000 if number == 2 else 3), 1)


def auction_op(rng: Random) -> Any:
    name, at = f"lot {rng.randrange(500)}", rng.randrange(10**6)
    match rng.randrange(12):
        case 0:
            return auction.Auctions("", at)
        case 1:
            return auction.Remove(name)
        case 2 | 3 | 4:
            return auction.Start(name, rng.choice([0, 1000, 10**6]), at)
        case 5:
            return auction.Close(name, 0, at)
        case 6:
            return auction.Status(name, "me", at)
        case _:
            return auction.Bid(name, "me", rng.randrange(10**6), at)


APPLICATIONS: list[Any] = [
    pytest.param(kv.KeyValueStore, kv_op, id="kv"),
    pytest.param(chat.Chat, chat_op, id="chat"),
    pytest.param(auction.AuctionHouse, auction_op, id="auction"),
]


def derived(application: Any) -> list[Any]:
    deadlines = list(application.deadlines.items()) if isinstance(application, auction.AuctionHouse) else []
    return [application.size(), deadlines]


@pytest.mark.parametrize(("make", "draw"), APPLICATIONS)
def test_no_operation_does_more_than_its_price_says(make: Callable[[], Application], draw: Callable[..., Any]) -> None:
    application, rng = make(), Random(1)
    for _ in range(6000):
        application.apply(draw(rng), 1)
    for _ in range(1000):
        op = draw(rng)
        with counted() as steps:
            application.apply(op, 1)
        assert steps.count <= STEPS_PER_PRICE * application.price(op), op


@pytest.mark.parametrize(("make", "draw"), APPLICATIONS)
def test_what_is_derived_is_the_same_after_a_snapshot(make: Callable[[], Any], draw: Callable[..., Any]) -> None:
    state, other, rng = ReplicatedState(make(), 10**6), ReplicatedState(make(), 10**6), Random(2)
    for _ in range(3000):
        state.application.apply(draw(rng), 1)
    state.applied = Slot(9)
    pieces = list(pieces_of(state))
    other.install(Slot(9), pieces, digest_of(Slot(9), pieces))
    assert derived(other.application) == derived(state.application)
    for _ in range(300):
        op = draw(rng)
        assert state.application.apply(op, 1) == other.application.apply(op, 1)
    assert derived(other.application) == derived(state.application)


def test_auctions_are_due_in_the_order_of_their_deadlines() -> None:
    house = auction.AuctionHouse()
    for number in range(AUCTIONS_LISTED_MAX):
        house.apply(auction.Start(f"lot {number}", 1000 - number, 1), 1)
    assert [close.deadline for close in house.due(900)] == list(range(1001 - AUCTIONS_LISTED_MAX + 1, 901))
