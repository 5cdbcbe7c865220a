"""Measurement of a running system and of the host."""

import contextlib
import gc
import os
import platform
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.load import Load
from benchmarks.results import Metrics
from benchmarks.sample import Sample, percentile
from benchmarks.systems.system import System
from benchmarks.usage import Usage, read_usage

SYNC_PROBES = 50
SETTLE_POLLS_MAX = 20
SETTLE_POLL_S = 0.1
IDLE_CORES_MAX = 0.25


def measure(system: System, load: Load, seconds: float) -> Metrics:
    """Run one workload against a running system. CPU time and disk writes are per request, summed over all nodes.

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
    (before, client_before), (after, client_after) = usage_samples
    wait_until_idle(system)
    return summarize_sample(sample, client_after - client_before) | {
        "server_us": (after.cpu_s - before.cpu_s) / sample.commands * 1e6,
        "written_kb": (after.written_bytes - before.written_bytes) / sample.commands / 1e3,
        "rss_mib": after.peak_rss_bytes / 2**20,
    }


def summarize_sample(sample: Sample, client_cpu_s: float) -> Metrics:
    """Return the client-side metrics of a run."""
    return {
        "rate": sample.throughput,
        "p50_ms": sample.percentile_ms(50),
        "p99_ms": sample.percentile_ms(99),
        "client_us": client_cpu_s / sample.commands * 1e6,
    }


def wait_until_idle(system: System) -> None:
    """Give background work such as a snapshot time to end, so that it does not slow down the next system."""
    for _ in range(SETTLE_POLLS_MAX):
        before_s = read_usage(system.pids()).cpu_s
        time.sleep(SETTLE_POLL_S)
        if read_usage(system.pids()).cpu_s - before_s < IDLE_CORES_MAX * SETTLE_POLL_S:
            return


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
