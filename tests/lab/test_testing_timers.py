"""Tests for the timers that are still pending when a test ends."""

from datetime import UTC, datetime

import pytest

from paxos_twisted.api import Application, Record, Rejected, Table, Topic, command
from paxos_twisted_lab import testing
from paxos_twisted_lab.simulator.checks.invariants import InvariantError


class Hold(Record):
    seat: int


class Holds(Application):
    def __init__(self) -> None:
        self.holds = Table("holds", int, Hold)
        self.expired = Topic("expired", Hold)

    @command
    def hold(self, seat: int, delay_ms: int) -> None:
        self.holds[seat] = Hold(seat)
        self.context.schedule(self.context.now_ms + delay_ms, Holds.expire, seat)

    @command
    def release(self, seat: int) -> None:
        del self.holds[seat]

    @command(internal=True)
    def expire(self, seat: int) -> None:
        datetime.fromtimestamp(self.context.now_ms / 1000, UTC)
        if seat not in self.holds:
            raise Rejected("released")
        self.expired.publish(self.holds.pop(seat))

    @command
    def start_ticking(self) -> None:
        self.tick()

    @command(internal=True)
    def tick(self) -> None:
        self.context.schedule(self.context.now_ms + 1000, Holds.tick)


class PricedHold(Hold):
    price: int = 0


class HoldsV2(Holds):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.priced = self.holds.extend_rows(PricedHold)


@pytest.mark.parametrize("is_ticking", [False, True])
def test_inherited_timer_that_an_upgrade_breaks_fails_the_test(is_ticking: bool) -> None:
    with (
        pytest.raises(InvariantError, match=r"(?s)after the end of the test.*self\.expired\.publish"),
        testing.cluster(HoldsV2, version=1, replay=False) as cluster,
    ):
        cluster.call(Holds.hold, 1, 86_400_000)
        if is_ticking:
            cluster.call(Holds.start_ticking)
        cluster.upgrade()


def test_endless_declining_and_unreachable_timers_are_accepted() -> None:
    with testing.cluster(Holds, replay=False) as cluster:
        cluster.call(Holds.start_ticking)
        cluster.call(Holds.hold, 1, 5000)
        cluster.call(Holds.hold, 2, 5000)
        cluster.call(Holds.release, 2)
        cluster.call(Holds.hold, 3, 2**60)
        end_ms = cluster.now_ms
    assert cluster.now_ms - end_ms < 5000
