"""paxosctl backup and restore: the state of a cluster in one file, and a new cluster that begins with it."""

import contextlib
import fcntl
import gzip
import os
import sqlite3
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import click
import msgspec

from paxos_twisted.admin.admin_client import NodeApi, NodeError, NodeStatus, all_statuses
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.command_line import (
    EXIT_UNKNOWN,
    Settings,
    chosen,
    exit_with_problems,
    fail,
    print_json,
    with_settings,
)
from paxos_twisted.cli.export import LINES, read_lines
from paxos_twisted.cli.point_in_time import (
    Found,
    Point,
    PointType,
    date,
    disk_failed,
    opened,
    read_archive,
    read_backup,
)
from paxos_twisted.common.portability import sync_file
from paxos_twisted.common.types import NodeId
from paxos_twisted.config.config import Config, ConfigError
from paxos_twisted.consensus.records import SnapshotTaken
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.statemachine.replicated_state import Assembly, ReplicatedState, SnapshotError, digest_of, pieces_of
from paxos_twisted.storage.archive import UNFINISHED
from paxos_twisted.storage.backup import Backup, BackupError, Head, Source
from paxos_twisted.storage.directory import FirstState, begin, contents, create, sync_directory
from paxos_twisted.storage.errors import StoreError

PATIENCE_S = 30.0
"""A node that sends nothing for so long has gone."""

TRIES = 3
AGAIN_S = 0.5
"""A node may die while it gives its state, or be asked just when the leader or the members change."""


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.option("--node", type=int, help="Take the state of this node. Default: a follower.")
@click.option("--stale", is_flag=True, help="Take what the node has, even without a majority.")
@click.option("--verify", is_flag=True, help="Only check FILE.")
@with_settings
def backup(settings: Settings, file: Path, node: int | None, stale: bool, verify: bool) -> None:
    """Write the state of a running cluster to FILE.

    It contains everything that was answered before (with EPaxos: a second before). Clients notice nothing.
    `paxosctl restore` makes a new cluster from it.
    """
    if verify:
        with opened(file) as found:
            for _ in found:
                pass
        _say(settings, file, found, "is good")
        return
    if file.suffix == LINES:
        raise click.UsageError(
            f"`restore` would take it for lines of JSON. Name it {file.stem}.backup: `export` makes lines of that."
        )
    if file.exists():
        fail(f"{file} exists; it is left as it is")
    config = settings.config()
    apis = settings.apis(config)
    if node is not None:  # it may have moved, or have come after the file was written
        apis |= present_members(settings, config, apis)
        if node not in apis:
            raise click.UsageError(f"There is no node {node}; there are {', '.join(map(str, sorted(apis)))}.")
    started = time.monotonic()
    for tries_left in reversed(range(TRIES)):
        asked = apis[NodeId(node)] if node is not None else least_busy(apis)
        if asked is None:
            fail("no node answers", EXIT_UNKNOWN)
        try:
            found = fetch(asked, file, is_stale=stale)
        except (NodeError, BackupError) as error:
            if not tries_left:
                fail(f"node {asked.node}: {error}")
            time.sleep(AGAIN_S)
            if node is None:  # the file may name only nodes that have left
                apis = present_members(settings, config, apis)
        else:
            _say(settings, file, found, f"was written in {time.monotonic() - started:.1f} s, from node {asked.node}")
            return


def present_members(settings: Settings, config: Config, apis: dict[NodeId, NodeApi]) -> dict[NodeId, NodeApi]:
    """The pages of the newest members of which these nodes know; their own, if none of them answers."""
    seen = [one for one in all_statuses(apis).values() if isinstance(one, NodeStatus) and one.members]
    if not seen:
        return apis
    newest = max(seen, key=lambda status: status.epoch)
    return {NodeId(one.node): settings.api(config, one) for one in newest.later_members or newest.members}


def least_busy(apis: dict[NodeId, NodeApi]) -> NodeApi | None:
    """A node that serves and does not lead; or else the one that knows most."""
    seen = {node: status for node, status in all_statuses(apis).items() if isinstance(status, NodeStatus)}
    if not seen:
        return None
    if serving := [node for node in seen if seen[node].ready]:
        return apis[min(serving, key=lambda node: (seen[node].role == "leader", node))]
    return apis[max(seen, key=lambda node: (seen[node].role != "forgotten", seen[node].epoch, seen[node].applied))]


def fetch(
    api: NodeApi, file: Path, *, is_stale: bool = False, meanwhile: Callable[[Head], None] = lambda head: None
) -> Backup:
    """Ask a node for its state, check it, and write it down. All or nothing. `meanwhile` is called again and again.

    Raises:
        NodeError: the node does not give it.
        BackupError: it was damaged on the way.
    """
    patient = api.with_timeout(max(api.timeout_s, PATIENCE_S))
    try:
        with _written(file) as out, patient.long_order("backup", {"stale": is_stale}) as answer:
            found = Backup(_Copied(answer, out))
            meanwhile(found.head)
            for _ in found:
                meanwhile(found.head)
    except OSError as error:
        disk_failed(error, file)
    return found


