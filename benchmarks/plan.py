"""The sizes and durations of a benchmark run."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.load import Load

SYSTEMS: Final = ("ours", "etcd", "zookeeper", "pysyncobj")
WRITERS: Final = 64
WRITES: Final = Load(WRITERS, 1)
LARGE_WRITES: Final = Load(WRITERS, 1, 16 * 1024)
EQUAL_TIMEOUT_MS: Final = 100


class Plan(NamedTuple):
    """The parameters of all sections. The defaults are those of `make bench`."""

    systems: Sequence[str] = SYSTEMS
    baseline: Path | None = None
    directory: Path | None = None
    """The parent directory for node data."""
    seconds: float = 1.5
    rounds: int = 3
    warm_up_factor: float = 1.0
    writes: Load = WRITES
    """The load of warm-ups and of the sections that vary something else."""
    loads: Sequence[Load] = (
        Load(1, 1),
        WRITES,
        Load(8, 32),
        Load(1, 1, reads=10),
        Load(64, 1, reads=10),
        Load(64, 1, reads=9),
        LARGE_WRITES,  # Last, because later reads would return its values.
    )
    writers: Sequence[int] = (1, WRITERS)
    timeouts_ms: Sequence[int | None] = (None, EQUAL_TIMEOUT_MS)
    faults: Sequence[str] = ("killed", "hung")
    rates: Sequence[int] = (500, 1000, 2000, 4000, 6000, 9000, 13_000, 18_000, 25_000, 35_000, 50_000)
    state_seconds: Mapping[int, float] = {10_000: 6.0, 100_000: 6.0, 1_000_000: 60.0}
    """The minimum duration of the write load for each number of keys."""
    restarts: bool = True
    """Whether restarts are measured at each number of keys."""
    config: str = ""
    """Extra YAML for the configuration of Paxos-Twisted."""
    request_fraction: float = 1.0
    """The fraction of each workload's requests that etcd's benchmark tool sends, and of each feature's input."""
    pattern: str = ""
    """A regular expression that selects features by their titles."""

    def shrink(self) -> Plan:
        """Return a plan that only checks that everything runs."""
        return self._replace(
            seconds=0.2,
            rounds=1,
            warm_up_factor=0.05,
            writes=Load(4, 1),
            rates=(30, 100, 300),
            state_seconds={1000: 0.3, 3000: 0.3},
            config="snapshot_interval_slots: 1000\n",
            request_fraction=0.01,
        )
