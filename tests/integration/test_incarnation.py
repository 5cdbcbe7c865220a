"""End-to-end tests of cluster incarnations."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.directory import create
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import wait_responsive
from tests.cluster_tools import check_output
from tests.relaxed_timeouts import wait_for_convergence

pytestmark = pytest.mark.integration

NODE_1, NODE_2 = NodeId(1), NodeId(2)

APPLICATION = """
from paxos_twisted.api import Application, Message, Table

class Take(Message):
    pass

class Ticket(Message):
    number: int

class Tickets(Application):
    op_type, result_type = Take, Ticket

    def __init__(self):
        self.last = Table("last", int, int)

    def apply(self, op, client):
        self.last[0] = self.last.get(0, 0) + 1
        return Ticket(self.last[0])

    def on_recovery(self, time_ms):
        self.last[0] += time_ms
"""


@pytest.fixture
def application(tmp_path: Path) -> Iterator[Path]:
    file = tmp_path / "tickets.py"
    file.write_text(APPLICATION)
    find_application(str(file))
    yield file
    del APPLICATIONS["tickets"], sys.modules["tickets"]


def test_nodes_agree_on_each_recovery_and_report_it_to_the_application_once(tmp_path: Path, application: Path) -> None:
    backup = tmp_path / "state.backup"
    with LocalCluster.create(tmp_path / "cluster", application="tickets") as cluster:
        env, data = {"PAXOS_CONFIG": str(cluster.config_path)}, tmp_path / "cluster/data"

        def start() -> str:
            cluster.start()
            cluster.wait_ready()
            (incarnation,) = {status.incarnation for status in wait_for_convergence(cluster).values()}
            return incarnation

        def take_ticket() -> int:
            with connect(cluster.config_path, "tickets") as client:
                return int(client.execute(sys.modules["tickets"].Take()).number)

        original = start()
        assert take_ticket() == 1
        check_output("paxosctl", "backup", backup, env=env)

        cluster.kill_all()
        shutil.rmtree(data)
        for node in cluster.members:
            check_output("paxosctl", "restore", backup, node, env=env)
        cluster.start(NODE_1)
        wait_responsive(cluster, NODE_1)
        assert cluster.apis[NODE_1].status().incarnation == ""
        restored = start()

        cluster.kill_all()
        check_output("paxosctl", "force-new-cluster", 1, "--yes", env=env)
        shutil.rmtree(data / "2")
        create(data / "2", cluster.config.shared.cluster, NODE_2)
        cluster.start()
        cluster.wait_ready(NODE_1)
        forced = cluster.apis[NODE_1].status().incarnation
        assert "" < original < restored < forced

        for node in cluster.members:  # Node 2 is empty, and node 3 is a survivor of the old incarnation.
            wait_responsive(cluster, node)
        check_output("paxosctl", "member", "apply", env=env)
        assert start() == forced
        cluster.kill_all()
        assert start() == forced
        assert take_ticket() == 2 + extract_start_ms(restored) + extract_start_ms(forced)
