"""A command overflows its stack at the same depth, wherever and whenever it runs."""

import json
import operator
import sys
from bisect import bisect_left
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from paxos_twisted.api import Declined
from paxos_twisted.apps.kv.state_machine import KeyValueStore, Put
from paxos_twisted.common.limits import STACK_FRAMES_MAX
from paxos_twisted.protocol.client import OutcomeUnknown, make_reply
from paxos_twisted.protocol.command import Command, TimedCommand
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from paxos_twisted.statemachine.stack_budget import run_with_full_budget
from tests.statemachine.applications.test_application import T0, Replica
from tests.statemachine.helpers import UNCERTAIN
from tests.statemachine.overflowing import WAYS, Overflowing

TOO_DEEP = 30_000


def from_depth(frames: int, function: Callable[[], Any]) -> Any:
    """Call a function from below further frames, which also take native stack."""
    return operator.call(from_depth, frames - 1, function) if frames else function()


@pytest.mark.stage("checks")
@pytest.mark.parametrize("way", WAYS)
def test_limit_is_the_same_from_any_caller_and_in_optimized_code(way: str) -> None:
    replica = Replica(Overflowing)
    limit = bisect_left(
        range(TOO_DEEP), True, key=lambda depth: replica.call(Overflowing.run, 0, way, depth) is not None
    )
    assert 1000 < limit < TOO_DEEP
    for frames in (0, 7, 300):
        for _ in range(100):
            replica.call(Overflowing.run, 1, way, 3)
        assert from_depth(frames, lambda: replica.call(Overflowing.run, 2, way, limit - 1)) is None
        assert from_depth(frames, lambda: replica.call(Overflowing.run, 2, way, limit)) == UNCERTAIN
        assert from_depth(frames, lambda: replica.call(Overflowing.run_and_catch, way, limit - 1)) is None
    assert replica.app.rows[2] == 3, "each success counts once, although its first attempt has overflowed"


def test_optimizing_a_call_does_not_move_the_limit() -> None:
    def overflows(depth: int) -> bool:
        with suppress(RecursionError):
            return not json.loads("[" * depth + "]" * depth)
        return True

    class Probe:
        def __getitem__(self, depths: range) -> int:
            return bisect_left(depths, True, key=overflows)

    def find_limit(depths: range = range(2, TOO_DEEP)) -> int:
        return Probe()[depths]  # Once this has run often, the call takes no native stack.

    cold = run_with_full_budget(find_limit)
    for _ in range(1000):
        find_limit(range(0))
    assert run_with_full_budget(find_limit) == cold < TOO_DEEP - 2


def test_caught_overflow_is_the_command_s_own_affair() -> None:
    replica = Replica(Overflowing)
    limit = sys.getrecursionlimit()
    assert replica.call(Overflowing.run_and_catch, "json", TOO_DEEP) == Declined("too-deep", "too-deep")
    depths = {from_depth(frames, lambda: replica.call(Overflowing.measure)) for frames in (0, 1, 50)}
    assert len(depths) == 1, "the overflow was caught in the deepest frame, where nothing else can run"
    assert depths.pop() > 1000
    assert sys.getrecursionlimit() == limit
    assert json.loads("[" * 15_000 + "]" * 15_000), "the thread has its whole stack again"


def test_overflow_has_an_unknown_outcome_also_for_a_retry() -> None:
    replica = Replica(Overflowing)
    command = TimedCommand(7, -1, 1, 1, replica.make_op(Overflowing.run, 0, "json", TOO_DEEP), T0)
    first = replica.state.apply(0, [command])[0]
    retry = replica.restore().state.apply(1, [command])[0]
    for reply in make_reply(command, first), make_reply(command, retry):
        assert isinstance(reply, OutcomeUnknown)
        assert reply.is_final
    assert not replica.app.rows


def test_timer_has_the_same_budget() -> None:
    replica = Replica(Overflowing)
    replica.call(Overflowing.run_later, 1, "json", 10_000)
    replica.call(Overflowing.run_later, 2, "json", TOO_DEEP)
    replica.run_timers(T0)
    assert dict(replica.app.rows) == {1: 1}
    assert [failure.phase for failure in replica.state.failures] == ["timer"]
    assert not replica.state.application.due_operations(T0)


@pytest.mark.stage("checks")
@pytest.mark.parametrize("frames", range(6))
def test_overflow_within_a_write_leaves_the_index_and_the_size_intact(frames: int) -> None:
    replica = Replica(Overflowing)
    assert from_depth(frames, lambda: replica.call(Overflowing.write_deeply, 700)) is None
    assert from_depth(frames, lambda: replica.call(Overflowing.write_deeply, STACK_FRAMES_MAX)) == UNCERTAIN
    assert list(replica.app.by_value.scan()) == [(-1 - depth, depth) for depth in range(50)]
    assert replica.state.measure_size() == replica.restore().state.measure_size()


def test_command_that_catches_an_overflow_has_left_no_write_half_done() -> None:
    replica = Replica(Overflowing)
    assert replica.call(Overflowing.write_until_overflow) is None
    assert replica.call(Overflowing.run, 0, "json", 1) is None
    restored = replica.restore()
    assert list(replica.app.by_value.scan()) == list(restored.app.by_value.scan())
    assert replica.state.measure_size() == restored.state.measure_size()


def test_overflow_of_the_parser_is_an_overflow_too() -> None:
    assert Replica(Overflowing).call(Overflowing.run, 0, "ast", 10_000) == UNCERTAIN


def test_query_cannot_cache_a_pattern_that_commands_cannot_compile() -> None:
    replica = Replica(Overflowing)
    replica.call(Overflowing.look, "re", 2100)
    assert replica.call(Overflowing.run, 0, "re", 2100) == UNCERTAIN


def test_overflow_stops_the_node_in_format_9() -> None:
    replica = Replica(Overflowing)
    replica.state.application.format = STRICT_FORMAT
    with pytest.raises(RecursionError):
        replica.call(Overflowing.run, 0, "copy", TOO_DEEP)


class JsonStore(KeyValueStore):
    def apply(self, op: Any, client: int) -> Any:
        result = super().apply(op, client)
        json.loads(op.value)
        return result


def test_own_state_machine_has_the_budget_too() -> None:
    state = ReplicatedState(JsonStore(), 10**6)
    puts = [Put(str(depth), b"[" * depth + b"]" * depth) for depth in (10_000, 20_000)]
    results = state.apply(0, [Command(7, -1, seq, 1, put) for seq, put in enumerate(puts, 1)])
    assert [result == UNCERTAIN for result in results] == [False, True]
