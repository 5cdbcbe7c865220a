"""End-to-end test of a rolling upgrade, a rollback and finalization."""

from pathlib import Path

import pytest

from paxos_twisted import __version__
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.directory import DATABASE_FILE, get_file_id
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.local.next_version import TALLY_OFFSET
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import wait_for_convergence

pytestmark = [pytest.mark.integration, pytest.mark.stage("core")]

NEXT_VERSION_PATH = str(Path(__file__).parent / "next_version")


def test_new_format_activates_only_after_all_nodes_upgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def restart(python_path: str, *nodes: int) -> None:
            monkeypatch.setenv("PYTHONPATH", python_path)
            for node in map(NodeId, nodes):
                cluster.restart(node)
                cluster.wait_ready()

        def deposit(balance: int, tally: int = 0) -> None:
            assert check_output("bankclient", "deposit", 17, 100, env=env) == f"account 17: balance {balance}\n"
            assert check_output("bankclient", "balance", TALLY_OFFSET + 17, env=env).endswith(f": balance {tally}\n")

        cluster.start()
        cluster.wait_ready()
        deposit(100)
        restart(NEXT_VERSION_PATH, 1, 2)
        deposit(200)
        rejection = run("paxosctl", "upgrade", "finalize", env=env)
        assert rejection.returncode == 1
        assert f"node 3 runs {__version__}, which does not support the new format" in rejection.stderr
        restart("", 2)  # Rollback is possible before finalization.
        restart(NEXT_VERSION_PATH, 2, 3)
        deposit(300)
        file_ids = {get_file_id(node.data_dir / DATABASE_FILE) for node in cluster.config.nodes}
        check_output("paxosctl", "upgrade", "finalize", env=env)
        assert file_ids & {get_file_id(node.data_dir / DATABASE_FILE) for node in cluster.config.nodes}, (
            "all logs were replaced"
        )
        deposit(400, tally=1)
        assert {status.format for status in wait_for_convergence(cluster).values()} == {LATEST_FORMAT + 1}
        restart(NEXT_VERSION_PATH, 1, 2)  # Recover from records in the new format.
        deposit(500, tally=2)

        cluster.stop(NodeId(3))
        monkeypatch.setenv("PYTHONPATH", "")
        cluster.start(NodeId(3))
        cluster.wait_until(
            lambda: f"has format {LATEST_FORMAT + 1}, which is too new" in cluster.read_log_tail(NodeId(3)),
            60,
            "downgrade was allowed",
        )
