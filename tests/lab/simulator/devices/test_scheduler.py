"""Tests of the virtual-time scheduler."""

import pytest

from paxos_twisted_lab.simulator.devices.scheduler import Scheduler


def test_actions_run_in_time_order() -> None:
    scheduler, calls = Scheduler(), list[tuple[int, str]]()
    for delay, name in ((5, "c"), (1, "a"), (5, "d"), (3, "b")):
        scheduler.after(delay, lambda name=name: calls.append((scheduler.now_ms, name)))
    scheduler.run(10, 100)
    assert calls == [(1, "a"), (3, "b"), (5, "c"), (5, "d")]
    assert scheduler.now_ms == 10


def test_past_due_action_runs_after_already_queued_actions() -> None:
    scheduler, calls = Scheduler(), list[str]()

    def first() -> None:
        calls.append("first")
        scheduler.at(0, lambda: calls.append("nested"))  # A past time is clamped to now.

    scheduler.after(2, first)
    scheduler.after(2, lambda: calls.append("second"))
    scheduler.run(2, 100)
    assert calls == ["first", "second", "nested"]


def test_canceled_timer_does_not_run() -> None:
    scheduler, calls = Scheduler(), list[str]()
    timer = scheduler.start_timer(1, lambda: calls.append("cancelled"))
    scheduler.start_timer(2, lambda: calls.append("kept"))
    timer.cancel()
    timer.cancel()
    scheduler.run(5, 100)
    assert calls == ["kept"]
    assert scheduler.events == 1


def test_event_limit_stops_infinite_loop() -> None:
    scheduler = Scheduler()

    def reschedule() -> None:
        scheduler.after(0, reschedule)

    reschedule()
    scheduler.run(1, 50)
    assert scheduler.events == 50


@pytest.mark.parametrize("until", [0, 7])
def test_time_advances_with_empty_queue(until: int) -> None:
    scheduler = Scheduler()
    assert not scheduler.step(until)
    assert scheduler.now_ms == until
