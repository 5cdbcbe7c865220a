"""Tests for membership, backup and recovery commands with starting, failed or misconfigured nodes."""

import json
from collections.abc import Mapping
from io import BytesIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from paxos_twisted.admin.admin_client import AdminClient, NodeNotListeningError, NodeRejectedError
from paxos_twisted.admin.schemas import DiskStatus, MemberStatus, NodeStatus
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli import archive, backup_commands, main
from paxos_twisted.cli.command_line import GlobalOptions
from paxos_twisted.cli.point_in_time import read_backup
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.incarnation import derive_incarnation
from paxos_twisted.common.types import NO_NODE, NodeId
from paxos_twisted.config.config import load, make_config
from paxos_twisted.consensus.node_metadata import LearnerStatus
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage import directory
from paxos_twisted.storage.backup import BackupHeader, stream_backup
from tests.admin.statuses import UNREACHABLE, make_status

CAUGHT_UP = LearnerStatus(9, is_caught_up=True)


def member(node: int, port: int = 7100) -> MemberStatus:
    return MemberStatus(node, f"127.0.0.1:{port + node}", f"127.0.0.1:{port + 100 + node}", f"disk {node}")


class FakeCluster:
    """A fake admin API for all nodes. The configuration lists nodes 1 to 3."""

    def __init__(self, config: Path) -> None:
        self.config = config
        self.statuses: dict[str, NodeStatus] = {}
        self.reconfigurations: list[list[MemberStatus]] = []
        self.crash_on: dict[str, list[int]] = {}
        """The nodes that crash when each admin endpoint is called."""
        self.slow_snapshots: list[int] = []
        """The nodes whose snapshot never completes."""

    def add_members(self, *members: MemberStatus) -> None:
        for entry in members:
            self.statuses[entry.http] = make_status(entry.node, storage_id=entry.storage_id, members=list(members))

    def add_learner(self, node: int, **overrides: Any) -> None:
        defaults = {
            "storage_id": f"disk {node}",
            "members": [member(1), member(node)],
            "learner": CAUGHT_UP,
            "ready": False,
        }
        self.statuses[member(node).http] = make_status(node, 0, **(defaults | overrides))

    def add_starting_node(self, node: int) -> None:
        """Add a node that is still replaying its log."""
        self.statuses[member(node).http] = NodeStatus("test", node)

    def status(self, api: AdminClient) -> NodeStatus:
        if str(api.address) not in self.statuses:
            raise UNREACHABLE
        return self.statuses[str(api.address)]

    def post(self, api: AdminClient, name: str, body: Mapping[str, Any]) -> Any:
        if str(api.address) not in self.statuses:
            raise NodeNotListeningError("connection refused")
        self.statuses = {
            address: entry for address, entry in self.statuses.items() if entry.node not in self.crash_on.get(name, ())
        }
        if name == "members":
            self.reconfigurations.append(body["members"])
            new_epoch = {"epoch": 1, "members": body["members"], "ready": True, "learner": None}
            self.statuses = {address: replace(entry, **new_epoch) for address, entry in self.statuses.items()}
        return {"is_ready": api.node not in self.slow_snapshots}

    def invoke(self, args: str) -> Result:
        return CliRunner(env={"COLUMNS": "999"}).invoke(main.cli, [*args.split(), "--config", str(self.config)])

    def change_members(self, args: str) -> Result:
        return self.invoke(f"member {args} --wait 1ms")


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeCluster:
    fake = FakeCluster(tmp_path / "cluster.yml")
    fake.config.write_text(make_config(1, cluster="test", ports=[(7100 + node, 7200 + node) for node in (1, 2, 3)]))
    # A bound method would not receive the client as an argument.
    monkeypatch.setattr(AdminClient, "status", lambda api: fake.status(api))  # noqa: PLW0108
    monkeypatch.setattr(AdminClient, "post", lambda *args: fake.post(*args))  # noqa: PLW0108
    monkeypatch.setattr("time.sleep", lambda _: None)
    return fake


