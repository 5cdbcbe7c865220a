"""Changes of members, backups, archives and rescues, while nodes start, die, or are not what the file says."""

from collections.abc import Mapping
from io import BytesIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from paxos_twisted.admin.admin_client import (
    DiskStatus,
    LearnerStatus,
    MemberStatus,
    NobodyListens,
    NodeApi,
    NodeRefused,
    NodeStatus,
)
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli import archive, backup_commands, main
from paxos_twisted.cli.command_line import Settings
from paxos_twisted.cli.point_in_time import read_backup
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load, make_config
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.backup import Head, stream
from tests.admin.statuses import DEAD, status

CAUGHT_UP = LearnerStatus(9, is_caught_up=True)


def member(node: int, port: int = 7100) -> MemberStatus:
    return MemberStatus(node, f"127.0.0.1:{port + node}", f"127.0.0.1:{port + 100 + node}", f"disk {node}")


class Nodes:
    """Stands in for the pages of all nodes. The file names nodes 1 to 3."""

    def __init__(self, config: Path) -> None:
        self.config = config
        self.at: dict[str, NodeStatus] = {}
        self.orders: list[list[MemberStatus]] = []
        self.dies_at: dict[str, list[int]] = {}
        """Who dies when such an order is given."""
        self.writing: list[int] = []
        """Whose snapshot never ends."""

    def run(self, *members: MemberStatus) -> None:
        for one in members:
            self.at[one.http] = status(one.node, identity=one.identity, members=list(members))

    def learn(self, node: int, **more: Any) -> None:
        usual = {"identity": f"disk {node}", "members": [member(1), member(node)], "learner": CAUGHT_UP, "ready": False}
        self.at[member(node).http] = status(node, 0, **(usual | more))

    def start(self, node: int) -> None:
        """It reads its log."""
        self.at[member(node).http] = NodeStatus("test", node)

    def status(self, api: NodeApi) -> NodeStatus:
        if str(api.address) not in self.at:
            raise DEAD
        return self.at[str(api.address)]

    def order(self, api: NodeApi, name: str, body: Mapping[str, Any]) -> Any:
        if str(api.address) not in self.at:
            raise NobodyListens("nobody listens there")
        self.at = {at: one for at, one in self.at.items() if one.node not in self.dies_at.get(name, ())}
        if name == "members":
            self.orders.append(body["members"])
            entered = {"epoch": 1, "members": body["members"], "ready": True, "learner": None}
            self.at = {at: replace(one, **entered) for at, one in self.at.items()}
        return {"is_ready": api.node not in self.writing}

    def type(self, words: str) -> Result:
        return CliRunner(env={"COLUMNS": "999"}).invoke(main.cli, [*words.split(), "--config", str(self.config)])

    def change(self, words: str) -> Result:
        return self.type(f"members {words} --wait 1ms")


@pytest.fixture
def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Nodes:
    made = Nodes(tmp_path / "cluster.yml")
    made.config.write_text(make_config(1, cluster="test", ports=[(7100 + node, 7200 + node) for node in (1, 2, 3)]))
    monkeypatch.setattr(NodeApi, "status", lambda api: made.status(api))  # noqa: PLW0108 - it gets no `self` otherwise
    monkeypatch.setattr(NodeApi, "order", lambda *given: made.order(*given))  # noqa: PLW0108
    monkeypatch.setattr("time.sleep", lambda _: None)
    return made


def test_a_member_that_reads_its_log_is_not_taken_for_a_new_node(nodes: Nodes) -> None:
    nodes.run(member(1), member(2), member(3))
    nodes.start(3)
    assert "nothing to do" in nodes.change("set").stderr
    assert not nodes.orders


def test_a_new_node_that_starts_is_not_let_in_without_a_name(nodes: Nodes) -> None:
    nodes.run(member(1))
    nodes.learn(2)
    nodes.start(3)
    assert "node 3 is to become a member, but does not answer (it reads its log)" in nodes.change("add 2 3").stderr
    assert not nodes.orders


def test_an_old_file_moves_nobody_back_and_hides_nobody(nodes: Nodes) -> None:
    staying = [member(3, port=9000), member(4), member(5)]
    nodes.run(member(1), member(2), *staying)
    assert nodes.type("members").stdout.count("follower") == 4
    assert nodes.type("members remove 1 2").exit_code == 0
    assert nodes.orders == [staying]


def test_members_that_read_their_logs_are_not_said_to_have_moved(nodes: Nodes) -> None:
    nodes.at[member(1).http] = status(1, ready=False, epoch=1, members=[member(2), member(3), member(4)])
    nodes.start(2)
    assert "None of these members answers" not in nodes.type("members").stdout


