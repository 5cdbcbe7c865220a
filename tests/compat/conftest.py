"""Fixtures for the tests with third-party etcd clients."""

from collections.abc import Iterator

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Start three nodes with TLS and default timeouts."""
    with LocalCluster.create(tmp_path_factory.mktemp("cluster"), application="etcd") as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster
        assert not cluster.take_failures()
        for node in cluster.members:
            assert "Traceback" not in cluster.log_path(node).read_text(), cluster.log_path(node)
