"""Upgrade local nodes of the previous release while its clients write."""

import json
import shutil
import sys
from pathlib import Path

import pytest

from paxos_twisted import __version__
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.old_clients import OLD_FORMAT, OLD_VERSION, OldClients, run_old
from tests.relaxed_timeouts import RELAXED_CLIENT_OPTIONS, RELAXED_CONFIG

pytestmark = [pytest.mark.integration, pytest.mark.stage("lab-upgrade")]


def send_batches(release: Path, cluster: LocalCluster, node: NodeId) -> None:
    """Send operation batches, which only the previous release accepts from clients."""
    target = ("--endpoints", cluster.config.node(node).address, "--identity", cluster.directory / "certs/operator.crt")
    bench = ("--bench", "--batch=5", "--requests=20", "--output=json")
    totals = json.loads(run_old(release, "bankclient", *RELAXED_CLIENT_OPTIONS, *target, *bench))["totals"]
    assert totals["answered"] > 0
    assert totals["failed"] == totals["unknown"] == 0


@pytest.mark.parametrize(
    ("engine", "application", "profile"),
    [
        ("multipaxos", "bank", "default"),
        ("epaxos", "bank", "default"),
        ("primary-backup", "bank", "default"),
        ("multipaxos", "auction", "lab"),
        ("epaxos", "chat", "lab"),
        ("primary-backup", "kv", "default"),
    ],
)
def test_upgrade_under_load(old_release: Path, tmp_path: Path, engine: str, application: str, profile: str) -> None:
    # The bank replays its batches from the log. The other applications restart from the other version's snapshots.
    extra_config = RELAXED_CONFIG + ("" if application == "bank" else "snapshot_interval_slots: 100\n")
    create = f"LocalCluster.create({str(tmp_path)!r}, {engine=}, {application=}, {profile=}, {extra_config=})"
    run_old(old_release, "python", "-c", f"from paxos_twisted_lab.local.cluster import LocalCluster; {create}")
    cluster, backup = LocalCluster(tmp_path), tmp_path / "old.backup"
    paxosctl = ("paxosctl", "--config", cluster.config_path)
    versions: dict[int, str] = {}

    def start(version: str, *nodes: NodeId) -> None:
        with pytest.MonkeyPatch.context() as patch:
            if version == OLD_VERSION:
                patch.setattr(sys, "executable", str(old_release / ".venv/bin/python"))
                patch.chdir(old_release)  # `python -m` prefers the packages in the working directory.
            cluster.start(*nodes)
        versions.update(dict.fromkeys(nodes, version))
        cluster.wait_ready()

    with cluster:
        start(OLD_VERSION, *cluster.members)
        with OldClients(old_release, cluster.config_path) as clients:
            clients.check(versions, OLD_FORMAT)
            backup_count = clients.back_up(backup)
            last = cluster.members[-1] if engine == "epaxos" else cluster.leader()
            first, second = (node for node in cluster.members if node != last)
            for stop, node, version in (
                (cluster.stop, first, __version__),
                (cluster.kill, second, __version__),
                (cluster.stop, first, OLD_VERSION),
                (cluster.stop, last, __version__),
                (cluster.stop, first, __version__),
            ):
                if application == "bank" and versions[last] == OLD_VERSION:
                    send_batches(old_release, cluster, last)
                if __version__ in versions.values():
                    assert "does not support the new format" in run(*paxosctl, "upgrade", "finalize").stderr
                stop(node)
                with clients.paused():  # The other two nodes serve the clients.
                    assert len(cluster.alive()) == 2
                start(version, node)
                clients.check(versions, OLD_FORMAT)

            check_output(*paxosctl, "upgrade", "finalize")
            clients.check(versions, LATEST_FORMAT)
            cluster.kill_all()
            start(__version__, *cluster.members)
            clients.check(versions, LATEST_FORMAT)

        cluster.kill_all()
        shutil.rmtree(tmp_path / "data")
        check_output(*paxosctl, "restore", backup, "all")
        start(__version__, *cluster.members)
        with OldClients(old_release, cluster.config_path, backup_count) as clients:
            clients.check(versions, OLD_FORMAT)
        assert cluster.take_failures() == []
