"""When a node says that it is where the others are."""

import pytest

from paxos_twisted.consensus.readiness import READY_LAG_MS, Readiness


def test_a_node_that_has_heard_nobody_is_not_ready_however_little_there_is() -> None:
    readiness = Readiness()
    assert readiness.lack
    readiness.look((-1,), [], 1, 1000)
    assert readiness.lack == "0 other nodes have said how far they are, and this node needs to hear it from 1"
    readiness.look((-1,), [(-1,)], 1, 1020)
    assert not readiness.lack


def test_a_node_that_is_alone_by_plan_is_ready() -> None:
    readiness = Readiness()
    readiness.look((7,), [], 0, 0)
    assert not readiness.lack


def test_a_node_that_comes_back_is_ready_when_it_has_what_the_others_had_a_moment_ago() -> None:
    readiness = Readiness()
    own, others = 10, 5000
    said = []
    for now_ms in range(0, 2000, 20):
        others += 100
        own = min(own + 400, others - 50)  # it catches up, and never has the very last ones
        readiness.look((own,), [(others,)], 1, now_ms)
        said.append((not readiness.lack, others - own))
    first = [is_ready for is_ready, _ in said].index(True)
    assert all(is_ready for is_ready, _ in said[first:])
    assert said[0][1] > 4000
    assert said[first][1] <= 100 * 50  # what they got in a second
    assert own > 5100


def test_a_node_that_falls_behind_for_more_than_a_second_says_so() -> None:
    readiness = Readiness()
    readiness.look((10,), [(10,)], 1, 0)
    for now_ms in range(20, READY_LAG_MS + 1, 20):
        readiness.look((10,), [(10 + now_ms,)], 1, now_ms)
        assert not readiness.lack
    readiness.look((10,), [(5010,)], 1, READY_LAG_MS + 20)
    assert readiness.lack == "this node lacks 5000 of the 5011 slots that others have"


def test_losing_the_majority_is_noticed_at_once_and_what_was_known_before_counts_no_more() -> None:
    readiness = Readiness()
    readiness.look((10,), [(10,)], 1, 0)
    readiness.look((10,), [], 1, 20)
    assert readiness.lack
    readiness.look((10,), [(90,)], 1, 40)
    assert readiness.lack


@pytest.mark.parametrize(("own", "is_ready"), [((4, 2), False), ((5, 2), False), ((5, 7), True)])
def test_with_several_columns_each_must_be_there(own: tuple[int, int], is_ready: bool) -> None:
    readiness = Readiness()
    readiness.look((4, 2), [(5, 2), (1, 7)], 2, 0)
    readiness.look(own, [(5, 2), (1, 7)], 2, 20)
    assert (not readiness.lack) == is_ready
