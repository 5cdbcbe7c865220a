"""Replica consistency checks for a quiescent cluster, used by `paxosctl verify`, the demo and soak tests."""

import time
from collections.abc import Callable, Iterable, Mapping
from enum import StrEnum
from typing import Final

import msgspec

from paxos_twisted.admin.admin_client import AdminClient, NodeError, fetch_statuses, find_leader
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId, Role

POLL_INTERVAL_S: Final = 0.02

LEADERLESS_ENGINES: Final = frozenset({"epaxos"})
"""Engines in which every node serves clients.

Their replicas execute commands in different orders, so equal counts imply equal state only at quiescence.
"""

Statuses = Mapping[NodeId, NodeStatus | NodeError]


class Verdict(StrEnum):
    """The outcome of a check."""

    OK = "ok"
    VIOLATION = "violation"
    UNKNOWN = "unknown"
    """The check was inconclusive, for example because a node is unreachable or the cluster is busy."""
    OVER_LIMIT = "over limit"
    """The behavior was correct, but slower than its limit allows."""
    SKIPPED = "skipped"
    """The check did not apply."""


VERDICT_SYMBOLS: Final[Mapping[str, str]] = {
    Verdict.OK: "✓",
    Verdict.VIOLATION: "✗",
    Verdict.UNKNOWN: "?",
    Verdict.OVER_LIMIT: "!",
    Verdict.SKIPPED: "–",
}
"""The symbol printed before a check's name."""


class CheckResult(msgspec.Struct, frozen=True, omit_defaults=True):
    """The name, verdict and details of one check."""

    name: str
    verdict: Verdict
    text: str
    """Human-readable details."""
    is_timing: bool = False
    """Whether the check concerns speed rather than safety, so that a busy host can cause it to fail."""


def check_consistency(statuses: Statuses) -> list[CheckResult]:
    """Compare node statuses, which need not have been sampled at the same instant.

    A difference that is legitimate while commands are in flight yields `UNKNOWN` rather than `VIOLATION`.
    """
    reachable = {node: status for node, status in statuses.items() if isinstance(status, NodeStatus)}
    checks = [_check_reachability(statuses)]
    if reachable:
        if is_leaderless(reachable.values()):
            checks += [
                _check_progress(reachable),
                _check_quiescent_state_hashes(reachable),
                _check_slot_accounting(reachable),
            ]
        else:
            checks += [
                _check_single_leader(reachable),
                _check_progress(reachable),
                _check_state_hashes(reachable),
                _check_slot_accounting(reachable),
            ]
            checks += _check_command_counts(reachable)
    return checks


def overall_verdict(checks: Iterable[CheckResult]) -> Verdict:
    """Return the most severe verdict among `checks`."""
    return worst_verdict(check.verdict for check in checks)


def worst_verdict(verdicts: Iterable[Verdict]) -> Verdict:
    """Return the most severe verdict, in the order violation, unknown, over limit, ok."""
    present = set(verdicts)
    by_severity = (Verdict.VIOLATION, Verdict.UNKNOWN, Verdict.OVER_LIMIT)
    return next((verdict for verdict in by_severity if verdict in present), Verdict.OK)


def is_leaderless(statuses: Iterable[NodeStatus]) -> bool:
    """Return whether the nodes run a leaderless engine."""
    return any(status.engine in LEADERLESS_ENGINES for status in statuses)


def is_available(statuses: Iterable[NodeStatus | NodeError]) -> bool:
    """Return whether a node reports being the leader or, with a leaderless engine, being ready."""
    reachable = [status for status in statuses if isinstance(status, NodeStatus)]
    return any(status.ready for status in reachable) if is_leaderless(reachable) else find_leader(reachable) is not None


def is_quiescent(previous: Statuses, current: Statuses) -> bool:
    """Return whether two consecutive samples show a converged, idle cluster.

    All nodes must have applied and hashed the same slots, with no progress between the samples. Unless the engine is
    leaderless, they must also agree on a single leader.
    """
    slots = set()
    reported_leaders = set()
    claimed_leaders = set()
    for node, status in current.items():
        earlier = previous.get(node)
        if not (isinstance(status, NodeStatus) and isinstance(earlier, NodeStatus)):
            return False
        if not status.adu == status.applied == status.state_hash.slot == earlier.applied:
            return False
        slots.add(status.applied)
        reported_leaders.add(status.leader)
        if status.role == Role.LEADER:
            claimed_leaders.add(status.node)
    if is_leaderless(status for status in current.values() if isinstance(status, NodeStatus)):
        return len(slots) == 1
    return len(slots) == len(reported_leaders) == 1 and reported_leaders == claimed_leaders


def wait_until_quiescent(
    apis: Mapping[NodeId, AdminClient],
    timeout_s: float,
    *,
    clock: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
    fetch: Callable[[Mapping[NodeId, AdminClient]], Statuses] = fetch_statuses,
) -> tuple[Statuses, bool]:
    """Poll the nodes until the cluster is quiescent, a violation is found or `timeout_s` elapses.

    Returns:
        The last statuses, and whether the cluster was quiescent.
    """
    deadline = clock() + timeout_s
    previous = fetch(apis)
    while True:
        sleep(POLL_INTERVAL_S)
        current = fetch(apis)
        if is_quiescent(previous, current):
            return current, True
        if clock() >= deadline or overall_verdict(check_consistency(current)) is Verdict.VIOLATION:
            return current, False
        previous = current


