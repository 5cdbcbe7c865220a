"""Fixtures for the tests with third-party etcd clients."""

from collections.abc import Iterator

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.helpers import run_etcd_application


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Start three nodes with TLS and default timeouts."""
    with run_etcd_application(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster
