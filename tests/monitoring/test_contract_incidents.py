"""Check the diagnosis of real incidents on every engine, whose metrics differ in what they call a leader."""

import subprocess
from pathlib import Path

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from prometheus.recording import CAUSE, DEGRADED, DOWN, HEALTH, STATUS
from prometheus.servers import render_node_targets
from prometheus.status import Status
from tests.monitoring.live_prometheus import running_prometheus
from tests.relaxed_timeouts import program_argv

pytestmark = pytest.mark.integration

TIMEOUT_S = 60.0
OK = Status.OK
THREE = NodeId(3)


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_partitions_are_told_from_failed_processes(tmp_path: Path, engine: str) -> None:
    # The timeouts are the defaults, because only the failure detector notices a partition.
    cluster = LocalCluster.create(tmp_path / "cluster", engine=engine)
    (tmp_path / "prometheus").mkdir()
    with running_prometheus(tmp_path / "prometheus", render_node_targets(cluster.config)) as prometheus, cluster:

        def fault(*arguments: str) -> None:
            command = [*program_argv("paxosctl"), "--config", str(cluster.config_path), "fault", *arguments]
            subprocess.run(command, check=True, capture_output=True)

        def expect(health: float, cause: Status, *statuses: Status) -> None:
            conditions = [f"{HEALTH} == {health}", f"{CAUSE} == {cause}"]
            conditions += [f'{STATUS}{{node="{node}"}} == {status}' for node, status in enumerate(statuses, 1)]
            prometheus.wait(" and on () ".join(conditions), TIMEOUT_S)

        cluster.start()
        cluster.wait_ready()

        fault("3", "set", "3->* partition")
        expect(DEGRADED, Status.ISOLATED, OK, OK, Status.ISOLATED)

        fault("all", "set", "*<->* partition")
        expect(DOWN, Status.ISOLATED, Status.ISOLATED, Status.ISOLATED, Status.ISOLATED)

        fault("all", "clear")
        cluster.wait_ready()
        cluster.pause(THREE)
        expect(DEGRADED, Status.UNRESPONSIVE, OK, OK, Status.UNRESPONSIVE)

        cluster.kill(THREE)
        expect(DEGRADED, Status.STOPPED, OK, OK, Status.STOPPED)

        cluster.pause(NodeId(2))
        expect(DOWN, Status.STOPPED, Status.NO_QUORUM, Status.UNRESPONSIVE, Status.STOPPED)
