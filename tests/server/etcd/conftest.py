"""A running cluster with the etcd application."""

from collections.abc import Iterator

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import RELAXED_CONFIG


@pytest.fixture(scope="module")
def etcd_cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three nodes with TLS, shared by a module. The module may add configuration keys in `EXTRA_CONFIG`."""
    extra_config = RELAXED_CONFIG + getattr(request.module, "EXTRA_CONFIG", "")
    directory = tmp_path_factory.mktemp("etcd") / "cluster"
    with LocalCluster.create(directory, application="etcd", extra_config=extra_config) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster
