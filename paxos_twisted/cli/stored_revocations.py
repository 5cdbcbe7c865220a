"""The revocations that one node knows of, whether it is running or not.

The playbooks call `main` on a node's host before they delete or replace its data. They may be of another release, so
its arguments and its output must stay as they are. No application code is needed, because no command is replayed.

The previous release lacks this module, so the playbooks send it along, with the others in `cluster_revocation_modules`.
Apart from those, it may import only what that release has.
"""

import sqlite3
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, Final

import msgspec

from paxos_twisted.admin.admin_client import AdminClient, NodeError
from paxos_twisted.common.address import parse_address
from paxos_twisted.common.principal import NODE, OPERATOR
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import LogRecord, ViewLogRecord, payload_size
from paxos_twisted.protocol.command import UserChange, split_run
from paxos_twisted.security.cutoffs import Cutoff, format_cutoffs, merge_cutoffs
from paxos_twisted.security.identity import Identity, IdentityError, get_node_cert_path
from paxos_twisted.statemachine.replicated_state import TOKENS_TABLE_ID, USERS_TABLE_ID
from paxos_twisted.statemachine.users import UserTable
from paxos_twisted.storage import database
from paxos_twisted.storage.backup import BackupError, BackupReader
from paxos_twisted.storage.directory import DATABASE_FILE, DirectoryLock
from paxos_twisted.storage.errors import StoreError, StoreLockedError
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.snapshot_rows import collect_rows
from paxos_twisted.storage.verify import open_log, verify_store

TIMEOUT_S: Final = 30.0

_decode_user_change: Final = msgspec.msgpack.Decoder(UserChange).decode
_USER_CHANGE_TAG: Final = msgspec.msgpack.encode(UserChange.__struct_config__.tag)


def load_users(chunks: Iterable[bytes]) -> UserTable:
    """Load only the users and their tokens from the chunks of a snapshot."""
    users = UserTable()
    for table_id, rows in collect_rows(chunks, (USERS_TABLE_ID, TOKENS_TABLE_ID)).items():
        (users.table if table_id == USERS_TABLE_ID else users.tokens).load(rows)
    users.rebuild_indexes()
    return users


def find_user_changes(body: bytes, count: int) -> Iterator[tuple[int, UserChange]]:
    """Yield the user changes in a run, each with its index. This needs no code of the application."""
    for index, command in enumerate(split_run(body, count)):
        if command.startswith(_USER_CHANGE_TAG, 1):  # The tag follows the array's one-byte header.
            with suppress(msgspec.DecodeError):
                yield index, _decode_user_change(command)


def find_revocations(records: Iterable[LogRecord]) -> Iterator[tuple[int, UserChange]]:
    """Yield the commands in a log that revoke credentials, each with its slot."""
    for record in records:
        run: Any = record.record if isinstance(record, ViewLogRecord) else record
        if payload_size(run):
            for index, change in find_user_changes(run.values, run.count):
                if change.kind in ("revoke", "delete"):
                    yield run.slot + index, change


def read_from_node(api: AdminClient) -> dict[str, Cutoff]:
    """Return the revocations in the state of a running node. It needs no quorum."""
    with api.post_streaming("backup", {"stale": True}) as response:
        return _list_cutoffs(load_users(BackupReader(response)))


def read_from_store(store: RecoveryResult) -> dict[str, Cutoff]:
    """Return the revocations in the snapshot and the log of a stopped node, including those that may be undecided."""
    cutoffs = _list_cutoffs(load_users(map(bytes, store.chunks)))
    runs = store.transition.runs if store.transition else ()
    changes = [change for _, count, body in runs for _, change in find_user_changes(body, count)]
    changes += [change for _, change in find_revocations(store.records)]
    for change in changes:
        if change.kind == "revoke" or (change.kind == "delete" and change.name != OPERATOR):
            is_deleted = change.kind == "delete" or change.name.startswith(f"{NODE}-")  # As in `UserTable`.
            cutoff = Cutoff(change.time_ms, change.issued_ms, is_deleted)
            earlier = cutoffs.get(change.name, cutoff)
            if change.name == OPERATOR:  # As in `UserTable`, so that a wrong clock cannot lock the operator out.
                earlier = earlier._replace(until_ms=0)
            cutoffs |= merge_cutoffs([(change.name, earlier), (change.name, cutoff)])
    return cutoffs


def _list_cutoffs(users: UserTable) -> dict[str, Cutoff]:
    return {
        user.name: Cutoff(user.revoked_until_ms, user.postdated_ms, user.permissions is None)
        for user in users.table.values()
        if user.revoked_until_ms or user.postdated_ms
    }


def _read_store(directory: Path) -> RecoveryResult:
    with closing(open_log(directory)) as connection:
        header = database.read_store_header(connection, DATABASE_FILE)
        return verify_store(directory, connection, header.cluster, NodeId(header.node)).recovered


def main(data_dir: str, cert_dir: str, node: str, http_address: str) -> None:
    """Print a node's revocations in the format of ca.cutoffs. Exit with the reason if some or all may be missing."""
    try:
        try:
            with DirectoryLock(Path(data_dir)):
                store = _read_store(Path(data_dir))
        except (StoreError, OSError) as error:
            # A node that has lost its files may still have the state in its memory.
            if not isinstance(error, StoreLockedError) and Path(data_dir, DATABASE_FILE).exists():
                raise
            identity = Identity(get_node_cert_path(Path(cert_dir), int(node)))
            api = AdminClient(NodeId(int(node)), parse_address(http_address), TIMEOUT_S, identity)
            sys.stdout.write(format_cutoffs(read_from_node(api)))
            return
    except (StoreError, NodeError, BackupError, IdentityError, OSError, sqlite3.Error) as error:
        sys.exit(str(error))
    sys.stdout.write(format_cutoffs(read_from_store(store)))
    if store.is_damaged:
        sys.exit("; ".join(store.findings))
