"""Checks of the properties that experiments must satisfy.

Consistency between quiescent nodes is checked in `paxos_twisted.admin.consistency_check`.
"""

import math
from collections.abc import Collection
from typing import NamedTuple

from paxos_twisted.admin.consistency_check import CheckResult, Statuses, Verdict
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.statemachine.optional import has_deadlines
from paxos_twisted_lab.harness.windowed_checker import WindowVerdict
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


def make_linearizability_check(result: WindowVerdict, clients: int, verification_reads: int) -> CheckResult:
    """Convert a linearizability verdict to a `CheckResult`."""
    text = "\n".join(result.explanation) or (
        f"{result.operations - verification_reads:,} operations from {clients} client{'s' * (clients != 1)}, "
        f"and {verification_reads:,} verification reads"
    )
    verdict = Verdict.SKIPPED if result.outcome is Outcome.NOT_CHECKED else Verdict(result.outcome.value)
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
    nodes = "1 node" if len(applied) == 1 else f"{len(applied)} nodes"
    text = f"{counts.completed:,}{range_suffix} commands, {observed} on {nodes}"
    if duplicates := count_duplicates(before, after):
        text += f"; duplicate slots: {duplicates:,}"
    statuses = [status for status in after.values() if isinstance(status, NodeStatus)]
    proposes_commands = any(has_deadlines(APPLICATIONS[status.application].state_machine()) for status in statuses)
    maximum = math.inf if proposes_commands else counts.completed + counts.indeterminate
    passed = all(counts.completed <= count <= maximum for count in applied.values())
    return CheckResult(name, Verdict.OK if passed else Verdict.VIOLATION, text)


def check_one_slot_each(before: Statuses, after: Statuses, completed: int) -> CheckResult:
    """Check that the log grew by exactly one slot per command, as it should in a run without faults.

    Retries and no-ops are safe. They only show that a timeout expired, so they count toward the timing verdict.
    """
    pairs = [
        (previous, current)
        for node, current in after.items()
        if isinstance(current, NodeStatus) and isinstance(previous := before.get(node), NodeStatus)
    ]
    slots = {current.applied - previous.applied for previous, current in pairs}
    text = f"{completed:,} commands, {' and '.join(f'{count:,}' for count in sorted(slots))} slots"
    verdict = Verdict.OK if slots == {completed} else Verdict.VIOLATION
    useful_slots = {_count_useful_slots(current) - _count_useful_slots(previous) for previous, current in pairs}
    if verdict is Verdict.VIOLATION and useful_slots == {completed}:
        verdict, text = Verdict.OVER_LIMIT, f"{text}; the others contain retries or no-ops"
    return CheckResult("each request used one slot", verdict, text, is_timing=verdict is Verdict.OVER_LIMIT)


def _count_useful_slots(status: NodeStatus) -> int:
    return status.applied - status.commands.duplicates - status.commands.noops


def count_applied(before: Statuses, after: Statuses) -> dict[int, int]:
    """Return the number of commands that each node applied, omitting nodes that loaded a newer snapshot."""
    return {new.node: new.commands.applied - old.commands.applied for old, new in _pair_comparable(before, after)}


def count_duplicates(before: Statuses, after: Statuses) -> int:
    """Return the number of slots whose commands the session table discarded."""
    pairs = _pair_comparable(before, after)
    return max((new.commands.duplicates - old.commands.duplicates for old, new in pairs), default=0)


def check_chosen_once(before: Statuses, after: Statuses, completed: int, read_retries: int) -> CheckResult:
    """Check that no retry took a second slot. One that did is safe, so it counts toward the timing verdict."""
    name = "no command was chosen twice"
    if not (applied := count_applied(before, after)):
        return CheckResult(name, Verdict.SKIPPED, "every node loaded a snapshot, so the counts are not comparable")
    # The session table does not record reads, so a duplicate read appears as an extra command.
    count = count_duplicates(before, after) + min(max(*applied.values(), completed) - completed, read_retries)
    verdict = Verdict.OVER_LIMIT if count else Verdict.OK
    return CheckResult(name, verdict, f"duplicate slots: {count:,}", is_timing=count > 0)


