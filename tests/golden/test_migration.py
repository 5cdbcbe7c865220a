"""Backups in formats 6 and 7 can be verified, exported and restored.

`record_migration.py` wrote the fixtures in `0.3.0/` with commit 24c79339, and those in `0.4.0/` with commit 624f905a.
The exception is `bank-batches`, which the latter took from a cluster in format 6 whose sessions held the encoded
results of operation batches.
"""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from paxos_twisted.api import Application, Table, query
from paxos_twisted.apps.auction.operations import Bid, Close, Status
from paxos_twisted.apps.bank.state_machine import TRANSFER, WITHDRAW, BankOp
from paxos_twisted.apps.chat.operations import Post, Remove
from paxos_twisted.apps.etcd import operations as etcd
from paxos_twisted.apps.kv.state_machine import Increment
from paxos_twisted.apps.registry import APPLICATIONS, load_class
from paxos_twisted.cli.force_new_cluster import read_surviving_state
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import load
from paxos_twisted.protocol.command import Command, KeyedCommand, UserChange
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection
from paxos_twisted.statemachine.users import make_session_id
from paxos_twisted.storage.directory import read_metadata
from tests.apps.helpers import stamp
from tests.golden import HERE as FIXTURES
from tests.golden.test_obsolete import paxosctl, write_config

VERSIONS = ("0.3.0", "0.4.0")
COUNTER = str(FIXTURES.parents[1] / "examples/counter.py")
BACKUPS = [
    *(f"{version}/{name}" for version in VERSIONS for name in ("auction", "bank", "chat", "counter", "etcd", "kv")),
    "0.3.0/etcd-deleted",
    "0.4.0/bank-batches",
    "0.4.0/etcd-format6",
]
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


def get_application(name: str) -> str:
    application = Path(name).name.partition("-")[0]
    return COUNTER if application == "counter" else application


def restore(config: Path, name: str | Path, *options: str) -> ReplicatedState:
    """Restore a fixture, and return the state with which the node would start."""
    result = paxosctl(config, "restore", FIXTURES / name, "all", *options)
    assert result.exit_code == 0, result.output
    state = read_surviving_state(load(config), NodeId(1), config.parent / "data/1").state
    state.enter_incarnation(read_metadata(config.parent / "data/1").cluster_incarnation)
    return state


def execute(state: ReplicatedState, op: Any, user: str = "", key: str = "") -> Any:
    fields = make_session_id(state.users.get_user_id(user), state.applied), state.session_start, 1, 1, op
    return state.apply(state.applied + 1, [KeyedCommand(*fields, key) if key else Command(*fields)])[0]


def convert_row(table: str, key: Any, row: Any) -> list[tuple[str, Any, Any]]:
    """Return the rows that replace one that 0.4.0 exported from the chat or the auction."""
    if table == "rooms":
        return [(table, key, row[2]), ("messages.ranges", key, row[:2])]
    return [(table, key, row[:-2]), ("events.ranges", key, row[-2:])] if table == "auctions" else [(table, key, row)]


def assert_exported_rows(state: ReplicatedState, name: str, ignored_tables: tuple[str, ...] = ()) -> None:
    """Check that the state has exactly the rows that the old version exported, apart from timers."""
    tables = *state.application.tables(), state.idempotency.records
    encoded = msgspec.json.encode([(table.name, key, row) for table in tables for key, row in table.items()])
    exported = [json.loads(line) for line in (FIXTURES / f"{name}.jsonl").read_bytes().splitlines()]
    expected = [list(row) for line in exported for row in convert_row(**line)]
    assert expected
    actual = [row for row in json.loads(encoded) if row[0] not in ("paxos.timers", *ignored_tables)]
    assert sorted(actual) == sorted(row for row in expected if row[0] not in ignored_tables)


@pytest.mark.parametrize("name", BACKUPS)
def test_backup_is_verified_and_exported(tmp_path: Path, name: str) -> None:
    config = write_config(tmp_path, get_application(name))
    backup = FIXTURES / f"{name}.backup"
    assert "is valid" in paxosctl(config, "backup", "--verify", backup).stdout
    (export := tmp_path / "new.jsonl").write_text(paxosctl(config, "export", backup).stdout)
    assert_exported_rows(
        restore(config, export, "--exact"), name, ignored_tables=("leases",)
    )  # An import resets their owners.


