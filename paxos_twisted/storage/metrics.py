"""Storage metrics, written only by the writer thread and read by the metrics endpoint."""

from bisect import bisect_left

COMMIT_BUCKETS_S = (
    0.0001, 0.0002, 0.0004, 0.0008, 0.0016, 0.0032, 0.0064, 0.01, 0.0256, 0.0512, 0.1, 0.2048, 0.4096, 1.0, 1.6384,
    3.2768,
)  # fmt: skip
"""Upper bounds of the commit latency buckets, not including the overflow bucket.

Each doubles the previous one, except that the alert thresholds (10 ms, 100 ms, 1 s) replace a nearby bound.
"""


class StoreMetrics:
    """Counters and gauges of one store."""

    __slots__ = (
        "bytes_written",
        "commit_seconds",
        "commit_seconds_sum",
        "commits",
        "corrupt_chunks",
        "errors",
        "free_bytes",
        "freelist_bytes",
        "rows_written",
        "size_bytes",
        "wal_bytes",
    )

    def __init__(self) -> None:
        self.commits = 0
        self.commit_seconds = [0] * (len(COMMIT_BUCKETS_S) + 1)
        """Number of commits in each latency bucket (not cumulative)."""
        self.commit_seconds_sum = 0.0
        self.rows_written = 0
        self.bytes_written = 0
        """Total size of the log rows and snapshot chunks written."""
        self.wal_bytes = 0
        """Size of the write-ahead log, sampled about once per second."""
        self.size_bytes = 0
        """Size of the database file, sampled about once per second."""
        self.free_bytes = 0
        """Free space on the file system, sampled about once per second."""
        self.freelist_bytes = 0
        """Size of the unused database pages, which SQLite reuses before growing the file."""
        self.errors = 0
        """Number of failed disk operations, including those due to lack of space."""
        self.corrupt_chunks = 0
        """Number of snapshot chunks found to be corrupt when a peer requested them."""

    def add_commit(self, seconds: float) -> None:
        """Record a commit and its duration."""
        self.commits += 1
        self.commit_seconds_sum += seconds
        self.commit_seconds[bisect_left(COMMIT_BUCKETS_S, seconds)] += 1