def _check_reachability(statuses: Statuses) -> CheckResult:
    unreachable = {node: status for node, status in statuses.items() if isinstance(status, NodeError)}
    if unreachable:
        return CheckResult(
            "all nodes reachable",
            Verdict.UNKNOWN,
            "; ".join(f"node {node}: {error}" for node, error in unreachable.items()),
        )
    return CheckResult("all nodes reachable", Verdict.OK, "1 node" if len(statuses) == 1 else f"{len(statuses)} nodes")


def _check_single_leader(reachable: Mapping[NodeId, NodeStatus]) -> CheckResult:
    """Check that no round has two leaders. Leaders of different rounds may overlap briefly."""
    name = "one leader"
    rounds: dict[int, int] = {}
    for status in reachable.values():
        if status.role == Role.LEADER:
            if status.round in rounds:
                text = f"nodes {rounds[status.round]} and {status.node} both lead round {status.round}"
                return CheckResult(name, Verdict.VIOLATION, text)
            rounds[status.round] = status.node
    leaders = {status.leader for status in reachable.values()}
    if len(leaders) == 1 and len(rounds) == 1:
        rnd, node = next(iter(rounds.items()))
        return CheckResult(name, Verdict.OK, f"node {node}, round {rnd}")
    return CheckResult(name, Verdict.UNKNOWN, "nodes disagree on the leader (an election may be in progress)")


def _check_progress(reachable: Mapping[NodeId, NodeStatus]) -> CheckResult:
    name = "same slots decided and applied"
    if len({status.adu for status in reachable.values()} | {status.applied for status in reachable.values()}) == 1:
        slots = next(iter(reachable.values())).adu + 1
        return CheckResult(name, Verdict.OK, f"{slots:,} slots")
    text = ", ".join(f"node {node}: {status.applied + 1:,} of {status.adu + 1:,}" for node, status in reachable.items())
    return CheckResult(name, Verdict.UNKNOWN, f"not converged; applied slots: {text}")


def _check_state_hashes(reachable: Mapping[NodeId, NodeStatus]) -> CheckResult:
    """Check that state hashes for the same slot are equal, which must hold at all times."""
    name = "same state"
    digests: dict[int, dict[str, list[NodeId]]] = {}
    for node, status in reachable.items():
        if not status.state_hash.digest:
            return CheckResult(name, Verdict.UNKNOWN, f"node {node} has no hash yet")
        digests.setdefault(status.state_hash.slot, {}).setdefault(status.state_hash.digest, []).append(node)
    for slot, groups in digests.items():
        if len(groups) > 1:
            text = "; ".join(f"nodes {_format_ids(nodes)} have hash {digest[:12]}" for digest, nodes in groups.items())
            return CheckResult(name, Verdict.VIOLATION, f"after slot {slot}: {text}")
    if len(digests) > 1:
        return CheckResult(name, Verdict.UNKNOWN, "the nodes reported hashes for different slots")
    slot, groups = next(iter(digests.items()))
    return CheckResult(name, Verdict.OK, f"hash {next(iter(groups))[:12]} after slot {slot}")


def _check_quiescent_state_hashes(reachable: Mapping[NodeId, NodeStatus]) -> CheckResult:
    """Compare state hashes only if every node has executed all the commands it knows of."""
    quiescent_slots = {
        status.applied for status in reachable.values() if status.adu == status.applied == status.state_hash.slot
    }
    if len(quiescent_slots) == 1 and all(status.adu == status.state_hash.slot for status in reachable.values()):
        return _check_state_hashes(reachable)
    return CheckResult("same state", Verdict.UNKNOWN, "the cluster is not quiescent")


def _check_slot_accounting(reachable: Mapping[NodeId, NodeStatus]) -> CheckResult:
    name = "slots = commands + no-ops + duplicates"
    for node, status in reachable.items():
        if status.commands.slots != status.applied + 1:
            text = f"node {node} applied {status.applied + 1:,} slots but counts {status.commands.slots:,}"
            return CheckResult(name, Verdict.VIOLATION, text)
    fully_replayed = [status for status in reachable.values() if not status.commands.from_snapshot]
    if not fully_replayed:
        return CheckResult(name, Verdict.OK, "consistent on every node (earlier slots were loaded from a snapshot)")
    status = max(fully_replayed, key=lambda status: status.applied)
    commands = status.commands
    text = f"{commands.slots:,} = {commands.applied:,} + {commands.noops:,} + {commands.duplicates:,}"
    return CheckResult(name, Verdict.OK, text)


def _check_command_counts(reachable: Mapping[NodeId, NodeStatus]) -> list[CheckResult]:
    """Check that nodes that replayed the same slots without a snapshot counted the same outcomes."""
    counts_by_slot: dict[int, dict[tuple[int, int, int], list[NodeId]]] = {}
    for node, status in reachable.items():
        commands = status.commands
        if not commands.from_snapshot:
            counts = (commands.applied, commands.noops, commands.duplicates)
            counts_by_slot.setdefault(status.applied, {}).setdefault(counts, []).append(node)
    name = "same command counts"
    for slot, groups in counts_by_slot.items():
        if len(groups) > 1:
            text = "; ".join(f"nodes {_format_ids(nodes)} count {counts}" for counts, nodes in groups.items())
            return [CheckResult(name, Verdict.VIOLATION, f"(commands, no-ops, duplicates) up to slot {slot}: {text}")]
    return []


def _format_ids(nodes: list[NodeId]) -> str:
    return ", ".join(map(str, nodes))
