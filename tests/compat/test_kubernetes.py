"""The Kubernetes API server loses no object or event while the leader is killed under it."""

import itertools
import json
import ssl
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Final
from urllib.error import HTTPError

import pytest

from benchmarks.systems.daemons import Daemons
from paxos_twisted.security.tls_contexts import load_credentials
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.compat.helpers import TIMEOUT_S, add_user, fetch_json, get_tls_files, is_healthy, list_endpoints, open_url

pytestmark = [pytest.mark.stage("compat"), pytest.mark.requires("kube-apiserver", "openssl")]

KILLS: Final = 3
OBJECTS_PER_PHASE: Final = 75


@contextmanager
def run_apiserver(cluster: LocalCluster, directory: Path, tls: ssl.SSLContext, *flags: str) -> Iterator[str]:
    """Run an API server that shares the cluster's CA, and yield the URL of its ConfigMaps."""
    (port,), client, server = allocate_ports(1), get_tls_files(cluster, "kubernetes"), get_tls_files(cluster, "node-1")
    options = {
        "etcd-servers": list_endpoints(cluster),
        "etcd-cafile": client["cacert"],
        "etcd-certfile": client["cert"],
        "etcd-keyfile": client["key"],
        "etcd-compaction-interval": "10s",
        "client-ca-file": server["cacert"],
        "tls-cert-file": server["cert"],
        "tls-private-key-file": server["key"],
        "bind-address": "127.0.0.1",
        "advertise-address": "127.0.0.1",
        "secure-port": port,
        "endpoint-reconciler-type": "none",
        "service-cluster-ip-range": "10.0.0.0/24",
        "service-account-key-file": directory / "accounts.key",
        "service-account-signing-key-file": directory / "accounts.key",
        "service-account-issuer": "https://localhost",
    }
    daemons, url = Daemons(directory), f"https://127.0.0.1:{port}"
    try:
        daemons.start(1, ["kube-apiserver", *(f"--{name}={value}" for name, value in options.items()), *flags])
        for path in ("readyz", "api/v1/namespaces/default"):
            daemons.wait_for(lambda path=path: is_healthy(f"{url}/{path}", tls) or None, "not ready", 2 * TIMEOUT_S)
        yield f"{url}/api/v1/namespaces/default/configmaps"
    finally:
        daemons.stop()


def create_object(url: str, tls: ssl.SSLContext, name: str, value: str = "") -> None:
    """Create a ConfigMap, retrying if the outcome is unknown."""
    for attempt in itertools.count():
        try:
            fetch_json(url, {"metadata": {"name": name}, "data": {"value": value}}, tls)
            return
        except HTTPError as error:
            if attempt and error.code == HTTPStatus.CONFLICT:
                return
            if attempt == 3 or error.code < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise


def list_names(url: str, tls: ssl.SSLContext) -> list[str]:
    names, token = [], ""
    while token is not None:
        page = fetch_json(f"{url}?limit=100&continue={token}", context=tls)
        names += [item["metadata"]["name"] for item in page["items"]]
        token = page["metadata"].get("continue")
    return names


def test_apiserver_survives_leader_kills(cluster: LocalCluster, tmp_path: Path) -> None:
    add_user(cluster, "kubernetes", "all")
    subprocess.run(["openssl", "genrsa", "-out", tmp_path / "accounts.key", "2048"], check=True)
    tls = load_credentials(cluster.config.cert_dir / "operator.crt").client_context
    created: list[str] = []
    stopping = threading.Event()

    def write() -> None:
        while not stopping.wait(0.02):
            create_object(url, tls, name := f"map-{len(created):06}")
            created.append(name)

    def watch(version: str) -> list[tuple[str, str]]:
        with open_url(f"{url}?watch=true&resourceVersion={version}", context=tls) as lines:
            events = ((event["type"], event["object"]["metadata"].get("name")) for event in map(json.loads, lines))
            return list(itertools.takewhile(lambda event: event != ("ADDED", "z-large"), events))

    def wait_for_writes() -> None:
        target = len(created) + OBJECTS_PER_PHASE
        cluster.wait_until(lambda: writer.done() or len(created) >= target, TIMEOUT_S, "no objects were created")

    def is_compacted() -> bool:
        try:
            fetch_json(f"https://{cluster.config.nodes[0].etcd}/v3/kv/range", {"key": "AA==", "revision": 2}, tls)
        except HTTPError as error:
            return "has been compacted" in error.__notes__[0]
        return False

    with ThreadPoolExecutor() as pool, run_apiserver(cluster, tmp_path, tls) as url:
        watcher = pool.submit(watch, fetch_json(url, context=tls)["metadata"]["resourceVersion"])
        writer = pool.submit(write)
        for _ in range(KILLS):
            wait_for_writes()
            cluster.kill(leader := cluster.leader())
            wait_for_writes()
            cluster.start(leader)
            cluster.wait_ready()
        stopping.set()
        writer.result()
        create_object(url, tls, "z-large", "x" * 1_000_000)
        assert watcher.result(TIMEOUT_S) == [("ADDED", name) for name in created]
        assert list_names(url, tls) == [*created, "z-large"]
        cluster.wait_until(is_compacted, TIMEOUT_S, "the API server did not compact the history")

    # The first server may have answered from its cache.
    with run_apiserver(cluster, tmp_path, tls, "--watch-cache=false") as url:
        assert list_names(url, tls) == [*created, "z-large"]
        assert fetch_json(f"{url}/z-large", context=tls)["data"] == {"value": "x" * 1_000_000}
    print(f"{len(created)} objects were created, watched and listed through {KILLS} leader kills")
