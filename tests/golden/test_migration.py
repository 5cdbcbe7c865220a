"""Migration from 0.4.0, whose backups and exports can be restored, but whose other files are rejected.

`record_migration.py` wrote the fixtures with commit 624f905a. The exception is `bank-batches`, which that commit took
from a cluster in format 6 whose sessions held the encoded results of operation batches.
"""

import hashlib
import json
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner, Result

from paxos_twisted.apps.auction.operations import Bid, Close, Status
from paxos_twisted.apps.bank.state_machine import TRANSFER, WITHDRAW, BankOp
from paxos_twisted.apps.chat.operations import Post, Remove
from paxos_twisted.apps.etcd import operations as etcd
from paxos_twisted.apps.kv.state_machine import Increment
from paxos_twisted.cli import main
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.common.format_version import OLDEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.protocol.command import Command, KeyedCommand, UserChange
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection
from paxos_twisted.statemachine.users import make_session_id
from paxos_twisted.storage import dump
from paxos_twisted.storage.directory import read_metadata
from paxos_twisted.storage.errors import StoreMismatchError
from paxos_twisted.storage.verify import open_log
from paxos_twisted_lab.local.ports import allocate_ports
from tests.apps.helpers import stamp
from tests.golden import HERE, extract

FIXTURES = HERE / "0.4.0"
COUNTER = str(HERE.parents[1] / "examples/counter.py")
CONVERTED = ("chat", "auction")
"""The applications whose rows and operations have changed."""
ENGINES = ("multipaxos", "primary-backup", "epaxos")

OPERATIONS = {
    "bank": (BankOp(TRANSFER, 17, 30, 18), BankOp(WITHDRAW, 18, 1)),
    "kv": (Increment("a", 5), Increment("b")),
    "chat": (Post("lobby", b"\2" * 16, "ann", "message 2"), Remove("lobby")),
    "auction": (Bid("vase", "ann", 10), Close("vase")),
    "etcd": (etcd.Put(b"a", b"2"), etcd.Put(b"b")),
}
"""The operation that Ann has executed with the idempotency key "once", and one that she may not execute."""


def write_config(directory: Path, application: str, engine: str = "multipaxos") -> Path:
    port, http_port = allocate_ports(2)
    path = directory / "cluster.yml"
    path.write_text(
        f"cluster: local\napplication: {application}\nengine: {engine}\nsecurity: plaintext\nnodes:\n"
        f"  - {{id: 1, address: 127.0.0.1:{port}, http: 127.0.0.1:{http_port}, data_dir: data/1}}\n"
    )
    return path


def hash_files(directory: Path) -> dict[str, str]:
    return {path.name: hashlib.sha256(path.read_bytes()).hexdigest() for path in directory.iterdir()}


def paxosctl(config: Path, *args: object) -> Result:
    return CliRunner().invoke(main.cli, ["--config", str(config), *map(str, args)])


def restore(config: Path, name: str, *options: str) -> ReplicatedState:
    """Restore a fixture, and return the state with which the node would start."""
    result = paxosctl(config, "restore", FIXTURES / name, "all", *options)
    assert result.exit_code == 0, result.output
    state = read_surviving_state(load(config), NodeId(1), config.parent / "data/1").state
    state.enter_incarnation(read_metadata(config.parent / "data/1").cluster_incarnation)
    assert state.application.format == OLDEST_FORMAT
    return state


def execute(state: ReplicatedState, op: Any, user: str = "", key: str = "") -> Any:
    fields = make_session_id(state.users.get_user_id(user), state.applied), state.session_start, 1, 1, op
    return state.apply(state.applied + 1, [KeyedCommand(*fields, key) if key else Command(*fields)])[0]


def convert_row(table: str, key: Any, row: Any) -> list[tuple[str, Any, Any]]:
    """Return the rows that replace one that 0.4.0 exported from the chat or the auction."""
    if table == "rooms":
        return [(table, key, row[2]), ("messages.ranges", key, row[:2])]
    return [(table, key, row[:-2]), ("events.ranges", key, row[-2:])] if table == "auctions" else [(table, key, row)]


