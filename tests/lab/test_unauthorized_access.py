"""Tests that a cluster with default security settings rejects unauthorized access."""

import json
import shutil
import socket
import ssl
import struct
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import patch

import pytest

from paxos_twisted.admin.admin_client import AdminClient, NodeError, NodeRejectedError
from paxos_twisted.common.address import Address
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import ensure_certificates
from paxos_twisted.observability.logs import BURST
from paxos_twisted.security.ca import issue_certificates
from paxos_twisted.security.certificates import DAY_S
from paxos_twisted.security.identity import Identity, make_token_identity
from paxos_twisted.statemachine.users import hash_token
from paxos_twisted_client import RejectedError, connect
from paxos_twisted_client.core.timeouts import Timeouts
from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.servers import render_node_targets, run_prometheus
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import RELAXED_CONFIG, wait_for_convergence

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(
        tmp_path_factory.mktemp("unauthorized") / "cluster", extra_config=f"{RELAXED_CONFIG}http_anonymous_read: false"
    ) as local_cluster:
        local_cluster.start()
        local_cluster.wait_ready()
        wait_for_convergence(local_cluster)
        yield local_cluster


class Eavesdropper:
    """A server that records the bytes received on each connection."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.received: list[bytes] = []
        self._server = socket.create_server(address)
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self._server.accept()
                with connection, suppress(OSError):
                    connection.settimeout(0.2)
                    self.received.append(b"")
                    while data := connection.recv(65536):
                        self.received[-1] += data

    def close(self) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()


def test_no_plaintext_is_sent_to_impostor_on_dead_nodes_ports(cluster: LocalCluster) -> None:
    killed_node = cluster.config.node(1)
    assert killed_node.http is not None
    cluster.kill(killed_node.id)
    cluster.leader(other_than=killed_node.id)
    listeners = [Eavesdropper((address.host, address.port)) for address in (killed_node.address, killed_node.http)]
    output = check_output("bankclient", "-c", cluster.config_path, "--timeout", "60s", "deposit", 17, 100)
    assert output == "account 17: balance 100\n"
    run("paxosctl", "-c", cluster.config_path, "member", "list")
    cluster.wait_until(lambda: all(listener.received for listener in listeners), 30, "no connection was attempted")
    for listener in listeners:
        listener.close()
        for data in listener.received:
            assert data[:1] in (b"\x16", b""), "connections must start with a TLS handshake"
    cluster.start(killed_node.id)
    cluster.wait_ready()
    wait_for_convergence(cluster)


def test_foreign_and_plaintext_clients_get_clear_errors(cluster: LocalCluster, tmp_path: Path) -> None:
    """One client trusts another CA with the same cluster name, and the other has TLS disabled."""
    foreign_dir, plaintext_dir = tmp_path / "foreign", tmp_path / "plaintext"
    LocalCluster.create(foreign_dir)
    plaintext_dir.mkdir()
    text = cluster.config_path.read_text()
    (plaintext_dir / "cluster.yml").write_text(f"security: plaintext\n{text}")
    (foreign_dir / "cluster.yml").write_text(text)
    for directory, expected_error in (
        (foreign_dir, "the remote certificate has an unknown CA: it belongs to another cluster"),
        (plaintext_dir, "requires TLS, but this connection is unencrypted"),
    ):
        result = run("bankclient", "-c", directory / "cluster.yml", "withdraw", 17, 100)
        assert result.returncode == 1
        assert expected_error in result.stderr
    status_result = run("paxosctl", "-c", foreign_dir / "cluster.yml", "status", "--output", "json")
    assert all(
        "belongs to another cluster" in node["error"] for node in json.loads(status_result.stdout)["nodes"].values()
    )


def test_unauthenticated_clients_can_access_only_health_endpoints(cluster: LocalCluster) -> None:
    node = cluster.config.node(cluster.leader())
    for identity in (
        None,
        make_token_identity(cluster.config.cert_dir, ""),
        make_token_identity(cluster.config.cert_dir, "mallory:guess"),
    ):
        anonymous_api = AdminClient(node.id, node.http, 30, identity)
        assert [anonymous_api.get("/livez"), anonymous_api.get("/readyz")] == [b"alive\n", b"ready\n"]
        assert anonymous_api.get("/healthz") == anonymous_api.get("/health") == b"ready\n"
        assert list(json.loads(anonymous_api.get("/version"))) == ["version"]
        expected_error = "token" if identity else "TLS"
        for path in "/", "/metrics", "/status", "/events", "/clock", "/live", "/segments":
            with pytest.raises(NodeRejectedError, match=expected_error):
                anonymous_api.get(path)
        with pytest.raises(NodeRejectedError, match=expected_error):
            anonymous_api.post("handover", {})
    assert "handover" not in str(cluster.apis[node.id].post("audit", {})), (
        "unauthenticated requests must not fill the audit log"
    )


def test_endpoints_require_permission_and_admin_requests_are_logged(cluster: LocalCluster) -> None:
    node = cluster.config.node(cluster.leader())
    operator = AdminClient(node.id, node.http, 30, Identity(cluster.config.cert_dir / "operator.crt"))
    ben = AdminClient(node.id, node.http, 30, make_token_identity(cluster.config.cert_dir, "ben:1"))
    for _ in range(BURST):
        operator.post("users", {"kind": "set", "name": "ben"})
    operator.post("users", {"kind": "token", "name": "ben", "token_hash": hash_token("ben:1"), "expires_ms": 1 << 50})
    with pytest.raises(NodeRejectedError, match="requires the 'observe' permission"):
        ben.status()
    operator.post("users", {"kind": "set", "name": "ben", "permissions": ["observe"]})
    assert ben.status().node == node.id
    cluster.wait_until(
        lambda: '["observe"]: done' in cluster.log_path(node.id).read_text(), 30, "the request was not logged"
    )


@pytest.mark.requires("prometheus")
def test_prometheus_can_scrape_until_its_user_is_deleted(cluster: LocalCluster, tmp_path: Path) -> None:
    ensure_certificates(cluster.config, ["prometheus"])
    with run_prometheus(
        tmp_path, {"paxosnode": render_node_targets(cluster.config)}, cert_dir=cluster.config.cert_dir
    ) as server:
        cluster.wait_until(
            lambda: len(server.get("query", query="up == 1")["result"]) == 3, 60, "the nodes were not scraped"
        )
    node = cluster.config.node(cluster.leader())
    scraper = AdminClient(node.id, node.http, 30, Identity(cluster.config.cert_dir / "prometheus.crt"))
    with pytest.raises(NodeRejectedError, match="there is no user prometheus"):
        scraper.post("watch", {})
    for kind in "set", "delete":
        cluster.apis[node.id].post("users", {"kind": kind, "name": "prometheus"})
    with pytest.raises(NodeRejectedError, match="there is no user prometheus"):
        scraper.metrics()


def test_user_permissions_are_enforced(cluster: LocalCluster) -> None:
    def ctl(*args: object) -> str:
        output = check_output("paxosctl", "-c", cluster.config_path, *args)
        wait_for_convergence(cluster)  # The next client may connect to any node.
        return output

    def run_as_ann(*args: object) -> str:
        identity = {"PAXOS_IDENTITY": str(cluster.config.cert_dir / "ann.crt")}
        result = run("bankclient", "-c", cluster.config_path, *args, env=identity)
        return result.stdout + result.stderr

    ctl("cert", "issue", "ann")
    assert "there is no user ann; to create the user, run: paxosctl user add ann" in run_as_ann("deposit", 18, 5)
    ctl("user", "add", "ann")
    assert run_as_ann("deposit", 18, 5) == "account 18: deposited 5\n"
    assert "permission denied: requires 'account 18'" in run_as_ann("withdraw", 18, 5)
    ctl("user", "add", "ann", "--permission", "account 18")
    assert run_as_ann("withdraw", 18, 5) == "account 18: balance 0\n"
    assert ["ann", "account", "18", "0", "of", "256", "MiB"] in [
        line.split() for line in ctl("user", "list").splitlines()
    ]
    snapshot_command = "paxosctl", "-c", cluster.config_path, "snapshot", "1"
    rejected = run(*snapshot_command, env={"PAXOS_IDENTITY": str(cluster.config.cert_dir / "ann.crt")})
    assert "permission denied: requires the 'backup' permission" in rejected.stdout
    (output,) = [line for line in ctl("audit").splitlines() if "snapshot" in line]
    assert "ann" in output.split()
    token_env = {"PAXOS_TOKEN": ctl("user", "token", "ann", "--ttl", "1d")}
    deposit_command = "bankclient", "-c", cluster.config_path, "deposit", 18, 5
    assert run(*deposit_command, env=token_env).stdout == "account 18: balance 5\n"
    assert "requires the 'backup' permission" in run(*snapshot_command, env=token_env).stdout
    ctl(
        "user",
        "add",
        "ann",
        *(f"--permission=account {number}" for number in range(1000, 1030)),
        "--permission=observe",
    )
    logs = [cluster.log_path(node) for node in cluster.members]
    cluster.wait_until(
        lambda: any('1029","observe"' in log.read_text() for log in logs), 30, "the request was not logged in full"
    )
    node = cluster.config.node(cluster.leader())
    with pytest.raises(NodeRejectedError, match="requires the 'backup' permission"):
        AdminClient(node.id, node.http, 30, Identity(cluster.config.cert_dir / "ann.crt")).post("watch", {})
    ctl("user", "revoke-credentials", "ann")
    assert "the certificate of ann has been revoked" in run_as_ann("deposit", 18, 5)
    assert "invalid or revoked password or token" in run(*deposit_command, env=token_env).stderr
    ctl("user", "delete", "ann")
    assert "ann" not in ctl("user", "list")


def test_clients_reject_node_with_revoked_certificate(cluster: LocalCluster, tmp_path: Path) -> None:
    """A new client reads the revocation file. A running client with an old copy learns of it from the nodes."""
    certs = cluster.config.cert_dir
    issue_certificates(certs, "local", {5: []})
    client = connect(cluster.config_path, "bank", identity=shutil.copytree(certs, tmp_path / "certs") / "operator.crt")
    running_identity = client._identity
    assert running_identity is not None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certs / "node-5.crt", certs / "node-5.key")
    attacker = context.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True)
    with attacker, ThreadPoolExecutor() as pool, client as bank:
        bank.deposit(19, 1)
        assert "ca.revoked" in run("paxosctl", "-c", cluster.config_path, "user", "revoke-credentials", "node-5").stderr

        def has_received_revocation() -> bool:
            bank.balance(19)  # A blocking client performs I/O only during calls.
            return "5" in running_identity.credentials.revoked

        cluster.wait_until(has_received_revocation, 30, "the client did not receive the revocation")
        for identity in running_identity, Identity(certs / "operator.crt"):
            accepted = pool.submit(attacker.accept)
            with pytest.raises(NodeError, match="the certificate of node 5 has been revoked"):
                AdminClient(NodeId(5), Address(*attacker.getsockname()), 30, identity).status()
            with suppress(OSError), accepted.result()[0] as connection:
                assert not connection.recv(1), "no data may be sent to a revoked node"
        accepted = pool.submit(attacker.accept)
        misled = connect(None, "bank", endpoints=str(Address(*attacker.getsockname())), identity=certs / "operator.crt")
        misled._timeouts = Timeouts(dial_s=30, request_s=30)  # The attacker accepts only one connection.
        with misled as victim, pytest.raises(RejectedError, match="the certificate of node 5 has been revoked"):
            victim.deposit(19, 1)
        with suppress(OSError), accepted.result()[0] as connection:
            assert not connection.recv(1), "the hello, which may contain a token, must not be sent"


def test_certificate_of_non_member_can_be_revoked(cluster: LocalCluster) -> None:
    issue_certificates(cluster.config.cert_dir, "local", {4: []})
    attacker = {"PAXOS_IDENTITY": str(cluster.config.cert_dir / "node-4.crt")}
    user_command = "paxosctl", "-c", cluster.config_path, "user"
    assert run(*user_command, "list", env=attacker).returncode == 0
    assert "node 2 is still a member" in run(*user_command, "revoke-credentials", "node-2").stderr
    check_output(*user_command, "revoke-credentials", "node-4")
    wait_for_convergence(cluster)
    for args in (*user_command, "list"), ("bankclient", "-c", cluster.config_path, "withdraw", 17, 1):
        assert "the certificate of node 4 has been revoked" in run(*args, env=attacker).stderr
    issue_certificates(cluster.config.cert_dir, "local", {4: []}, force=True)
    cluster.wait_until(  # Until the nodes have reloaded ca.revoked, they reject only the earlier certificate.
        lambda: "the certificate of node 4 has been revoked" in run(*user_command, "list", env=attacker).stderr,
        60,
        "a reissued certificate is accepted",
    )
    request = {
        "epoch": 0,
        "format": LATEST_FORMAT,
        "members": [{"node": 4, "address": "127.0.0.1:1", "http": "", "storage_id": ""}],
    }
    with pytest.raises(NodeRejectedError, match="node 4 was revoked"):  # Peers check only the name in a certificate.
        cluster.apis[cluster.leader()].post("members", request)


def test_postdated_certificate_can_be_revoked(cluster: LocalCluster, tmp_path: Path) -> None:
    certs, node = cluster.config.cert_dir, cluster.config.node(cluster.leader())
    with patch("time.time_ns", lambda: int(time.time() + 100 * DAY_S) * 10**9):
        issue_certificates(certs, "local", {}, ["cleo"])
    attacker = AdminClient(node.id, node.http, 30, Identity(shutil.copytree(certs, tmp_path / "stolen") / "cleo.crt"))
    (certs / "cleo.crt").unlink()
    user_command = "paxosctl", "-c", cluster.config_path, "user"
    cluster.apis[node.id].post("users", {"kind": "set", "name": "cleo", "permissions": ["observe"]})
    attacker.status()
    # Revoke without knowledge of the postdated certificate.
    cluster.apis[node.id].post("users", {"kind": "revoke", "name": "cleo"})
    with pytest.raises(NodeRejectedError, match="is dated ahead"):
        attacker.status()
    check_output(*user_command, "revoke-credentials", "cleo")
    with pytest.raises(NodeRejectedError, match="has been revoked"):
        attacker.status()
    issue_certificates(certs, "local", {}, ["cleo"])
    AdminClient(node.id, node.http, 30, Identity(certs / "cleo.crt")).status()


def test_certificates_can_be_renewed_while_cluster_runs(cluster: LocalCluster) -> None:
    check_output("paxosctl", "-c", cluster.config_path, "cert", "renew")
    cluster.apis[NodeId(3)].post("snapshot", {})
    entries_before = cluster.apis[NodeId(3)].post("audit", {})["entries"]
    cluster.restart(NodeId(3))
    cluster.wait_ready()
    entries_after = cluster.apis[NodeId(3)].post("audit", {})["entries"]
    assert entries_after == [entry for entry in entries_before if entry["outcome"] == "done"], (
        "the audit log must survive a restart"
    )
    assert check_output("bankclient", "-c", cluster.config_path, "balance", 17) == "account 17: balance 100\n"


@pytest.mark.requires(root=True)
def test_packet_capture_reveals_no_secrets(cluster: LocalCluster) -> None:
    ports = {address.port for node in cluster.config.nodes for address in (node.address, node.http)}
    packets: list[bytes] = []
    stopped = threading.Event()

    def listen() -> None:
        """Capture this cluster's packets continuously, since other tests' traffic could overflow the buffer."""
        while not stopped.is_set():
            with suppress(TimeoutError):
                packet = sniffer.recv(65536)
                # The TCP ports follow the Ethernet and IPv4 headers.
                if len(packet) > 38 and ports.intersection(struct.unpack_from("!HH", packet, 34)):
                    packets.append(packet)

    def captures_plaintext() -> bool:
        urllib.request.urlopen(f"http://{cluster.config.node(2).http}/livez", timeout=30).close()
        return b"GET /livez" in b"".join(packets)

    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as sniffer, ThreadPoolExecutor(1) as threads:
        sniffer.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
        sniffer.bind(("lo", 0))
        sniffer.settimeout(0.1)
        threads.submit(listen)
        try:
            check_output(
                "paxosctl", "-c", cluster.config_path, "user", "add", "eve", "--permission", "account 4711471147"
            )
            token = check_output("paxosctl", "-c", cluster.config_path, "user", "token", "eve").strip()
            cluster.wait_until(captures_plaintext, 120, "the capture missed the plaintext health check")
        finally:
            stopped.set()
    assert not [secret for secret in (b"4711471147", token.encode()) if secret in b"".join(packets)]
