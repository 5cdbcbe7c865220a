"""Scaling of timeouts on a busy host."""

import os


def load_factor() -> float:
    """Estimate the slowdown relative to an idle host, as the load average per CPU but at least 1."""
    load, *_ = os.getloadavg()
    return max(1.0, load / (os.cpu_count() or 1))
