"""Tests that a learner catches up under any write load and that the log tail stays bounded."""

from itertools import repeat
from unittest.mock import Mock

import pytest

from paxos_twisted.common.limits import TAIL_BYTES_MAX
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.settings import TICK_MS
from paxos_twisted.replica.catch_up.catch_up_throttle import TRANSFER_WINDOW_MS
from paxos_twisted.replica.catch_up.log_tail import LogTail

MIB = bytes(2**20)
STATE_MIB = 200
RETAINED_MIB_MAX = 2 * TAIL_BYTES_MAX // len(MIB) + STATE_MIB
LEARNER = NodeId(4)


class LoadedMember:
    """Member whose clients write 8 MiB per tick unless they are throttled."""

    def __init__(self) -> None:
        self.state = Mock(applied=NO_SLOT)
        self.tail = LogTail(NO_SLOT, Mock(), self.state)
        self.throttled_ticks = 0

    def tick(self) -> None:
        self.tail.learners.now_ms += TICK_MS
        if self.tail.learners.should_throttle:
            self.throttled_ticks += 1
            return
        for _ in range(8):
            self.state.applied += 1
            self.tail.add(0, DecidedRun(self.state.applied, 1, MIB))
        assert self.tail.get_runs_after(Slot(self.state.applied - RETAINED_MIB_MAX - 1)) is None

    def send_snapshot(self, mib: int) -> None:
        for _ in self.tail.learners.track_snapshot(LEARNER, self.state.applied, repeat(MIB, mib)):
            self.tick()


def test_learner_slower_than_clients_catches_up() -> None:
    member, slot = LoadedMember(), NO_SLOT
    member.send_snapshot(STATE_MIB)
    for _ in range(1000):
        page = member.tail.read_page(member.tail.log_id, slot, LEARNER)
        assert page is not None
        if page.is_complete:
            break
        slot = page.runs[-1][1].slot
        member.tick()
    else:
        pytest.fail("the learner did not catch up")
    assert not member.tail.learners.should_throttle


def test_unresponsive_learner_throttles_briefly_and_is_dropped() -> None:
    member = LoadedMember()
    member.send_snapshot(STATE_MIB)
    member.throttled_ticks = 0
    for _ in range(2 * TRANSFER_WINDOW_MS // TICK_MS):
        member.tick()
    assert member.throttled_ticks <= TRANSFER_WINDOW_MS // TICK_MS
    assert member.tail.get_runs_after(Slot(member.state.applied - TAIL_BYTES_MAX // len(MIB) - 1)) is None


def test_archiver_does_not_throttle_clients() -> None:
    member = LoadedMember()
    assert member.tail.read_page(member.tail.log_id, NO_SLOT) is not None
    for _ in range(10):
        member.tick()
    assert (member.throttled_ticks, member.tail.read_page(member.tail.log_id, NO_SLOT)) == (0, None)