def test_members_are_followed_through_several_changes(nodes: Nodes) -> None:
    nodes.at[member(1).http] = status(1, ready=False, epoch=1, members=[member(2), member(3), member(4)])
    assert "They may have changed since" in nodes.type("members").stdout
    for node in 4, 5, 6:
        members = [member(4), member(5), member(6)]
        nodes.at[member(node).http] = status(node, epoch=3, identity=f"disk {node}", members=members)
    assert nodes.type("members").stdout.count("follower") == 3


@pytest.mark.parametrize("words", ["set", "replace 2 3", "upgrade"])
@pytest.mark.parametrize("epoch", [0, 2])
def test_a_node_that_has_begun_a_cluster_of_its_own_changes_nothing(nodes: Nodes, words: str, epoch: int) -> None:
    nodes.run(member(1), member(2), member(4))
    nodes.at = {at: replace(one, epoch=epoch) for at, one in nodes.at.items()}
    nodes.at[member(3).http] = status(3, 1000, identity="disk 3", members=[member(3)])
    done = nodes.change(words)
    assert (done.exit_code, "two clusters of the same name" in done.stderr, nodes.orders) == (1, True, [])
    assert "two clusters of the same name" in nodes.type("members").stdout


def test_new_nodes_that_know_only_each_other_are_said_to_have_taken_over_nothing(nodes: Nodes) -> None:
    nodes.run(member(1), member(2), member(3))
    assert "have taken over nothing" in nodes.change("set").stderr


def test_two_lost_disks_of_three_need_a_rescue(nodes: Nodes) -> None:
    members = [member(1), member(2), member(3)]
    nodes.at[member(3).http] = status(3, -1, ready=False, leader=-1, identity="disk 3", members=members)
    for node in 1, 2:
        unknown = [replace(one, identity="") for one in members]
        nodes.at[member(node).http] = status(node, -1, ready=False, leader=-1, identity="empty", members=unknown)
    assert "type there: paxosctl rescue 3. Nothing was changed" in nodes.change("set").stderr


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        ({"disk": DiskStatus("full")}, "node 3: its disk is full"),
        ({"members": [member(3)]}, "node 3: its file names no other node"),
        ({"address": "127.0.0.1:9003"}, "node 3 has the address 127.0.0.1:9003 in its own file"),
        ({"cluster": "other"}, "it belongs to cluster other"),
    ],
)
def test_a_new_node_that_could_not_take_part_is_not_let_in(nodes: Nodes, wrong: dict[str, Any], why: str) -> None:
    nodes.run(member(1))
    nodes.learn(2)
    nodes.learn(3, **wrong)
    assert why in nodes.change("set").stderr
    assert not nodes.orders


def test_nothing_is_ordered_when_the_new_majority_has_died_during_the_preparations(nodes: Nodes) -> None:
    nodes.run(member(1))
    nodes.learn(2)
    nodes.learn(3)
    nodes.dies_at["prepare"] = [2, 3]
    assert "of the new members only 1 answer" in nodes.change("set").stderr
    assert not nodes.orders


@pytest.mark.parametrize(
    ("engine", "size", "writing", "is_changed"),
    [
        pytest.param("multipaxos", 3, [3], True, id="not for a learner that comes later"),
        pytest.param("multipaxos", 3, [2], False, id="so it is no substitute for a member"),
        pytest.param("multipaxos", 5, [2], True, id="not for a minority"),
        pytest.param("multipaxos", 5, [2, 4], False, id="for a majority"),
        pytest.param("multipaxos", 5, [1], False, id="for the leader"),
        pytest.param("primary-backup", 5, [2], False, id="for every backup of the first view"),
        pytest.param("primary-backup", 5, [3], True, id="which has no learner in it"),
    ],
)
def test_a_change_waits_for_the_snapshots_of_those_that_clients_would_wait_for(
    nodes: Nodes, engine: str, size: int, writing: list[int], is_changed: bool
) -> None:
    nodes.run(*map(member, range(1, size + 1)))
    nodes.at = {at: replace(one, leader=1, engine=engine) for at, one in nodes.at.items()}
    nodes.learn(3, identity="new disk")
    nodes.writing = writing
    done = nodes.change("replace 3 3")
    assert (bool(nodes.orders), "has no recent snapshot" in done.stderr) == (is_changed, not is_changed), done.stderr


def test_a_node_that_dies_in_the_step_is_named(nodes: Nodes) -> None:
    nodes.run(member(1))
    nodes.learn(2)
    nodes.learn(3)
    nodes.dies_at["members"] = [3]
    done = nodes.type("members set --wait 300ms")
    assert (done.exit_code, done.stderr.startswith("the members have changed, but node 3: ")) == (4, True), done.stderr


