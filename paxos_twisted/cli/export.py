"""Export and import application state as JSON Lines.

Each line is one table row::

    {"table": "accounts", "key": 17, "row": 400}

A row with several fields is an object with their names. An import also accepts an array of their values, as version
0.5.0 wrote it. Bytes are base64-encoded. Idempotency keys follow in the table `paxos.idempotency_keys`, by user name.
Client sessions and users are not included.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, get_args

import click
import msgspec
from msgspec import inspect

from paxos_twisted.apps.field_names import add_field_names, decode_named
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options
from paxos_twisted.cli.point_in_time import (
    ArchiveReplayer,
    RecoveryTarget,
    RecoveryTargetType,
    RestoredState,
    exit_with_os_error,
    read_archive,
    read_backup,
)
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import Slot
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.statemachine.applications.adapter import FireTimer
from paxos_twisted.statemachine.applications.context import TIMERS_TABLE
from paxos_twisted.statemachine.clients.idempotency import IdempotencyStore
from paxos_twisted.statemachine.optional import Recoverable
from paxos_twisted.statemachine.replicated_state import ReplicatedState, compute_snapshot_digest, iter_snapshot_chunks
from paxos_twisted.statemachine.tables.row_validation import RowValidator
from paxos_twisted.storage.backup import BackupHeader

JSONL_SUFFIX: Final = ".jsonl"


class ExportRow(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """One table row in an export file."""

    table: str
    key: Any
    row: Any
    comment: str = ""
    """For a timer, the call that its key encodes. An import ignores it."""


class _RawRow(msgspec.Struct, forbid_unknown_fields=True):
    """An imported row whose key and value are decoded once its table's types are known."""

    table: str
    key: msgspec.Raw
    row: msgspec.Raw
    comment: str = ""


@click.command()
@click.argument("file", type=click.Path(exists=True, path_type=Path))
@click.option("--until", type=RecoveryTargetType(), help="Recovery target: a slot or a time. Archives only.")
@pass_options
def export(options: GlobalOptions, file: Path, until: RecoveryTarget | None) -> None:
    """Export a backup or archive as JSON Lines.

    Prints one line per table row. `paxosctl restore` accepts the output in place of a backup:

    \b
      paxosctl export shop.backup > shop.jsonl
      paxosctl restore shop.jsonl all
    """  # noqa: D301 - Click interprets \b
    if until is not None and not file.is_dir():
        raise click.UsageError("--until requires an archive directory; a backup contains a single state.")
    for line in export_rows(read_archive(file, until) if file.is_dir() else read_backup(file)):
        click.echo(line)


def export_rows(restored: RestoredState) -> Iterator[bytes]:
    """Yield every row of the application's tables, and every idempotency key, as JSON."""
    state = ArchiveReplayer(restored).state
    state.application.format = LATEST_FORMAT  # An import has this format, and empties the tables that only it has.
    for table in (*state.application.tables(), state.idempotency.records):
        row_info = inspect.type_info(get_args(table.row_type)[1])
        for key, row in table.items():
            named_row = add_field_names(row_info, msgspec.json.decode(msgspec.json.encode(row)))
            comment = state.application.describe(FireTimer(*key)) if table.name == TIMERS_TABLE else ""
            line = msgspec.json.encode(ExportRow(table.name, key, named_row, comment))
            if b"null" in line:  # That is also how msgspec encodes infinity and NaN.
                try:
                    json.dumps(msgspec.to_builtins(row), allow_nan=False)
                except ValueError:
                    fail(f"table {table.name}, key {key!r}: JSON has no infinity or NaN, so the export is incomplete")
            yield line


def import_rows(file: Path, config: Config) -> RestoredState:
    """Build a state from a JSON Lines file, or exit if a row is invalid."""
    shared = config.shared
    application = APPLICATIONS[shared.application].state_machine()
    idempotency = IdempotencyStore(LIMITS)
    tables = {table.name: table for table in (*application.tables(), idempotency.records)}
    infos = {name: inspect.type_info(table.row_type) for name, table in tables.items()}
    for table in tables.values():
        table.replace_contents(table.make_empty())  # `__init__` may have added rows.
    try:
        with file.open("rb") as lines:
            for line_number, line in enumerate(lines, 1):
                try:
                    raw = msgspec.json.decode(line, type=_RawRow)
                    table = tables[raw.table]
                    key, row = decode_named(b"[%b,%b]" % (raw.key, raw.row), table.row_type, infos[raw.table])
                    msgspec.msgpack.encode((key, row))  # Reject integers that are too large for a snapshot.
                except KeyError:
                    problem = f"application {shared.application} has no table {raw.table!r}"
                    fail(f"{file}, line {line_number}: {problem}")
                except (msgspec.DecodeError, UnicodeDecodeError, OverflowError, RecursionError) as error:
                    fail(f"{file}, line {line_number}: {error}")
                if key in table:
                    fail(f"{file}, line {line_number}: duplicate key")
                try:
                    table[key] = row
                except (TypeError, ValueError) as error:
                    fail(f"{file}, line {line_number}: {error}")
    except OSError as error:
        exit_with_os_error(error, file)
    if not any(map(len, tables.values())):
        fail(f"{file} has no rows, so its export may have failed. An empty cluster needs no restore")
    if isinstance(application, RowValidator):
        for table, key, reason in application.find_invalid_rows():
            fail(f"{file}, table {table.name}, key {msgspec.json.encode(key).decode()}: {reason}")
    if isinstance(application, Recoverable):
        application.on_import()
    application.rebuild_indexes()
    idempotency.finish_import()
    state = ReplicatedState(application, shared.session_ttl_slots, is_ordered=ENGINES[shared.engine].is_totally_ordered)
    state.idempotency = idempotency
    state.applied = slot = Slot(0)
    chunks = list(iter_snapshot_chunks(state))
    header = BackupHeader(LATEST_FORMAT, "", shared.cluster, shared.engine, shared.application, slot, 0)
    return RestoredState(header, slot, chunks, compute_snapshot_digest(slot, chunks))
