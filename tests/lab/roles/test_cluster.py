"""Tests of `paxoscluster up --roles` with real nodes."""

import subprocess
import sys
from pathlib import Path

import pytest

from paxos_twisted_lab.local.cluster import LocalCluster
from tests.lab.roles.mistakes import MISTAKES, write_roles

pytestmark = [pytest.mark.integration, pytest.mark.stage("examples")]

PROGRAMS = Path(sys.executable).parent


def run(command: str, exit_code: int = 0) -> str:
    program, *arguments = command.split()
    result = subprocess.run([PROGRAMS / program, *arguments], capture_output=True, text=True, check=False, timeout=300)
    assert result.returncode == exit_code, result
    return result.stdout + result.stderr


def test_bank_survives_a_leader_kill_on_custom_roles(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PAXOS_TIMEOUT", "60s")
    record_vote = f"print(file=open(f'{tmp_path}/votes-{{self.node}}', 'a'))"
    for node in (1, 2, 3):
        (tmp_path / f"votes-{node}").touch()
    write_roles(tmp_path, "self.promised = accept.rnd", f"self.promised = accept.rnd; {record_vote}")
    try:
        run("paxoscluster up --roles roles.py --detach")
        cluster = LocalCluster("clusters/local")
        leader = cluster.leader()

        def count_votes() -> int:
            return (tmp_path / f"votes-{leader}").stat().st_size

        with subprocess.Popen([PROGRAMS / "bankclient", "--bench", "-n", "2000", "--history", "h.jsonl"]) as bench:
            cluster.wait_until(lambda: count_votes() > 50, 60, "no load")
            cluster.kill(leader)
        assert bench.returncode == 0
        run("paxosctl check-history h.jsonl")

        votes = count_votes()
        run("paxoscluster restart")
        run("bankclient deposit 1 1")
        cluster.wait_until(lambda: count_votes() > votes, 60, "the restarted node does not use the roles")

        run("paxoscluster down")
        (tmp_path / "roles.py").unlink()
        run("paxoscluster up --detach")
    finally:
        run("paxoscluster down")


def test_wrong_roles_and_other_engines_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    correct, wrong, hint = MISTAKES["proposer leaves a gap"]
    write_roles(tmp_path, correct, wrong)
    assert hint in run("paxoscluster up --roles roles.py", 1)
    assert "requires the multipaxos engine" in run("paxoscluster up --roles roles.py --engine epaxos", 2)
    assert not (tmp_path / "clusters").exists()