@contextlib.contextmanager
def _written(path: Path) -> Iterator[gzip.GzipFile]:
    """A new file, compressed. It gets its name when it is whole and durable. Only its owner may read it.

    Until then its name is always the same, so what a killed program has left is used again. Only who has the lock of
    the file with that name may change, rename or delete it.
    """
    unfinished = path.with_name(path.name + UNFINISHED)
    with open(unfinished, "ab", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            is_ours = os.path.samestat(os.fstat(file.fileno()), unfinished.stat())
        except (BlockingIOError, FileNotFoundError):
            is_ours = False
        if not is_ours:
            fail(f"{path} is being written by another paxosctl: wait for it, or choose another name")
        try:
            if path.exists():
                fail(f"{path} exists; it is left as it is")
            file.truncate(0)
            with gzip.GzipFile(fileobj=file, mode="wb", compresslevel=1) as out:
                yield out
            file.flush()
            sync_file(file.fileno())
            unfinished.rename(path)
        except BaseException:
            unfinished.unlink(missing_ok=True)
            raise
    sync_directory(path.absolute().parent)


class _Copied:
    """What is read is also written down."""

    def __init__(self, source: Source, out: gzip.GzipFile) -> None:
        self._source = source
        self._out = out

    def read(self, size: int, /) -> bytes:
        data = self._source.read(size)
        try:
            self._out.write(data)
        except OSError as error:
            disk_failed(error, Path(str(self._out.name)))
        return data


@click.command()
@click.argument("file", type=click.Path(path_type=Path))
@click.argument("node")
@click.option("--until", type=PointType(), help='A slot, or a moment such as "2026-12-22 14:03:05".')
@with_settings
def restore(settings: Settings, file: Path, node: str, until: Point | None) -> None:
    """Make the data directories of a new cluster from a backup.

    NODE is an id, or all if all nodes run on this machine. Use the same FILE for all nodes, and then start them.
    The new cluster may have another size and another engine.

    FILE may also be the folder of `paxosctl archive`. Then you get the newest state in it, or the one at an earlier
    point: --until. Name the same point for all nodes. Or a file of lines, such as shop.jsonl, from `paxosctl export`.
    """
    config = settings.config()
    nodes = chosen(config, node)
    if until is not None and not file.is_dir():
        raise click.UsageError("A backup has one state only. --until is for the folder of an archive.")
    for one in nodes:
        _check_directory(config, one)
    if file.suffix == LINES and not file.is_dir():
        found = read_lines(file, config)
    else:
        found = read_archive(file, until) if file.is_dir() else read_backup(file)
    first = _first_state(config, found, file)
    made: dict[NodeId, tuple[Path, str]] = {}
    for one in nodes:
        path = config.node(one).data_dir
        try:
            made[one] = path, create(path, config.shared.cluster, one, first)
        except StoreError as error:
            fail(f"node {one}: {error}")
        except (OSError, sqlite3.Error) as error:
            fail(f"node {one}: {path}: {error}")
    if len(made) == len(config.nodes):
        begin(made, config.shared.cluster)
    if settings.is_json:
        print_json({"slot": first.taken.slot, "nodes": {str(one): str(path) for one, (path, _) in made.items()}})
        return
    for one, (path, _) in made.items():
        click.echo(
            f"node {one}: {path} has the state after slot {first.taken.slot}. To start it, type: "
            f"paxosnode --config {config.path} --node-id {one}"
        )


def _check_directory(config: Config, node: NodeId) -> None:
    """End the program, unless the data directory of this node can be made."""
    try:
        config.check_node(node)
    except ConfigError as error:
        exit_with_problems(error)
    path = config.node(node).data_dir
    if found := contents(path):
        fail(
            f"node {node}: {path} is not empty (it holds {', '.join(found[:5])}); nothing was restored. A restore "
            "makes a new cluster, in directories of its own. If a restore was broken off, empty all directories that "
            "it has made, and do it again"
        )


def _first_state(config: Config, found: Found, file: Path) -> FirstState:
    """A state that was found in `file`, as a new cluster begins with it."""
    shared, head = config.shared, found.head
    is_ordered = ENGINES[shared.engine].is_ordered
    if head.application != shared.application:
        fail(f"{file} has the state of a {head.application}, and {config.path} is for a {shared.application}")
    application = APPLICATIONS[shared.application].state_machine()
    application.format = head.format
    state = ReplicatedState(application, shared.session_expiry, is_ordered=is_ordered)
    assembly, pieces, digest = Assembly(state, found.slot), found.pieces, found.digest
    try:
        for piece in pieces:
            assembly.add(piece)
        assembly.check(digest)
    except SnapshotError as error:
        fail(f"{file}: {error}")
    if head.engine not in ENGINES or ENGINES[head.engine].is_ordered != is_ordered:
        # Sessions are counted differently there: their clients are told that they have expired.
        state.take_over(assembly)
        state.sessions.end_all(found.slot)
        pieces = list(pieces_of(state))
        digest = digest_of(found.slot, pieces)
    return FirstState(SnapshotTaken(found.slot, len(pieces), digest), pieces, head.format)


def _say(settings: Settings, file: Path, found: Backup, what: str) -> None:
    size, head = file.stat().st_size, found.head
    if settings.is_json:
        print_json({"file": str(file), "bytes": size, **msgspec.structs.asdict(head), "digest": found.digest})
        return
    click.echo(
        f"{file} {what}: cluster {head.cluster}, {head.application}, after slot {head.slot}, {date(head.date_ms)}, "
        f"{size:,} bytes"
    )
