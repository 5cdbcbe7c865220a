"""A Prometheus server for tests, which are skipped if it is not installed."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from prometheus.servers import MissingProgramError, PrometheusClient, run_prometheus, wait_until

__all__ = ["PrometheusClient", "running_prometheus", "wait_until"]


@contextmanager
def running_prometheus(
    directory: Path, targets: str, cert_dir: Path | None = None, **extra_targets: str
) -> Iterator[PrometheusClient]:
    """Run Prometheus with the given node targets. `extra_targets` adds target files by name."""
    try:
        with run_prometheus(directory, {"paxosnode": targets, **extra_targets}, cert_dir=cert_dir) as api:
            yield api
    except MissingProgramError as error:
        pytest.skip(str(error))
