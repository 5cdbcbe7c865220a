"""End-to-end test of a connection flood against real nodes on loopback."""

import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from threading import Event

import pytest

from paxos_twisted.common.address import Address
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster

ATTACKER = "127.0.0.2"
TIMEOUT_S = 60


def flood(address: Address, refused: Event, stop: Event) -> None:
    """Start TLS handshakes until `stop` is set. Set `refused` when the node closes a connection first.

    Replaying one ClientHello is cheap enough to exceed the rate limit even on a busy host.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    client_hello = outgoing.read()
    while not stop.wait(0.001):
        with suppress(OSError), socket.create_connection((address.host, address.port), 5, (ATTACKER, 0)) as connection:
            reply = b""
            with suppress(ConnectionResetError):
                connection.sendall(client_hello)
                reply = connection.recv(65_536)
            if not reply:
                refused.set()


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
def test_cluster_serves_new_clients_and_fails_over_during_a_flood(tmp_path: Path) -> None:
    stop = Event()
    with LocalCluster.create(tmp_path, application="kv") as cluster, ThreadPoolExecutor(12) as pool:
        cluster.start()
        cluster.wait_ready()
        refused = {node: Event() for node in cluster.alive()}
        floods = [pool.submit(flood, cluster.config.node(node).address, refused[node], stop) for node in [*refused] * 4]
        try:
            assert all(event.wait(TIMEOUT_S) for event in refused.values()), "every node throttles the flood"
            with connect(tmp_path / "cluster.yml", timeout=TIMEOUT_S) as kv:
                kv.put("before", "1")
            cluster.kill(cluster.leader())
            with connect(tmp_path / "cluster.yml", timeout=TIMEOUT_S) as kv:
                kv.put("after", "2")
                assert (kv.get("before"), kv.get("after")) == (b"1", b"2")
            assert not any(future.done() for future in floods)
        finally:
            stop.set()
