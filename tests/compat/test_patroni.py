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
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.ports import allocate_ports
from tests.compat.helpers import TIMEOUT_S, add_user, fetch_json, get_tls_files, is_healthy, list_endpoints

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
        (directory / "patroni.yml").write_text(yaml.safe_dump(config))

    def start(self) -> None:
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
    add_user(cluster, "patroni", *re.findall(r'--permission "(.*?)"', GUIDE.read_text()))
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
