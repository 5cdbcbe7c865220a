"""What date it is: clocks on the wall that are set, or wrong from the start, and the voices of the others."""

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.cluster_clock import PATIENCE_MS, SETTLED_MS, AgreedTime

YEAR_MS = 365 * 24 * 3600 * 1000
NOW_MS = 1_700_000_000_000
TWO, THREE, FOUR, FIVE = map(NodeId, (2, 3, 4, 5))


class Machine:
    """Two clocks, of which one can be set."""

    def __init__(self, wrong_ms: int = 0, members: int = 5) -> None:
        self.wrong_ms = wrong_ms
        self.passed_ms = 0
        self.date = AgreedTime(lambda: NOW_MS + self.passed_ms + self.wrong_ms, lambda: 777 + self.passed_ms, members)

    @property
    def off_ms(self) -> int:
        """How wrong it is about the date."""
        return self.date() - NOW_MS - self.passed_ms


@pytest.mark.parametrize("wrong_ms", [YEAR_MS, -50 * YEAR_MS])
def test_a_clock_that_was_set_is_not_believed_for_a_minute(wrong_ms: int) -> None:
    machine = Machine()
    machine.wrong_ms = wrong_ms
    assert machine.off_ms == 0
    machine.passed_ms += SETTLED_MS - 1
    assert machine.off_ms == 0
    machine.wrong_ms = 0
    machine.passed_ms += SETTLED_MS
    assert machine.off_ms == 0
    machine.wrong_ms = wrong_ms
    assert machine.off_ms == 0, "it goes wrong once more, and the minute begins anew"
    machine.passed_ms += SETTLED_MS
    assert machine.off_ms == wrong_ms, "perhaps it was set right"


def test_a_clock_that_is_set_to_the_date_of_the_others_is_right_at_once() -> None:
    machine = Machine(wrong_ms=-50 * YEAR_MS)
    machine.date.hear(TWO, NOW_MS)
    machine.wrong_ms = 5
    assert machine.date.own_ms == NOW_MS + 5


def test_who_has_just_started_waits_for_half_of_the_others_but_not_for_ever() -> None:
    passed_ms = 0
    date = AgreedTime(lambda: NOW_MS + passed_ms, lambda: passed_ms, members=5)
    date.hear(TWO, NOW_MS)
    assert not date.is_known
    passed_ms = PATIENCE_MS
    assert date.is_known
    passed_ms = 0
    date.hear(THREE, NOW_MS)
    assert date.is_known
    assert AgreedTime(lambda: NOW_MS, lambda: 0, members=1).is_known


def test_small_corrections_are_followed() -> None:
    machine = Machine()
    for _ in range(10):
        machine.wrong_ms += 900
        machine.passed_ms += 1000
        assert machine.off_ms == machine.wrong_ms


@pytest.mark.parametrize("others", [(TWO,), (TWO, THREE), (TWO, THREE, FOUR, FIVE)])
def test_who_starts_with_a_wrong_clock_takes_the_date_of_the_others(others: tuple[NodeId, ...]) -> None:
    machine = Machine(wrong_ms=-50 * YEAR_MS)
    for number, node in enumerate(others):
        machine.date.hear(node, NOW_MS + 10 * number)
    assert 0 <= machine.off_ms <= 30
    machine.passed_ms += 5000
    assert 0 <= machine.off_ms <= 30, "whom it does not hear any more it remembers"


def test_of_two_members_each_believes_itself() -> None:
    machine = Machine(members=2)
    machine.date.hear(TWO, NOW_MS - YEAR_MS)
    assert machine.off_ms == 0


def test_a_minority_of_wrong_clocks_is_outvoted() -> None:
    machine = Machine()
    machine.date.hear(TWO, NOW_MS + YEAR_MS)
    machine.date.hear(THREE, NOW_MS + 3)
    assert machine.off_ms == 3
    machine.date.hear(TWO, NOW_MS)
    assert machine.off_ms == 0
