"""Demo, soak and failover on real processes, smaller than people run them."""

import asyncio
import json
import re
import textwrap
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from paxos_twisted_lab.commands import experiments
from tests.cluster_tools import run, succeed

pytestmark = pytest.mark.integration


def test_the_demo_proves_its_point(tmp_path: Path) -> None:
    picture = tmp_path / "demo.svg"
    words = ("--clients", 3, "-n", 100, "--seed", 3, "--dir", tmp_path / "demo", "--svg", picture)
    text = succeed("paxoscluster", "demo", *words)
    assert re.search(r"each request took effect once +(\d+) that write, \1 on 2 nodes", text)
    assert re.search(r"each request took effect once +(\d+) that write, \1 on 3 nodes", text)
    assert "what clients saw is linearizable" in text
    assert "Nothing was lost, nothing was done twice, all replicas are equal." in text
    assert "the next request is answered" in text
    assert "✗" not in text
    drawn = picture.read_text()
    assert drawn.startswith("<svg")
    assert "url(http" not in drawn


def test_the_demo_for_programs(tmp_path: Path) -> None:
    words = ("-n", 60, "--clients", 2, "--profile", "lab", "--output", "json")
    report = json.loads(succeed("paxoscluster", "demo", *words, env={"TMPDIR": str(tmp_path)}))
    (scene,) = report["scenarios"]
    assert report["verdict"] == "ok"
    assert {check["verdict"] for check in scene["checks"]} == {"ok"}
    assert scene["leader_changes"] == len(scene["strikes"]) == 1
    assert [client["count"] for client in scene["clients"]] == [60, 60, 120]
    assert list(tmp_path.iterdir()) == []


def test_a_fault_that_the_world_lacks_is_no_violation(tmp_path: Path) -> None:
    done = run("paxoscluster", "soak", "--world", "simulated", "--kind", "cut power", "--dir", tmp_path / "soak")
    assert (done.returncode, "cannot have the fault" in done.stdout) == (4, True), done


@pytest.mark.parametrize(
    ("fault", "sentence"), [("cut power", "cannot have the"), ("kill leeder", "there is no fault")]
)
def test_nor_is_it_in_the_middle_of_an_experiment(tmp_path: Path, fault: str, sentence: str) -> None:
    (tmp_path / "own.py").write_text(f"async def own(play):\n await play.begin()\n await play.strike({fault!r})")
    done = run("paxoscluster", "experiment", tmp_path / "own.py", "--world", "simulated", "--dir", tmp_path / "run")
    assert (done.returncode, sentence in done.stdout) == (4, True), done
    assert done.stdout.endswith("add: --report FOLDER\n")


@pytest.mark.parametrize(
    ("words", "sentence"), [("soak --inventory .", "names real machines"), ("auction", "cannot be simulated")]
)
def test_a_story_that_is_to_be_simulated_breaks_nothing_real(words: str, sentence: str) -> None:
    done = run("paxoscluster", *words.split(), "--world", "simulated")
    assert (done.returncode, sentence in done.stderr) == (2, True), done


@pytest.mark.parametrize(("words", "rounds"), [("", 100), ("--seconds 60", None), ("--seconds 60 --rounds 5", 5)])
def test_a_soak_of_so_many_seconds_has_as_many_faults_as_fit(
    monkeypatch: pytest.MonkeyPatch, words: str, rounds: int | None
) -> None:
    monkeypatch.setattr(experiments, "soak_story", story := AsyncMock())
    monkeypatch.setattr(experiments, "tell", lambda name, title, told, *_, **__: asyncio.run(told(None)))
    assert CliRunner().invoke(experiments.soak, words).exit_code == 0
    assert story.call_args.args[1] == rounds


def test_a_short_soak_finds_nothing(tmp_path: Path) -> None:
    words = ("--rounds", 8, "--seed", 51, "--overlap", 0, "--dir", tmp_path / "soak", "--output", "json")
    report = json.loads(succeed("paxoscluster", "soak", *words))
    (scene,) = report["scenarios"]
    assert report["verdict"] == "ok"
    assert len(scene["strikes"]) == 8
    assert {"change members", "next version", "upgrade", "lose disk"} <= {strike["name"] for strike in scene["strikes"]}
    assert "a restored backup has the state of the cluster" in {check["name"] for check in scene["checks"]}
    counts = scene["counts"]
    assert counts["windows"] == 2
    assert counts["checked"] == counts["answered"] + counts["refused"] + counts["unknown"]


