"""A Prometheus server for tests, which are skipped if it is not installed."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from prometheus.servers import MissingProgram, Prometheus, prometheus, until

__all__ = ["Prometheus", "running", "until"]


@contextmanager
def running(folder: Path, targets: str, **more: str) -> Iterator[Prometheus]:
    """Run Prometheus with the given node targets. `extra_targets` adds target files by name."""
    try:
        with prometheus(folder, {"paxosnode": targets, **more}) as api:
            yield api
    except MissingProgram as missing:
        pytest.skip(str(missing))
