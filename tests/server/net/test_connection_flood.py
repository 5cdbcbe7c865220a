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

TIMEOUT_S = 60


def flood(address: Address, attacker: str, is_sustained: Event, stop: Event) -> None:
    """Replay a ClientHello on one connection after another, until `stop` is set."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_ecdh_curve("prime256v1")
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    client_hello, replies = outgoing.read(), 0
    while not stop.wait(0.001):
        with suppress(OSError), socket.create_connection((address.host, address.port), 5, (attacker, 0)) as connection:
            connection.sendall(client_hello)
            replies += bool(connection.recv(65_536))
        if replies == 200:
            is_sustained.set()


@pytest.mark.integration
@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
@pytest.mark.parametrize("attacker", ["127.0.0.2", "127.0.0.1"], ids=["another host", "same host"])
def test_new_clients_and_a_restarted_peer_connect_during_a_flood(tmp_path: Path, attacker: str) -> None:
    stop = Event()
    with LocalCluster.create(tmp_path, application="kv") as cluster, ThreadPoolExecutor(12) as pool:
        cluster.start()
        cluster.wait_ready()
        events = {node: Event() for node in cluster.alive()}
        floods = [
            pool.submit(flood, cluster.config.node(node).address, attacker, events[node], stop)
            for node in [*events] * 4
        ]
        try:
            assert all(event.wait(TIMEOUT_S) for event in events.values())
            cluster.kill(leader := cluster.leader())
            with connect(tmp_path / "cluster.yml", timeout=TIMEOUT_S) as kv:
                kv.put("before", "1")
            cluster.start(leader)
            cluster.wait_ready()
            cluster.kill(min(events.keys() - {leader}))  # The quorum now needs the restarted node.
            with connect(tmp_path / "cluster.yml", timeout=TIMEOUT_S) as kv:
                kv.put("after", "2")
                assert (kv.get("before"), kv.get("after")) == (b"1", b"2")
            assert not any(future.done() for future in floods)
        finally:
            stop.set()
