"""Read-only verification of a data directory, used at startup and by `paxos_twisted.storage.dump`."""

import sqlite3
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from paxos_twisted.common.format_version import describe_incompatibility
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import ChecksumCodec, LastCommit, StoreHeader
from paxos_twisted.storage.directory import DATABASE_FILE, describe_obsolete_format, verify_last_commit
from paxos_twisted.storage.errors import REPLACEMENT_ADVICE, StoreMismatchError, StoreMissingError
from paxos_twisted.storage.recovery import RecoveryResult, recover


class VerifiedStore(NamedTuple):
    """The contents of a data directory that passed verification."""

    codec: ChecksumCodec
    recovered: RecoveryResult
    immutable_settings: dict[str, str] | None
    """The stored immutable settings, or None if they are missing or corrupt."""
    last_commit: LastCommit


def open_log(path: Path) -> sqlite3.Connection:
    """Open the database in the data directory `path` for reading. The directory must not be in use.

    Raises:
        StoreMissingError: There is no database.
        StorageCorruptError: The database is corrupt.
        StoreMismatchError: The database is too old, or has a newer schema.
        sqlite3.Error: The disk failed.
        OSError: A file cannot be read.
    """
    if not (path / DATABASE_FILE).exists():
        raise StoreMissingError(
            f"{path} contains no log ({DATABASE_FILE} is missing). If this node has never run, start it once "
            f"with --init. Otherwise its disk is lost. {REPLACEMENT_ADVICE}"
        )
    if problem := describe_obsolete_format(path):
        raise StoreMismatchError(problem)
    try:
        return database.connect_read_only(path / DATABASE_FILE)
    # SQLite's message can quote a corrupt schema that is not valid UTF-8.
    except (sqlite3.Error, UnicodeDecodeError) as error:
        raise database.translate_error(error, DATABASE_FILE) from error


def verify_store(path: Path, connection: sqlite3.Connection, cluster: str, node: NodeId) -> VerifiedStore:
    """Read and verify a store without modifying it.

    Args:
        path: The data directory.
        connection: A connection from `open_log`.
        cluster: The expected cluster name.
        node: The expected node ID.

    Returns:
        The store's codec, recovered contents, immutable settings and last recorded commit.

    Raises:
        StoreMismatchError: The store belongs to another cluster or node, or its format is unsupported.
        StorageCorruptError: The node's promises and votes cannot be determined.
        sqlite3.Error: The disk failed.
        OSError: A file cannot be read.
    """
    try:
        store_header = database.read_store_header(connection, DATABASE_FILE)
        _check_store_header(path, store_header, cluster, node)
        codec = ChecksumCodec(*store_header[1:], store_header.format)
        recovered = recover(database.read_all(connection, codec), codec)
        last_commit = verify_last_commit(path, codec, recovered.end_marker)
        return VerifiedStore(codec, recovered, database.read_settings(connection, codec), last_commit)
    except sqlite3.Error as error:
        raise database.translate_error(error, DATABASE_FILE) from error


def _check_store_header(path: Path, store_header: StoreHeader, cluster: str, node: NodeId) -> None:
    if problem := describe_incompatibility(store_header.format):
        raise StoreMismatchError(f"{path} {problem}")
    if store_header.cluster != cluster:
        raise StoreMismatchError(f"{path} belongs to cluster {store_header.cluster!r}, not to {cluster!r}")
    if store_header.node != node:
        raise StoreMismatchError(
            f"{path} belongs to node {store_header.node} of cluster {cluster!r}, not to node {node}"
        )


def check_immutable_settings(path: Path, verified: VerifiedStore, configured: Mapping[str, str]) -> None:
    """Check that the configured immutable settings match those that the log was written with.

    Raises:
        StoreMismatchError: A setting has changed.
    """
    # The first start may have failed because of one of these settings, so they do not bind a blank node.
    stored = {} if verified.recovered.is_blank else dict(verified.immutable_settings or {})
    metadata = verified.recovered.metadata
    if metadata.initial_members and not metadata.members:
        stored["nodes"] = ", ".join(str(node) for node, _ in metadata.initial_members)
    elif metadata.members or not verified.recovered.records:  # The log defines the members, or there are none yet.
        stored.pop("nodes", None)
    changes = [
        f"{name} {value} (configured: {configured.get(name)})"
        for name, value in stored.items()
        if value != configured.get(name)
    ]
    if changes:
        is_replicated = all(
            name in ("session_ttl_slots", "state_quota_mib") for name in stored if stored[name] != configured.get(name)
        )
        if is_replicated:
            raise StoreMismatchError(
                f"{path} was written with {'; '.join(changes)}. The configuration holds the initial value, which is "
                "needed to replay the log. Revert it, then change the current value with `paxosctl settings set`"
            )
        raise StoreMismatchError(
            f"{path} was written with {'; '.join(changes)}. These settings are immutable, because "
            "changing them could make nodes contradict earlier decisions. Revert the configuration, or "
            "create a new cluster with empty data directories"
        )