def test_starting_member_is_not_treated_as_new(cluster: FakeCluster) -> None:
    cluster.add_members(member(1), member(2), member(3))
    cluster.add_starting_node(3)
    assert "nothing to do" in cluster.change_members("apply").stderr
    assert not cluster.reconfigurations


def test_json_output_reports_whether_membership_changed(cluster: FakeCluster) -> None:
    cluster.add_members(member(1), member(2), member(3))
    for changed in (True, False):
        assert json.loads(cluster.invoke("member remove 2 3 --output json").stdout)["changed"] is changed


def test_removed_and_replaced_members_are_named(cluster: FakeCluster) -> None:
    cluster.add_members(member(1), member(2), member(3))
    cluster.add_learner(3, storage_id="new disk")
    assert "replaced the data directory of node 3" in cluster.invoke("member apply").stderr
    cluster.add_members(member(1), member(2), member(3))
    assert "removed node 3 at 127.0.0.1:7103\n" in cluster.invoke("member remove 2 3").stderr


def test_starting_node_cannot_be_added(cluster: FakeCluster) -> None:
    cluster.add_members(member(1))
    cluster.add_learner(2)
    cluster.add_starting_node(3)
    assert "cannot add node 3 because it is unreachable (replaying its log)" in cluster.change_members("add 2 3").stderr
    assert not cluster.reconfigurations


def test_stale_config_does_not_override_membership(cluster: FakeCluster) -> None:
    staying = [member(3, port=9000), member(4), member(5)]
    cluster.add_members(member(1), member(2), *staying)
    assert cluster.invoke("member list").stdout.count("follower") == 4
    assert cluster.invoke("member remove 1 2").exit_code == 0
    assert cluster.reconfigurations == [staying]


def test_starting_members_do_not_trigger_stale_config_hint(cluster: FakeCluster) -> None:
    cluster.statuses[member(1).http] = make_status(1, ready=False, epoch=1, members=[member(2), member(3), member(4)])
    cluster.add_starting_node(2)
    assert "None of these members is reachable" not in cluster.invoke("member list").stdout


def test_discovery_follows_multiple_reconfigurations(cluster: FakeCluster) -> None:
    cluster.statuses[member(1).http] = make_status(1, ready=False, epoch=1, members=[member(2), member(3), member(4)])
    assert "The membership may have changed" in cluster.invoke("member list").stdout
    for node in 4, 5, 6:
        members = [member(4), member(5), member(6)]
        cluster.statuses[member(node).http] = make_status(node, epoch=3, storage_id=f"disk {node}", members=members)
    assert cluster.invoke("member list").stdout.count("follower") == 3


@pytest.mark.parametrize("args", ["member apply", "member replace 2 3", "upgrade finalize"])
@pytest.mark.parametrize("epoch", [0, 2])
def test_split_cluster_blocks_changes(cluster: FakeCluster, args: str, epoch: int) -> None:
    cluster.add_members(member(1), member(2), member(4))
    cluster.statuses = {address: replace(entry, epoch=epoch) for address, entry in cluster.statuses.items()}
    cluster.statuses[member(3).http] = make_status(3, 1000, storage_id="disk 3", members=[member(3)])
    result = cluster.invoke(f"{args} --wait 1ms")
    assert (result.exit_code, "two clusters with the same name" in result.stderr, cluster.reconfigurations) == (
        1,
        True,
        [],
    )
    assert "two clusters with the same name" in cluster.invoke("member list").stdout


def test_apply_warns_that_bootstrapped_nodes_inherited_no_state(cluster: FakeCluster) -> None:
    cluster.add_members(member(1), member(2), member(3))
    assert "have not received state" in cluster.change_members("apply").stderr


