"""Tests for end-of-turn scheduling."""

import pytest
from twisted.internet.task import Clock

from paxos_twisted.server.net.turn import TurnScheduler


class RecordingWriter:
    """A `BufferedWriter` that records its calls."""

    def __init__(self, calls: list[str], name: str, error: Exception | None = None) -> None:
        self.calls, self.name, self.error = calls, name, error

    def write_pending(self) -> None:
        self.calls.append(f"push {self.name}")
        if self.error:
            raise self.error

    def abort(self) -> None:
        self.calls.append(f"abort {self.name}")


def make_scheduler() -> tuple[Clock, TurnScheduler, list[str]]:
    clock = Clock()
    turn = TurnScheduler(clock)
    calls: list[str] = []
    turn.flush = lambda: calls.append("flush")
    turn.after_flush = lambda: calls.append("after")
    return clock, turn, calls


def test_flush_requests_are_coalesced() -> None:
    clock, turn, calls = make_scheduler()
    for _ in range(100):
        turn.schedule_flush()
    assert calls == []
    clock.advance(0)
    assert calls == ["flush", "after"]
    clock.advance(1)
    assert calls == ["flush", "after"]


def test_writes_scheduled_by_flush_run_in_same_turn() -> None:
    clock, turn, calls = make_scheduler()
    connection = RecordingWriter(calls, "a")
    turn.flush = lambda: (calls.append("flush"), turn.schedule_write(connection))  # type: ignore[assignment,return-value]
    turn.schedule_flush()
    clock.advance(0)
    assert calls == ["flush", "push a", "after"]
    assert not clock.getDelayedCalls()


def test_write_outside_flush_schedules_turn() -> None:
    clock, turn, calls = make_scheduler()
    turn.schedule_write(RecordingWriter(calls, "a"))
    clock.advance(0)
    assert calls == ["flush", "push a", "after"]


def test_input_before_flush_needs_no_extra_turn() -> None:
    clock, turn, calls = make_scheduler()
    requests = ["one"]
    turn.before_flush = lambda: turn.schedule_flush() if requests and requests.pop() else None
    turn.schedule_flush()
    clock.advance(0)
    assert calls == ["flush", "after"]
    assert not clock.getDelayedCalls()


def test_scheduler_survives_exception_before_flush() -> None:
    clock, turn, calls = make_scheduler()
    errors = [ValueError("hook failed")]

    def before_flush() -> None:
        if errors:
            raise errors.pop()

    turn.before_flush = before_flush
    turn.schedule_flush()
    with pytest.raises(ValueError, match="hook failed"):
        clock.advance(0)
    turn.schedule_flush()
    clock.advance(0)
    assert calls == ["flush", "after"]


def test_input_during_flush_schedules_another_turn() -> None:
    clock, turn, calls = make_scheduler()

    def flush() -> None:
        calls.append("flush")
        if len(calls) == 1:
            turn.schedule_flush()

    turn.flush = flush
    turn.schedule_flush()
    clock.advance(0)
    clock.advance(0)
    assert calls == ["flush", "after", "flush", "after"]


def test_write_failure_aborts_only_that_connection() -> None:
    clock, turn, calls = make_scheduler()
    turn.schedule_write(RecordingWriter(calls, "a", OSError("gone")))
    turn.schedule_write(RecordingWriter(calls, "b"))
    clock.advance(0)
    assert calls == ["flush", "push a", "abort a", "push b", "after"]


def test_stop_discards_pending_writes() -> None:
    clock, turn, calls = make_scheduler()
    turn.schedule_write(RecordingWriter(calls, "a"))
    turn.stop()
    clock.advance(0)
    assert calls == []


def test_stop_during_flush_suppresses_writes() -> None:
    clock, turn, calls = make_scheduler()
    turn.schedule_write(RecordingWriter(calls, "a"))
    turn.flush = turn.stop
    clock.advance(0)
    assert calls == []


def test_timer_ends_its_turn_without_another_reactor_iteration() -> None:
    clock, turn, calls = make_scheduler()
    turn.run_and_flush(turn.schedule_flush)
    assert (calls, clock.getDelayedCalls()) == (["flush", "after"], [])
    turn.schedule_flush()
    turn.run_and_flush(turn.schedule_flush)
    clock.advance(0)
    assert calls == ["flush", "after"] * 2
