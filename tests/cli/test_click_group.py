"""What every command of paxosctl and paxoscluster does: with any terminal, into a file, and when it is interrupted."""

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

from paxos_twisted.admin.admin_client import DiskStatus, MemberStatus
from paxos_twisted.cli import main, member_commands
from paxos_twisted.cli.click_group import Program
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.config.render import make_config
from tests.admin.statuses import DEAD, Statuses, cluster, status
from tests.relaxed_timeouts import program

TEXT = "✓ ★ node 1 leads … Zoë 猫"


@click.group(cls=Program)
def cli() -> None:
    """Some program."""


@cli.command()
def write() -> None:
    """Signs that not every terminal has."""
    Console().print(TEXT)
    click.echo(TEXT, err=True)


@cli.command()
def wait() -> None:
    """Ctrl-C comes."""
    raise KeyboardInterrupt


@pytest.mark.parametrize(("encoding", "text"), [("utf-8", TEXT), ("latin-1", "+ * node 1 leads ... Zoë ?")])
def test_a_terminal_that_lacks_a_sign_shows_another_one(encoding: str, text: str) -> None:
    done = CliRunner(charset=encoding).invoke(cli, ["write"], catch_exceptions=False)
    assert done.stdout_bytes.decode(encoding) == f"{text}\n"
    assert done.stderr_bytes.decode(encoding) == f"{text}\n"


def test_an_interrupted_command_says_so_and_has_an_exit_code_of_its_own() -> None:
    done = CliRunner().invoke(cli, ["wait"])
    assert (done.exit_code, done.stderr) == (130, "interrupted\n")


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """A configuration whose nodes are all dead."""
    path = tmp_path / "cluster.yml"
    assert CliRunner().invoke(main.cli, ["config", "make", "--cluster", "test", "--out", str(path)]).exit_code == 0
    return path


