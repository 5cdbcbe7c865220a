"""The properties that every experiment must show, each with its verdict. What nodes say of each other when all is quiet
is judged in `paxos_twisted.admin.consistency_check`."""

import math
from collections.abc import Collection, Sequence
from typing import NamedTuple

from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.admin.consistency_check import Check, Statuses, Verdict
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_lab.report.model import Scenario


class Counts(NamedTuple):
    """What clients know of commands that take slots."""

    answered: int
    maybe: int
    """So many more may have taken effect: those with an unknown outcome, and reads that were repeated."""


def answered_all(answered: int, wanted: int, refused: int, unknown: int) -> Check:
    """Whether every request was answered."""
    text = f"{answered:,} of {wanted:,}"
    if answered != wanted:
        text += f"; {refused:,} refused, {unknown:,} unknown"
    return Check("every request was answered", Verdict.OK if answered == wanted else Verdict.VIOLATION, text)


def linearizable(verdict: Verdict, operations: int, clients: int, why: Sequence[str]) -> Check:
    """Whether one correct application could have given these answers."""
    text = "\n".join(why) or f"{operations:,} operations of {clients} clients"
    return Check("what clients saw is linearizable", verdict, text)


def took_effect_once(before: Statuses, after: Statuses, counts: Counts) -> Check:
    """Whether each node has executed what was answered, and nothing twice. Where nodes propose commands of their own,
    as at the end of an auction, there may be more."""
    name = "each request took effect once"
    grown = growth(before, after)
    if not grown:
        return Check(name, Verdict.SKIPPED, "on every node the beginning came with a snapshot")
    seen = " and ".join(f"{count:,}" for count in sorted(set(grown.values())))
    upto = f" to {counts.answered + counts.maybe:,}" if counts.maybe else ""
    text = f"{counts.answered:,}{upto} that write, {seen} on {len(grown)} nodes"
    known = [status for status in after.values() if isinstance(status, NodeStatus)]
    has_own = any(APPLICATIONS[status.application].state_machine().has_deadlines for status in known)
    most = math.inf if has_own else counts.answered + counts.maybe
    is_well = all(counts.answered <= count <= most for count in grown.values())
    return Check(name, Verdict.OK if is_well else Verdict.VIOLATION, text)


def took_one_slot(before: Statuses, after: Statuses, answered: int) -> Check:
    """Whether the log grew by exactly what clients have asked for: so it is where nothing goes wrong."""
    slots = {
        now.applied - then.applied
        for node, now in after.items()
        if isinstance(now, NodeStatus) and isinstance(then := before.get(node), NodeStatus)
    }
    text = f"{answered:,} that write, {' and '.join(f'{count:,}' for count in sorted(slots))} slots"
    return Check("each request took one slot", Verdict.OK if slots == {answered} else Verdict.VIOLATION, text)


def growth(before: Statuses, after: Statuses) -> dict[int, int]:
    """How many commands have taken effect on each node meanwhile, if none of them came with a snapshot."""
    pairs = [(before.get(node), now) for node, now in after.items()]
    return {
        now.node: now.commands.applied - then.commands.applied
        for then, now in pairs
        if isinstance(then, NodeStatus) and isinstance(now, NodeStatus)
        if now.commands.from_snapshot == then.commands.from_snapshot
    }


def no_worse_than(scene: Scenario, median_ms: float | None, worst_ms: float | None, changes: int | None) -> list[Check]:
    """Whether clients waited no longer than promised, and leadership moved no more often."""
    moved = sum(strike.leader_changed for strike in scene.strikes)
    seen = (
        ("median wait", scene.median_ms, median_ms, " ms"),
        ("longest wait", scene.worst_ms, worst_ms, " ms"),
        ("leader changes", moved, changes, ""),
    )
    return [
        Check(
            name,
            Verdict.OK if value <= limit else Verdict.MISSED,
            f"{value:.0f}{unit}, at most {limit:.0f}{unit} are promised",
        )
        for name, value, limit, unit in seen
        if limit is not None
    ]


def led_as_expected(before: Statuses, after: Statuses, struck: Collection[int], least: int, most: int) -> Check:
    """Whether leadership moved as often as expected, by the word of nodes that ran on and were left alone: one
    that is cut off loses sight of its leader, and finds it again."""
    name = "leadership moved as expected"
    seen = [
        now.leader_changes - then.leader_changes
        for node, now in after.items()
        if isinstance(now, NodeStatus) and isinstance(then := before.get(node), NodeStatus)
        if (node not in struck or len(struck) == len(after)) and then.pid == now.pid and then.uptime_s <= now.uptime_s
    ]
    if not seen:
        return Check(name, Verdict.OK if most > 1 else Verdict.UNKNOWN, "all nodes were restarted: nobody can tell")
    moved = max(seen)
    expected = f"{least}" if least == most else f"{least} to {most}"
    text = f"{moved} time{'s' * (moved != 1)}, expected {expected}"
    return Check(name, Verdict.OK if least <= moved <= most else Verdict.VIOLATION, text)


def explained(scene: Scenario) -> list[Check]:
    """Whether the phases of each failover make up the wait that it caused."""
    if not scene.anatomies:
        return []
    text = "; ".join(
        f"{one.gap_ms:.1f} ms, of which {abs(one.remainder_ms):.1f} ms belong to no phase" for one in scene.anatomies
    )
    is_well = all(anatomy.is_explained for anatomy in scene.anatomies)
    return [Check("the phases make up the wait", Verdict.OK if is_well else Verdict.MISSED, text)]
