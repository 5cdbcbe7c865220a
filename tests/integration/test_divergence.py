"""End-to-end test of detecting a nondeterministic application while the cluster is under load."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from paxos_twisted.admin.admin_client import NodeError, make_admin_clients
from paxos_twisted.apps.registry import APPLICATIONS, find_application
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_client import connect
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.relaxed_timeouts import wait_for_convergence

pytestmark = pytest.mark.integration

APPLICATION = """\
import os
import random
import sys

from msgspec.structs import force_setattr

from paxos_twisted.api import Application, Table, command
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.replica.integrity import divergence

if "pytest" not in sys.modules:  # Make the nodes use frequent checkpoints, and nothing else.
    force_setattr(LIMITS, "hash_checkpoint_interval_ms", 1000)
    divergence.IDLE_THRESHOLD_MS = 10**9


class Dice(Application):
    def __init__(self):
        self.rolls = Table("rolls", int, int)

    @command
    def roll(self, sides: int, wrong_pid: int = 0) -> int:
        self.rolls[len(self.rolls)] = random.randrange(sides) + (wrong_pid == os.getpid())
        return sides
"""


@pytest.fixture(scope="module")
def dice(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ModuleType]:
    directory = tmp_path_factory.mktemp("dice")
    (directory / "dice.py").write_text(APPLICATION)
    find_application("dice.py", directory)
    yield sys.modules["dice"]
    sys.path.remove(str(directory))
    del APPLICATIONS["dice"], sys.modules["dice"]


def read_counters(cluster: LocalCluster, name: str) -> list[float]:
    pattern = rf"(?m)^paxos_state_hash_{name}_total\S* (\S+)"
    return [float(re.findall(pattern, api.metrics())[0]) for api in make_admin_clients(cluster.config).values()]


@pytest.mark.parametrize("engine", ENGINES)
def test_nondeterminism_is_logged_and_exported(dice: ModuleType, tmp_path: Path, engine: str) -> None:
    with LocalCluster.create(tmp_path / "cluster", engine=engine, application="dice") as cluster:
        cluster.start()
        cluster.wait_ready()
        with connect(cluster.config_path, "dice") as client:

            def write_until(counter: str) -> None:
                cluster.wait_until(
                    lambda: client.call(dice.Dice.roll, 1) and all(read_counters(cluster, counter)), 90, f"no {counter}"
                )

            write_until("comparisons")
            assert read_counters(cluster, "mismatches") == [0, 0, 0]
            client.call(dice.Dice.roll, 2**60)
            write_until("mismatches")
        for node in cluster.stop(*cluster.alive()):
            assert re.search(r"state hash mismatch with node .*\(tables: rolls\)", cluster.log_path(node).read_text())


def test_outvoted_node_exits_and_is_repaired_by_readmission(dice: ModuleType, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", application="dice") as cluster:
        cluster.start()
        cluster.wait_ready()
        wrong, env = cluster.config.members[0], {"PAXOS_CONFIG": str(cluster.config_path)}
        api = make_admin_clients(cluster.config)[wrong]
        with connect(cluster.config_path, "dice", timeout=120) as client:
            client.call(dice.Dice.roll, 1, api.status().pid)
            cluster.wait_until(lambda: client.call(dice.Dice.roll, 1) and wrong not in cluster.alive(), 90, "no exit")
        assert "its state differs from that of a majority" in cluster.log_path(wrong).read_text()
        cluster.start(wrong)
        cluster.wait_until(lambda: "fenced:" in run("paxosctl", "status", env=env).stdout, 90, "not fenced")
        with pytest.raises(NodeError, match="request data from a current member"):
            api.post("backup", {"stale": True})
        check_output("paxosctl", "member", "apply", env=env)
        cluster.wait_ready()
        wait_for_convergence(cluster)
        check_output("paxosctl", "verify", env=env)
