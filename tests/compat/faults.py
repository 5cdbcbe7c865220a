"""Faults for a cluster under load. Each lasts until the other nodes have made progress."""

import socket
import ssl
import time
from contextlib import suppress
from threading import Timer
from typing import Final

from paxos_twisted.admin.admin_client import NodeError
from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.helpers import TIMEOUT_S, get_tls_files

SLOTS_PER_PHASE: Final = 100

BACKLOG_S: Final = 0.3
"""Time for requests to accumulate at a paused node. It is shorter than the failure detector's timeout."""


def wait_for_writes(cluster: LocalCluster) -> None:
    def read_applied() -> int:
        return max((s.applied for s in cluster.statuses().values() if isinstance(s, NodeStatus)), default=0)

    target = read_applied() + SLOTS_PER_PHASE
    cluster.wait_until(lambda: read_applied() >= target, 30, "the clients made no progress")


def kill(cluster: LocalCluster, node: NodeId) -> None:
    cluster.kill(node)
    wait_for_writes(cluster)
    cluster.start(node)


def stop(cluster: LocalCluster, node: NodeId) -> None:
    assert not cluster.stop(node, timeout_s=TIMEOUT_S), "the node did not stop gracefully"
    wait_for_writes(cluster)
    cluster.start(node)


def stop_with_backlog(cluster: LocalCluster, node: NodeId) -> None:
    """Stop a node as if under heavy load: its sockets hold unread requests, and an open call keeps it serving."""
    with _start_call(cluster, node) as connection:
        cluster.pause(node)
        time.sleep(BACKLOG_S)
        Timer(3 * BACKLOG_S, connection.close).start()
        stop(cluster, node)


def _start_call(cluster: LocalCluster, node: NodeId) -> socket.socket:
    """Return a connection on which the node waits for the body of a request."""
    address = cluster.config.node(node).etcd
    assert address is not None
    connection = socket.create_connection((address.host, address.port), TIMEOUT_S)
    if cluster.config.tls_enabled:
        files = get_tls_files(cluster)
        context = ssl.create_default_context(cafile=files["cacert"])
        context.load_cert_chain(files["cert"], files["key"])
        connection = context.wrap_socket(connection, server_hostname=address.host)
    connection.sendall(b"POST /v3/kv/range HTTP/1.1\r\nHost: node\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n")
    assert connection.recv(1024).startswith(b"HTTP/1.1 100")
    return connection


def transfer_leadership(cluster: LocalCluster, node: NodeId) -> None:
    """Make the leader resign, whether or not it is `node`."""

    def resign() -> bool:
        with suppress(NodeError):  # The leader may just have changed.
            return bool(cluster.apis[cluster.leader()].post("handover", {}))
        return False

    cluster.wait_until(resign, TIMEOUT_S, "no leader resigned")
    wait_for_writes(cluster)


def pause(cluster: LocalCluster, node: NodeId) -> None:
    cluster.pause(node)
    wait_for_writes(cluster)
    cluster.resume(node)


def partition(cluster: LocalCluster, node: NodeId) -> None:
    cluster.apis[node].post("fault", {"seed": 0, "rules": [f"{node}<->* partition"]})
    wait_for_writes(cluster)
    cluster.apis[node].post("fault", {"seed": 0, "rules": []})


def resize(cluster: LocalCluster, node: NodeId) -> None:
    """Shrink the cluster to one node, and add the others again with empty disks."""
    removed = [member for member in cluster.members if member != node]
    maintenance.remove_members(cluster, removed)
    wait_for_writes(cluster)
    cluster.stop(*removed)
    for member in removed:
        maintenance.wipe_data(cluster, member)
    cluster.start(*removed)
    maintenance.add_members(cluster)
