"""Judge a data directory without changing it: what a start-up does first, and `paxos_twisted.storage.dump` shows."""

import sqlite3
from collections.abc import Mapping
from pathlib import Path
from typing import NamedTuple

from paxos_twisted.common.format_version import problem_of
from paxos_twisted.common.types import NodeId
from paxos_twisted.storage import database
from paxos_twisted.storage.checksum import About, Seal
from paxos_twisted.storage.directory import DATABASE
from paxos_twisted.storage.errors import StoreForeign, StoreMissing
from paxos_twisted.storage.recovery import Recovered, recover


class Examined(NamedTuple):
    """A data directory that can be used."""

    seal: Seal
    recovered: Recovered
    terms: dict[str, str] | None
    """`database.read_terms`."""


def open_log(path: Path, factory: type[sqlite3.Connection] = sqlite3.Connection) -> sqlite3.Connection:
    """Open the database of the data directory `path`, which nobody else uses.

    Raises:
        StoreMissing: there is no database.
        StorageCorrupt: it is damaged.
        sqlite3.Error: the disk failed.
    """
    if not (path / DATABASE).exists():
        raise StoreMissing(
            f"{path} holds no log of a node (there is no {DATABASE} in it). If this node has never run before, start "
            f"it once with the first-start option. If it has, its disk is lost: do not give it an empty one under its "
            f"old identity, for it would forget what it has promised"
        )
    try:
        return database.connect(path / DATABASE, factory)
    except (sqlite3.Error, UnicodeDecodeError) as error:  # SQLite's complaint quotes a schema that may be no text now
        raise database.judged(error, DATABASE) from error


def examine(path: Path, connection: sqlite3.Connection, cluster: str, node: NodeId) -> Examined:
    """Read and judge the log of `node` in the data directory `path`. Nothing is changed.

    Raises:
        StoreForeign: it belongs to another cluster or node, or is written in another format.
        StorageCorrupt: it cannot be told what the node has promised and voted.
        sqlite3.Error: the disk failed.
    """
    try:
        about = database.read_about(connection, DATABASE)
        _check_owner(path, about, cluster, node)
        seal = Seal(*about[1:], about.format)
        recovered = recover(database.read_all(connection, seal), seal)
        return Examined(seal, recovered, database.read_terms(connection, seal))
    except sqlite3.Error as error:
        raise database.judged(error, DATABASE) from error


def _check_owner(path: Path, about: About, cluster: str, node: NodeId) -> None:
    if problem := problem_of(about.format):
        raise StoreForeign(f"{path} {problem}")
    if about.cluster != cluster:
        raise StoreForeign(f"{path} belongs to cluster {about.cluster!r}, not to {cluster!r}")
    if about.node != node:
        raise StoreForeign(f"{path} belongs to node {about.node} of cluster {cluster!r}, not to node {node}")


def check_terms(path: Path, found: Examined, wanted: Mapping[str, str]) -> None:
    """Compare the settings that a log was written with with those that it is to be used with.

    Raises:
        StoreForeign: one of them has changed.
    """
    written, standing = dict(found.terms or {}), found.recovered.standing
    if standing.founders and not standing.seats:
        written["nodes"] = ", ".join(str(node) for node, _ in standing.founders)
    elif standing.seats or not found.recovered.records:  # a seal has named the members, or there are none yet
        written.pop("nodes", None)
    changes = [
        f"{name} {value} (the configuration says {wanted.get(name)})"
        for name, value in written.items()
        if value != wanted.get(name)
    ]
    if changes:
        raise StoreForeign(
            f"{path} was written with {'; '.join(changes)}. That cannot change once there is data: nodes could then "
            f"contradict what they have decided. Undo the change in the configuration, or begin a new cluster with "
            f"empty data directories"
        )
