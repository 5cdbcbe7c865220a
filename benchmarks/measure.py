"""Measurement of a running system, and the data model for benchmark results."""

import contextlib
import gc
import os
import platform
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from benchmarks.load import Load
from benchmarks.sample import percentile
from benchmarks.systems.system import System
from benchmarks.usage import Usage, read_usage

SYNC_PROBES = 50


class Measurement(msgspec.Struct, frozen=True):
    """The result of one workload run against one system."""

    system: str
    load: Load
    throughput: float
    """Commands per second."""
    p50_ms: float
    p99_ms: float
    max_ms: float
    server_us: float
    """CPU time of all nodes, in microseconds per command."""
    client_us: float
    """CPU time of the load generator, in microseconds per command."""
    rss_mb: float
    """Total resident memory of all nodes at the end of the run."""
    written_bytes: float
    """Bytes written to disk by all nodes, per command."""


class Outage(msgspec.Struct, frozen=True):
    """The client-visible outage caused by killing the leader once."""

    system: str
    gap_ms: float


class SystemRun(msgspec.Struct, frozen=True):
    """Startup time and disk usage for one run of a system."""

    system: str
    start_s: float
    """Time from launch until the cluster was ready."""
    disk_mb: float
    """Disk usage of all nodes after all workloads, including preallocated blocks."""


class SystemInfo(msgspec.Struct, frozen=True):
    """The version and configuration of a system under test."""

    system: str
    title: str
    version: str
    settings: list[str]
    command: str


class Results(msgspec.Struct):
    """The serializable results of a comparison, from which tables and plots are generated."""

    environment: list[str]
    """Lines that describe the command, host and method."""
    systems: list[SystemInfo] = []
    measurements: list[Measurement] = []
    outages: list[Outage] = []
    runs: list[SystemRun] = []
    notes: list[str] = []
    """Messages about skipped or failed measurements."""


def measure(system: System, load: Load, seconds: float) -> Measurement:
    """Run one workload against a running system.

    Raises:
        LoadError: A request failed or timed out.
        ClusterError: The cluster has no leader, or a node exited.
        OSError: A connection failed.
    """
    usage_samples: list[tuple[Usage, float]] = []

    def sample_usage() -> None:
        usage_samples.append((read_usage(system.pids()), system.client_cpu_s()))

    with _disable_gc():
        sample = system.load(load, seconds, sample_usage, sample_usage)
    commands = sample.commands * load.batch
    (before, client_before), (after, client_after) = usage_samples
    sorted_rtts = sorted(sample.rtts_s)
    return Measurement(
        system=system.name,
        load=load,
        throughput=commands / sample.seconds,
        p50_ms=percentile(sorted_rtts, 50) * 1e3,
        p99_ms=percentile(sorted_rtts, 99) * 1e3,
        max_ms=sorted_rtts[-1] * 1e3,
        server_us=(after.cpu_s - before.cpu_s) / commands * 1e6,
        client_us=(client_after - client_before) / commands * 1e6,
        rss_mb=after.rss_bytes / 1e6,
        written_bytes=(after.written_bytes - before.written_bytes) / commands,
    )


@contextlib.contextmanager
def _disable_gc() -> Iterator[None]:
    """Disable garbage collection, whose pauses would be measured as server latency."""
    gc.collect()
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def describe_host(directory: Path) -> str:
    """Describe this host, including the fsync latency of the disk that holds `directory`."""
    model = "unknown CPU"
    with contextlib.suppress(OSError):
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
        model = next((line.split(":", 1)[1].strip() for line in lines if line.startswith("model name")), model)
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    return (
        f"{len(os.sched_getaffinity(0))} cores ({model}), {memory:.0f} GiB, Linux {platform.release()}; "
        f"writing and syncing 4 KiB takes {measure_fsync_ms(directory):.2f} ms"
    )


def measure_fsync_ms(directory: Path) -> float:
    """Return the median time to append and fsync 4 KiB, in milliseconds."""
    durations = []
    path = directory / "probe"
    with path.open("wb", buffering=0) as file:
        for _ in range(SYNC_PROBES):
            start = time.perf_counter()
            file.write(bytes(4096))
            os.fdatasync(file.fileno())
            durations.append(time.perf_counter() - start)
    path.unlink()
    return percentile(durations, 50) * 1e3
