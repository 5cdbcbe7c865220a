"""Which nodes the words on the command line mean."""

import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest

from paxos_twisted.config.config import make_config
from paxos_twisted.config.discovery import nearby_config
from paxos_twisted_lab.commands.main import _meant, _place, kill, up
from paxos_twisted_lab.local.cluster import ClusterError, LocalCluster
from paxos_twisted_lab.local.processes import identify
from paxos_twisted_lab.local.state_file import remembering


def cluster(engine: str) -> Any:
    return SimpleNamespace(
        members=(1, 2, 3),
        config=SimpleNamespace(shared=SimpleNamespace(engine=engine)),
        leader=lambda timeout_s: 2,
        alive=lambda: [2],
    )


def test_ids_the_leader_and_all() -> None:
    assert _meant(cluster("multipaxos"), ("3", "leader")) == [3, 2]
    assert _meant(cluster("epaxos"), ("3", "all")) == [3, 1, 2]


def test_where_nobody_leads_there_is_no_leader_to_wait_for() -> None:
    with pytest.raises(click.UsageError, match="With engine epaxos nobody leads; name a node: 1, 2, 3"):
        _meant(cluster("epaxos"), ("leader",))


def test_a_folder_without_a_cluster_is_said_to_be_that(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=f"there is no cluster in {tmp_path}; start one: paxoscluster up"):
        LocalCluster(tmp_path)


@pytest.fixture
def two(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The folder of somebody who has tried the bank, and then the store."""
    monkeypatch.delenv("PAXOS_CLUSTER_DIR", raising=False)
    monkeypatch.chdir(tmp_path)
    for folder, application in ("local", "bank"), ("kv", "kv"):
        Path("clusters", folder).mkdir(parents=True)
        Path("clusters", folder, "cluster.yml").write_text(make_config(application=application))


@pytest.mark.usefixtures("two")
@pytest.mark.parametrize(
    ("words", "folder"),
    [
        ("", "local"),
        ("--engine multipaxos", "local"),
        ("--application kv", "kv"),
        ("--application kv --engine epaxos", "kv-epaxos"),
        ("-f 2", "bank-5-nodes"),
        ("-f 2 --dir clusters/kv", "kv"),
    ],
)
def test_another_cluster_gets_another_folder(words: str, folder: str) -> None:
    with up.make_context("up", words.split()) as context:
        assert _place(context.params["directory"], context.params) == Path("clusters", folder)


@pytest.mark.usefixtures("two")
def test_all_programs_mean_the_cluster_that_runs_also_from_below(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("notes").mkdir()
    monkeypatch.chdir("notes")
    store = Path("../clusters/kv")
    waiting = ["sh", "-c", "echo; read line", "paxoscluster"]
    with subprocess.Popen(waiting, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as runner:
        assert runner.stdout is not None
        runner.stdout.readline()
        with remembering(store) as memory:
            memory.runner = identify(runner.pid)
        assert kill.make_context("kill", ["leader"]).params["directory"] == store
        assert nearby_config() == nearby_config("kv") == store / "cluster.yml"
        assert capsys.readouterr().err == ""
    kill.make_context("kill", ["leader"])
    assert f"local; to select the other cluster, pass --dir {store}" in capsys.readouterr().err
    nearby_config("kv")
    assert f"type: paxoscluster up --dir {store}" in capsys.readouterr().err
