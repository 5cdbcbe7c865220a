"""Upgrade local nodes of the previous release while its clients write."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted import __version__
from paxos_twisted.admin.admin_client import NodeStatus
from paxos_twisted.cli.export import export_rows
from paxos_twisted.cli.point_in_time import read_archive, read_backup
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, run
from tests.old_clients import OLD_FORMAT, OLD_VERSION, OldClients, run_old
from tests.relaxed_timeouts import RELAXED_CLIENT_OPTIONS, RELAXED_CONFIG

pytestmark = [pytest.mark.integration, pytest.mark.stage("lab-upgrade")]


def create_old_cluster(release: Path, directory: Path, **options: str) -> LocalCluster:
    create = f"LocalCluster.create({str(directory)!r}, **{options})"
    run_old(release, "python", "-c", f"from paxos_twisted_lab.local.cluster import LocalCluster; {create}")
    return LocalCluster(directory)


def start_nodes(release: Path, cluster: LocalCluster, version: str, *nodes: NodeId) -> None:
    with pytest.MonkeyPatch.context() as patch:
        if version == OLD_VERSION:
            patch.setattr(sys, "executable", str(release / ".venv/bin/python"))
            patch.chdir(release)  # `python -m` prefers the packages in the working directory.
        cluster.start(*nodes)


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
        ("no-partitions", "kv", "default"),
    ],
)
def test_upgrade_under_load(old_release: Path, tmp_path: Path, engine: str, application: str, profile: str) -> None:
    # The bank replays its batches from the log. The other applications restart from the other version's snapshots.
    extra_config = RELAXED_CONFIG + ("" if application == "bank" else "snapshot_interval_slots: 100\n")
    if engine == "no-partitions":
        engine, extra_config = "primary-backup", extra_config + "primary_backup: {mode: no-partitions}\n"
    cluster = create_old_cluster(
        old_release, tmp_path, engine=engine, application=application, profile=profile, extra_config=extra_config
    )
    backup = tmp_path / "old.backup"
    paxosctl = ("paxosctl", "--config", cluster.config_path)
    versions: dict[int, str] = {}

    def start(version: str, *nodes: NodeId) -> None:
        start_nodes(old_release, cluster, version, *nodes)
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


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_old_archive_is_restored(old_release: Path, tmp_path: Path, engine: str) -> None:
    archive, backup = tmp_path / "archive", tmp_path / "old.backup"
    with create_old_cluster(old_release, tmp_path, engine=engine, extra_config=RELAXED_CONFIG) as cluster:
        start_nodes(old_release, cluster, OLD_VERSION)
        cluster.wait_ready()
        options = ("--config", cluster.config_path, "--timeout=60s")
        with subprocess.Popen([old_release / ".venv/bin/paxosctl", *options, "archive", archive]) as archiver:
            try:
                cluster.wait_until(lambda: any(archive.glob("*.backup")), 60, "the archive has no base backup")
                send_batches(old_release, cluster, cluster.members[0])
                run_old(old_release, "paxosctl", *options, "verify", "--wait=60s")
                run_old(old_release, "paxosctl", *options, "backup", backup)
                rows = set(export_rows(read_backup(backup)))
                assert rows
                cluster.wait_until(
                    lambda: set(export_rows(read_archive(archive, None))) == rows, 60, "the archive replays differently"
                )
            finally:
                archiver.terminate()

        cluster.kill_all()
        shutil.rmtree(tmp_path / "data")
        check_output("paxosctl", *options, "restore", archive, "all")
        cluster.start()
        cluster.wait_ready()
        check_output("paxosctl", *options, "backup", tmp_path / "new.backup")
        assert set(export_rows(read_backup(tmp_path / "new.backup"))) == rows


def test_learner_is_upgraded_and_rolled_back(old_release: Path, tmp_path: Path) -> None:
    with create_old_cluster(old_release, tmp_path, extra_config=RELAXED_CONFIG) as cluster:
        *voters, learner = cluster.members

        def has_caught_up() -> bool:
            target = max(cluster.apis[node].status().applied for node in voters)
            status = cluster.statuses().get(learner)
            return isinstance(status, NodeStatus) and bool(status.learner) and status.learner.applied >= target

        def run_learner(version: str) -> None:
            start_nodes(old_release, cluster, version, learner)
            for _ in range(2):  # The first writes may arrive by snapshot, the second through the log.
                send_batches(old_release, cluster, voters[0])
                cluster.wait_until(has_caught_up, 60, f"the learner did not catch up on version {version}")
            assert cluster.apis[learner].status().version == version
            cluster.stop(learner)

        def wipe_learner() -> None:
            imports = "from paxos_twisted_lab.local.maintenance import LocalCluster, wipe_data"
            run_old(old_release, "python", "-c", f"{imports}; wipe_data(LocalCluster({str(tmp_path)!r}), {learner})")

        start_nodes(old_release, cluster, OLD_VERSION, *voters)
        wipe_learner()
        run_learner(OLD_VERSION)
        run_learner(__version__)
        wipe_learner()
        run_learner(OLD_VERSION)
        assert cluster.take_failures() == []
        # A learner that cannot apply a slot would still catch up, by loading another snapshot.
        assert "replication failed: slot" not in cluster.log_path(learner).read_text()
