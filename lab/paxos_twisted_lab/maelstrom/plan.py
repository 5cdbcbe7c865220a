"""The parameters of a Maelstrom run."""

from collections.abc import Sequence
from typing import NamedTuple

from paxos_twisted_lab.maelstrom.workloads import Workload, WorkloadOptions


class RunPlan(NamedTuple):
    """The workload, nemeses and cluster parameters with which to test programs. The defaults are those of `grade`."""

    workload: type[Workload]
    nemeses: Sequence[str]
    nodes: int
    seed: int
    options: WorkloadOptions = WorkloadOptions(is_grading=True)
    concurrency: int | None = None
    """The number of clients, or None for two per node."""
    rate: float = 300.0
    """Requests per second, across all clients."""
    time_limit_s: float | None = None
    """The duration of the load in each test case, or None for the nemesis's default."""
    nemesis_interval_s: float = 5.0
    latency_ms: float = 2.5
    latency_dist: str = "uniform"
    topology: str = "grid"
    services: Sequence[str] | None = None
    """The services that nodes may use, or None for those of the workload."""
    availability: float = 0.0
    """The fraction of requests that must succeed."""
    polls_final_reads: bool = True
    """Whether to repeat the final reads until they are correct. Maelstrom instead waits, and then reads once."""
