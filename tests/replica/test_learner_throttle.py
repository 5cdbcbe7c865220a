"""A learner arrives, whatever clients write meanwhile, and the tail stays bounded. [docs/engines.md]"""

from itertools import repeat
from unittest.mock import Mock

import pytest

from paxos_twisted.common.limits import TAIL_BYTES_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.replica.catch_up_throttle import HELP_MS
from paxos_twisted.replica.driver import TICK_MS
from paxos_twisted.replica.log_tail import Tail

MIB = bytes(2**20)
STATE_MIB = 200
KEPT_MIB_MAX = 2 * TAIL_BYTES_MAX // len(MIB) + STATE_MIB
LEARNER = NodeId(4)


class Member:
    """Its clients write 8 MiB a tick, unless they are told to wait."""

    def __init__(self) -> None:
        self.state = Mock(applied=NO_SLOT)
        self.tail = Tail(NO_SLOT, Mock(), self.state)
        self.waits = 0

    def tick(self) -> None:
        self.tail.learners.now_ms += TICK_MS
        if self.tail.learners.are_outrun:
            self.waits += 1
            return
        for _ in range(8):
            self.state.applied += 1
            self.tail.add(0, DecidedRun(self.state.applied, 1, MIB))
        assert self.tail.since(Slot(self.state.applied - KEPT_MIB_MAX - 1)) is None

    def give_state(self, mib: int) -> None:
        for _ in self.tail.learners.give_state(LEARNER, self.state.applied, repeat(MIB, mib)):
            self.tick()


def test_a_learner_arrives_that_is_slower_than_the_clients() -> None:
    member, slot = Member(), NO_SLOT
    member.give_state(STATE_MIB)
    for _ in range(1000):
        behind = member.tail.behind(member.tail.log, slot, LEARNER)
        assert behind is not None
        if behind.is_all:
            break
        slot = behind.runs[-1][1].slot
        member.tick()
    else:
        pytest.fail("it does not arrive")
    assert not member.tail.learners.are_outrun


def test_a_learner_that_is_gone_holds_up_clients_for_a_moment_and_is_given_up() -> None:
    member = Member()
    member.give_state(STATE_MIB)
    member.waits = 0
    for _ in range(2 * HELP_MS // TICK_MS):
        member.tick()
    assert member.waits <= HELP_MS // TICK_MS
    assert member.tail.since(Slot(member.state.applied - TAIL_BYTES_MAX // len(MIB) - 1)) is None


def test_nobody_waits_for_an_archive() -> None:
    member = Member()
    assert member.tail.behind(member.tail.log, NO_SLOT) is not None
    for _ in range(10):
        member.tick()
    assert (member.waits, member.tail.behind(member.tail.log, NO_SLOT)) == (0, None)
