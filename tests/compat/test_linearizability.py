"""Histories of etcd's Go client pass Porcupine, and its watchers receive exactly the expected events."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.compat.faults import SLOTS_PER_PHASE, kill, partition, pause, resize, wait_for_writes
from tests.compat.helpers import TIMEOUT_S, build_client_flags, require_pinned

pytestmark = pytest.mark.stage("compat")


@contextmanager
def check_history(cluster: LocalCluster, *flags: str) -> Iterator[dict[str, Any]]:
    """Run clients during the block, and then fill the yielded dictionary with the checker's report."""
    report: dict[str, Any] = {}
    command = [require_pinned("etcdload"), *build_client_flags(cluster), "-callers=16", *flags]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            wait_for_writes(cluster)
            yield report
            output, _ = process.communicate(timeout=4 * TIMEOUT_S)
        finally:
            process.kill()
    assert process.returncode == 0
    report.update(json.loads(output))
    print(report)


@pytest.mark.parametrize("fault", [kill, pause, partition, resize])
def test_history_and_watches_are_correct(cluster: LocalCluster, fault: Callable[[LocalCluster, NodeId], None]) -> None:
    visualization = cluster.directory / f"{fault.__name__}.html"
    with check_history(cluster, f"-visualization={visualization}") as report:
        for targets_leader in (True, False):
            leader = cluster.leader()
            fault(cluster, next(node for node in cluster.members if (node == leader) == targets_leader))
            cluster.wait_ready()
            wait_for_writes(cluster)
    assert report["linearizable"] == "Ok", visualization
    assert report["watch_errors"] == []
    assert report["events"] > SLOTS_PER_PHASE


def test_checker_detects_stale_reads(cluster: LocalCluster) -> None:
    with check_history(cluster, "-serializable") as report:
        partition(cluster, cluster.leader())
    assert (report["linearizable"], report["watch_errors"]) == ("Illegal", [])


@pytest.mark.parametrize("offset", [1, -1], ids=["lost", "duplicated"])
def test_checker_detects_wrong_events(cluster: LocalCluster, offset: int) -> None:
    with check_history(cluster, f"-resume-offset={offset}") as report:
        wait_for_writes(cluster)
    assert (report["linearizable"], len(report["watch_errors"])) == ("Ok", 1)
