"""Tests for `paxosctl` terminal handling, exit codes and argument validation."""

import os
import signal
import socket
import subprocess
import time
from collections.abc import Collection
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner, Result
from rich.console import Console

from paxos_twisted.admin.admin_client import find_leader, select_current
from paxos_twisted.admin.schemas import DiskStatus, MemberStatus
from paxos_twisted.cli import main, member_commands, member_statuses, reconfigure
from paxos_twisted.cli.click_group import ProgramGroup
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.config.render import make_config
from tests.admin.statuses import UNREACHABLE, Statuses, make_status, make_statuses
from tests.relaxed_timeouts import program_argv

TEXT = "✓ ★ node 1 leads … Zoë 猫"


@click.group(cls=ProgramGroup)
def cli() -> None:
    """Run the test program."""


@cli.command()
def write() -> None:
    """Print symbols that some terminals cannot encode."""
    Console().print(TEXT)
    click.echo(TEXT, err=True)


@cli.command()
def wait() -> None:
    """Simulate Ctrl-C."""
    raise KeyboardInterrupt


@pytest.mark.parametrize(("encoding", "text"), [("utf-8", TEXT), ("latin-1", "+ * node 1 leads ... Zoë ?")])
def test_unencodable_symbols_fall_back_to_ascii(encoding: str, text: str) -> None:
    result = CliRunner(charset=encoding).invoke(cli, ["write"], catch_exceptions=False)
    assert result.stdout_bytes.decode(encoding) == f"{text}\n"
    assert result.stderr_bytes.decode(encoding) == f"{text}\n"


def test_help_command_descends_into_groups() -> None:
    results = [CliRunner().invoke(main.cli, line.split()) for line in ("help member add", "member add --help")]
    assert (results[0].exit_code, results[0].stdout) == (0, results[1].stdout)


def test_completion_script() -> None:
    assert "_PAXOSCTL_COMPLETE" in CliRunner().invoke(main.cli, ["completion", "bash"]).stdout


def test_interrupt_exits_with_status_130() -> None:
    result = CliRunner().invoke(cli, ["wait"])
    assert (result.exit_code, result.stderr) == (130, "interrupted\n")


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """Generate a configuration whose nodes are not running."""
    path = tmp_path / "cluster.yml"
    assert CliRunner().invoke(main.cli, ["config", "generate", "--cluster", "test", "--out", str(path)]).exit_code == 0
    return path


