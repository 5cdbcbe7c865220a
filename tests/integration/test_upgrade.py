"""A cluster goes from this version to the next one, and back, and then for good."""

from pathlib import Path

import pytest

from paxos_twisted import __version__
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.directory import DATABASE, place_of
from paxos_twisted_lab.local.cluster import LocalCluster
from paxos_twisted_lab.next_version import TALLY
from tests.cluster_tools import run, succeed
from tests.relaxed_timeouts import at_rest

pytestmark = pytest.mark.integration

NEXT = str(Path(__file__).parent / "next_version")


def test_what_is_new_begins_when_all_nodes_know_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with LocalCluster.create(tmp_path) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def restart(version: str, *nodes: int) -> None:
            monkeypatch.setenv("PYTHONPATH", version)
            for node in map(NodeId, nodes):
                cluster.restart(node)
                cluster.wait_ready()

        def deposit(balance: int, counted: int = 0) -> None:
            assert succeed("bankclient", "deposit", 17, 100, env=env) == f"account 17: balance {balance}\n"
            assert succeed("bankclient", "balance", TALLY, env=env).endswith(f": balance {counted}\n")

        cluster.start()
        cluster.wait_ready()
        deposit(100)
        restart(NEXT, 1, 2)
        deposit(200)
        refused = run("paxosctl", "members", "upgrade", env=env)
        assert refused.returncode == 1
        assert f"node 3 runs {__version__}, which does not know what is new" in refused.stderr
        restart("", 2)  # one can go back
        restart(NEXT, 2, 3)
        deposit(300)
        places = {place_of(node.data_dir / DATABASE) for node in cluster.config.nodes}
        succeed("paxosctl", "members", "upgrade", env=env)
        assert places & {place_of(node.data_dir / DATABASE) for node in cluster.config.nodes}, "no bridge was crossed"
        deposit(400, counted=1)
        assert {seen.format for seen in at_rest(cluster).values()} == {5}
        restart(NEXT, 1, 2)  # from the new records
        deposit(500, counted=2)

        cluster.stop(NodeId(3))
        monkeypatch.setenv("PYTHONPATH", "")
        cluster.start(NodeId(3))
        cluster.until(lambda: "has format 5, which version" in cluster.log_end(NodeId(3)), 60, "the old version starts")
