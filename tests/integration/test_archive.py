"""A cluster is archived while its nodes and the archive itself are restarted: what is there leads to the same state."""

import json
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from paxos_twisted.cli.point_in_time import Point, Replay, check_archive, read_archive
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage.archive import logs_in, passages
from paxos_twisted_lab.local import maintenance
from paxos_twisted_lab.local.cluster import LocalCluster
from tests.cluster_tools import start, succeed

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos"])
def test_an_archive_goes_on_whatever_is_restarted(tmp_path: Path, engine: str) -> None:
    folder = tmp_path / "archive"
    has_gap = engine == "epaxos"  # each process of EPaxos counts slots in its own way

    def balance(until: Point | None = None) -> int:
        state = Replay(read_archive(folder, until)).state
        found = state.read(state.application.op_type(0, 17, 0), 0, int).balance
        assert isinstance(found, int)
        return found

    with LocalCluster.create(tmp_path, engine=engine) as cluster:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def deposit(expected: int) -> None:
            assert succeed("bankclient", "deposit", 17, 100, env=env) == f"account 17: balance {expected}\n"

        def archived(expected: int) -> None:
            cluster.until(lambda: balance() == expected, 30, f"{expected} is not archived")

        def hear() -> str:
            try:
                return first.communicate(timeout=0.1)[0]
            except subprocess.TimeoutExpired as running:
                return (running.stdout or b"").decode()

        cluster.start()
        cluster.wait_ready()
        first = start("paxosctl", "archive", folder, env=env)
        try:
            cluster.until(lambda: any(folder.glob("*.backup")), 30, "there is no backup")
            deposit(100)
            archived(100)
            assert {file.stat().st_mode & 0o077 for file in (*folder.glob("*.backup"), *folder.glob("*.log"))} == {0}
            *_, last = passages(max(folder.glob("*.log")))
            for node in cluster.config.members:
                cluster.restart(node)
                cluster.wait_ready()
            deposit(200)
            archived(200)
            if has_gap:  # it is told a moment after the new backup is there
                cluster.until(lambda: "is missing" in hear(), 30, "the gap is not told")
        finally:
            first.terminate()
            told, _ = first.communicate(timeout=30)
        deposit(300)
        second = start("paxosctl", "archive", folder, env=env)
        try:
            archived(300)
        finally:
            second.kill()
            more, _ = second.communicate()
        assert balance(Point(None, last.date_ms)) == 100
        assert has_gap is ("is missing" in told + more), told + more
        assert has_gap is ("is missing" in succeed("paxosctl", "archive", folder, "--verify"))


@pytest.mark.parametrize("engine", ["multipaxos", "epaxos", "primary-backup"])
def test_nothing_is_missing_when_members_change(tmp_path: Path, engine: str) -> None:
    """Two nodes leave, and come back as new ones, while clients write."""
    folder, end = tmp_path / "archive", tmp_path / "end.backup"
    with LocalCluster.create(tmp_path, engine=engine) as cluster, ExitStack() as programs:
        env = {"PAXOS_CONFIG": str(cluster.config.path)}

        def run(program: str, *words: object) -> "subprocess.Popen[str]":
            process = programs.enter_context(start(program, *words, env=env))
            programs.callback(process.terminate)
            return process

        cluster.start()
        cluster.wait_ready()
        archive = run("paxosctl", "archive", folder)
        cluster.until(lambda: bool(logs_in(folder)), 30, "there is no archive")
        load = run("bankclient", "--bench", "--clients=4", "--rate=200", "--requests=1000000")
        maintenance.leave(cluster, others := [NodeId(2), NodeId(3)])
        for node in others:
            maintenance.empty(cluster, node)
        cluster.start(*others)
        maintenance.join(cluster)
        load.terminate()
        load.wait()
        told = json.loads(maintenance.paxosctl(cluster.config.path, "--output", "json", "backup", end))
        cluster.until(lambda: read_archive(folder, None).digest == told["digest"], 30, "the end is not archived")
        archive.terminate()
        assert "missing" not in archive.communicate(timeout=30)[0]
    assert len(list(check_archive(folder))) == 1
    assert read_archive(folder, None).head.epoch == 2