def test_invalid_generated_config_is_not_written(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yml"
    result = CliRunner().invoke(main.cli, ["config", "generate", "--hosts", "db1,db 2,[::1]", "--out", str(path)])
    assert result.exit_code == 2
    assert (
        result.stderr == f'{path}:8: nodes[1].address: "db 2:7302": "db 2" is neither a host name nor an IP address\n'
    )
    assert not path.exists()


FULL_DISKS = {
    f"n{node}": make_status(node, role="follower", ready=False, disk=DiskStatus(state="full")) for node in (1, 2, 3)
}
LEADERLESS = {"engine": "epaxos", "role": "replica", "round": -1}


@pytest.mark.parametrize(
    ("statuses", "code"),
    [
        pytest.param(make_statuses(), 0, id="healthy"),
        pytest.param(make_statuses(n3=UNREACHABLE), 4, id="unreachable node"),
        pytest.param(make_statuses(**FULL_DISKS), 4, id="no leader"),
        pytest.param({NodeId(n): make_status(n, **LEADERLESS) for n in (1, 2, 3)}, 0, id="leaderless and ready"),
        pytest.param(make_statuses(n3=make_status(3, ready=False)), 4, id="one node is not ready"),
        pytest.param(
            {NodeId(n): make_status(n, ready=False, **LEADERLESS) for n in (1, 2, 3)}, 4, id="leaderless and not ready"
        ),
    ],
)
@pytest.mark.parametrize("output", ["table", "json"])
def test_status_exit_code_reflects_cluster_health(
    config: Path, monkeypatch: pytest.MonkeyPatch, statuses: Statuses, code: int, output: str
) -> None:
    monkeypatch.setattr(main, "fetch_statuses", lambda apis: statuses)
    result: Result = CliRunner().invoke(main.cli, ["status", "--config", str(config), "--output", output])
    assert result.exit_code == code, result.output


def test_status_waits_until_every_node_is_ready(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    starting = make_statuses(n3=make_status(3, ready=False))
    samples = [make_statuses(n3=UNREACHABLE), make_statuses(**FULL_DISKS), starting, make_statuses()]
    monkeypatch.setattr(main, "fetch_statuses", lambda apis: samples.pop(0) if samples else starting)
    command = ["status", "--config", str(config), "--interval", "1ms", "--wait"]
    assert CliRunner().invoke(main.cli, [*command, "1m"]).exit_code == 0
    assert not samples
    assert CliRunner().invoke(main.cli, [*command, "10ms"]).exit_code == 4


@pytest.mark.integration
def test_status_watch_appends_tables_when_redirected(config: Path, tmp_path: Path) -> None:
    args = [*program_argv("paxosctl"), "status", "--watch", "--interval", "10ms"]
    output_path = tmp_path / "seen"
    with output_path.open("wb") as file:
        process = subprocess.Popen(args, stdout=file, env=os.environ | {"PAXOS_CONFIG": str(config)})
    try:
        deadline = time.monotonic() + 60
        while output_path.read_text().count("state unknown") < 3:
            assert time.monotonic() < deadline
            time.sleep(0.02)
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
    finally:
        process.kill()
        process.wait()


def test_survivor_of_old_incarnation_is_not_preferred() -> None:
    statuses = make_statuses(
        n1=make_status(1, incarnation="1-a", role="leader", round=9),
        n2=make_status(2, incarnation="2-b", role="leader", round=2),
    )
    assert (find_leader(statuses.values()), list(select_current(statuses))) == (2, [2, 3])


def replace_statuses(monkeypatch: pytest.MonkeyPatch, fetch_statuses) -> None:
    for module in member_statuses, reconfigure:
        monkeypatch.setattr(module, "fetch_statuses", fetch_statuses)


def test_recovered_and_original_clusters_are_not_merged(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Merging a recovered cluster with the original would discard the data of one of them."""
    members = [MemberStatus(node, "") for node in (1, 2, 3)]
    recovered = make_status(3, epoch=1, recovery_id="2026-12-22 10:00:00 UTC 5f", members=members[2:])
    statuses = make_statuses(n1=make_status(1, members=members), n3=recovered)
    replace_statuses(monkeypatch, lambda apis: statuses)
    result = CliRunner().invoke(main.cli, ["member", "apply", "--config", str(config)])
    assert (result.exit_code, result.stderr.partition(":")[0]) == (1, "two clusters are running")


@pytest.mark.parametrize(("epoch", "code", "text"), [(0, 4, "Do not stop or erase"), (1, 0, "nothing to do")])
def test_retried_change_waits_for_new_majority(
    config: Path, monkeypatch: pytest.MonkeyPatch, epoch: int, code: int, text: str
) -> None:
    remaining = load(config).node(NodeId(1))
    members = [MemberStatus(1, str(remaining.address), str(remaining.http), "a")]
    statuses = make_statuses(
        n1=make_status(1, epoch=epoch, storage_id="a", members=members), n2=make_status(2, epoch=1, members=members)
    )
    replace_statuses(monkeypatch, lambda apis: statuses)
    result = CliRunner().invoke(main.cli, ["member", "remove", "2", "3", "--wait", "1ms", "--config", str(config)])
    assert (result.exit_code, text in result.stderr) == (code, True), result.stderr


def test_concurrent_membership_change_is_reported(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    members = [MemberStatus(node, "") for node in (1, 2, 3)]
    samples = [make_statuses(n1=make_status(1, epoch=epoch, members=members)) for epoch in (1, 1, 0)]
    replace_statuses(monkeypatch, lambda apis: samples.pop())
    monkeypatch.setattr(member_commands, "prepare_snapshots", lambda *_: None)
    result = CliRunner().invoke(main.cli, ["member", "remove", "2", "3", "--config", str(config)])
    assert (result.exit_code, result.stderr.partition(";")[0]) == (1, "the membership was changed concurrently")


def configured_members(config: Path, nodes: Collection[int]) -> list[MemberStatus]:
    return [
        MemberStatus(node.id, str(node.address), str(node.http), str(node.id))
        for node in load(config).nodes
        if node.id in nodes
    ]


@pytest.mark.parametrize(
    ("size_after_step", "failed", "code", "text"),
    [
        pytest.param(5, {6}, 4, "cannot add node 6 because it is unreachable", id="learner fails between steps"),
        pytest.param(5, {7}, 4, "The change is incomplete", id="partial progress is reported"),
        pytest.param(7, set(), 0, "nothing to do", id="completed concurrently"),
    ],
)
@pytest.mark.stage("checks")
def test_multistep_change_rechecks_nodes_between_steps(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size_after_step: int, failed: set[int], code: int, text: str
) -> None:
    (path := tmp_path / "cluster.yml").write_text(make_config(3, cluster="test"))
    requests: list[list[int]] = []

    def submit(_: object, request: dict[str, Any]) -> list[str]:
        requests.append([member.node for member in request["members"]])
        return []

    def fetch_statuses(apis: Collection[int]) -> dict[int, Any]:
        members = configured_members(path, range(1, size_after_step + 1 if requests else 4))
        statuses = {
            node: make_status(node, epoch=len(members) // 2, storage_id=str(node), members=members) for node in apis
        }
        return statuses | {node: UNREACHABLE for node in apis if requests and node in failed}

    replace_statuses(monkeypatch, fetch_statuses)
    monkeypatch.setattr(reconfigure, "_submit_reconfiguration", submit)
    for step in "_check_addresses", "prepare_snapshots":
        monkeypatch.setattr(member_commands, step, lambda *_: None)
    result = CliRunner().invoke(main.cli, ["member", "apply", "--wait", "10m", "--config", str(path)])
    assert (requests, result.exit_code, text in result.stderr) == ([[1, 2, 3, 4, 5]], code, True), result.stderr


def test_new_member_peer_port_must_be_reachable() -> None:
    """A firewall may block the peer port even if the configuration is correct."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        old, new = MemberStatus(1, f"127.0.0.1:{listener.getsockname()[1]}", ""), MemberStatus(2, "127.0.0.1:1", "")
        member_commands._check_addresses([old, new], [old, new])
        with pytest.raises(SystemExit):
            member_commands._check_addresses([old, new], [old])


@pytest.mark.parametrize(
    ("args", "outcome"),
    [
        ("remove 2 3", "1"),
        ("replace 2 2", "1 2 3"),
        ("remove 2", "odd number of members, got 2"),
        ("remove 4 5", "1 2 3"),
        ("replace 4 3", "1 2 3"),
        ("remove 3 4", "node 4 is not a member"),
        ("replace 2 3", "node 3 is already a member"),
        ("add 4 5", "node 4 is not in"),
        ("replace 2", "Expected node IDs"),
        ("apply 2", "unexpected extra argument"),
    ],
)
def test_member_arguments_determine_target_membership(
    config: Path, monkeypatch: pytest.MonkeyPatch, args: str, outcome: str
) -> None:
    members = [MemberStatus(node, "") for node in (1, 2, 3)]
    statuses = make_statuses(**{f"n{node}": make_status(node, members=members) for node in (1, 2, 3)})
    replace_statuses(monkeypatch, lambda apis: statuses)
    applied: list[str] = []
    monkeypatch.setattr(
        member_commands, "_apply_membership", lambda *call_args: applied.append(" ".join(map(str, call_args[-1])))
    )
    result = CliRunner(env={"COLUMNS": "999"}).invoke(main.cli, ["member", *args.split(), "--config", str(config)])
    assert outcome in (applied or [result.stderr])[0]


@pytest.mark.parametrize(
    ("args", "text"),
    [
        (["add"], "Missing argument 'NAME'"),
        (["list", "ann"], "unexpected extra argument"),
        (["add", "ann", "--permission", ""], "must not be empty"),
        (["delete", "ann", "--permission", "all"], "No such option"),
    ],
)
def test_invalid_user_arguments_are_usage_errors(args: list[str], text: str) -> None:
    result = CliRunner().invoke(main.cli, ["user", *args])
    assert (result.exit_code, text in result.stderr) == (2, True)
