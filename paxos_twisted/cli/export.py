"""The rows of an application as lines of JSON: for other programs, to be changed, or from elsewhere.

    {"table": "accounts", "key": 17, "row": 400}

Bytes are in base64. Sessions of clients, and the rights of users, are not in it.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.apps.row_validation import ChecksRows
from paxos_twisted.cli.command_line import Settings, fail, with_settings
from paxos_twisted.cli.point_in_time import Found, Point, PointType, Replay, disk_failed, read_archive, read_backup
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import Slot
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of
from paxos_twisted.storage.backup import Head

LINES: Final = ".jsonl"
"""How the name of a file with such lines ends."""


class Line(msgspec.Struct, forbid_unknown_fields=True):
    """One row."""

    table: str
    key: Any
    row: Any


class _Read(msgspec.Struct, forbid_unknown_fields=True):
    """The same, before its table says what the rest must be."""

    table: str
    key: msgspec.Raw
    row: msgspec.Raw


@click.command()
@click.argument("file", type=click.Path(exists=True, path_type=Path))
@click.option("--until", type=PointType(), help="As in `restore`.")
@with_settings
def export(settings: Settings, file: Path, until: Point | None) -> None:
    """Print a backup or an archive as JSON, a line for each row.

    \b
      paxosctl export shop.backup > shop.jsonl
      paxosctl restore shop.jsonl all

    `restore` takes such lines like a backup.
    """
    if until is not None and not file.is_dir():
        raise click.UsageError("A backup has one state only. --until is for the folder of an archive.")
    for line in lines_of(read_archive(file, until) if file.is_dir() else read_backup(file)):
        click.echo(line)


def lines_of(found: Found) -> Iterator[bytes]:
    """All rows."""
    for table in Replay(found).state.application.tables():
        for key, row in table.items():
            yield msgspec.json.encode(Line(table.name, key, row))


def read_lines(file: Path, config: Config) -> Found:
    """The state that has these rows. If they make no sense, the program ends."""
    shared = config.shared
    application = APPLICATIONS[shared.application].state_machine()
    tables = {table.name: table for table in application.tables()}
    try:
        with file.open("rb") as lines:
            for number, line in enumerate(lines, 1):
                try:
                    one = msgspec.json.decode(line, type=_Read)
                    table = tables[one.table]
                    key, row = msgspec.json.decode(b"[%b,%b]" % (one.key, one.row), type=table.row_type)
                    msgspec.msgpack.encode((key, row))  # JSON has larger numbers than a snapshot
                except KeyError:
                    fail(f"{file}, line {number}: a {shared.application} has no table {one.table!r}")
                except (msgspec.DecodeError, UnicodeDecodeError, OverflowError, RecursionError) as error:
                    fail(f"{file}, line {number}: {error}")
                if key in (rows := table.writable(key)):
                    fail(f"{file}, line {number}: this key was there before")
                rows[key] = row
    except OSError as error:
        disk_failed(error, file)
    if not any(map(len, tables.values())):
        click.echo(f"{file} has no lines: the state is empty", err=True)
    if isinstance(application, ChecksRows):
        for table, key, why in application.wrong_rows():
            fail(f"{file}, table {table.name}, key {msgspec.json.encode(key).decode()}: {why}")
    application.derive()
    state = ReplicatedState(application, shared.session_expiry, is_ordered=ENGINES[shared.engine].is_ordered)
    state.applied = slot = Slot(0)
    pieces = list(pieces_of(state))
    head = Head(NEWEST, "", shared.cluster, shared.engine, shared.application, slot, 0)
    return Found(head, slot, pieces, digest_of(slot, pieces))