def test_majority_disk_loss_suggests_forced_recovery(cluster: FakeCluster) -> None:
    members = [member(1), member(2), member(3)]
    cluster.statuses[member(3).http] = make_status(3, -1, ready=False, leader=-1, storage_id="disk 3", members=members)
    for node in 1, 2:
        unknown = [replace(entry, storage_id="") for entry in members]
        cluster.statuses[member(node).http] = make_status(
            node, -1, ready=False, leader=-1, storage_id="empty", members=unknown
        )
    assert (
        "run on its host: paxosctl force-new-cluster 3. Nothing was changed" in cluster.change_members("apply").stderr
    )


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"disk": DiskStatus("full")}, "node 3: its disk is full"),
        ({"members": [member(3)]}, "node 3: its configuration lists no other nodes"),
        ({"address": "127.0.0.1:9003"}, "node 3 has the address 127.0.0.1:9003 in its own configuration"),
        ({"cluster": "other"}, "it belongs to cluster other"),
    ],
)
def test_unusable_learner_is_not_added(cluster: FakeCluster, overrides: dict[str, Any], message: str) -> None:
    cluster.add_members(member(1))
    cluster.add_learner(2)
    cluster.add_learner(3, **overrides)
    assert message in cluster.change_members("apply").stderr
    assert not cluster.reconfigurations


def test_change_is_not_submitted_if_new_quorum_fails_during_preparation(cluster: FakeCluster) -> None:
    cluster.add_members(member(1))
    cluster.add_learner(2)
    cluster.add_learner(3)
    cluster.crash_on["prepare"] = [2, 3]
    assert "too few of the new members are reachable from here (reachable: 1)" in cluster.change_members("apply").stderr
    assert not cluster.reconfigurations


@pytest.mark.parametrize(
    ("engine", "size", "slow_snapshots", "is_changed"),
    [
        pytest.param("multipaxos", 3, [3], True, id="slow learner does not block"),
        pytest.param("multipaxos", 3, [2], False, id="learner cannot replace a slow member"),
        pytest.param("multipaxos", 5, [2], True, id="slow minority does not block"),
        pytest.param("multipaxos", 5, [2, 4], False, id="slow quorum blocks"),
        pytest.param("multipaxos", 5, [1], False, id="slow leader blocks"),
        pytest.param("primary-backup", 5, [2], False, id="slow backup in the first view blocks"),
        pytest.param("primary-backup", 5, [3], True, id="first view excludes learners"),
    ],
)
def test_change_waits_only_for_required_snapshots(
    cluster: FakeCluster, engine: str, size: int, slow_snapshots: list[int], is_changed: bool
) -> None:
    cluster.add_members(*map(member, range(1, size + 1)))
    cluster.statuses = {address: replace(entry, leader=1, engine=engine) for address, entry in cluster.statuses.items()}
    cluster.add_learner(3, storage_id="new disk")
    cluster.slow_snapshots = slow_snapshots
    result = cluster.change_members("replace 3 3")
    assert (bool(cluster.reconfigurations), "has no recent snapshot" in result.stderr) == (
        is_changed,
        not is_changed,
    ), result.stderr


def test_node_failure_during_change_is_reported(cluster: FakeCluster) -> None:
    cluster.add_members(member(1))
    cluster.add_learner(2)
    cluster.add_learner(3)
    cluster.crash_on["members"] = [3]
    result = cluster.invoke("member apply --wait 300ms")
    assert (
        result.exit_code,
        result.stderr.startswith("the membership has changed, but some members are not ready: node 3: "),
    ) == (4, True), result.stderr


def test_archiver_keeps_membership_while_a_node_starts(cluster: FakeCluster, tmp_path: Path) -> None:
    cluster.add_members(member(1), member(2), member(3))
    cluster.add_starting_node(1)
    assert list(archive.Archiver(GlobalOptions(), load(cluster.config), tmp_path, None)._refresh_members()) == [1, 2, 3]


