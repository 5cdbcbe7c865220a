"""A cluster with the default settings, and people who do not belong to it."""

import json
import shutil
import socket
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

from paxos_twisted.admin.admin_client import NodeApi, NodeError, NodeRefused
from paxos_twisted.common.address import Address
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.certificates import make_certificates
from paxos_twisted.observability.logs import BURST
from paxos_twisted.security.ca import issue
from paxos_twisted.security.identity import DAY_S, Identity, read, with_token
from paxos_twisted.statemachine.users import digest_of
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.servers import prometheus, targets
from tests.cluster_tools import run, succeed
from tests.relaxed_timeouts import STEADY, at_rest

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path_factory.mktemp("strangers") / "cluster", more=f"{STEADY}pages: closed") as made:
        made.start()
        made.wait_ready()
        at_rest(made)
        yield made


class Eavesdropper:
    """Listens at an address, and writes down what everybody says who comes."""

    def __init__(self, place: tuple[str, int]) -> None:
        self.heard: list[bytes] = []
        self._server = socket.create_server(place)
        threading.Thread(target=self._listen, daemon=True).start()

    def _listen(self) -> None:
        with suppress(OSError):
            while True:
                connection, _ = self._server.accept()
                with connection, suppress(OSError):
                    connection.settimeout(0.2)
                    self.heard.append(b"")
                    while data := connection.recv(65536):
                        self.heard[-1] += data

    def close(self) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._server.close()


def test_nobody_tells_anything_to_whom_takes_the_place_of_a_dead_node(cluster: LocalCluster) -> None:
    dead = cluster.config.node(1)
    assert dead.http is not None
    cluster.kill(dead.id)
    cluster.leader(other_than=dead.id)
    listeners = [Eavesdropper((where.host, where.port)) for where in (dead.address, dead.http)]
    told = succeed("bankclient", "-c", cluster.config_path, "--timeout", "60s", "deposit", 17, 100)
    assert told == "account 17: balance 100\n"
    run("paxosctl", "-c", cluster.config_path, "members")
    cluster.until(lambda: all(listener.heard for listener in listeners), 30, "nobody has come")
    for listener in listeners:
        listener.close()
        for said in listener.heard:
            assert said[:1] in (b"\x16", b""), "it begins with TLS"
    cluster.start(dead.id)
    cluster.wait_ready()
    at_rest(cluster)


def test_clients_of_others_are_told_why_they_are_refused(cluster: LocalCluster, tmp_path: Path) -> None:
    """`others` has the same name; `clear` is a copy of our configuration without encryption."""
    others, clear = tmp_path / "others", tmp_path / "clear"
    LocalCluster.create(others)
    clear.mkdir()
    text = cluster.config_path.read_text()
    (clear / "cluster.yml").write_text(f"security: clear\n{text}")
    (others / "cluster.yml").write_text(text)
    for folder, complaint in (
        (others, "its certificate was signed by another authority than ours: it belongs to another cluster"),
        (clear, "takes encrypted connections only"),
    ):
        done = run("bankclient", "-c", folder / "cluster.yml", "withdraw", 17, 100)
        assert done.returncode == 1
        assert complaint in done.stderr
    seen = run("paxosctl", "-c", others / "cluster.yml", "status", "--output", "json")
    assert all("belongs to another cluster" in node["error"] for node in json.loads(seen.stdout)["nodes"].values())


def test_strangers_hear_only_whether_a_node_is_well(cluster: LocalCluster) -> None:
    node = cluster.config.node(cluster.leader())
    for identity in None, with_token(cluster.config.certs, ""), with_token(cluster.config.certs, "mallory:guess"):
        stranger = NodeApi(node.id, node.http, 30, identity)
        assert [stranger.page("/livez"), stranger.page("/readyz")] == [b"alive\n", b"ready\n"]
        assert stranger.page("/healthz") == stranger.page("/health") == b"ready\n"
        assert list(json.loads(stranger.page("/version"))) == ["version"]
        why = "token" if identity else "TLS"
        for page in "/", "/metrics", "/status", "/events", "/clock", "/live", "/reels":
            with pytest.raises(NodeRefused, match=why):
                stranger.page(page)
        with pytest.raises(NodeRefused, match=why):
            stranger.order("handover", {})
    assert "handover" not in str(cluster.apis[node.id].order("audit", {})), "nor can they fill the record"


def test_pages_need_a_right_and_the_log_has_every_order(cluster: LocalCluster) -> None:
    node = cluster.config.node(cluster.leader())
    operator = NodeApi(node.id, node.http, 30, Identity(cluster.config.certs / "operator.crt"))
    ben = NodeApi(node.id, node.http, 30, with_token(cluster.config.certs, "ben:1"))
    for _ in range(BURST):
        operator.order("users", {"kind": "set", "name": "ben"})
    operator.order("users", {"kind": "token", "name": "ben", "key": digest_of("ben:1"), "ends_ms": 1 << 50})
    with pytest.raises(NodeRefused, match="it needs the right 'observe'"):
        ben.status()
    operator.order("users", {"kind": "set", "name": "ben", "rights": ["observe"]})
    assert ben.status().node == node.id
    cluster.until(lambda: '["observe"]: done' in cluster.log(node.id).read_text(), 30, "it is not in the log")


