"""Checks of the properties that experiments must satisfy.

Consistency between quiescent nodes is checked in `paxos_twisted.admin.consistency_check`.
"""

import math
from collections.abc import Collection, Sequence
from typing import NamedTuple

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.admin.consistency_check import CheckResult, Statuses, Verdict
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_lab.report.model import ScenarioResult


class CommandCounts(NamedTuple):
    """Client-side counts of the commands that go through the log."""

    completed: int
    indeterminate: int
    """Number of additional commands that may have been applied: unknown outcomes and retried reads."""


def check_all_completed(completed: int, expected: int, rejected: int, unknown: int) -> CheckResult:
    """Check that every request completed successfully."""
    text = f"{completed:,} of {expected:,}"
    if completed != expected:
        text += f"; {rejected:,} rejected, {unknown:,} unknown"
    return CheckResult("all requests completed", Verdict.OK if completed == expected else Verdict.VIOLATION, text)


def make_linearizability_check(
    verdict: Verdict, operations: int, clients: int, explanation: Sequence[str]
) -> CheckResult:
    """Convert a linearizability verdict to a `CheckResult`."""
    text = "\n".join(explanation) or f"{operations:,} operations from {clients} clients"
    return CheckResult("the client history is linearizable", verdict, text)


def check_exactly_once(before: Statuses, after: Statuses, counts: CommandCounts) -> CheckResult:
    """Check that each node's count of applied commands matches the count that clients observed.

    The upper bound is skipped for applications whose nodes propose commands themselves, for example to close an
    auction.
    """
    name = "each request was applied exactly once"
    applied = count_applied(before, after)
    if not applied:
        return CheckResult(name, Verdict.SKIPPED, "every node loaded a snapshot, so the counts are not comparable")
    observed = " and ".join(f"{count:,}" for count in sorted(set(applied.values())))
    range_suffix = f" to {counts.completed + counts.indeterminate:,}" if counts.indeterminate else ""
    text = f"{counts.completed:,}{range_suffix} writes, {observed} on {len(applied)} nodes"
    statuses = [status for status in after.values() if isinstance(status, NodeStatus)]
    proposes_commands = any(APPLICATIONS[status.application].state_machine().has_deadlines for status in statuses)
    maximum = math.inf if proposes_commands else counts.completed + counts.indeterminate
    passed = all(counts.completed <= count <= maximum for count in applied.values())
    return CheckResult(name, Verdict.OK if passed else Verdict.VIOLATION, text)


def check_one_slot_each(before: Statuses, after: Statuses, completed: int) -> CheckResult:
    """Check that the log grew by exactly one slot per write, as it should in a run without faults."""
    slots = {
        current.applied - previous.applied
        for node, current in after.items()
        if isinstance(current, NodeStatus) and isinstance(previous := before.get(node), NodeStatus)
    }
    text = f"{completed:,} writes, {' and '.join(f'{count:,}' for count in sorted(slots))} slots"
    return CheckResult("each request used one slot", Verdict.OK if slots == {completed} else Verdict.VIOLATION, text)


def count_applied(before: Statuses, after: Statuses) -> dict[int, int]:
    """Return the number of commands that each node applied, omitting nodes that loaded a newer snapshot."""
    pairs = [(before.get(node), current) for node, current in after.items()]
    return {
        current.node: current.commands.applied - previous.commands.applied
        for previous, current in pairs
        if isinstance(previous, NodeStatus) and isinstance(current, NodeStatus)
        if current.commands.from_snapshot == previous.commands.from_snapshot
    }


def check_limits(
    scenario: ScenarioResult, median_ms: float | None, worst_ms: float | None, changes: int | None
) -> list[CheckResult]:
    """Check outage durations and the number of leader changes against the limits that are not None."""
    leader_changes = sum(impact.leader_changed for impact in scenario.faults)
    observed = (
        ("median outage", scenario.median_ms, median_ms, " ms"),
        ("longest outage", scenario.worst_ms, worst_ms, " ms"),
        ("leader changes", leader_changes, changes, ""),
    )
    return [
        CheckResult(
            name,
            Verdict.OK if value <= limit else Verdict.MISSED,
            f"{value:.0f}{unit}, limit {limit:.0f}{unit}",
        )
        for name, value, limit, unit in observed
        if limit is not None
    ]


def check_leader_changes(
    before: Statuses, after: Statuses, faulted: Collection[int], minimum: int, maximum: int
) -> CheckResult:
    """Check that the number of leader changes is within the expected range.

    Restarted nodes are ignored. So are faulted nodes, unless the fault affected all nodes, because a partitioned node
    counts rediscovering the same leader as a change.
    """
    name = "the leader changed as expected"
    observed = [
        current.leader_changes - previous.leader_changes
        for node, current in after.items()
        if isinstance(current, NodeStatus) and isinstance(previous := before.get(node), NodeStatus)
        if (node not in faulted or len(faulted) == len(after))
        and previous.pid == current.pid
        and previous.uptime_s <= current.uptime_s
    ]
    if not observed:
        return CheckResult(
            name,
            Verdict.SKIPPED if maximum > 1 else Verdict.UNKNOWN,
            "cannot be determined: every node was faulted or restarted",
        )
    leader_changes = max(observed)
    expected = f"{minimum}" if minimum == maximum else f"{minimum} to {maximum}"
    text = f"{leader_changes} time{'s' * (leader_changes != 1)}, expected {expected}"
    return CheckResult(name, Verdict.OK if minimum <= leader_changes <= maximum else Verdict.VIOLATION, text)


def check_breakdowns(scenario: ScenarioResult) -> list[CheckResult]:
    """Check that the phases of each failover account for the outage."""
    if not scenario.breakdowns:
        return []
    text = "; ".join(
        f"{breakdown.gap_ms:.1f} ms, of which {abs(breakdown.remainder_ms):.1f} ms are unattributed"
        for breakdown in scenario.breakdowns
    )
    passed = all(breakdown.is_explained for breakdown in scenario.breakdowns)
    return [CheckResult("the phases account for the outage", Verdict.OK if passed else Verdict.MISSED, text)]
