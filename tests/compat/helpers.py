"""Helpers that run third-party programs against a cluster."""

import json
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any, Final

import pytest

from benchmarks.systems.daemons import PINNED_DIR
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import paxosctl

TIMEOUT_S: Final = 120


def require_pinned(name: str) -> Path:
    """Return the path of a Go program that make builds, or skip the test."""
    if not (PINNED_DIR / name).exists():
        pytest.skip(f"requires {name}; install Go and run `make .venv/peers/{name}`")
    return PINNED_DIR / name


@contextmanager
def run_robustness(*args: object, stdout: IO[str] | None = None) -> Iterator[None]:
    """Run the clients of `upstream/robustness` during the block."""
    command = [str(require_pinned("robustness")), *map(str, args)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=stdout) as process:
        try:
            yield
            process.communicate(timeout=2 * TIMEOUT_S)
        finally:
            process.kill()
    assert process.returncode == 0


@contextmanager
def run_etcd_application(directory: Path, extra_config: str = "") -> Iterator[LocalCluster]:
    """Run three nodes during the block, and then check that none of them has failed."""
    with LocalCluster.create(directory, application="etcd", extra_config=extra_config) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster
        assert not cluster.take_failures()
        for node in cluster.members:
            assert "Traceback" not in cluster.log_path(node).read_text(), cluster.log_path(node)


def list_endpoints(cluster: LocalCluster, scheme: str = "https://") -> str:
    return ",".join(f"{scheme}{node.etcd}" for node in cluster.config.nodes)


def get_tls_files(cluster: LocalCluster, user: str = "operator") -> dict[str, str]:
    """Return a user's files under the option names that most etcd clients use."""
    names = {"cacert": "ca.crt", "cert": f"{user}.crt", "key": f"{user}.key"}
    return {option: str(cluster.config.cert_dir / name) for option, name in names.items()}


def build_client_flags(cluster: LocalCluster, user: str = "operator") -> list[str]:
    options = {"endpoints": list_endpoints(cluster)} | get_tls_files(cluster, user)
    return [f"--{option}={value}" for option, value in options.items()]


def add_user(cluster: LocalCluster, name: str, *permissions: str) -> None:
    ensure_certificates(cluster.config, [name])
    paxosctl(cluster.config_path, "user", "add", name, *(f"--permission={permission}" for permission in permissions))


def open_url(url: str, body: object = None, context: ssl.SSLContext | None = None) -> Any:
    """Send a GET request, or POST `body` as JSON, without a proxy. Return the open response."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    data = None if body is None else json.dumps(body).encode()
    try:
        return opener.open(urllib.request.Request(url, data, {"Content-Type": "application/json"}), timeout=TIMEOUT_S)
    except urllib.error.HTTPError as error:
        with error:
            error.add_note(error.read().decode())
        raise


def fetch_json(url: str, body: object = None, context: ssl.SSLContext | None = None) -> Any:
    with open_url(url, body, context) as response:
        return json.load(response)


def is_healthy(url: str, context: ssl.SSLContext | None = None) -> bool:
    try:
        open_url(url, context=context).close()
    except OSError:
        return False
    return True