@pytest.mark.requires("prometheus")
def test_prometheus_may_look_until_it_is_removed(cluster: LocalCluster, tmp_path: Path) -> None:
    make_certificates(cluster.config, ["prometheus"])
    with prometheus(tmp_path, {"paxosnode": targets(cluster.config)}, certs=cluster.config.certs) as server:
        cluster.until(lambda: len(server.get("query", query="up == 1")["result"]) == 3, 60, "they are not scraped")
    node = cluster.config.node(cluster.leader())
    scraper = NodeApi(node.id, node.http, 30, Identity(cluster.config.certs / "prometheus.crt"))
    with pytest.raises(NodeRefused, match="there is no user prometheus"):
        scraper.order("watch", {})
    for kind in "set", "remove":
        cluster.apis[node.id].order("users", {"kind": kind, "name": "prometheus"})
    with pytest.raises(NodeRefused, match="there is no user prometheus"):
        scraper.metrics()


def test_a_user_may_do_what_the_operator_allows(cluster: LocalCluster) -> None:
    def ctl(*words: object) -> str:
        told = succeed("paxosctl", "-c", cluster.config_path, *words)
        at_rest(cluster)  # ann may come to any node
        return told

    def ann(*words: object) -> str:
        identity = {"PAXOS_IDENTITY": str(cluster.config.certs / "ann.crt")}
        done = run("bankclient", "-c", cluster.config_path, *words, env=identity)
        return done.stdout + done.stderr

    ctl("certs", "make", "ann")
    assert "there is no user ann; to let ann in, type: paxosctl users add ann" in ann("deposit", 18, 5)
    ctl("users", "add", "ann")
    assert ann("deposit", 18, 5) == "account 18: 5 paid in\n"
    assert "you may not do this: it needs the right 'account 18'" in ann("withdraw", 18, 5)
    ctl("users", "add", "ann", "--may", "account 18")
    assert ann("withdraw", 18, 5) == "account 18: balance 0\n"
    assert ["ann", "account", "18", "0", "of", "256", "MiB"] in [line.split() for line in ctl("users").splitlines()]
    order = "paxosctl", "-c", cluster.config_path, "snapshot", "1"
    refused = run(*order, env={"PAXOS_IDENTITY": str(cluster.config.certs / "ann.crt")})
    assert "you may not do this: it needs the right 'backup'" in refused.stdout
    (told,) = [line for line in ctl("audit").splitlines() if "snapshot" in line]
    assert "ann" in told.split()
    with_token = {"PAXOS_TOKEN": ctl("users", "token", "ann", "--for", "1d")}
    pay = "bankclient", "-c", cluster.config_path, "deposit", 18, 5
    assert run(*pay, env=with_token).stdout == "account 18: balance 5\n"
    assert "it needs the right 'backup'" in run(*order, env=with_token).stdout
    ctl("users", "add", "ann", *(f"--may=account {number}" for number in range(1000, 1030)), "--may=observe")
    logs = [cluster.log(node) for node in cluster.members]
    cluster.until(lambda: any('1029","observe"' in log.read_text() for log in logs), 30, "the order is cut short")
    node = cluster.config.node(cluster.leader())
    with pytest.raises(NodeRefused, match="it needs the right 'backup'"):
        NodeApi(node.id, node.http, 30, Identity(cluster.config.certs / "ann.crt")).order("watch", {})
    ctl("users", "log-out", "ann")
    assert "this certificate of ann was taken back" in ann("deposit", 18, 5)
    assert "this is no password or token of ann" in run(*pay, env=with_token).stderr
    ctl("users", "remove", "ann")
    assert "ann" not in ctl("users")


def test_clients_do_not_believe_a_node_whose_certificate_was_taken_back(cluster: LocalCluster, tmp_path: Path) -> None:
    """A client that starts later has the file. One that runs with an older copy of the folder is told by the nodes."""
    certs = cluster.config.certs
    issue(certs, "local", {5: []})
    client = connect(cluster.config_path, "bank", identity=shutil.copytree(certs, tmp_path / "certs") / "operator.crt")
    running = client._identity
    assert running is not None
    thief = read(certs / "node-5.crt").accepts.wrap_socket(socket.create_server(("127.0.0.1", 0)), server_side=True)
    with thief, ThreadPoolExecutor() as pool, client as bank:
        bank.deposit(19, 1)
        assert "ca.revoked" in run("paxosctl", "-c", cluster.config_path, "users", "log-out", "node-5").stderr
        cluster.until(lambda: "5" in running.papers.revoked, 30, "the client was not told")
        for identity in running, Identity(certs / "operator.crt"):
            accepted = pool.submit(thief.accept)
            with pytest.raises(NodeError, match="it is node 5, whose certificate was taken back"):
                NodeApi(NodeId(5), Address(*thief.getsockname()), 30, identity).status()
            with suppress(OSError), accepted.result()[0] as connection:
                assert not connection.recv(1), "nothing is said to him"


