"""Tests for the cluster clock under clock steps and skew."""

from itertools import permutations

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.clocks.cluster_clock import (
    LATE_REPORTS_MS,
    READING_TTL_MS,
    SETTLE_TIME_MS,
    SYNC_TIMEOUT_MS,
    ClusterClock,
)

DAY_MS = 24 * 3600 * 1000
YEAR_MS = 365 * DAY_MS
NOW_MS = 1_700_000_000_000
WRONG = pytest.mark.parametrize("wrong_ms", [DAY_MS, -50 * YEAR_MS], ids=["ahead", "behind"])


class FakeHost:
    """Node 1, with a monotonic clock and an adjustable wall clock."""

    def __init__(self, skew_ms: int = 0, members: int = 3) -> None:
        self.skew_ms = skew_ms
        self.elapsed_ms = 0
        self.clock = ClusterClock(lambda: self.true_ms + self.skew_ms, lambda: 777 + self.elapsed_ms)
        self.clock.start_epoch(members, members // 2 + 1)
        self.wait(0)

    @property
    def true_ms(self) -> int:
        return NOW_MS + self.elapsed_ms

    @property
    def error_ms(self) -> int | None:
        """The difference between the cluster clock and the true time, or None if the clock is not ready."""
        return self.clock() - self.true_ms if self.clock.is_ready else None

    def wait(self, duration_ms: int) -> None:
        self.elapsed_ms += duration_ms
        self.clock.on_tick()

    def step(self, skew_ms: int) -> None:
        self.skew_ms = skew_ms
        self.wait(0)

    def receive(self, skews_ms: dict[int, int]) -> None:
        """Receive reports without an agreed time, as 0.5.0 sends them, from peers whose clocks have these errors."""
        for node, skew_ms in skews_ms.items():
            self.clock.on_peer_time(NodeId(node), self.true_ms + skew_ms)


@WRONG
@pytest.mark.parametrize("members", [3, 4, 5])
def test_wrong_minority_has_no_effect_in_any_order_of_reports(members: int, wrong_ms: int) -> None:
    wrong_count = (members - 1) // 2
    for local_ms, *peers_ms in set(permutations([wrong_ms] * wrong_count + [0] * (members - wrong_count))):
        host = FakeHost(local_ms, members)
        for node, skew_ms in enumerate(peers_ms, 2):
            assert host.error_ms in (None, 0)
            host.receive({node: skew_ms})
        assert host.error_ms == 0


@WRONG
def test_wrong_clock_does_not_choose_among_agreeing_clocks(wrong_ms: int) -> None:
    host = FakeHost(3000)
    host.receive({2: 10, 3: wrong_ms})
    assert host.error_ms == 10


def test_agreed_time_is_median_of_agreeing_clocks() -> None:
    host = FakeHost(-4000)
    host.receive({2: 10, 3: 4000})
    assert host.error_ms == 10


@pytest.mark.parametrize(("members", "peers"), [(1, {}), (2, {2: 0}), (3, {2: 0}), (5, {2: 0, 3: 0})])
def test_agreeing_quorum_is_ready_at_once(members: int, peers: dict[int, int]) -> None:
    host = FakeHost(members=members)
    host.receive(peers)
    assert host.error_ms == 0


@WRONG
@pytest.mark.parametrize("is_new_epoch", [False, True])
def test_last_agreed_time_advances_without_majority(wrong_ms: int, is_new_epoch: bool) -> None:
    host = FakeHost(wrong_ms)
    host.receive({2: 0, 3: 0})
    if is_new_epoch:
        host.clock.start_epoch(3, 2)
    host.wait(DAY_MS // 2)
    host.receive({2: 0})
    assert host.error_ms == 0


@WRONG
def test_new_process_learns_agreed_time_from_peer_until_majority_agrees(wrong_ms: int) -> None:
    host = FakeHost(20)
    host.clock.on_peer_time(NodeId(2), host.true_ms + wrong_ms, host.true_ms)
    assert host.error_ms == 0
    assert host.clock.get_agreed_time_ms() == host.true_ms, "the next process to start can learn it in turn"
    host.receive({3: 20})
    host.clock.forget_reading(NodeId(3))
    host.clock.on_peer_time(NodeId(2), 0, host.true_ms + wrong_ms)
    assert host.error_ms == 20


@pytest.mark.parametrize(("local_ms", "peer_ms"), list(permutations([DAY_MS, 0, -DAY_MS], 2)))
def test_earliest_reading_is_used_after_quorum_has_waited(local_ms: int, peer_ms: int) -> None:
    host = FakeHost(local_ms)
    host.wait(10 * SYNC_TIMEOUT_MS)
    assert host.error_ms is None, "a node without a quorum never trusts its own clock"
    host.receive({2: peer_ms})
    host.wait(SYNC_TIMEOUT_MS - 1)
    assert host.error_ms is None
    host.clock.forget_reading(NodeId(2))
    host.wait(1)
    assert host.error_ms == min(local_ms, peer_ms)
    assert host.clock.get_agreed_time_ms() is None


def test_nothing_is_awaited_once_all_members_have_reported() -> None:
    host = FakeHost(DAY_MS, members=2)
    host.receive({2: 0})
    assert host.error_ms == 0


def test_engine_that_needs_no_peer_serves_alone_after_timeout() -> None:
    host = FakeHost()
    host.clock.start_epoch(3, quorum_size=1)
    host.wait(0)
    host.wait(SYNC_TIMEOUT_MS)
    assert host.error_ms == 0


@pytest.mark.parametrize("fate", ["silent", "disconnected", "removed", "jumped"])
def test_old_reading_does_not_confirm_another_wrong_clock(fate: str) -> None:
    host = FakeHost()
    host.receive({2: DAY_MS, 3: 0})
    if fate == "silent":
        host.wait(READING_TTL_MS)
    elif fate == "disconnected":
        host.clock.forget_reading(NodeId(2))
    elif fate == "removed":
        host.clock.start_epoch(3, 2)
    else:
        host.clock.on_peer_time(NodeId(2), 0)
    host.receive({3: DAY_MS})
    assert host.error_ms == 0


def test_reports_that_waited_during_pauses_do_not_set_time_back() -> None:
    host = FakeHost()
    host.receive({2: 0, 3: 0})
    for _ in range(2):
        host.wait(DAY_MS)
        for delay_ms in range(DAY_MS - 1000, DAY_MS - 20_000, -1000):
            host.receive({2: -delay_ms, 3: -delay_ms})
            assert host.error_ms == 0


def test_agreed_time_that_waited_during_a_pause_is_not_adopted() -> None:
    host = FakeHost()
    host.receive({2: 0, 3: 0})
    host.wait(DAY_MS)
    host.clock.on_peer_time(NodeId(2), host.true_ms - DAY_MS, host.true_ms - DAY_MS)
    assert host.error_ms == 0


@pytest.mark.parametrize(("age_ms", "is_adopted"), [(0, True), (READING_TTL_MS, False)])
def test_only_a_current_agreement_replaces_an_old_one(age_ms: int, is_adopted: bool) -> None:
    host = FakeHost()
    host.receive({2: 0, 3: 0})
    host.wait(10 * READING_TTL_MS)
    host.clock.on_peer_time(NodeId(2), host.true_ms + DAY_MS, host.true_ms + DAY_MS, age_ms)
    assert host.error_ms == (DAY_MS if is_adopted else 0)


def test_majority_that_was_set_back_is_followed() -> None:
    host = FakeHost(DAY_MS)
    host.receive({2: DAY_MS, 3: DAY_MS})
    for _ in range(LATE_REPORTS_MS // 1000 + 1):
        host.wait(1000)
        host.receive({2: 0, 3: 0})
    assert host.error_ms == 0


@WRONG
def test_clock_step_is_ignored_until_settled(wrong_ms: int) -> None:
    host = FakeHost(members=1)
    host.step(wrong_ms)
    assert (host.error_ms, host.clock.local_time_ms) == (0, 0)
    host.wait(SETTLE_TIME_MS - 1)
    assert host.error_ms == 0
    host.step(0)
    assert host.clock.local_time_ms == host.true_ms
    host.wait(SETTLE_TIME_MS)
    host.step(wrong_ms)
    assert host.error_ms == 0, "a second step restarts the settling period"
    host.wait(SETTLE_TIME_MS)
    assert host.error_ms == wrong_ms, "a clock that has settled is trusted"


def test_clock_step_is_accepted_immediately_only_if_majority_confirms_it() -> None:
    host = FakeHost(-YEAR_MS, members=5)
    host.receive({2: 0, 3: 0, 4: 0, 5: DAY_MS})
    host.step(DAY_MS)
    assert host.clock.local_time_ms == 0
    host.step(5)
    assert host.clock.local_time_ms == NOW_MS + 5


def test_clock_step_is_accepted_immediately_without_agreed_time() -> None:
    host = FakeHost(-YEAR_MS)
    host.step(0)
    assert host.clock.local_time_ms == NOW_MS


def test_small_corrections_are_accepted() -> None:
    host = FakeHost(members=1)
    for _ in range(10):
        host.skew_ms += 900
        host.wait(1000)
        assert host.error_ms == host.skew_ms
