"""Tests for `ReadinessTracker`."""

import pytest

from paxos_twisted.consensus.base.readiness import READY_LAG_MS, ReadinessTracker


def test_not_ready_without_peer_reports() -> None:
    readiness = ReadinessTracker()
    assert readiness.not_ready_reason
    readiness.update((-1,), [], 1, 1000)
    assert readiness.not_ready_reason == "only 0 of the required 1 peers have reported their progress"
    readiness.update((-1,), [(-1,)], 1, 1020)
    assert not readiness.not_ready_reason


def test_single_node_cluster_is_ready() -> None:
    readiness = ReadinessTracker()
    readiness.update((7,), [], 0, 0)
    assert not readiness.not_ready_reason


def test_rejoining_node_is_ready_once_within_lag_limit() -> None:
    readiness = ReadinessTracker()
    local, peer_slot = 10, 5000
    samples = []
    for now_ms in range(0, 2000, 20):
        peer_slot += 100
        local = min(local + 400, peer_slot - 50)  # The node catches up but always trails slightly.
        readiness.update((local,), [(peer_slot,)], 1, now_ms)
        samples.append((not readiness.not_ready_reason, peer_slot - local))
    first_ready = [is_ready for is_ready, _ in samples].index(True)
    assert all(is_ready for is_ready, _ in samples[first_ready:])
    assert samples[0][1] > 4000
    assert samples[first_ready][1] <= 100 * 50  # One second of the peers' progress.
    assert local > 5100


def test_not_ready_after_exceeding_lag_limit() -> None:
    readiness = ReadinessTracker()
    readiness.update((10,), [(10,)], 1, 0)
    for now_ms in range(20, READY_LAG_MS + 1, 20):
        readiness.update((10,), [(10 + now_ms,)], 1, now_ms)
        assert not readiness.not_ready_reason
    readiness.update((10,), [(5010,)], 1, READY_LAG_MS + 20)
    assert readiness.not_ready_reason == "this node is missing 5000 of 5011 slots"


def test_quorum_loss_resets_readiness() -> None:
    readiness = ReadinessTracker()
    readiness.update((10,), [(10,)], 1, 0)
    readiness.update((10,), [], 1, 20)
    assert readiness.not_ready_reason
    readiness.update((10,), [(90,)], 1, 40)
    assert readiness.not_ready_reason


@pytest.mark.parametrize(("local", "is_ready"), [((4, 2), False), ((5, 2), False), ((5, 7), True)])
def test_every_instance_log_must_be_caught_up(local: tuple[int, int], is_ready: bool) -> None:
    readiness = ReadinessTracker()
    readiness.update((4, 2), [(5, 2), (1, 7)], 2, 0)
    readiness.update(local, [(5, 2), (1, 7)], 2, 20)
    assert (not readiness.not_ready_reason) == is_ready