def test_a_backup_is_compared_before_the_locks_in_it_end() -> None:
    words = ("--rounds", 1, "--seed", 1, "--kind", "freeze follower", "--application", "kv", "--output", "json")
    told = succeed("paxoscluster", "soak", *words, "--overlap", 1)
    assert "a restored backup has the state of the cluster" in told
    assert "1 were hit" in told, "a fault falls into the backup"


SABOTAGE = [
    pytest.param(
        """
        import sys
        if "paxos_twisted.server" in sys.orig_argv:
            from paxos_twisted.statemachine.sessions import Sessions
            Sessions.find = lambda self, command: None
        """,
        ("--kind", "kill leader", "--rounds", 60),  # until a client repeats what was done
        id="nodes that execute a repeated transaction again",
    ),
    pytest.param(
        """
        import sys
        if "paxos_twisted.server" in sys.orig_argv:
            from paxos_twisted.apps.bank.state_machine import Bank
            apply = Bank.apply
            def wrong(self, op, client):
                if sys.orig_argv[-1] == "2":
                    self.accounts.writable(999)[999] = 1  # no client has this account
                return apply(self, op, client)
            Bank.apply = wrong
        """,
        ("--kind", "kill follower", "--rounds", 1),
        id="a node that computes something else than the others",
    ),
]


@pytest.mark.parametrize(("patch", "faults"), SABOTAGE)
def test_a_soak_finds_what_is_wrong_and_keeps_the_evidence(
    tmp_path: Path, patch: str, faults: tuple[object, ...]
) -> None:
    """The nodes are sabotaged through a module that Python imports before anything else."""
    (tmp_path / "sitecustomize.py").write_text(textwrap.dedent(patch))
    words = (*faults, "--seed", 2, "--dir", tmp_path / "soak", "--output", "json")
    done = run("paxoscluster", "soak", *words, env={"PYTHONPATH": str(tmp_path)})
    assert done.returncode == 3, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert report["verdict"] == "violation"
    kept = {"report.json", "history.jsonl", "logs", "data", "soak-film.html"}
    assert kept <= {entry.name for entry in (tmp_path / "soak").iterdir()}
    assert 'href="soak-film.html"' in (tmp_path / "soak/index.html").read_text()


def test_a_node_that_does_not_come_back_ends_the_soak(tmp_path: Path) -> None:
    """Its disk was taken away: it must not start, and the soak must neither hang nor hide that."""
    (tmp_path / "sitecustomize.py").write_text(
        textwrap.dedent(
            """
            import os, sys
            if "paxos_twisted.server" in sys.orig_argv and sys.orig_argv[-1] == "2":
                if os.path.exists("/proc/self/stat"):
                    marker = os.path.join(os.path.dirname(__file__), "started")
                    if os.path.exists(marker):
                        raise SystemExit("no disk")
                    open(marker, "w").close()
            """
        )
    )
    words = ["soak", "--rounds", "3", "--seed", "2", "--kind", "kill all", "--dir", str(tmp_path / "soak")]
    done = run("paxoscluster", *words, env={"PYTHONPATH": str(tmp_path)})
    assert done.returncode == 3, done.stdout + done.stderr
    assert "node 2 has ended" in done.stdout
    assert "Report, history, logs and data" in done.stdout


def test_failover_is_measured(tmp_path: Path) -> None:
    done = run("paxoscluster", "failover", "--times", 2, "--seed", 1, "--output", "json", env={"TMPDIR": str(tmp_path)})
    assert done.returncode in {0, 3}, done.stderr  # how long it takes is not for a busy test machine to say
    (scene,) = json.loads(done.stdout)["scenarios"]
    assert [strike["is_served"] for strike in scene["strikes"]] == [True, True]