@pytest.mark.parametrize(
    ("name", "engine"),
    [(name, engine) for name in BACKUPS if "batches" not in name for engine in ENGINES[: 2 if "etcd" in name else 3]],
)
def test_backup_keeps_data_users_and_idempotency_keys(tmp_path: Path, name: str, engine: str) -> None:
    application = get_application(name)
    state = restore(write_config(tmp_path, application, engine), f"{name}.backup", "--exact")
    assert_exported_rows(state, name)
    if application == COUNTER:
        assert (
            execute(state, state.application.client_operations["Add"][0]("a", 1), "ann", "once").reason == "key-reused"
        )
    else:
        retried, forbidden = OPERATIONS[application]
        result = execute(state, retried, "ann", "once")
        assert result.reason == "key-reused" if application in CONVERTED else not is_rejection(result)
        assert execute(state, forbidden, "ann").reason == "forbidden"
    assert_exported_rows(state, name)
    assert [(token.user_id, token.is_password) for _, token in state.users.tokens.items()] == [(1, True)]
    assert state.settings.state_quota_bytes == 77 * 2**20
    assert 0 < state.quotas.used_bytes[1] < state.quotas.get_quota(1) == 3 * 2**20


def test_ported_class_with_other_rows_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Ported(Application):
        def __init__(self) -> None:
            self.names = Table("names", str, str)

        @query
        def count(self) -> int:
            return len(self.names)

    config = write_config(tmp_path, "bank")
    monkeypatch.setitem(APPLICATIONS, "counter", load_class(Ported))
    result = paxosctl(config, "export", FIXTURES / "0.4.0/counter.backup")
    assert (result.exit_code, result.stdout) == (1, "")
    assert "the rows of table number 1 do not fit table names" in result.stderr


def test_sessions_expire_whatever_their_results(tmp_path: Path) -> None:
    state = restore(write_config(tmp_path, "bank"), "0.4.0/bank-batches.backup")
    assert_exported_rows(state, "0.4.0/bank-batches")
    assert state.sessions.find(Command(7, -1, 1, 1, BankOp(WITHDRAW, 1, 1))).reason == "expired"


@pytest.mark.parametrize("version", VERSIONS)
def test_chat_positions_continue(tmp_path: Path, version: str) -> None:
    state = restore(write_config(tmp_path, "chat"), f"{version}/chat.backup")
    assert execute(state, Post("lobby", b"\3" * 16, "ann", "new"), "ann").position == 3
    start, messages = state.application.topics.find("lobby").read(2, 10)
    assert (start, [message.body for message in messages]) == (2, ["message 2", "new"])


@pytest.mark.parametrize("version", VERSIONS)
def test_open_auction_closes_at_its_deadline(tmp_path: Path, version: str) -> None:
    state = restore(write_config(tmp_path, "auction"), f"{version}/auction.backup")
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
    result = paxosctl(write_config(tmp_path, name), "restore", FIXTURES / f"0.4.0/{name}.jsonl", "all")
    assert result.exit_code != 0
    assert "If version 0.4.0 exported this file, restore its backup instead" in result.output
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("name", ["0.3.0/etcd.backup", "0.4.0/etcd.backup", "0.4.0/etcd-format6.backup"])
def test_etcd_revision_advances_and_leases_run_out(tmp_path: Path, name: str) -> None:
    state = restore(write_config(tmp_path, "etcd"), name)
    result = execute(state, etcd.Range(b"leased"))
    assert 10**12 < result.revision < 10**14
    assert (result.kvs[0].lease, execute(state, etcd.LeaseKeepAlive(5)).ttl) == (5, 0)


@pytest.mark.parametrize("version", VERSIONS)
def test_exact_restore_keeps_etcd_history_and_leases(tmp_path: Path, version: str) -> None:
    state = restore(write_config(tmp_path, "etcd"), f"{version}/etcd.backup", "--exact")
    assert execute(state, etcd.Range(b"a", revision=3)).kvs[0].value == b"1"
    assert execute(state, etcd.LeaseKeepAlive(5)).ttl == 3600


@pytest.mark.parametrize("version", VERSIONS)
def test_export_of_custom_application_keeps_keys_for_recreated_users(tmp_path: Path, version: str) -> None:
    state = restore(write_config(tmp_path, COUNTER), f"{version}/counter.jsonl")
    state.apply(state.applied + 1, [UserChange("", 0, "set", "ann", ("all",))])
    add_type = state.application.client_operations["Add"][0]
    assert execute(state, add_type("a", 1), "ann", "once").reason == "key-reused"
    assert execute(state, add_type("a", 1), "ann", "again").value == 6
