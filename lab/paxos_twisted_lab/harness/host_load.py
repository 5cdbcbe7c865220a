"""Measurement of how busy the hosts were during an experiment, to tell overload from a slow failover."""

import os
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from paxos_twisted.common.portability import read_cpu_ticks

SATURATED_CPU_SHARE: Final = 0.9
"""The CPU utilization from which a host counts as saturated, in reports and alerts."""

BOOT_TOLERANCE_NS: Final = 1_000_000
"""The largest difference between two readings of one kernel's boot time."""


class HostSample(NamedTuple):
    """A reading of a host's CPU counters."""

    boot_ns: int
    busy_ticks: int
    total_ticks: int
    load_average: float
    cpus: int


@dataclass(frozen=True)
class HostLoad:
    """The load of one machine between two samples."""

    hosts: str
    """The names of the hosts that share the machine."""
    cpu_share: float
    """The utilization of all CPUs by all processes, from 0 to 1."""
    load_average: float
    cpus: int

    @property
    def is_saturated(self) -> bool:
        """Whether processes are likely to have waited for a CPU."""
        return self.cpu_share >= SATURATED_CPU_SHARE

    def __str__(self) -> str:
        return f"{self.hosts}: CPU {self.cpu_share:.0%}, load average {self.load_average:.1f} on {self.cpus} CPUs"


def read_boot_ns() -> int:
    """Return the Unix time at which the kernel booted. Unlike the boot ID, it is shared by a machine's containers."""
    # A preemption between the two readings can only decrease the difference.
    return max(time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME) for _ in range(5))


def sample_host() -> HostSample | None:
    """Read this host's counters, or return None if it has none."""
    ticks = read_cpu_ticks()
    return ticks and HostSample(read_boot_ns(), *ticks, os.getloadavg()[0], os.cpu_count() or 1)


def group_by_machine(boot_times_ns: Mapping[str, int]) -> list[list[str]]:
    """Group the hosts that run on the same kernel. Virtual machines on one server cannot be recognized."""
    groups: list[list[str]] = []
    for host, boot_ns in boot_times_ns.items():
        for group in groups:
            if abs(boot_times_ns[group[0]] - boot_ns) <= BOOT_TOLERANCE_NS:
                group.append(host)
                break
        else:
            groups.append([host])
    return groups


def describe_placement(boot_times_ns: Mapping[str, int]) -> str:
    """Describe where nodes run, given the boot time of each node's host."""
    machines = len(group_by_machine(boot_times_ns))
    if machines == len(boot_times_ns):
        return "each on its own host"
    return f"on hosts that share {'one machine' if machines == 1 else f'{machines} machines'}"


def measure_load(before: Mapping[str, HostSample], after: Mapping[str, HostSample]) -> list[HostLoad]:
    """Return the load of each machine that was sampled twice without a reboot in between."""
    loads = []
    for hosts in group_by_machine({host: sample.boot_ns for host, sample in before.items()}):
        for first, last in ((before[host], after[host]) for host in hosts if host in after):
            if (ticks := last.total_ticks - first.total_ticks) > 0:
                share = min(1.0, (last.busy_ticks - first.busy_ticks) / ticks)
                loads.append(HostLoad(", ".join(hosts), round(share, 2), round(last.load_average, 1), last.cpus))
                break
    return loads


def parse_reactor_lag(metrics: str) -> dict[float, float]:
    """Extract the cumulative counts of the reactor lag histogram from a node's metrics, by upper bound in seconds."""
    prefix = 'paxos_reactor_lag_seconds_bucket{le="'
    buckets = (line.removeprefix(prefix).split('"} ') for line in metrics.splitlines() if line.startswith(prefix))
    return {float(bound): float(count) for bound, count in buckets}


def find_longest_lag_s(histograms: Iterable[tuple[Mapping[float, float], Mapping[float, float]]]) -> float | None:
    """Return the lower bound of the highest bucket that grew in any (before, after) pair, or None if none did."""
    lags_s = []
    for before, after in histograms:
        lower_s = counted = 0.0
        for bound_s in sorted(after):
            growth = after[bound_s] - before.get(bound_s, 0)
            if growth > counted:
                lags_s.append(lower_s)
            lower_s = bound_s
            counted = growth
    return max(lags_s, default=None)
