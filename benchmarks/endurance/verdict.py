"""The checks of an endurance run: correctness, progress and leveling off.

The first third of a run is its warm-up. A measure has leveled off if its average in the last third is within a
tolerance of that in the middle third. Each third spans several snapshots and fault cycles, so sawtooth patterns cancel
out. A leak that is slower than the tolerance goes unnoticed, which is why the results state both averages.
"""

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby, pairwise
from statistics import fmean, median
from typing import Final, NamedTuple

import msgspec

from paxos_twisted.admin.consistency_check import CheckResult, Verdict
from paxos_twisted.common.types import NodeId

SURVIVOR: Final = NodeId(3)
"""The node that is never restarted. Elections favor the highest ID."""

CHECKED_MINUTES_MIN: Final = 40
"""The shortest run whose first third fills the nodes' buffers."""

PROGRESS_MINUTES: Final = 5
SNAPSHOTS_PER_THIRD_MIN: Final = 3
LEADING_SHARE_MIN: Final = 1 / 3


class Change(NamedTuple):
    """A put with the checksum of its value, or a delete with None."""

    revision: int
    key: bytes
    checksum: int | None


class Reading(msgspec.Struct):
    """One line of the samples file."""

    minute: float
    values: dict[str, float]
    """The available measures. A node's measures have names such as "memory_mib/3"."""
    totals: dict[str, int]
    """The steps that each activity has completed so far."""
    faults: list[tuple[float, str]] = []
    """The minute and description of each fault since the previous reading."""


class Tolerance(NamedTuple):
    """The growth from the middle to the last third that counts as noise."""

    relative: float = 0
    absolute: float = 0
    average: Callable[[list[float]], float] = fmean


TOLERANCES: Final = {
    f"memory_mib/{SURVIVOR}": Tolerance(0.03),  # The other nodes restart too often to show a leak.
    **{f"descriptors/{node}": Tolerance(absolute=1.5) for node in (1, 2, 3)},
    **{f"disk_mib/{node}": Tolerance(0.03) for node in (1, 2, 3)},
    "latency_ms/p50": Tolerance(0.25, average=median),  # Faults would dominate a mean.
    "latency_ms/p99": Tolerance(0.5, average=median),
}


def check_changes(acknowledged: list[Change], watches: list[list[Change]], replicas: list[set[Change]]) -> list[str]:
    """Return the contradictions among acknowledged writes, watches of all keys, and the replicas' final contents."""
    seen = watches[0]
    revisions = [revision for revision, _ in groupby(change.revision for change in seen)]
    live = {change for change in {change.key: change for change in seen}.values() if change.checksum is not None}
    lost = set(acknowledged).difference(seen)
    problems = {
        "no write was acknowledged, so there is nothing to check": not acknowledged,
        f"{len(lost)} acknowledged writes are missing, such as {next(iter(lost), None)}": bool(lost),
        "a watch skipped or reordered revisions": any(after != before + 1 for before, after in pairwise(revisions)),
        # The workload never repeats a value or recreates a key.
        "a write was applied or delivered twice": len({(key, checksum) for _, key, checksum in seen}) < len(seen),
        "the watches received different events": any(other != seen for other in watches),
        "a replica's keys differ from the watched events": any(replica != live for replica in replicas),
    }
    return [problem for problem, is_present in problems.items() if is_present]


def check_readings(readings: Sequence[Reading]) -> Iterator[CheckResult]:
    """Check that the run exercised the cluster throughout, and that each measure leveled off."""
    stalled = sorted(step for step in readings[-1].totals if _has_stalled(readings, step))
    yield make_check(f"every activity progressed every {PROGRESS_MINUTES} minutes", not stalled, ", ".join(stalled))
    if readings[-1].minute < CHECKED_MINUTES_MIN:
        yield CheckResult("leveling off", Verdict.SKIPPED, f"not checked in less than {CHECKED_MINUTES_MIN} minutes")
        return
    snapshots = min(len(set(slots)) - 1 for slots in _select_thirds(readings, "snapshot_slot"))
    yield make_check("enough snapshots", snapshots >= SNAPSHOTS_PER_THIRD_MIN, f"at least {snapshots} per third")
    share = fmean(reading.values.get("leader") == SURVIVOR for reading in readings)
    yield make_check(f"node {SURVIVOR} led", share >= LEADING_SHARE_MIN, f"{share:.0%} of the time")
    for name, tolerance in TOLERANCES.items():
        before, after = map(tolerance.average, _select_thirds(readings, name))
        limit = before * (1 + tolerance.relative) + tolerance.absolute
        text = f"{before:.1f} in the middle third, {after:.1f} in the last (limit {limit:.1f})"
        if name.startswith("latency"):
            text += "; host load {:.1f} and {:.1f}".format(*map(median, _select_thirds(readings, "host_load")))
        yield make_check(f"{name} levels off", after <= limit, text)


def make_check(name: str, is_ok: bool, text: str) -> CheckResult:
    return CheckResult(name, Verdict.OK if is_ok else Verdict.VIOLATION, text)


def _has_stalled(readings: Sequence[Reading], step: str) -> bool:
    plateaus = (list(group) for _, group in groupby(readings, lambda reading: reading.totals[step]))
    return any(plateau[-1].minute - plateau[0].minute >= PROGRESS_MINUTES for plateau in plateaus)


def _select_thirds(readings: Sequence[Reading], name: str) -> Iterator[list[float]]:
    """Yield a measure's values in the middle and the last third. An empty third has NaN, which fails all checks."""
    for third in (1, 2):
        part = readings[len(readings) * third // 3 : len(readings) * (third + 1) // 3]
        yield [reading.values[name] for reading in part if name in reading.values] or [float("nan")]
