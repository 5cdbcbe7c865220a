"""End-to-end tests that operation batches are applied atomically and exactly once despite crashes."""

import contextlib
import json
import secrets
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, BankOp, BankOpBatch
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.protocol.client import NoLeader, OpBatchReply, OutcomeUnknown, Redirect, RequestRejected
from paxos_twisted.protocol.command import OpBatch
from paxos_twisted.protocol.frames import encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientHello, ClientWelcome
from paxos_twisted_lab.local.cluster import ClusterError, LocalCluster
from tests.cluster_tools import check_output

pytestmark = pytest.mark.integration

TIMEOUT_S = 60.0
PAIRS = 4095
"""Number of deposit and transfer pairs that fill a batch of the maximum size."""

_decode_reply: Any = msgspec.msgpack.Decoder(
    OpBatchReply[BankOpBatch.compact_result_type]
    | RequestRejected
    | NoLeader
    | Redirect
    | OutcomeUnknown
    | ClientWelcome
).decode


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path / "cluster", name="batch", extra_config="security: plaintext") as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready(timeout_s=TIMEOUT_S)
        yield local_cluster


class Connection:
    """A blocking client connection to one node."""

    def __init__(self, cluster: LocalCluster, node: int, client: ClientId) -> None:
        address = cluster.config.node(node).address
        self.socket = socket.create_connection((address.host, address.port), timeout=TIMEOUT_S)
        hello = ClientHello(PROTOCOL_VERSION, cluster.config.shared.cluster, "bank", client)
        self.socket.sendall(encode_frame(msgspec.msgpack.encode(hello)))
        assert isinstance(self.read_reply(), ClientWelcome)

    def read_reply(self) -> Any:
        (length,) = struct.unpack(">I", self._read(4))
        return _decode_reply(self._read(length))

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            data += self.socket.recv(size - len(data)) or self._raise_reset()
        return data

    def _raise_reset(self) -> bytes:
        raise ConnectionResetError


def retry_until_reply(cluster: LocalCluster, request: bytes, client: ClientId, seq: int) -> list[Any]:
    """Resend a request to the current leader until it returns results."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, ClusterError):
            connection = Connection(cluster, cluster.leader(), client)
            try:
                connection.socket.sendall(request)
                while True:
                    match connection.read_reply():
                        case OpBatchReply(seq=reply_seq, result=result) if reply_seq == seq:
                            return list(result)
                        case OpBatchReply():
                            pass  # A reply to an earlier request that the new leader recovered.
                        case reply:
                            assert not isinstance(reply, RequestRejected) or reply.reason == "overloaded", reply
                            break
            finally:
                connection.socket.close()
        time.sleep(0.01)
    raise AssertionError("timed out waiting for a reply")


def test_batch_is_atomic_across_leader_crash(cluster: LocalCluster) -> None:
    client = ClientId(secrets.randbits(62))
    ops = BankOpBatch.from_ops((BankOp(DEPOSIT, 1, 2), BankOp(TRANSFER, 1, 1, 2)) * PAIRS)
    for seq in range(1, 6):
        request = encode_frame(msgspec.msgpack.encode(OpBatch(client, -1, seq, seq, ops)))
        leader = cluster.leader()
        connection = Connection(cluster, leader, client)
        connection.socket.sendall(request)
        time.sleep(0.004 * seq)  # Vary the crash point from before the read to after the decision.
        cluster.kill(leader)
        connection.socket.close()
        results = retry_until_reply(cluster, request, client, seq)
        completed = (seq - 1) * PAIRS
        assert results[::2] == [completed + 2 + index for index in range(PAIRS)]
        assert [to_balance for _, _, to_balance in results[1::2]] == [completed + 1 + index for index in range(PAIRS)]
        assert retry_until_reply(cluster, request, client, seq) == results
        cluster.start(leader)
        cluster.wait_ready(timeout_s=TIMEOUT_S)


@pytest.mark.parametrize("engine", ["epaxos", "primary-backup"])
def test_benchmark_batches_survive_crash(engine: str, tmp_path: Path) -> None:
    """Kill the node that serves all clients, so that they retry their in-flight batches."""
    history = tmp_path / "history.jsonl"
    with LocalCluster.create(tmp_path / "cluster", engine=engine, name="batches") as cluster:
        cluster.start()
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        client = ("bankclient", "--config", cluster.config_path, "--output", "json")
        victim = cluster.leader() if engine == "primary-backup" else NodeId(1)
        load_args = ("-n", 90, "--clients", 3, "--batch", 10, "--history", history)
        kill_args = ("--at", 60, "--run", f"kill -9 {cluster.apis[victim].status().pid}")
        clients = json.loads(check_output(*client, "--bench", *load_args, *kill_args))["clients"]
        assert [stats["answered"] for stats in clients] == [90, 90, 90]
        # The kernel closes a killed process's connections, or resets those with unread data.
        assert any(stats["reconnects"]["closed"] or stats["reconnects"]["error"] for stats in clients), clients
        cluster.start(victim)
        cluster.wait_ready(timeout_s=TIMEOUT_S)
        verdict = json.loads(check_output("paxosctl", "--config", cluster.config_path, "verify", "--output", "json"))
        assert verdict["verdict"] == "ok"
    assert "answered    2700\n" in check_output("paxosctl", "check-history", history)
