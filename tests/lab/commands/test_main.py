"""Tests for node and directory selection in `paxoscluster`."""

import re
import subprocess
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import click
import pytest
from click.testing import CliRunner

from paxos_twisted.cli.main import cli as paxosctl
from paxos_twisted.config.config import make_config
from paxos_twisted.config.discovery import discover_config
from paxos_twisted_client.cli.kvclient import cli as kvclient
from paxos_twisted_lab.commands.main import _choose_directory, _resolve_nodes, cli, kill, status, up
from paxos_twisted_lab.local.cluster import ClusterError, LocalCluster
from paxos_twisted_lab.local.processes import identify
from paxos_twisted_lab.local.state_file import update_state


def make_fake_cluster(engine: str) -> Any:
    return SimpleNamespace(
        members=(1, 2, 3),
        config=SimpleNamespace(shared=SimpleNamespace(engine=engine)),
        leader=lambda timeout_s: 2,
        alive=lambda: [2],
    )


def test_node_selectors_are_resolved() -> None:
    assert _resolve_nodes(make_fake_cluster("multipaxos"), ("3", "leader")) == [3, 2]
    assert _resolve_nodes(make_fake_cluster("epaxos"), ("3", "all")) == [3, 1, 2]


def test_leader_selector_is_rejected_for_leaderless_engine() -> None:
    with pytest.raises(click.UsageError, match="Engine epaxos has no leader; specify a node: 1, 2, 3"):
        _resolve_nodes(make_fake_cluster("epaxos"), ("leader",))


def test_missing_cluster_error_suggests_up(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=f"no cluster found in {tmp_path}; run `paxoscluster up`"):
        LocalCluster(tmp_path)


@pytest.fixture
def two_clusters(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Change to a directory that contains configurations for a bank cluster and a key-value cluster."""
    monkeypatch.delenv("PAXOS_CLUSTER_DIR", raising=False)
    monkeypatch.chdir(tmp_path)
    for directory, application in ("local", "bank"), ("kv", "kv"):
        Path("clusters", directory).mkdir(parents=True)
        Path("clusters", directory, "cluster.yml").write_text(make_config(application=application))


@pytest.mark.usefixtures("two_clusters")
@pytest.mark.parametrize(
    ("args", "directory"),
    [
        ("", "local"),
        ("--engine multipaxos", "local"),
        ("--application kv", "kv"),
        ("--application kv --engine epaxos", "kv-epaxos"),
        ("-f 2", "bank-5-nodes"),
        ("-f 2 --dir clusters/kv", "kv"),
    ],
)
def test_different_options_select_different_directory(args: str, directory: str) -> None:
    with up.make_context("up", args.split()) as context:
        assert _choose_directory(context.params["directory"], context.params) == Path("clusters", directory)


@pytest.mark.usefixtures("two_clusters")
def test_running_cluster_is_discovered_from_subdirectory(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("notes").mkdir()
    monkeypatch.chdir("notes")
    kv_dir = Path("../clusters/kv")
    command = ["sh", "-c", "echo; read line", "paxoscluster"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as supervisor:
        assert supervisor.stdout is not None
        supervisor.stdout.readline()
        with update_state(kv_dir) as state:
            state.supervisor = identify(supervisor.pid)
        assert kill.make_context("kill", ["leader"]).params["directory"] == kv_dir
        assert discover_config() == discover_config("kv") == kv_dir / "cluster.yml"
        assert capsys.readouterr().err == ""
    status.make_context("status", [])
    assert f"local; to select the other cluster, pass --dir {kv_dir}" in capsys.readouterr().err
    discover_config("kv")
    assert f"run: paxoscluster up --dir {kv_dir}" in capsys.readouterr().err


@pytest.mark.usefixtures("two_clusters")
@pytest.mark.parametrize(
    ("program", "arguments"),
    [
        *((cli, arguments) for arguments in ("kill leader", "pause 1", "restart", "down")),
        *((paxosctl, arguments) for arguments in ("fault all clear", "member remove 3", "user delete ann")),
        (kvclient, "delete a"),
    ],
)
def test_destructive_command_refuses_to_guess_between_running_clusters(
    program: click.Group, arguments: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos_twisted.config.discovery._is_running", lambda config: True)
    monkeypatch.setattr("paxos_twisted.config.discovery.peek_application", lambda config: "kv")
    result = CliRunner().invoke(program, arguments.split())
    assert result.exit_code == 2
    assert re.search(r"More than one cluster is here; pass --\w+ clusters/local\S* or --\w+ clusters/kv", result.stderr)


@pytest.mark.usefixtures("two_clusters")
def test_commands_act_on_the_cluster_that_the_clients_use(monkeypatch: pytest.MonkeyPatch) -> None:
    assert kill.make_context("kill", ["leader"]).params["directory"] == Path("clusters/local"), "both are stopped"
    with update_state(Path("clusters/kv")):
        pass
    monkeypatch.setenv("PAXOS_CONFIG", "clusters/kv/cluster.yml")
    assert kill.make_context("kill", ["leader"]).params["directory"] == Path("clusters/kv")
