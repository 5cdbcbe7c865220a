"""Tests for the cluster clock under clock steps and skew."""

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.cluster_clock import SETTLE_TIME_MS, SYNC_TIMEOUT_MS, ClusterClock

YEAR_MS = 365 * 24 * 3600 * 1000
NOW_MS = 1_700_000_000_000
TWO, THREE, FOUR, FIVE = map(NodeId, (2, 3, 4, 5))


class FakeHost:
    """Host with a monotonic clock and an adjustable wall clock."""

    def __init__(self, skew_ms: int = 0, members: int = 5) -> None:
        self.skew_ms = skew_ms
        self.elapsed_ms = 0
        self.clock = ClusterClock(
            lambda: NOW_MS + self.elapsed_ms + self.skew_ms, lambda: 777 + self.elapsed_ms, members
        )

    @property
    def error_ms(self) -> int:
        """The difference between the cluster clock and the true time."""
        return self.clock() - NOW_MS - self.elapsed_ms


@pytest.mark.parametrize("skew_ms", [YEAR_MS, -50 * YEAR_MS])
def test_clock_step_is_ignored_until_settled(skew_ms: int) -> None:
    host = FakeHost()
    host.skew_ms = skew_ms
    assert host.error_ms == 0
    host.elapsed_ms += SETTLE_TIME_MS - 1
    assert host.error_ms == 0
    host.skew_ms = 0
    host.elapsed_ms += SETTLE_TIME_MS
    assert host.error_ms == 0
    host.skew_ms = skew_ms
    assert host.error_ms == 0, "a second step restarts the settling period"
    host.elapsed_ms += SETTLE_TIME_MS
    assert host.error_ms == skew_ms, "a clock that has settled is trusted"


def test_clock_step_confirmed_by_peers_is_accepted_immediately() -> None:
    host = FakeHost(skew_ms=-50 * YEAR_MS)
    host.clock.on_peer_time(TWO, NOW_MS)
    host.skew_ms = 5
    assert host.clock.local_time_ms == NOW_MS + 5


def test_clock_is_ready_after_quorum_or_timeout() -> None:
    elapsed_ms = 0
    clock = ClusterClock(lambda: NOW_MS + elapsed_ms, lambda: elapsed_ms, members=5)
    clock.on_peer_time(TWO, NOW_MS)
    assert not clock.is_ready
    elapsed_ms = SYNC_TIMEOUT_MS
    assert clock.is_ready
    elapsed_ms = 0
    clock.on_peer_time(THREE, NOW_MS)
    assert clock.is_ready
    assert ClusterClock(lambda: NOW_MS, lambda: 0, members=1).is_ready


def test_small_corrections_are_accepted() -> None:
    host = FakeHost()
    for _ in range(10):
        host.skew_ms += 900
        host.elapsed_ms += 1000
        assert host.error_ms == host.skew_ms


@pytest.mark.parametrize("peers", [(TWO,), (TWO, THREE), (TWO, THREE, FOUR, FIVE)])
def test_node_starting_with_skewed_clock_uses_peer_time(peers: tuple[NodeId, ...]) -> None:
    host = FakeHost(skew_ms=-50 * YEAR_MS)
    for index, node in enumerate(peers):
        host.clock.on_peer_time(node, NOW_MS + 10 * index)
    assert 0 <= host.error_ms <= 30
    host.elapsed_ms += 5000
    assert 0 <= host.error_ms <= 30, "earlier peer readings remain in effect"


def test_two_node_cluster_prefers_local_clock() -> None:
    host = FakeHost(members=2)
    host.clock.on_peer_time(TWO, NOW_MS - YEAR_MS)
    assert host.error_ms == 0


def test_skewed_minority_is_outvoted() -> None:
    host = FakeHost()
    host.clock.on_peer_time(TWO, NOW_MS + YEAR_MS)
    host.clock.on_peer_time(THREE, NOW_MS + 3)
    assert host.error_ms == 3
    host.clock.on_peer_time(TWO, NOW_MS)
    assert host.error_ms == 0


@pytest.mark.parametrize(("local_skew_ms", "peer_skew_ms"), [(0, YEAR_MS), (YEAR_MS, 0)])
def test_agreed_time_requires_majority(local_skew_ms: int, peer_skew_ms: int) -> None:
    host = FakeHost(local_skew_ms, members=3)
    host.clock.on_peer_time(TWO, NOW_MS + peer_skew_ms)
    assert host.clock.get_agreed_time_ms() is None
    host.clock.on_peer_time(THREE, NOW_MS)
    assert host.clock.get_agreed_time_ms() == NOW_MS