def test_the_certificate_of_a_node_that_is_no_member_is_taken_back(cluster: LocalCluster) -> None:
    issue(cluster.config.certs, "local", {4: []})
    thief = {"PAXOS_IDENTITY": str(cluster.config.certs / "node-4.crt")}
    users = "paxosctl", "-c", cluster.config_path, "users"
    assert run(*users, env=thief).returncode == 0
    assert "node 2 is a member" in run(*users, "log-out", "node-2").stderr
    succeed(*users, "log-out", "node-4")
    at_rest(cluster)
    for words in users, ("bankclient", "-c", cluster.config_path, "withdraw", 17, 1):
        assert "this certificate of node 4 was taken back" in run(*words, env=thief).stderr
    issue(cluster.config.certs, "local", {4: []}, anew=True)
    assert run(*users, env=thief).returncode == 0, "a later certificate counts"
    order = {
        "epoch": 0,
        "format": NEWEST,
        "members": [{"node": 4, "address": "127.0.0.1:1", "http": "", "identity": ""}],
    }
    with pytest.raises(NodeRefused, match="node 4 was logged out"):  # peers look at the name in a certificate only
        cluster.apis[cluster.leader()].order("members", order)


def test_a_certificate_from_a_clock_that_was_ahead_is_taken_back(cluster: LocalCluster, tmp_path: Path) -> None:
    certs, node = cluster.config.certs, cluster.config.node(cluster.leader())
    with patch("time.time_ns", lambda: int(time.time() + 100 * DAY_S) * 10**9):
        issue(certs, "local", {}, ["cleo"])
    thief = NodeApi(node.id, node.http, 30, Identity(shutil.copytree(certs, tmp_path / "stolen") / "cleo.crt"))
    (certs / "cleo.crt").unlink()
    users = "paxosctl", "-c", cluster.config_path, "users"
    cluster.apis[node.id].order("users", {"kind": "set", "name": "cleo", "rights": ["observe"]})
    thief.status()
    cluster.apis[node.id].order("users", {"kind": "log-out", "name": "cleo"})  # by somebody who does not know of it
    with pytest.raises(NodeRefused, match="is dated ahead"):
        thief.status()
    succeed(*users, "log-out", "cleo")
    with pytest.raises(NodeRefused, match="was taken back"):
        thief.status()
    issue(certs, "local", {}, ["cleo"])
    NodeApi(node.id, node.http, 30, Identity(certs / "cleo.crt")).status()


def test_new_certificates_for_all_while_the_cluster_runs(cluster: LocalCluster) -> None:
    succeed("paxosctl", "-c", cluster.config_path, "certs", "renew")
    cluster.apis[NodeId(3)].order("snapshot", {})
    given = cluster.apis[NodeId(3)].order("audit", {})["orders"]
    cluster.restart(NodeId(3))
    cluster.wait_ready()
    kept = cluster.apis[NodeId(3)].order("audit", {})["orders"]
    assert kept == [order for order in given if order["outcome"] == "done"], "and the record outlasts the process"
    assert succeed("bankclient", "-c", cluster.config_path, "balance", 17) == "account 17: balance 100\n"


@pytest.mark.requires(root=True)
def test_whoever_sees_all_packets_reads_nothing(cluster: LocalCluster) -> None:
    ports = {place.port for node in cluster.config.nodes for place in (node.address, node.http)}
    packets: list[bytes] = []
    is_over = threading.Event()

    def listen() -> None:
        """All the time, and to this cluster only: other tests send more than the system keeps."""
        while not is_over.is_set():
            with suppress(TimeoutError):
                packet = wire.recv(65536)
                if len(packet) > 38 and ports.intersection(struct.unpack_from("!HH", packet, 34)):  # Ethernet, IPv4
                    packets.append(packet)

    def sees_clear_text() -> bool:
        urllib.request.urlopen(f"http://{cluster.config.node(2).http}/livez", timeout=30).close()
        return b"GET /livez" in b"".join(packets)

    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as wire, ThreadPoolExecutor(1) as threads:
        wire.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
        wire.bind(("lo", 0))
        wire.settimeout(0.1)
        threads.submit(listen)
        try:
            succeed("paxosctl", "-c", cluster.config_path, "users", "add", "eve", "--may", "account 4711471147")
            token = succeed("paxosctl", "-c", cluster.config_path, "users", "token", "eve").strip()
            cluster.until(sees_clear_text, 120, "not even the page that is for everybody is seen")
        finally:
            is_over.set()
    assert not [word for word in (b"4711471147", token.encode()) if word in b"".join(packets)]