def test_no_configuration_is_made_that_nobody_accepts(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yml"
    done = CliRunner().invoke(main.cli, ["config", "make", "--hosts", "db1,db 2,[::1]", "--out", str(path)])
    assert done.exit_code == 2
    assert done.stderr == f'{path}:8: nodes[1].address: "db 2:7302": "db 2" is neither a host name nor an IP address\n'
    assert not path.exists()


FULL = {f"n{node}": status(node, role="follower", ready=False, disk=DiskStatus(state="full")) for node in (1, 2, 3)}
LEADERLESS = {"engine": "epaxos", "role": "replica", "round": -1}


@pytest.mark.parametrize(
    ("statuses", "code"),
    [
        pytest.param(cluster(), 0, id="all is well"),
        pytest.param(cluster(n3=DEAD), 4, id="a node does not answer"),
        pytest.param(cluster(**FULL), 4, id="all nodes answer, but nobody leads"),
        pytest.param({NodeId(n): status(n, **LEADERLESS) for n in (1, 2, 3)}, 0, id="no leader is needed"),
        pytest.param(
            {NodeId(n): status(n, ready=False, **LEADERLESS) for n in (1, 2, 3)}, 4, id="no leader, and nobody serves"
        ),
    ],
)
@pytest.mark.parametrize("output", ["table", "json"])
def test_status_succeeds_when_all_nodes_answer_and_clients_are_served(
    config: Path, monkeypatch: pytest.MonkeyPatch, statuses: Statuses, code: int, output: str
) -> None:
    monkeypatch.setattr(main, "all_statuses", lambda apis: statuses)
    done: Result = CliRunner().invoke(main.cli, ["status", "--config", str(config), "--output", output])
    assert done.exit_code == code, done.output


@pytest.mark.integration
def test_in_a_file_each_look_is_a_table_of_its_own(config: Path, tmp_path: Path) -> None:
    words = [*program("paxosctl"), "status", "--watch", "--interval", "10ms"]
    seen = tmp_path / "seen"
    with seen.open("wb") as file:
        process = subprocess.Popen(words, stdout=file, env=os.environ | {"PAXOS_CONFIG": str(config)})
    try:
        deadline = time.monotonic() + 60
        while seen.read_text().count("no majority") < 3:
            assert time.monotonic() < deadline
            time.sleep(0.02)
        process.send_signal(signal.SIGINT)
        assert process.wait(60) == 0
    finally:
        process.kill()
        process.wait()


def test_members_of_two_clusters_are_never_joined(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever came second would lose its data."""
    members = [MemberStatus(node, "") for node in (1, 2, 3)]
    rescued = status(3, epoch=1, rescue="2026-12-22 10:00:00 UTC 5f", members=members[2:])
    statuses = cluster(n1=status(1, members=members), n3=rescued)
    monkeypatch.setattr(member_commands, "all_statuses", lambda apis: statuses)
    done = CliRunner().invoke(main.cli, ["members", "set", "--config", str(config)])
    assert (done.exit_code, done.stderr.partition(":")[0]) == (1, "two clusters run")


@pytest.mark.parametrize(("arrived", "code", "text"), [(0, 4, "do not stop or erase"), (1, 0, "nothing to do")])
def test_a_repeated_change_is_not_done_while_only_those_that_leave_have_the_state(
    config: Path, monkeypatch: pytest.MonkeyPatch, arrived: int, code: int, text: str
) -> None:
    stays = load(config).node(NodeId(1))
    members = [MemberStatus(1, str(stays.address), str(stays.http), "a")]
    statuses = cluster(
        n1=status(1, epoch=arrived, identity="a", members=members), n2=status(2, epoch=1, members=members)
    )
    monkeypatch.setattr(member_commands, "all_statuses", lambda apis: statuses)
    done = CliRunner().invoke(main.cli, ["members", "remove", "2", "3", "--wait", "1ms", "--config", str(config)])
    assert (done.exit_code, text in done.stderr) == (code, True), done.stderr


def test_of_two_operators_the_one_who_loses_is_told(config: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    members = [MemberStatus(node, "") for node in (1, 2, 3)]
    looks = [cluster(n1=status(1, epoch=epoch, members=members)) for epoch in (1, 1, 0)]
    monkeypatch.setattr(member_commands, "all_statuses", lambda apis: looks.pop())
    monkeypatch.setattr(member_commands, "_prepare", lambda *_: None)
    done = CliRunner().invoke(main.cli, ["members", "remove", "2", "3", "--config", str(config)])
    assert (done.exit_code, done.stderr.partition(":")[0]) == (1, "somebody else has changed the members meanwhile")


def seated(config: Path, nodes: Collection[int]) -> list[MemberStatus]:
    return [
        MemberStatus(one.id, str(one.address), str(one.http), str(one.id))
        for one in load(config).nodes
        if one.id in nodes
    ]


@pytest.mark.parametrize(
    ("then", "gone", "code", "text"),
    [
        pytest.param(5, {6}, 4, "node 6 is to become a member, but does not answer", id="a learner has died meanwhile"),
        pytest.param(5, {7}, 4, "may be done, but not the whole change", id="then the operator hears of the first one"),
        pytest.param(7, set(), 0, "nothing to do", id="another operator has done both steps"),
    ],
)
def test_the_second_step_of_a_change_looks_at_the_nodes_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, then: int, gone: set[int], code: int, text: str
) -> None:
    (path := tmp_path / "cluster.yml").write_text(make_config(3, cluster="test"))
    orders: list[list[int]] = []

    def ask(_: object, order: dict[str, Any]) -> list[str]:
        orders.append([member.node for member in order["members"]])
        return []

    def all_statuses(apis: Collection[int]) -> dict[int, Any]:
        members = seated(path, range(1, then + 1 if orders else 4))
        told = {node: status(node, epoch=len(members) // 2, identity=str(node), members=members) for node in apis}
        return told | {node: DEAD for node in apis if orders and node in gone}

    monkeypatch.setattr(member_commands, "all_statuses", all_statuses)
    monkeypatch.setattr(member_commands, "_ask", ask)
    for step in "_check_addresses", "_prepare":
        monkeypatch.setattr(member_commands, step, lambda *_: None)
    done = CliRunner().invoke(main.cli, ["members", "set", "--wait", "10m", "--config", str(path)])
    assert (orders, done.exit_code, text in done.stderr) == ([[1, 2, 3, 4, 5]], code, True), done.stderr


def test_a_new_member_must_be_reached_where_the_others_will_look_for_it() -> None:
    """Its file may be right, and a firewall wrong."""
    with socket.create_server(("127.0.0.1", 0)) as port:
        old, new = MemberStatus(1, f"127.0.0.1:{port.getsockname()[1]}", ""), MemberStatus(2, "127.0.0.1:1", "")
        member_commands._check_addresses([old, new], [old, new])
        with pytest.raises(SystemExit):
            member_commands._check_addresses([old, new], [old])


def test_without_partitions_no_change_is_made_that_a_dead_node_would_have_to_begin(
    config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = make_config(2, cluster="test", engine="primary-backup")
    config.write_text(text + "primary_backup: {mode: no-partitions}\n")
    told = {node: status(node, identity=str(node), members=seated(config, range(1, 6))) for node in range(2, 6)}
    monkeypatch.setattr(member_commands, "all_statuses", lambda apis: told | {1: DEAD})
    done = CliRunner().invoke(main.cli, ["members", "remove", "5", "--config", str(config)])
    assert (done.exit_code, "node 1 does not answer" in done.stderr) == (1, True), done.stderr


@pytest.mark.parametrize(
    ("words", "outcome"),
    [
        ("remove 2 3", "1"),
        ("replace 2 2", "1 2 3"),
        ("remove 2", "that would be 2 members"),
        ("remove 4 5", "1 2 3"),
        ("replace 4 3", "1 2 3"),
        ("remove 3 4", "node 4 is no member"),
        ("add 4 5", "node 4 is not in"),
        ("replace 2", "Which nodes?"),
        ("set 2", "`members set` takes no nodes"),
    ],
)
def test_who_shall_be_a_member_can_be_said_in_words(
    config: Path, monkeypatch: pytest.MonkeyPatch, words: str, outcome: str
) -> None:
    members = [MemberStatus(node, "") for node in (1, 2, 3)]
    statuses = cluster(**{f"n{node}": status(node, members=members) for node in (1, 2, 3)})
    monkeypatch.setattr(member_commands, "all_statuses", lambda apis: statuses)
    asked: list[str] = []
    monkeypatch.setattr(member_commands, "_set", lambda *given: asked.append(" ".join(map(str, given[-1]))))
    done = CliRunner(env={"COLUMNS": "999"}).invoke(main.cli, ["members", *words.split(), "--config", str(config)])
    assert outcome in (asked or [done.stderr])[0]


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["add"], "Whom? Say the name."),
        (["show", "ann"], "What about ann?"),
        (["add", "ann", "--may", ""], "the right is empty"),
        (["remove", "ann", "--may", "all"], "--may belongs to: add"),
    ],
)
def test_an_incomplete_order_about_users_is_not_sent(words: list[str], text: str) -> None:
    done = CliRunner().invoke(main.cli, ["users", *words])
    assert (done.exit_code, text in done.stderr) == (2, True)