def assert_exported_rows(state: ReplicatedState, name: str) -> None:
    """Check that the state has exactly the rows that 0.4.0 exported, apart from timers."""
    tables = [
        table for table in (*state.application.tables(), state.idempotency.records) if table.name != "paxos.timers"
    ]
    rows = [{"table": table.name, "key": key, "row": row} for table in tables for key, row in table.items()]
    assert rows
    actual, exported = msgspec.json.Encoder().encode_lines(rows), (FIXTURES / f"{name}.jsonl").read_bytes()
    if name in CONVERTED:
        expected = [row for line in exported.splitlines() for row in convert_row(**json.loads(line))]
        assert sorted(tuple(json.loads(line).values()) for line in actual.splitlines()) == sorted(expected)
    else:
        assert actual == exported


def assert_explains_migration(message: str) -> None:
    for text in ("has format 7", "paxosctl backup", "paxosctl export", "paxosctl restore"):
        assert text in message


@pytest.fixture(params=["stopped", "killed"])
def old_directory(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[None]:
    """Extract a data directory, and check that the test leaves it unchanged."""
    extract(FIXTURES / f"{request.param}.tar.xz", tmp_path)
    before = hash_files(tmp_path / "data/1")
    assert ("node.db-wal" in before) == (request.param == "killed")
    yield
    assert hash_files(tmp_path / "data/1") == before


@pytest.mark.integration
@pytest.mark.stage("core")
def test_node_rejects_old_directory_without_modifying_it(tmp_path: Path, old_directory: None) -> None:
    node = subprocess.run(
        [Path(sys.executable).with_name("paxosnode"), "--config", write_config(tmp_path, "bank"), "--node-id", "1"],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert node.returncode == 2
    assert_explains_migration(node.stderr)


@pytest.mark.parametrize(
    "command", [["force-new-cluster", "1", "--yes"], ["restore", str(FIXTURES / "bank.backup"), "1"]]
)
def test_paxosctl_rejects_old_directory(tmp_path: Path, old_directory: None, command: list[str]) -> None:
    result = paxosctl(write_config(tmp_path, "bank"), *command)
    assert result.exit_code != 0
    assert_explains_migration(result.output)


def test_dump_rejects_old_directory(tmp_path: Path, old_directory: None, capsys: pytest.CaptureFixture[str]) -> None:
    assert dump.main([str(tmp_path / "data/1")]) != 0
    assert_explains_migration("".join(capsys.readouterr()))


@pytest.mark.parametrize("open_directory", [open_log, read_metadata])
def test_storage_rejects_old_directory(
    tmp_path: Path, old_directory: None, open_directory: Callable[[Path], object]
) -> None:
    with pytest.raises(StoreMismatchError) as error:
        open_directory(tmp_path / "data/1")
    assert_explains_migration(str(error.value))


@pytest.mark.parametrize(
    "command", ["restore counter.backup 1", "export counter.backup", "restore archive 1", "archive archive --verify"]
)
def test_archive_and_backup_of_custom_application_are_rejected(tmp_path: Path, command: str) -> None:
    action, name, *args = command.split()
    result = paxosctl(write_config(tmp_path, "bank"), action, FIXTURES / name, *args)
    assert result.exit_code != 0
    assert_explains_migration(result.output)
    assert not (tmp_path / "data").exists()


def test_backup_is_verified_and_exported(tmp_path: Path) -> None:
    config = write_config(tmp_path, "kv")
    assert "is valid" in paxosctl(config, "backup", "--verify", FIXTURES / "kv.backup").stdout
    assert paxosctl(config, "export", FIXTURES / "kv.backup").stdout == (FIXTURES / "kv.jsonl").read_text()


@pytest.mark.parametrize(
    ("name", "engine"),
    [(name, engine) for name in (*OPERATIONS, "etcd-format6") for engine in ENGINES[: 2 if "etcd" in name else 3]],
)
def test_backup_keeps_data_users_and_idempotency_keys(tmp_path: Path, name: str, engine: str) -> None:
    application = name.partition("-")[0]
    state = restore(write_config(tmp_path, application, engine), f"{name}.backup", "--exact")
    retried, forbidden = OPERATIONS[application]
    assert_exported_rows(state, name)
    result = execute(state, retried, "ann", "once")
    assert result.reason == "key-reused" if name in CONVERTED else not is_rejection(result)
    assert execute(state, forbidden, "ann").reason == "forbidden"
    assert_exported_rows(state, name)
    assert [(token.user_id, token.is_password) for _, token in state.users.tokens.items()] == [(1, True)]
    assert state.settings.state_quota_bytes == 77 * 2**20
    assert 0 < state.quotas.used_bytes[1] < state.quotas.get_quota(1) == 3 * 2**20


def test_sessions_expire_whatever_their_results(tmp_path: Path) -> None:
    state = restore(write_config(tmp_path, "bank"), "bank-batches.backup")
    assert_exported_rows(state, "bank-batches")
    assert state.sessions.find(Command(7, -1, 1, 1, BankOp(WITHDRAW, 1, 1))).reason == "expired"


def test_chat_positions_continue(tmp_path: Path) -> None:
    state = restore(write_config(tmp_path, "chat"), "chat.backup")
    assert execute(state, Post("lobby", b"\3" * 16, "ann", "new"), "ann").position == 3
    start, messages = state.application.topics.find("lobby").read(2, 10)
    assert (start, [message.body for message in messages]) == (2, ["message 2", "new"])


def test_open_auction_closes_at_its_deadline(tmp_path: Path) -> None:
    state = restore(write_config(tmp_path, "auction"), "auction.backup")
    status = execute(state, Status("vase"))
    assert (status.is_live, status.highest, status.deadline - status.started) == (True, 10, 3_600_000)
    assert not state.application.due_operations(status.deadline - 1)
    (timer,) = state.application.due_operations(status.deadline)
    state.apply(state.applied + 1, [stamp(Command(1, state.session_start, 1, 1, timer), status.deadline)])
    start, events = state.application.topics.find("vase").read(1)
    assert (start, [event.kind for event in events]) == (1, ["bid", "closed"])
    assert execute(state, Status("vase")).ended == status.deadline


@pytest.mark.parametrize("name", CONVERTED)
def test_export_with_old_rows_is_refused(tmp_path: Path, name: str) -> None:
    result = paxosctl(write_config(tmp_path, name), "restore", FIXTURES / f"{name}.jsonl", "all")
    assert result.exit_code != 0
    assert "If version 0.4.0 exported this file, restore its backup instead" in result.output
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("name", ["etcd.backup", "etcd-format6.backup"])
def test_etcd_revision_advances_and_leases_run_out(tmp_path: Path, name: str) -> None:
    state = restore(write_config(tmp_path, "etcd"), name)
    result = execute(state, etcd.Range(b"leased"))
    assert 10**12 < result.revision < 10**14
    assert (result.kvs[0].lease, execute(state, etcd.LeaseKeepAlive(5)).ttl) == (5, 0)


def test_exact_restore_keeps_etcd_history_and_leases(tmp_path: Path) -> None:
    state = restore(write_config(tmp_path, "etcd"), "etcd.backup", "--exact")
    assert execute(state, etcd.Range(b"a", revision=3)).kvs[0].value == b"1"
    assert execute(state, etcd.LeaseKeepAlive(5)).ttl == 3600


def test_export_of_custom_application_keeps_keys_for_recreated_users(tmp_path: Path) -> None:
    state = restore(write_config(tmp_path, COUNTER), "counter.jsonl")
    state.apply(state.applied + 1, [UserChange("", 0, "set", "ann", ("all",))])
    add_type = state.application.client_operations["Add"]
    assert execute(state, add_type("a", 1), "ann", "once").reason == "key-reused"
    assert execute(state, add_type("a", 1), "ann", "again").value == 6
