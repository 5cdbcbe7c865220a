"""End-to-end tests of nodes whose database is deleted or replaced while they run."""

import shutil
import threading
from contextlib import contextmanager, suppress

import pytest

from paxos_twisted.admin.schemas import NodeStatus
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.storage.directory import create
from paxos_twisted_client import OutcomeUnknownError, UnavailableError, connect
from paxos_twisted_lab.local.cluster import EXITED, LocalCluster
from tests.cluster_tools import check_output, run

pytestmark = pytest.mark.integration

NODES = (1, 2, 3)


def wait_until_lost(cluster, *nodes):
    def have_left():
        statuses = cluster.statuses()
        return all(isinstance(statuses[node], NodeStatus) and statuses[node].files_lost for node in nodes)

    cluster.wait_until(have_left, 60, "the nodes kept running without their files")


@contextmanager
def depositing(cluster):
    """Deposit into one account per thread until that fails, and yield the balances that were acknowledged."""
    balances = dict.fromkeys(range(6), 0)

    def deposit(account):
        with suppress(OutcomeUnknownError, UnavailableError), connect(cluster.config.path, "bank", timeout=10) as bank:
            while not stop.is_set():
                balances[account] = bank.deposit(account, 1)

    stop = threading.Event()
    threads = [threading.Thread(target=deposit, args=[account]) for account in balances]
    for thread in threads:
        thread.start()
    try:
        cluster.wait_until(lambda: min(balances.values()) > 5, 60, "no deposits were acknowledged")
        yield balances
    finally:
        stop.set()
        for thread in threads:
            thread.join()


@pytest.mark.parametrize(
    "engine", [pytest.param(name, marks=[pytest.mark.stage("core")] * (name == "multipaxos")) for name in ENGINES]
)
def test_backup_from_memory_has_every_acknowledged_write(tmp_path, engine):
    with LocalCluster.create(tmp_path, engine=engine) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        cluster.start()
        cluster.wait_ready()
        with depositing(cluster) as balances:
            (tmp_path / "data/1/node.db").unlink()
            (tmp_path / "data/2/node.db-wal").unlink()
            shutil.rmtree(tmp_path / "data/3", ignore_errors=True)
            wait_until_lost(cluster, *NODES)
        status = " ".join(run("paxosctl", "status", env=env).stdout.split())
        assert "node.db-wal was deleted or moved, so this node has left the cluster" in status
        assert "leader: node" not in status
        assert run("bankclient", "--timeout", "1s", "deposit", 99, 1, env=env).returncode

        result = run("paxosctl", "backup", tmp_path / "memory.backup", env=env)
        assert (result.returncode, "it has every write" in result.stderr) == (0, True), result

        cluster.kill(2)
        result = run("paxosctl", "backup", tmp_path / "doubtful.backup", env=env)
        assert (result.returncode, "node 2 does not answer" in result.stderr) == (1, True), result
        check_output("paxosctl", "backup", tmp_path / "doubtful.backup", "--stale", env=env)
        cluster.start(2)
        cluster.wait_until(lambda: cluster.state(2) == EXITED, 60, "node 2 has started from a stale directory")
        assert "deleted or replaced while the node was running" in cluster.read_log_tail(2)

        cluster.stop(1)
        cluster.stop(3)
        (tmp_path / "data").rename(tmp_path / "lost")
        check_output("paxosctl", "restore", tmp_path / "memory.backup", "all", env=env)
        cluster.start()
        cluster.wait_ready()
        with connect(cluster.config.path, "bank", timeout=60) as bank:
            for account, balance in balances.items():
                assert bank.balance(account) in (balance, balance + 1)  # The last deposit has an unknown outcome.


@pytest.mark.parametrize("engine", ENGINES)
def test_cluster_continues_without_the_node_and_readmits_it(tmp_path, engine):
    with LocalCluster.create(tmp_path, engine=engine) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}
        cluster.start()
        cluster.wait_ready()
        node = cluster.statuses()[1].leader
        directory = cluster.config.node(node).data_dir
        shutil.copytree(directory, tmp_path / "old")
        with connect(cluster.config.path, "bank", timeout=60) as bank:
            balance = 0
            for _ in range(20):
                balance = bank.deposit(17, 1)
            (tmp_path / "old/node.db-wal").replace(directory / "node.db-wal")
            wait_until_lost(cluster, node)
            applied = cluster.statuses()[node].applied
            assert bank.deposit(17, 1) == balance + 1
            assert f"from node {node}" not in check_output("paxosctl", "backup", tmp_path / "current.backup", env=env)
            assert cluster.statuses()[node].applied == applied
            assert f"node {node} has lost its files" in run("paxosctl", "member", "apply", env=env).stderr

            cluster.stop(node)
            directory.rename(tmp_path / "lost")
            create(directory, cluster.config.shared.cluster, node)
            cluster.start(node)
            cluster.wait_until(lambda: "learner" in run("paxosctl", "member", "list", env=env).stdout, 60, "no learner")
            check_output("paxosctl", "member", "apply", env=env)
            cluster.wait_ready()
            assert bank.deposit(17, 1) == balance + 2
