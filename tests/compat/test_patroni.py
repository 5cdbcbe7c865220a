"""Patroni, configured as in docs/patroni.md, keeps its primary through leader kills and fails over without loss."""

import os
import re
import sys
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import psutil
import pytest
import yaml

from benchmarks.systems.daemons import Daemons
from paxos_twisted.apps.etcd.operations import DeleteRange
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import paxosctl
from paxos_twisted_lab.local.ports import allocate_ports
from tests.compat.helpers import TIMEOUT_S, add_user, fetch_json, get_tls_files, is_healthy, list_endpoints, open_url

pytestmark = [pytest.mark.stage("compat"), pytest.mark.requires("patroni", "postgres")]

GUIDE: Final = Path(__file__).parents[2] / "docs" / "patroni.md"
KILLS: Final = 5
ROWS_PER_KILL: Final = 100


class Database:
    """A Patroni process and its PostgreSQL server."""

    def __init__(self, cluster: LocalCluster, directory: Path) -> None:
        directory.mkdir()
        api_port, self._port = allocate_ports(2)
        self.url = f"http://127.0.0.1:{api_port}"
        self._directory = directory
        self._daemons = Daemons(directory)
        config = self.config = yaml.safe_load(re.findall(r"```yaml\n(.*?)```", GUIDE.read_text(), re.DOTALL)[0])
        config["name"] = directory.name
        config["etcd3"] |= {"hosts": list_endpoints(cluster, scheme="")} | get_tls_files(cluster, "patroni")
        for section, port in (("restapi", api_port), ("postgresql", self._port)):
            config[section] |= dict.fromkeys(("listen", "connect_address"), f"127.0.0.1:{port}")
        config["postgresql"] |= {
            "bin_dir": "",
            "data_dir": str(directory / "data"),
            "pgpass": str(directory / "pgpass"),
            "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
        }

    def start(self) -> None:
        (self._directory / "patroni.yml").write_text(yaml.safe_dump(self.config))
        # PostgreSQL refuses to run as root. In a user namespace, it has another ID but can still read root's files.
        wrapper = ["unshare", "--map-user=nobody"] if os.geteuid() == 0 else []
        self._daemons.start(1, [*wrapper, sys.executable, "-m", "patroni", str(self._directory / "patroni.yml")])

    def wait_for_role(self, role: str) -> None:
        self._daemons.wait_for(lambda: is_healthy(f"{self.url}/{role}") or None, f"not {role}", TIMEOUT_S)

    def wait_for_contact(self, timestamp: float) -> None:
        """Wait until Patroni has reached the cluster after a Unix time."""
        self._daemons.wait_for(
            lambda: fetch_json(f"{self.url}/patroni")["dcs_last_seen"] > timestamp or None, "no contact", TIMEOUT_S
        )

    def connect(self) -> Any:
        user = self.config["postgresql"]["authentication"]["superuser"]
        connection = pytest.importorskip("psycopg2").connect(
            host="127.0.0.1", port=self._port, user=user["username"], password=user["password"]
        )
        connection.autocommit = True
        return closing(connection)

    def read_log(self) -> str:
        return (self._directory / "node-1.log").read_text()

    def kill(self) -> None:
        """Kill Patroni and PostgreSQL, which runs detached in its data directory."""
        self._daemons.stop()
        for process in psutil.process_iter(["cwd"]):
            if process.info["cwd"] == str(self._directory / "data"):
                with suppress(psutil.NoSuchProcess):
                    process.kill()


@pytest.fixture
def databases(cluster: LocalCluster, tmp_path: Path) -> Iterator[list[Database]]:
    cluster.start()
    cluster.wait_ready()
    add_user(cluster, "patroni", *re.findall(r'--permission "(.*?)"', GUIDE.read_text()))
    with connect(cluster.config_path, "etcd", timeout=TIMEOUT_S) as client:
        client.execute(DeleteRange(b"\0", b"\0"))
    databases = [Database(cluster, tmp_path / name) for name in ("pg1", "pg2")]
    yield databases
    for database in databases:
        database.kill()


def test_primary_survives_leader_kills_and_standby_takes_over(cluster: LocalCluster, databases: list[Database]) -> None:
    primary, standby = databases
    for database, role in ((primary, "primary"), (standby, "sync")):
        database.start()
        database.wait_for_role(role)
    lease_ttl_s = primary.config["bootstrap"]["dcs"]["ttl"]

    with primary.connect() as connection, connection.cursor() as cursor:  # A demotion would close this connection.
        cursor.execute("CREATE TABLE numbers (number int)")
        for _ in range(KILLS):
            cluster.kill(leader := cluster.leader())
            for number in range(ROWS_PER_KILL):
                cursor.execute("INSERT INTO numbers VALUES (%s)", (number,))
            primary.wait_for_contact(time.time() + 1)
            cluster.start(leader)
            cluster.wait_ready()
        primary.wait_for_contact(time.time() + lease_ttl_s + 2)  # The lease expires by then, unless renewals work.
        cursor.execute("SELECT 1")
    assert fetch_json(f"{primary.url}/primary")["timeline"] == 1
    assert "demot" not in primary.read_log().lower()

    killed_at = time.monotonic()
    primary.kill()
    cluster.kill(cluster.leader())
    standby.wait_for_role("primary")
    print(f"the standby was promoted after {time.monotonic() - killed_at:.0f} s")
    with standby.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SELECT count(*) FROM numbers")
        assert cursor.fetchone() == (KILLS * ROWS_PER_KILL,)


def test_primary_ignores_a_deposed_leader(cluster: LocalCluster, databases: list[Database]) -> None:
    """The new primary loses its node, and falls back to one whose leader key still names the old primary."""
    (old, new), stale = databases, cluster.leader()
    first, second = (node for node in cluster.members if node != stale)
    for database, nodes, role in (old, [first], "primary"), (new, [second, stale], "sync"):
        hosts = [str(cluster.config.node(node).etcd) for node in nodes]
        database.config["etcd3"] |= {"hosts": hosts, "use_proxies": True}
        database.config["bootstrap"]["dcs"] |= {"ttl": 130, "loop_wait": 1, "retry_timeout": 60}
        if database is new:
            cluster.kill(stale)  # Make it choose the other node.
        database.start()
        database.wait_for_role(role)
    cluster.start(stale)
    cluster.wait_ready()
    for _ in range(10):
        if cluster.leader() != stale:
            paxosctl(cluster.config_path, "move-leader")
    assert cluster.leader() == stale
    cluster.apis[stale].post("fault", {"rules": [f"{stale}<->* partition"]})
    cluster.leader(other_than=stale)
    open_url(f"{old.url}/switchover", {"leader": "pg1", "candidate": "pg2"}).close()
    new.wait_for_role("primary")
    with new.connect() as connection, connection.cursor() as cursor:
        cluster.kill(second)
        cluster.wait_until(lambda: bool(re.search("term [0-9]|[Dd]emot", new.read_log())), TIMEOUT_S, "no fallback")
        cluster.start(second)
        cluster.apis[stale].post("fault", {"rules": []})
        new.wait_for_contact(time.time() + 1)
        cursor.execute("SELECT 1")
    assert "demot" not in new.read_log().lower()
