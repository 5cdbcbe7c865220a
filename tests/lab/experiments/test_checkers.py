"""Tests for the property checks that experiments use."""

from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted.admin.consistency_check import CheckResult, Statuses
from paxos_twisted.admin.schemas import NodeStatus, SlotCounts
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted_lab.experiments.checkers import (
    CommandCounts,
    check_all_completed,
    check_exactly_once,
    check_leader_changes,
    check_one_slot_each,
    count_leader_changes,
)


def make_status(
    node: int, slots: int, *, commands: int | None = None, changes: int = 1, **overrides: Any
) -> NodeStatus:
    counts = SlotCounts(applied=slots if commands is None else commands)
    fields = {"application": "bank", "pid": 10 + node, "uptime_s": float(slots), **overrides}
    return NodeStatus("lab", node, applied=Slot(slots - 1), leader_changes=changes, commands=counts, **fields)


def index_by_node(*statuses: NodeStatus) -> Statuses:
    return {NodeId(status.node): status for status in statuses}


STATUSES_BEFORE = index_by_node(make_status(1, 10), make_status(2, 10), make_status(3, 10))
"""Statuses before a run in which 100 requests complete and node 3 restarts."""


def statuses_after(commands: int = 110, changes: int = 2, slots: int = 110) -> Statuses:
    unaffected = [make_status(node, slots, commands=commands, changes=changes) for node in (1, 2)]
    return index_by_node(*unaffected, make_status(3, slots, commands=commands, pid=99, uptime_s=1.0))


def statuses_with_retry(slots: int) -> Statuses:
    return index_by_node(replace(make_status(1, slots), commands=SlotCounts(applied=110, duplicates=1)))


def check_changes(after: Statuses, faulted: set[int]) -> CheckResult:
    return check_leader_changes(count_leader_changes(STATUSES_BEFORE, after, faulted), 1, 1)


@pytest.mark.parametrize(
    ("check", "verdict"),
    [
        pytest.param(check_all_completed(100, 100, 0, 0), "ok", id="all requests completed"),
        pytest.param(check_all_completed(99, 100, 1, 0), "violation", id="one request rejected"),
        pytest.param(
            check_exactly_once(STATUSES_BEFORE, statuses_after(), CommandCounts(100, 0)),
            "ok",
            id="applied exactly once",
        ),
        pytest.param(
            check_exactly_once(STATUSES_BEFORE, statuses_after(111), CommandCounts(100, 0)),
            "violation",
            id="applied twice",
        ),
        pytest.param(
            check_exactly_once(STATUSES_BEFORE, statuses_after(109), CommandCounts(100, 0)),
            "violation",
            id="acknowledged request lost",
        ),
        pytest.param(
            check_exactly_once(STATUSES_BEFORE, statuses_after(111), CommandCounts(100, 1)),
            "ok",
            id="unknown request applied",
        ),
        pytest.param(check_one_slot_each(STATUSES_BEFORE, statuses_after(), 100), "ok", id="one slot per request"),
        pytest.param(
            check_one_slot_each(STATUSES_BEFORE, statuses_after(slots=111), 100), "violation", id="extra slot"
        ),
        pytest.param(check_one_slot_each(STATUSES_BEFORE, statuses_with_retry(111), 100), "over limit", id="retry"),
        pytest.param(check_one_slot_each(STATUSES_BEFORE, statuses_with_retry(112), 100), "violation", id="and a slot"),
        pytest.param(check_changes(statuses_after(), {3}), "ok", id="one leader change"),
        pytest.param(check_changes(statuses_after(changes=1), {3}), "unknown", id="no leader change"),
        pytest.param(check_changes(statuses_after(changes=5), {3}), "over limit", id="leadership flaps"),
        pytest.param(check_changes(statuses_after(), {1, 2}), "unknown", id="no unaffected node"),
    ],
)
def test_check_verdict(check: CheckResult, verdict: str) -> None:
    assert check.verdict == verdict, check.text
    if verdict != "ok":
        assert check.is_timing == (verdict == "over limit")
