"""Commands overflow the stack of real nodes, at depths on both sides of the limit."""

import resource
import shutil
from bisect import bisect_left
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted_client import OutcomeUnknownError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.statemachine import overflowing
from tests.statemachine.overflowing import WAYS, Overflowing

pytestmark = pytest.mark.integration


@contextmanager
def largest_stack() -> Iterator[None]:
    """Let the processes that start meanwhile have as much stack as `ulimit -s` can give them."""
    limits = resource.getrlimit(resource.RLIMIT_STACK)
    resource.setrlimit(resource.RLIMIT_STACK, (limits[1], limits[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_STACK, limits)


@patch.dict(APPLICATIONS)
def test_replicas_agree_and_tell_the_truth(tmp_path: Path) -> None:
    application = find_application(str(shutil.copy(overflowing.__file__, tmp_path))).name
    config = "failure_detector: {timeout: 10s}\n"
    with LocalCluster.create(tmp_path, application=application, extra_config=config) as cluster:
        cluster.start()
        cluster.wait_ready()
        with largest_stack():
            cluster.restart(2)
        cluster.wait_ready()
        keys = count()
        applied: dict[int, int] = {}
        with connect(cluster.config_path, Overflowing, timeout=120) as client:

            def overflows(way: str, depth: int) -> bool:
                try:
                    client.call(Overflowing.run, key := next(keys), way, depth)
                except OutcomeUnknownError as error:
                    assert "the application raised" in str(error)
                    return True
                applied[key] = 1
                return False

            limits = {way: bisect_left(range(30_000), True, key=partial(overflows, way)) for way in WAYS}
            assert all(1000 < limit < 30_000 for limit in limits.values()), limits
            assert overflows("json", 200_000)
            verify = "paxosctl", "--config", cluster.config_path, "--timeout=120s", "verify", "--wait=120s"
            check_output(*verify)
            # The restarted nodes replay the log, which they compare with its checksums, and have not warmed up.
            cluster.stop(*cluster.members)
            cluster.start()
            cluster.wait_ready(timeout_s=120)
            for way, limit in limits.items():
                assert (overflows(way, limit - 1), overflows(way, limit)) == (False, True), way
            assert client.call(Overflowing.list_rows) == applied
            check_output(*verify)
