"""A running cluster with the etcd application."""

from collections.abc import Iterator
from contextlib import ExitStack, closing

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.relaxed_timeouts import RELAXED_CONFIG
from tests.server.etcd.clients import Client, Connect, JsonClient


@pytest.fixture(scope="module")
def etcd_cluster(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three nodes with TLS, shared by a module. The module may set `NODES`, and add keys in `EXTRA_CONFIG`."""
    extra_config = RELAXED_CONFIG + getattr(request.module, "EXTRA_CONFIG", "")
    directory = tmp_path_factory.mktemp("etcd") / "cluster"
    nodes = getattr(request.module, "NODES", 3)
    with LocalCluster.create(directory, nodes=nodes, application="etcd", extra_config=extra_config) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


@pytest.fixture
def connect(request: pytest.FixtureRequest, etcd_cluster: LocalCluster) -> Iterator[Connect]:
    """A function that opens a gRPC client or, with the parameter "json", a JSON client."""
    client_type = JsonClient if getattr(request, "param", "") == "json" else Client
    with ExitStack() as stack:

        def open_client(node: int = 1, cluster: LocalCluster = etcd_cluster, **options: str) -> Client:
            return stack.enter_context(closing(client_type(cluster, node, **options)))

        yield open_client
