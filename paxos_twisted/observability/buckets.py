"""Histogram bucket bounds shared by node and client metrics."""

from typing import Final

# Factors of two, with the thresholds of alerts (10 ms, 100 ms, 1 s) in place of the bounds next to them: a
# quantile is interpolated between bounds, so a threshold that is none would be compared with an invention.
COMMIT_BOUNDS: Final = (
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.01, 0.016, 0.032, 0.064, 0.1, 0.256, 0.512, 1.0, 2.048, 4.096, 8.192,
)  # fmt: skip
"""Commit and round trip times, seconds."""

GAP_BOUNDS: Final = (0.05, 0.1, 0.2, 0.3, 0.5, 1.0, 2.0, 5.0, 10.0, 30.0)
"""Failover gaps, seconds."""
