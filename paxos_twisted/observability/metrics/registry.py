"""The Prometheus registry with process metrics, shared by nodes and clients."""

import resource
import time
from collections.abc import Iterator

from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
lazy import psutil


class SandboxedProcessCollector(ProcessCollector):
    """A process collector that also works under systemd's `ProcSubset=pid`.

    The base class reads the boot time from /proc/stat, and exports nothing if that file is hidden.
    """

    def _boot_time(self) -> float:
        return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)


class PortableProcessCollector:
    """The standard process metrics on systems other than Linux, where prometheus_client does not provide them."""

    def collect(self) -> Iterator[Metric]:
        """Yield the current values."""
        process = psutil.Process()
        memory = process.memory_info()
        yield CounterMetricFamily("process_cpu_seconds", "Total user and system CPU time.", time.process_time())
        for name, description, value in (
            ("virtual_memory_bytes", "Virtual memory size in bytes.", memory.vms),
            ("resident_memory_bytes", "Resident memory size in bytes.", memory.rss),
            ("start_time_seconds", "Start time of the process since the Unix epoch.", process.create_time()),
            ("open_fds", "Number of open file descriptors.", process.num_fds()),
            ("max_fds", "Maximum number of open file descriptors.", resource.getrlimit(resource.RLIMIT_NOFILE)[0]),
        ):
            yield GaugeMetricFamily(f"process_{name}", description, value)


def new_registry(proc: str = "/proc") -> CollectorRegistry:
    """Create a registry with the process, garbage collector and platform metrics."""
    registry = CollectorRegistry()
    if hasattr(time, "CLOCK_BOOTTIME"):
        SandboxedProcessCollector(proc=proc, registry=registry)
    else:
        registry.register(PortableProcessCollector())
    GCCollector(registry=registry)
    PlatformCollector(registry=registry)
    return registry
