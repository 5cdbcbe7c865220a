"""Raw benchmark results, from which all tables and plots are rendered."""

import math
import statistics
from pathlib import Path
from typing import Final

import msgspec

Metrics = dict[str, float]
Case = str | int
"""The name of a workload, or a position on a plot's horizontal axis."""

METRIC_LABELS: Final = {
    "rate": "Requests/s",
    "p50_ms": "Median latency (ms)",
    "p99_ms": "p99 latency (ms)",
    "server_us": "Server CPU (µs/request)",
    "server_s": "Server CPU (s)",
    "client_s": "Client CPU (s)",
    "client_us": "Client CPU (µs/request)",
    "written_kb": "Disk writes (KB/request)",
    "rss_mib": "Peak memory per node (MiB)",
    "resident_mib": "Memory per node (MiB)",
    "resident_per_key": "Resident bytes per key",
    "anonymous_per_key": "Without mapped files",
    "attempts": "Attempts per client",
    "bystander_ms": "Longest write of a connected client (ms)",
    "restart_s": "Restart (s)",
    "round_trips": "Median latency (round trips)",
    "bytes_per_byte": "Bytes received per byte",
    "outage_ms": "Outage (ms)",
    "cpu_percent": "CPU per node (% of a core)",
    "elapsed_ms": "Time (ms)",
    "small_ms": "Time (ms)",
    "nodes_us": "Nodes' CPU (µs)",
    "caller_us": "Client's CPU (µs)",
    "large_ms": "× 10: time (ms)",
    "large_nodes_us": "× 10: nodes' CPU (µs)",
    "large_caller_us": "× 10: client's CPU (µs)",
    "growth": "Growth of CPU",
    "slowdown_1": "Slowdown, 1 in flight",
    "slowdown_32": "Slowdown, 32 in flight",
    "max_ms": "Maximum latency (ms)",
    "heavy_rate": "Heavy requests/s",
}


class Record(msgspec.Struct, frozen=True):
    """One measurement of one system."""

    system: str
    case: Case
    metrics: Metrics


class Results(msgspec.Struct):
    """The results of one section of the benchmark."""

    environment: list[str] = []
    """Descriptions of the command, host, versions and settings."""
    records: list[Record] = []
    failures: list[str] = []
    is_complete: bool = False

    @property
    def systems(self) -> list[str]:
        """The measured systems, in order of first appearance."""
        return list(dict.fromkeys(record.system for record in self.records))

    @property
    def cases(self) -> list[Case]:
        """The measured cases, in order of first appearance."""
        return list(dict.fromkeys(record.case for record in self.records))

    def select(self, system: str, case: Case, metric: str) -> list[float]:
        """Return every measured value of a metric."""
        return [
            record.metrics[metric]
            for record in self.records
            if (record.system, record.case) == (system, case) and metric in record.metrics
        ]

    def median(self, system: str, case: Case, metric: str) -> float:
        """Return the median of a metric, or NaN if it was not measured."""
        return statistics.median(self.select(system, case, metric) or [math.nan])

    def save(self, path: Path) -> None:
        """Replace `path` atomically, so that an interrupted run leaves a readable file."""
        temporary = path.with_suffix(".tmp")
        temporary.write_bytes(msgspec.json.format(msgspec.json.encode(self)) + b"\n")
        temporary.replace(path)
