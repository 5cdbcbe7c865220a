"""Histogram bucket bounds shared by node and client metrics."""

from typing import Final

# Powers of two, except that the alert thresholds (10 ms, 100 ms, 1 s) replace the nearest bounds. Prometheus
# interpolates quantiles within a bucket, so a comparison with a threshold is exact only at a bucket bound.
COMMIT_BOUNDS: Final = (
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.01, 0.016, 0.032, 0.064, 0.1, 0.256, 0.512, 1.0, 2.048, 4.096, 8.192,
)  # fmt: skip
"""Bucket bounds for commit latency and round-trip time, in seconds."""

GAP_BOUNDS: Final = (0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0)
"""Bucket bounds for failover outages and other slow events, in seconds."""
