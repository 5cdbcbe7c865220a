"""Tests of the waits that follow the allowance for slow disks."""

import pytest

from paxos_twisted.consensus.holds import DiskAllowance, Hold, Wait


def make_hold(allowance_ms: int, *waits: Wait) -> tuple[Hold, DiskAllowance]:
    """Return a hold whose waits all began at time 1000."""
    allowance = DiskAllowance()
    allowance.update(1000, allowance_ms)
    hold = Hold(allowance)
    for wait in waits:
        hold.extend(1000, wait)
    return hold, allowance


@pytest.mark.parametrize(("initial_ms", "current_ms"), [(0, 0), (2_400_000, 40), (0, 5000)])
def test_wait_uses_the_current_allowance(initial_ms: int, current_ms: int) -> None:
    hold, allowance = make_hold(initial_ms, Wait(800, allowances=2))
    allowance.update(1020, current_ms)
    assert hold.is_active(1799 + 2 * current_ms)
    assert not hold.is_active(1800 + 2 * current_ms)


@pytest.mark.parametrize(("allowance_ms", "end_ms"), [(0, 1800), (5000, 6100)])
def test_allowance_decides_which_wait_is_the_last(allowance_ms: int, end_ms: int) -> None:
    hold, allowance = make_hold(2000, Wait(800), Wait(100, allowances=1))
    allowance.update(1020, allowance_ms)
    assert hold.is_active(end_ms - 1)
    assert not hold.is_active(end_ms)


def test_later_stall_does_not_bring_back_a_wait_that_ended_unchecked() -> None:
    hold, allowance = make_hold(0, Wait(800, allowances=4))
    allowance.update(2000, 60_000)
    assert not hold.is_active(2000)


def test_restart_replaces_longer_waits() -> None:
    hold, _ = make_hold(5000, Wait(800, allowances=1))
    hold.restart(1000, Wait(20))
    assert not hold.is_active(1020)
