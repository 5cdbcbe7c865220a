"""End-to-end tests of cluster incarnations, and of clients that outlive an incarnation or their credentials."""

import datetime as dt
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.common.incarnation import extract_start_ms
from paxos_twisted.common.types import NodeId
from paxos_twisted.security import ca
from paxos_twisted.storage.directory import create
from paxos_twisted_client import ClusterRecoveredError, RejectedError, connect
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.maintenance import wait_responsive
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import wait_for_convergence

pytestmark = pytest.mark.integration

NODE_1, NODE_2 = NodeId(1), NodeId(2)

APPLICATION = """
from paxos_twisted.api import Application, Table, command

class Tickets(Application):
    def __init__(self):
        self.last = Table("last", int, int)

    @command
    def take(self) -> int:
        self.last[0] = self.last.get(0, 0) + 1
        return self.last[0]

    def on_recovery(self):
        self.last[0] += self.context.now_ms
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
                return int(client.call(sys.modules["tickets"].Tickets.take))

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


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with LocalCluster.create(tmp_path_factory.mktemp("chat"), nodes=1, application="chat") as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


def paxosctl(cluster: LocalCluster, *args: object) -> str:
    return check_output("paxosctl", "--config", cluster.config_path, *args)


def test_clients_notice_each_restore_of_one_backup_and_a_wipe(cluster: LocalCluster, tmp_path: Path) -> None:
    data = cluster.config.node(NODE_1).data_dir
    with connect(cluster.config_path, "chat", timeout=60) as chat:
        chat.post("room", "ann", "early")
        paxosctl(cluster, "backup", backup := tmp_path / "chat.backup")
        for source in backup, backup, None:
            position, incarnation = chat.post("room", "ann", "lost"), chat.incarnation
            messages = chat.subscribe("room", position, incarnation=incarnation)
            assert next(messages)[1].body == "lost"
            cluster.kill_all()
            shutil.rmtree(data)
            if source is None:
                create(data, cluster.config.shared.cluster, NODE_1)
            else:
                paxosctl(cluster, "restore", source, 1)
            cluster.start()
            cluster.wait_ready()
            with connect(cluster.config_path, "chat", timeout=60) as other:
                for _ in range(3):
                    other.post("room", "bob", "fresh")
                with pytest.raises(ClusterRecoveredError):
                    next(other.subscribe("room", position, incarnation=incarnation))
            with pytest.raises(ClusterRecoveredError):
                next(messages)
            with pytest.raises(ClusterRecoveredError):
                chat.post("room", "ann", "rejected")
            assert chat.history("room")[-1][1].body == "fresh"
        with pytest.raises(ValueError, match="requires incarnation="):
            next(chat.subscribe("room", 1))
    result = run("chatclient", "-c", cluster.config_path, "listen", "room", "--from", 1, "--incarnation", incarnation)
    assert (result.returncode, result.stdout, "was restored" in result.stderr) == (1, "", True)


def test_revoked_token_ends_subscription_and_is_reloaded(cluster: LocalCluster) -> None:
    file = cluster.config.cert_dir / "app.token"
    file.touch(0o600)
    paxosctl(cluster, "user", "add", "app", "--permission", "all")
    file.write_text(paxosctl(cluster, "user", "token", "app"))
    with connect(cluster.config_path, "chat", identity=file, timeout=60) as chat:
        chat.post("tokens", "app", "first")
        next(messages := chat.subscribe("tokens"))
        paxosctl(cluster, "user", "revoke-credentials", "app")
        with pytest.raises(RejectedError, match=r"revoked .*app\.token"):
            next(messages)
        file.write_text(paxosctl(cluster, "user", "token", "app"))
        assert chat.post("tokens", "app", "second") == 1


def test_expired_certificate_is_named_and_reloaded(cluster: LocalCluster, tmp_path: Path) -> None:
    for name in "ca.crt", "ca.key":
        shutil.copy(cluster.config.cert_dir / name, tmp_path)
    with patch.object(ca, "CLOCK_SKEW_ALLOWANCE", dt.timedelta(days=9)):
        ca.issue_certificates(tmp_path, "", {}, days=-1)
    with connect(cluster.config_path, "chat", identity=tmp_path / "operator.crt", timeout=60) as chat:
        with pytest.raises(RejectedError, match=r"expired on .*operator\.crt"):
            chat.history("empty")
        ca.issue_certificates(tmp_path, "", {})
        assert chat.history("empty") == []
