"""End-to-end tests of continuous archiving across restarts and membership changes."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from paxos_twisted.cli.point_in_time import ArchiveReplayer, RecoveryTarget, read_archive, verify_archive
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.archive import list_logs, read_segments
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import check_output, start

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos"])
def test_archive_survives_node_and_archiver_restarts(tmp_path: Path, engine: str) -> None:
    archive_dir = tmp_path / "archive"
    has_gap = engine == "epaxos"  # EPaxos slot numbers are local to each process.

    def restored_balance(until: RecoveryTarget | None = None) -> int:
        state = ArchiveReplayer(read_archive(archive_dir, until)).state
        amount = state.read(state.application.op_type(0, 17, 0), 0, int).balance
        assert isinstance(amount, int)
        return amount

    with LocalCluster.create(tmp_path, engine=engine) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def deposit(expected: int) -> None:
            assert check_output("bankclient", "deposit", 17, 100, env=env) == f"account 17: balance {expected}\n"

        def wait_until_archived(expected: int) -> None:
            cluster.wait_until(lambda: restored_balance() == expected, 30, f"balance {expected} was not archived")

        def read_output() -> str:
            try:
                return first_archiver.communicate(timeout=0.1)[0]
            except subprocess.TimeoutExpired as timeout:
                return (timeout.stdout or b"").decode()

        cluster.start()
        cluster.wait_ready()
        first_archiver = start("paxosctl", "archive", archive_dir, env=env)
        try:
            cluster.wait_until(lambda: any(archive_dir.glob("*.backup")), 30, "no base backup was written")
            deposit(100)
            wait_until_archived(100)
            assert {
                file.stat().st_mode & 0o077 for file in (*archive_dir.glob("*.backup"), *archive_dir.glob("*.log"))
            } == {0}
            *_, last_segment = read_segments(max(archive_dir.glob("*.log")))
            for node in cluster.config.members:
                cluster.restart(node)
                cluster.wait_ready()
            deposit(200)
            wait_until_archived(200)
            if has_gap:  # The gap is reported shortly after the new backup appears.
                cluster.wait_until(lambda: "gap in the archive" in read_output(), 30, "the gap was not reported")
        finally:
            first_archiver.terminate()
            first_output, _ = first_archiver.communicate(timeout=30)
        deposit(300)
        second_archiver = start("paxosctl", "archive", archive_dir, env=env)
        try:
            wait_until_archived(300)
        finally:
            second_archiver.kill()
            second_output, _ = second_archiver.communicate()
        assert restored_balance(RecoveryTarget(None, last_segment.wall_time_ms)) == 100
        assert has_gap is ("gap in the archive" in first_output + second_output), first_output + second_output
        assert has_gap is ("gap in the archive" in check_output("paxosctl", "archive", archive_dir, "--verify"))


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_archive_has_no_gaps_across_membership_changes(tmp_path: Path, engine: str) -> None:
    """Remove two nodes and add them back with empty disks, under write load."""
    archive_dir, final_backup = tmp_path / "archive", tmp_path / "end.backup"
    with LocalCluster.create(tmp_path, engine=engine) as cluster, ExitStack() as stack:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def run(program: str, *args: object) -> subprocess.Popen[str]:
            process = stack.enter_context(start(program, *args, env=env))
            stack.callback(process.terminate)
            return process

        cluster.start()
        cluster.wait_ready()
        archiver = run("paxosctl", "archive", archive_dir)
        cluster.wait_until(lambda: bool(list_logs(archive_dir)), 30, "no archive log was written")
        load = run("bankclient", "--bench", "--clients=4", "--rate=200", "--requests=1000000")
        maintenance.decommission(cluster, replaced_nodes := [NodeId(2), NodeId(3)])
        for node in replaced_nodes:
            maintenance.wipe_data(cluster, node)
        cluster.start(*replaced_nodes)
        maintenance.add_members(cluster)
        load.terminate()
        load.wait()
        backup_info = json.loads(maintenance.paxosctl(cluster.config.path, "--output", "json", "backup", final_backup))
        cluster.wait_until(
            lambda: read_archive(archive_dir, None).digest == backup_info["digest"], 30, "archive is incomplete"
        )
        archiver.terminate()
        assert "gap in the archive" not in archiver.communicate(timeout=30)[0]
    assert len(list(verify_archive(archive_dir))) == 1
    assert read_archive(archive_dir, None).header.epoch == 2