def test_an_archive_does_not_forget_the_members_because_one_reads_its_log(nodes: Nodes, tmp_path: Path) -> None:
    nodes.run(member(1), member(2), member(3))
    nodes.start(1)
    assert list(archive.Archive(Settings(), load(nodes.config), tmp_path, None)._look()) == [1, 2, 3]


def test_without_a_majority_the_node_that_knows_most_is_backed_up(nodes: Nodes) -> None:
    nodes.learn(1)
    nodes.at[member(2).http] = status(2, 5, ready=False)
    nodes.at[member(3).http] = status(3, 8, ready=False)
    asked = backup_commands.least_busy(Settings().apis(load(nodes.config)))
    assert asked is not None
    assert asked.node == NodeId(3)


def test_another_node_gives_the_backup_if_the_first_one_dies(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def fetch(api: NodeApi, file: Path, is_stale: bool) -> Mock:
        if api.node == 2:
            del nodes.at[str(api.address)]
            raise DEAD
        file.touch()
        return Mock(head=Mock(date_ms=0))

    nodes.run(member(1), member(2), member(3))
    monkeypatch.setattr(backup_commands, "fetch", fetch)
    assert "from node 3" in nodes.type(f"backup {nodes.config.with_name('one.backup')}").stdout


def test_a_backup_with_an_old_file_comes_from_a_member(nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    def fetch(api: NodeApi, file: Path, is_stale: bool) -> Mock:
        if api.node == 1:
            raise NodeRefused("node 1 is no member any more", 403)
        file.touch()
        return Mock(head=Mock(date_ms=0))

    nodes.run(member(4))
    nodes.at[member(1).http] = status(1, ready=False, epoch=1, members=[member(4)])
    monkeypatch.setattr(backup_commands, "fetch", fetch)
    assert "from node 4" in nodes.type(f"backup {nodes.config.with_name('one.backup')}").stdout


def test_nothing_is_rescued_while_another_node_reads_its_log(nodes: Nodes) -> None:
    nodes.start(1)
    assert "node 1 reads its log" in nodes.type("rescue 3 --yes").stderr


def test_a_cluster_of_one_needs_no_rescue(nodes: Nodes) -> None:
    """As when the command is repeated."""
    nodes.config.write_text(make_config(0, cluster="test"))
    assert "node 1 is the only member" in nodes.type("rescue 1 --yes").stderr


def giver() -> Mock:
    """A node that gives the backup of an empty bank."""
    state = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)
    whole = b"".join(stream(Head(NEWEST, "", "test", "multipaxos", "bank", state.applied, 0), state.photograph()))
    return Mock(timeout_s=1, with_timeout=lambda _: Mock(long_order=lambda *_: BytesIO(whole)))


def test_of_two_backups_with_one_name_the_second_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def second(_: object = None) -> None:
        with pytest.raises(SystemExit):
            backup_commands.fetch(giver(), file)

    file = tmp_path / "one.backup"
    (tmp_path / "one.backup.unfinished").write_bytes(b"left by kill -9" * 1000)
    digest = backup_commands.fetch(giver(), file, meanwhile=second).digest
    assert "is being written" in capsys.readouterr().err
    second()
    assert "exists" in capsys.readouterr().err
    assert read_backup(file).digest == digest
    assert list(tmp_path.iterdir()) == [file]


def test_a_backup_is_not_named_like_lines(nodes: Nodes, tmp_path: Path) -> None:
    assert "`restore` would take it for lines" in nodes.type(f"backup {tmp_path}/a.jsonl").stderr


@pytest.mark.parametrize(("cut", "more"), [(8, b""), (1, b""), (8, bytes(8)), (0, b"more")])
def test_a_backup_with_a_wrong_end_is_not_good(nodes: Nodes, tmp_path: Path, cut: int, more: bytes) -> None:
    backup_commands.fetch(giver(), file := tmp_path / "one.backup")
    file.write_bytes(file.read_bytes()[: -cut or None] + more)
    assert "its end is damaged" in nodes.type(f"backup --verify {file}").stderr


def test_a_restore_makes_all_directories_or_none(nodes: Nodes, tmp_path: Path) -> None:
    backup_commands.fetch(giver(), file := tmp_path / "one.backup")
    (tmp_path / "data/2/lost+found").mkdir(parents=True)
    (left := tmp_path / "data/2/node.db.new").touch()
    assert "If a restore was broken off" in nodes.type(f"restore {file} all").stderr
    assert not (tmp_path / "data/1").exists()
    left.unlink()
    assert f"paxosnode --config {nodes.config} --node-id 2\n" in nodes.type(f"restore {file} all").stdout
