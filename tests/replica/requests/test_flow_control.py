"""Tests for the admission budget."""

import pytest

from paxos_twisted.common.limits import (
    ADMIN_RESERVE_BYTES,
    CHEAP_RESERVE_BYTES,
    CHEAP_RESERVE_COST,
    LIMITS,
    PROPOSED_BYTES_MAX,
)
from paxos_twisted.replica.requests.flow_control import FlowControl, LoadSample


@pytest.mark.parametrize(
    ("load", "budget"),
    [
        (LoadSample(), 100),
        (LoadSample(pending_count=1), 70),
        (LoadSample(pending_count=1, read_cost=5), 65),
        (LoadSample(pending_count=LIMITS.proposals // 2), -CHEAP_RESERVE_COST),
        (LoadSample(pending_bytes=PROPOSED_BYTES_MAX + 1), -CHEAP_RESERVE_COST),
        (LoadSample(write_bytes=LIMITS.writes_queued_bytes // 4), -CHEAP_RESERVE_COST),
        (LoadSample(snapshot_excess_bytes=0), 0),
        (LoadSample(snapshot_excess_bytes=CHEAP_RESERVE_BYTES), -CHEAP_RESERVE_COST),
        (LoadSample(snapshot_excess_bytes=CHEAP_RESERVE_BYTES, accepts_proposals=False), 100),
    ],
)
def test_budget_depends_on_load(load: LoadSample, budget: int) -> None:
    flow_control = FlowControl(LIMITS, max_cost=100)
    flow_control.charge(1, 30)
    assert flow_control.compute_budget(load) == budget


@pytest.mark.parametrize(("now_ms", "has_expired"), [(59, False), (60, True)])
def test_backpressure_expires(now_ms: int, has_expired: bool) -> None:
    flow_control = FlowControl(LIMITS, max_cost=100)
    flow_control.throttle(60)
    flow_control.block_writes(60)
    flow_control.on_tick(now_ms)
    assert flow_control.is_throttled(LoadSample()) is not has_expired
    assert flow_control.admits_on_low_space(1, ADMIN_RESERVE_BYTES) is has_expired