def _pair_comparable(before: Statuses, after: Statuses) -> list[tuple[NodeStatus, NodeStatus]]:
    pairs = [(before.get(node), current) for node, current in after.items()]
    return [
        (previous, current)
        for previous, current in pairs
        if isinstance(previous, NodeStatus) and isinstance(current, NodeStatus)
        if current.commands.from_snapshot == previous.commands.from_snapshot
    ]


def check_limits(
    scenario: ScenarioResult,
    median_ms: float | None,
    worst_ms: float | None,
    changes: int | None,
    derivation: str = "",
    *,
    healing_ms: float | None = None,
) -> list[CheckResult]:
    """Check outage durations and the number of leader changes against the limits that are not None.

    `derivation` explains the value of `worst_ms`, which is also the default for `healing_ms`. An outage without a limit
    yields a skipped check, so that the other checks cannot make the timing "ok".
    """
    leader_changes = sum(impact.leader_changed for impact in scenario.faults)
    healing_ms = (healing_ms or worst_ms) if scenario.heal_gap_ms else None
    # A client suffers from a wait whether or not it contains the election. If only the outage had a limit, a new leader
    # could pass by answering one request and then stalling.
    longer_wait_ms = max((wait.duration_ms for wait in scenario.longer_waits), default=0.0)
    unchecked = []
    if scenario.faults and not scenario.worst_ms:  # An outage of 0 ms would pass every limit.
        text = "not measured, because no client was waiting for a reply"
        unchecked.append(CheckResult("longest outage", Verdict.SKIPPED, text, is_timing=True))
        median_ms = worst_ms = None
    elif scenario.faults and worst_ms is None:
        text = f"{scenario.worst_ms:.0f} ms, not checked, because this fault has no limit"
        unchecked.append(CheckResult("longest outage", Verdict.SKIPPED, text, is_timing=True))
    wait_note = " (each longer wait replaces its outage)"
    observed = (
        ("median outage", scenario.median_outage_ms, median_ms, " ms", ""),
        ("median wait", scenario.median_wait_ms, median_ms if longer_wait_ms else None, " ms", wait_note),
        ("longest outage", scenario.worst_ms, worst_ms, " ms", derivation and f" ({derivation})"),
        ("longer wait", longer_wait_ms, worst_ms if longer_wait_ms else None, " ms", ""),
        ("outage at healing", scenario.heal_gap_ms, healing_ms, " ms", ""),
        ("leader changes", leader_changes, changes, "", ""),
    )
    return unchecked + [
        CheckResult(
            name,
            Verdict.OK if round(value) <= limit else Verdict.OVER_LIMIT,
            f"{value:.0f}{unit}, limit {limit:.0f}{unit}{note}",
            is_timing=True,
        )
        for name, value, limit, unit, note in observed
        if limit is not None
    ]


def count_leader_changes(before: Statuses, after: Statuses, faulted: Collection[int]) -> int | None:
    """Return the highest number of leader changes that a node saw, or None if no node can tell.

    Restarted nodes are ignored. So are faulted nodes, unless the fault affected all nodes, because a partitioned node
    counts rediscovering the same leader as a change.
    """
    observed = [
        current.leader_changes - previous.leader_changes
        for node, current in after.items()
        if isinstance(current, NodeStatus) and isinstance(previous := before.get(node), NodeStatus)
        if (node not in faulted or len(faulted) == len(after))
        and previous.pid == current.pid
        and previous.uptime_s <= current.uptime_s
    ]
    return max(observed, default=None)


def check_leader_changes(changes: int | None, minimum: int, maximum: int) -> CheckResult:
    """Check that the number of leader changes is within the expected range.

    An extra election is safe, and a busy host can cause one. Without the expected election, nothing was tested.
    """
    expected = f"expected {minimum}" if minimum == maximum else f"expected {minimum} to {maximum}"
    if changes is None:
        verdict = Verdict.UNKNOWN
        text = "not counted, because every node was faulted or restarted"
    elif changes < minimum:
        verdict = Verdict.UNKNOWN
        text = f"{changes}, {expected}: the fault did not have its intended effect"
    else:
        verdict = Verdict.OK if changes <= maximum else Verdict.OVER_LIMIT
        text = f"{changes}, {expected}"
    return CheckResult("leader changes", verdict, text, is_timing=verdict is not Verdict.UNKNOWN)
