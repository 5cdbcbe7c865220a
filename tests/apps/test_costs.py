"""Tests that cost estimates bound the actual work, and that derived indexes survive snapshots."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Any

import pytest

from paxos_twisted.apps.auction import operations as auction
from paxos_twisted.apps.auction.limits import AUCTIONS_LISTED_MAX
from paxos_twisted.apps.chat import operations as chat
from paxos_twisted.apps.chat.limits import CHAT_PAGE_MESSAGES_MAX
from paxos_twisted.apps.kv import state_machine as kv
from paxos_twisted.apps.kv.limits import KV_PAGE_KEYS_MAX
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.optional import HasDeadlines
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.state_machine import StateMachine
from tests.apps.helpers import apply_at, make_auction_house, make_chat, stamp

STEPS_PER_COST_UNIT = 400
"""The number of traced Python steps allowed per unit of cost (about 10 µs)."""


class StepCounter:
    count = 0


@contextmanager
def count_steps() -> Iterator[StepCounter]:
    """Count executed lines, which unlike elapsed time do not depend on the host or its load."""
    steps = StepCounter()

    def trace(frame: Any, event: str, argument: Any) -> Any:
        steps.count += 1
        return trace

    previous_trace = sys.gettrace()
    sys.settrace(trace)
    try:
        yield steps
    finally:
        sys.settrace(previous_trace)


def generate_kv_op(rng: Random) -> Any:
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


def generate_chat_op(rng: Random) -> Any:
    room = f"room {int(rng.random() ** 3 * 500)}"
    match rng.randrange(20):
        case 0:
            return chat.Rooms(rng.choice(["", room])) if rng.random() < 0.7 else chat.Remove(room)
        case 1:
            return chat.History(room, rng.randrange(-200, 200), rng.randint(1, CHAT_PAGE_MESSAGES_MAX))
        case number:
            return chat.Post(room, rng.randbytes(16), "jennifer", "a" * (2000 if number == 2 else 3))


def generate_auction_op(rng: Random) -> Any:
    name = f"lot {rng.randrange(500)}"
    match rng.randrange(12):
        case 0:
            return auction.Auctions("")
        case 1:
            return auction.Remove(name)
        case 2 | 3 | 4:
            return auction.Start(name, rng.choice([0, 1000, 10**6]))
        case 5:
            return auction.Close(name)
        case 6:
            return auction.Status(name, "me")
        case _:
            return auction.Bid(name, "me", rng.randrange(10**6))


APPLICATIONS: list[Any] = [
    pytest.param(kv.KeyValueStore, generate_kv_op, id="kv"),
    pytest.param(make_chat, generate_chat_op, id="chat"),
    pytest.param(make_auction_house, generate_auction_op, id="auction"),
]


def get_derived_state(application: Any) -> list[Any]:
    return [application.size(), isinstance(application, HasDeadlines) and application.due_operations(10**12)]


@pytest.mark.parametrize(("make_application", "generate_op"), APPLICATIONS)
@pytest.mark.stage("checks")
def test_work_is_bounded_by_cost(make_application: Callable[[], StateMachine], generate_op: Callable[..., Any]) -> None:
    application, rng = make_application(), Random(1)
    for time_ms in range(6000):
        apply_at(application, generate_op(rng), time_ms)
    for time_ms in range(6000, 7000):
        op = generate_op(rng)
        with count_steps() as steps:
            apply_at(application, op, time_ms)
        assert steps.count <= STEPS_PER_COST_UNIT * application.cost(op), op


@pytest.mark.parametrize(("make_application", "generate_op"), APPLICATIONS)
def test_derived_state_is_rebuilt_from_snapshot(
    make_application: Callable[[], Any], generate_op: Callable[..., Any]
) -> None:
    state, restored, rng = (
        ReplicatedState(make_application(), 10**6),
        ReplicatedState(make_application(), 10**6),
        Random(2),
    )

    def make_command(seq: int) -> Command[Any]:
        return stamp(Command(1, -1, seq, seq, generate_op(rng)), seq)

    state.apply(0, [make_command(seq) for seq in range(1, 3001)])
    chunks = list(iter_snapshot_chunks(state))
    restored.install(state.applied, chunks, compute_snapshot_digest(state.applied, chunks))
    assert get_derived_state(restored.application) == get_derived_state(state.application)
    commands = [make_command(seq) for seq in range(3001, 3301)]
    assert state.apply(3000, commands) == restored.apply(3000, commands)
    assert not state.failures and state.commands_applied == 3300
    assert get_derived_state(restored.application) == get_derived_state(state.application)


def test_auctions_are_due_in_deadline_order() -> None:
    house = make_auction_house()
    for number in range(AUCTIONS_LISTED_MAX):
        apply_at(house, auction.Start(f"lot {number}", 1000 - number), 1)
    assert [timer.at_ms for timer in house.due_operations(900)] == list(range(1001 - AUCTIONS_LISTED_MAX + 1, 901))