def test_backup_without_quorum_uses_most_advanced_node(cluster: FakeCluster) -> None:
    cluster.add_learner(1)
    cluster.statuses[member(2).http] = make_status(2, 5, ready=False)
    cluster.statuses[member(3).http] = make_status(3, 8, ready=False)
    source = backup_commands.choose_backup_source(GlobalOptions().apis(load(cluster.config)))
    assert source is not None
    assert source.node == NodeId(3)


def test_backup_fails_over_to_another_node(cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    def download_backup(api: AdminClient, file: Path, allow_stale: bool) -> Mock:
        if api.node == 2:
            del cluster.statuses[str(api.address)]
            raise UNREACHABLE
        file.touch()
        return Mock(header=Mock(wall_time_ms=0))

    cluster.add_members(member(1), member(2), member(3))
    monkeypatch.setattr(backup_commands, "download_backup", download_backup)
    assert "from node 3" in cluster.invoke(f"backup {cluster.config.with_name('one.backup')}").stdout


def test_backup_with_stale_config_discovers_current_member(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def download_backup(api: AdminClient, file: Path, allow_stale: bool) -> Mock:
        if api.node == 1:
            raise NodeRejectedError("node 1 is no longer a member", 403)
        file.touch()
        return Mock(header=Mock(wall_time_ms=0))

    cluster.add_members(member(4))
    cluster.statuses[member(1).http] = make_status(1, ready=False, epoch=1, members=[member(4)])
    monkeypatch.setattr(backup_commands, "download_backup", download_backup)
    assert "from node 4" in cluster.invoke(f"backup {cluster.config.with_name('one.backup')}").stdout


@pytest.mark.parametrize(("old_epoch", "message"), [(1, ""), (2, "node 1 has data from epoch 2 of the old cluster")])
def test_old_node_rejoins_recovered_cluster_only_if_next_epoch_is_newer(
    cluster: FakeCluster, old_epoch: int, message: str
) -> None:
    cluster.statuses[member(3).http] = make_status(
        3, storage_id="disk 3", members=[member(3)], epoch=1, recovery_id="2026", leader=3
    )
    cluster.statuses[member(1).http] = make_status(
        1, storage_id="disk 1", members=[member(1), member(2), member(4)], epoch=old_epoch, ready=False, leader=NO_NODE
    )
    cluster.add_learner(2, leader=NO_NODE)
    assert message in cluster.change_members("apply").stderr
    assert bool(cluster.reconfigurations) == (not message)


def test_node_of_a_newer_cluster_is_not_admitted_to_an_older_one(cluster: FakeCluster) -> None:
    cluster.statuses[member(3).http] = make_status(
        3, storage_id="disk 3", members=[member(3)], epoch=2, incarnation="1-old", leader=3
    )
    cluster.statuses[member(1).http] = make_status(
        1, storage_id="disk 1", members=[member(1)], epoch=1, incarnation="2-new", ready=False, leader=NO_NODE
    )
    cluster.add_learner(2, leader=NO_NODE)
    assert "node 1 has data of a newer cluster" in cluster.change_members("apply").stderr
    assert not cluster.reconfigurations


def test_forced_recovery_is_rejected_while_a_peer_starts(cluster: FakeCluster) -> None:
    cluster.add_starting_node(1)
    assert "node 1 is still replaying its log" in cluster.invoke("force-new-cluster 3 --yes").stderr


def make_backup_source(incarnation: str = "") -> Mock:
    """Return a fake admin client that serves a backup of an empty bank."""
    state = ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)
    header = BackupHeader(LATEST_FORMAT, "", "test", "multipaxos", "bank", state.applied, 0, incarnation=incarnation)
    data = b"".join(stream_backup(header, state.begin_snapshot()))
    return Mock(timeout_s=1, with_timeout=lambda _: Mock(post_streaming=lambda *_: BytesIO(data)))


def test_concurrent_backup_to_same_path_is_rejected(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def attempt_second_backup(_: object = None) -> None:
        with pytest.raises(SystemExit):
            backup_commands.download_backup(make_backup_source(), file)

    file = tmp_path / "one.backup"
    (tmp_path / "one.backup.unfinished").write_bytes(b"left by kill -9" * 1000)
    digest = backup_commands.download_backup(make_backup_source(), file, on_progress=attempt_second_backup).digest
    assert "is being written" in capsys.readouterr().err
    attempt_second_backup()
    assert "exists" in capsys.readouterr().err
    assert read_backup(file).digest == digest
    assert list(tmp_path.iterdir()) == [file]


def test_backup_rejects_jsonl_suffix(cluster: FakeCluster, tmp_path: Path) -> None:
    assert "suffix is reserved for JSON Lines" in cluster.invoke(f"backup {tmp_path}/a.jsonl").stderr


@pytest.mark.parametrize(("truncated_bytes", "suffix"), [(8, b""), (1, b""), (8, bytes(8)), (0, b"more")])
def test_verify_detects_corrupt_trailer(
    cluster: FakeCluster, tmp_path: Path, truncated_bytes: int, suffix: bytes
) -> None:
    backup_commands.download_backup(make_backup_source(), file := tmp_path / "one.backup")
    file.write_bytes(file.read_bytes()[: -truncated_bytes or None] + suffix)
    assert "the end of the file is corrupt" in cluster.invoke(f"backup --verify {file}").stderr


def test_restored_cluster_is_newer_than_one_founded_with_a_fast_clock(
    cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, the nodes and `paxosctl` would take a survivor of the old cluster for the successor."""
    incarnation, storage_ids, create = "9000000000000-ffffffffffffffff", list[str](), directory.create

    def record_storage_id(*args: Any) -> str:
        storage_ids.append(create(*args))
        return storage_ids[-1]

    monkeypatch.setattr(backup_commands, "create", record_storage_id)
    backup_commands.download_backup(make_backup_source(incarnation), file := tmp_path / "one.backup")
    assert cluster.invoke(f"restore {file} all").exit_code == 0
    assert derive_incarnation(storage_ids) > incarnation


@pytest.mark.parametrize("first", ["1", "all"])
def test_restore_refuses_the_directories_of_an_earlier_restore(
    cluster: FakeCluster, tmp_path: Path, first: str
) -> None:
    """They could be stale copies of directories that have voted since."""
    backup_commands.download_backup(make_backup_source(), file := tmp_path / "one.backup")
    assert cluster.invoke(f"restore {file} {first}").exit_code == 0
    before = (tmp_path / "data/1/node.db").read_bytes()
    assert "requires empty directories" in cluster.invoke(f"restore {file} all").stderr
    assert (tmp_path / "data/1/node.db").read_bytes() == before


def test_restore_checks_all_directories_before_creating_any(cluster: FakeCluster, tmp_path: Path) -> None:
    backup_commands.download_backup(make_backup_source(), file := tmp_path / "one.backup")
    (tmp_path / "data/2/lost+found").mkdir(parents=True)
    (leftover := tmp_path / "data/2/notes").touch()
    assert "If an earlier restore was interrupted" in cluster.invoke(f"restore {file} all").stderr
    assert not (tmp_path / "data/1").exists()
    leftover.unlink()
    assert f"paxosnode --config {cluster.config} --node-id 2\n" in cluster.invoke(f"restore {file} all").stdout


def test_piped_backup_is_not_retried_once_a_part_of_it_was_written(
    cluster: FakeCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = make_backup_source().with_timeout(1).post_streaming().getvalue()
    responses = [BytesIO(whole[:-10]), BytesIO(whole)]
    cluster.add_members(member(1), member(2), member(3))
    monkeypatch.setattr(backup_commands, "_request_backup", lambda *_: responses.pop(0))
    for exit_code, verdict in (1, "the backup is truncated"), (0, "is valid"):
        result = cluster.invoke("backup -")
        (file := tmp_path / "piped.backup").write_bytes(result.stdout_bytes)
        assert result.exit_code == exit_code
        assert verdict in cluster.invoke(f"backup --verify {file}").output
