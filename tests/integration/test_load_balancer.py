"""Tests of clients that reach a TLS cluster only through HAProxy, configured as in the operations guide."""

import re
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from paxos_twisted.common.address import Address, parse_address
from paxos_twisted_client import connect
from paxos_twisted_client.cluster_file import read_cluster_file
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import RELAXED_CONFIG

HAPROXY = shutil.which("haproxy") or shutil.which("/usr/sbin/haproxy") or ""
GUIDE = Path(__file__).parents[2] / "docs" / "operations.md"

pytestmark = [pytest.mark.integration, pytest.mark.skipif(not HAPROXY, reason="requires haproxy")]


@contextmanager
def run_haproxy(cluster: LocalCluster, path: Path) -> Iterator[str]:
    (config,) = re.findall(r"^listen paxos\n[^`]*", GUIDE.read_text(), re.MULTILINE)
    for node in cluster.config.nodes:
        assert node.http is not None
        config = config.replace(f"10.0.0.{node.id}:7101 port 7201", f"{node.address} port {node.http.port}")
    with socket.create_server(("127.0.0.1", 0)) as listener:
        path.write_text(config.replace("bind :7100", f"bind fd@{listener.fileno()}"))
        with subprocess.Popen([HAPROXY, "-n", "100", "-f", path], pass_fds=[listener.fileno()]) as process:
            try:
                yield f"localhost:{listener.getsockname()[1]}"  # No certificate lists this name.
            finally:
                process.kill()


def test_one_address_is_enough_through_failover_and_membership_change(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Make the advertised addresses refuse connections, as they would from outside the cluster's network.
    monkeypatch.setattr(
        "paxos_twisted_client.core.pool.parse_address", lambda text: Address("127.0.0.2", parse_address(text).port)
    )
    with ExitStack() as stack:
        cluster = LocalCluster.create(tmp_path / "cluster", nodes=3, application="chat", extra_config=RELAXED_CONFIG)
        stack.enter_context(cluster).start()
        cluster.wait_ready()
        target = read_cluster_file(cluster.config_path)
        options: dict[str, Any] = {
            "endpoints": stack.enter_context(run_haproxy(cluster, tmp_path / "haproxy.cfg")),
            "cluster": target.cluster,
            "identity": f"{target.certs}/operator.crt",
        }
        clients = [stack.enter_context(connect(None, "chat", timeout=60, **options)) for _ in range(3)]
        subscriptions = [client.subscribe("hall", 0) for client in clients]
        bodies: list[str] = []

        def use_every_client() -> None:
            for client in clients:
                bodies.append(f"message {len(bodies)}")
                client.post("hall", "ann", bodies[-1])
                assert [message.body for _, message in client.history("hall")] == bodies
            for subscription in subscriptions:
                assert [message.body for _, message in islice(subscription, 3)] == bodies[-3:]

        use_every_client()
        cluster.kill(old_leader := cluster.leader())
        use_every_client()

        (follower,) = set(cluster.alive()) - {cluster.leader()}

        def count_forwarded() -> float:
            pattern = r'paxos_forwarded_requests_total{.*"applied".*} (.*)'
            return float(re.findall(pattern, cluster.apis[follower].metrics())[0])

        count, options["endpoints"] = count_forwarded(), target.addresses[follower - 1]
        arguments = [f"--{name}={value}" for name, value in options.items()]
        check_output("chatclient", *arguments, "--forward", "post", "lobby", "hello")
        assert count_forwarded() > count

        check_output("paxosctl", "--config", cluster.config_path, "member", "remove", old_leader, follower)
        use_every_client()
