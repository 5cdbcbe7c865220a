"""Export and import application state as JSON Lines.

Each line is one table row::

    {"table": "accounts", "key": 17, "row": 400}

A row with several fields is an object with their names. An import also accepts an array of their values, as version
0.5.0 wrote it. Bytes are base64-encoded. Idempotency keys follow in the table `paxos.idempotency_keys`, and revoked
certificates in `paxos.revocations`, both by user name. Client sessions, users and their hashes are not included.

The first and the last line show that the file is whole. They have the form of rows, so that a script can read every
line alike::

    {"table": "paxos.export", "key": "begin", "row": {"application": "bank", "cluster": "shop", …}}
    {"table": "paxos.export", "key": "end", "row": {"rows": 20000}}

An import also accepts rows that `jq` has indented over several lines. A file with neither line is handwritten,
or comes from version 0.6.0 or older.
"""

import io
import json
import re
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path
from typing import IO, Annotated, Any, Final, get_args

import click
import msgspec
from msgspec import Meta, inspect

from paxos_twisted.apps.field_names import add_field_names, decode_named
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.cli.command_line import GlobalOptions, fail, pass_options
from paxos_twisted.cli.point_in_time import (
    ArchiveReplayer,
    RecoveryTarget,
    RecoveryTargetType,
    RestoredState,
    exit_with_os_error,
    format_instant,
    open_source,
    read_archive,
)
from paxos_twisted.cli.revocations import Revocation, apply_revocation, list_revocations
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.principal import NODE, OPERATOR
from paxos_twisted.common.strict_json import check_unique_keys, is_truncated
from paxos_twisted.common.text_input import FileError, decode_lines
from paxos_twisted.common.types import Slot
from paxos_twisted.common.user_path import UserPath
from paxos_twisted.config.config import Config
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted.security.certificates import check_user_name
from paxos_twisted.statemachine.applications.adapter import FireTimer
from paxos_twisted.statemachine.applications.context import TIMERS_TABLE
from paxos_twisted.statemachine.clients.idempotency import IdempotencyStore
from paxos_twisted.statemachine.optional import Recoverable
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.tables.row_validation import RowValidator
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.storage.backup import BackupHeader
lazy from paxos_twisted.cli.migration import advise_on_old_export, read_and_convert_backup

JSONL_SUFFIX: Final = ".jsonl"
EXPORT_TABLE: Final = "paxos.export"
"""The table name in the first and the last line."""
REVOCATIONS_TABLE: Final = "paxos.revocations"

ROW_CHARS_MAX: Final = 64 * 1024 * 1024
"""Maximum length of a row's JSON. A stored row has at most 2 MiB, but escapes and field names multiply that."""

_TEXT_STARTS: Final = frozenset(b"{[ \t\r\n\xef\xfe\xff")
"""The bytes with which JSON can start, including those of byte order marks. A backup starts with none of them."""

_TimeMs = Annotated[int, Meta(ge=0, lt=10**14)]


class _Begin(msgspec.Struct):
    """The row of the first line. The slot and the times are those of `RestoredState`."""

    application: str = ""
    cluster: str = ""
    slot: int = 0
    time_ms: _TimeMs = 0
    revocations_ms: _TimeMs = 0


class _End(msgspec.Struct):
    """The row of the last line."""

    rows: int
    """The number of lines between the first and the last."""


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
@click.argument("file", type=UserPath(exists=True, allow_dash=True))
@click.option("--until", type=RecoveryTargetType(), help="Recovery target: a slot or a time. Archives only.")
@pass_options
def export(options: GlobalOptions, file: Path, until: RecoveryTarget | None) -> None:
    """Export a backup or archive as JSON Lines.

    Prints one line per table row, between a first and a last line that show the export to be whole. Revocations are
    included, but users, password hashes and settings are not. `paxosctl restore` accepts the output in place of a
    backup:

    \b
      paxosctl export shop.backup > shop.jsonl
      paxosctl restore shop.jsonl all
    """  # noqa: D301 - Click interprets \b
    check_target(file, until)
    for line in export_rows(read_copy(file, until)):
        sys.stdout.buffer.write(line + b"\n")


def check_target(file: Path, until: RecoveryTarget | None) -> None:
    """Raise `click.UsageError` if a recovery target is given for anything but an archive."""
    if until is not None and not file.is_dir():
        raise click.UsageError("--until requires an archive directory; a backup contains a single state.")


def read_copy(file: Path, until: RecoveryTarget | None, *, ignore_mismatch: bool = False) -> RestoredState:
    """Load a backup or an archive. For an archive, say which instant was selected."""
    if not file.is_dir():
        return read_and_convert_backup(file)
    if until is not None and until.slot is None:
        click.echo(f"recovery target: {format_instant(until.time_ms)}", err=True)
    try:
        restored = read_archive(file, until, ignore_mismatch=ignore_mismatch)
    except OSError as error:
        exit_with_os_error(error, file)
    click.echo(f"recovered the state of {format_instant(restored.time_ms)}, after slot {restored.slot}", err=True)
    return restored


def read_restore_source(
    file: Path, config: Config, until: RecoveryTarget | None, *, ignore_mismatch: bool
) -> tuple[RestoredState, bool]:
    """Load an archive, a backup or an export. Return its state, and whether it is an export."""
    if file.is_dir():
        return read_copy(file, until, ignore_mismatch=ignore_mismatch), False
    with open_source(file) as stream:
        start = stream.peek(1)  # The name of a pipe says nothing about its content.
        if file.suffix == JSONL_SUFFIX or (start and start[0] in _TEXT_STARTS):
            return import_rows(file, config, stream), True
        return read_and_convert_backup(file, stream), False


def export_rows(restored: RestoredState) -> Iterator[bytes]:
    """Yield the lines of an export, without their line ends."""
    state = ArchiveReplayer(restored).state
    header = restored.header
    begin = _Begin(header.application, header.cluster, restored.slot, restored.time_ms, restored.revocations_ms)
    yield msgspec.json.encode(ExportRow(EXPORT_TABLE, "begin", begin))
    count = 0
    for line in _encode_rows(state):
        count += 1
        yield line
    yield msgspec.json.encode(ExportRow(EXPORT_TABLE, "end", _End(count)))


def _encode_rows(state: ReplicatedState) -> Iterator[bytes]:
    state.application.format = LATEST_FORMAT  # An import has this format, and empties the tables that only it has.
    for table in (*state.application.tables(), state.idempotency.records):
        row_info = inspect.type_info(get_args(table.wire_type)[1])
        for pair in table.items():
            [(key, row)] = table.pack_rows([pair])
            named_row = add_field_names(row_info, msgspec.json.decode(msgspec.json.encode(row)))
            comment = state.application.describe(FireTimer(*key)) if table.name == TIMERS_TABLE else ""
            line = msgspec.json.encode(ExportRow(table.name, key, named_row, comment))
            if b"null" in line:  # That is also how msgspec encodes infinity and NaN.
                try:
                    json.dumps(msgspec.to_builtins(row), allow_nan=False)
                except ValueError:
                    fail(f"table {table.name}, key {key!r}: JSON has no infinity or NaN, so the export is incomplete")
            yield line
    for name, revocation in list_revocations(state.users):
        yield msgspec.json.encode(ExportRow(REVOCATIONS_TABLE, name, revocation))


class _ExportReader:
    """Streaming reader that iterates over an export's rows and their line numbers, and exits unless it is whole."""

    def __init__(self, file: Path, stream: IO[bytes]) -> None:
        self._file = file
        self._stream = stream
        self.begin: _Begin | None = None
        """The first line's row, once it has been read."""
        self._end: _End | None = None

    def __iter__(self) -> Iterator[tuple[int, _RawRow]]:
        count = 0
        for line_number, text in self._split_rows():
            try:
                raw = msgspec.json.decode(text, type=_RawRow)
                check_unique_keys(text)
                if raw.table == EXPORT_TABLE:
                    self._read_marker(raw)
                    continue
            except (ValueError, msgspec.DecodeError, RecursionError) as error:
                if self.begin is not None and self._end is None and not text.endswith("\n") and is_truncated(text):
                    break  # The file ends in the middle of this row.
                fail(f"{self._file}:{line_number}: {error}")
            count += 1
            yield line_number, raw
        self._check_whole(count)

    def _split_rows(self) -> Iterator[tuple[int, str]]:
        """Yield the number of each row's first line, and its JSON, which lacks a final LF if the file ends in it."""
        lines = decode_lines(self._stream, self._file, ROW_CHARS_MAX)
        try:
            for number, line in lines:
                if line.strip() == "{":
                    yield number, self._read_indented_row(number, line, lines)
                elif line.lstrip().startswith("["):
                    fail(
                        f"{self._file}:{number}: expected one row per line, found a JSON array. "
                        "If it holds the rows, convert it with jq -c '.[]'"
                    )
                elif not line.isspace():
                    yield number, line
        except FileError as error:
            may_be_cut = self.begin is not None and self._end is None
            fail(f"{error}. If the file ends in this line, export or copy it again" if may_be_cut else str(error))

    def _read_indented_row(self, number: int, first_line: str, lines: Iterator[tuple[int, str]]) -> str:
        """Read up to the closing brace that is aligned with the opening one in `first_line`."""
        last_line = first_line.rstrip().replace("{", "}")
        row = io.StringIO()
        row.write(first_line)
        for line_number, line in lines:
            # Another program's JSON document starts in the same way, and need not be read up to the limit.
            field = re.match(r'\s*"([^"]{0,60})"', line) if line_number == number + 1 else None
            if field and field[1] not in _RawRow.__struct_fields__:
                raise FileError(self._file, line_number, f"a row of an export has no field {field[1]!r}")
            row.write(line)
            if row.tell() > ROW_CHARS_MAX:
                raise FileError(self._file, number, f"row exceeds the limit of {ROW_CHARS_MAX} characters")
            if line.rstrip() == last_line:
                return row.getvalue()
        return row.getvalue().rstrip()

    def _read_marker(self, raw: _RawRow) -> None:
        key = msgspec.json.decode(raw.key)
        if key == "begin" and self.begin is None:
            self.begin = msgspec.json.decode(raw.row, type=_Begin)
        elif key == "end" and self._end is None:
            self._end = msgspec.json.decode(raw.row, type=_End)
        else:
            raise ValueError(f'table {EXPORT_TABLE} has only the keys "begin" and "end", once each')

    def _check_whole(self, count: int) -> None:
        if self.begin is None and self._end is None:
            return
        if self.begin is None or self._end is None:
            missing = "first" if self.begin is None else "last"
            fail(
                f"{self._file} is incomplete: it lacks the {missing} line of an export, and has {count:,} rows. "
                "Export or copy it again"
            )
        if count != self._end.rows:
            fail(
                f"{self._file} has {count:,} rows, but was exported with {self._end.rows:,}. Export or copy it again. "
                f'If you added or removed rows on purpose, set "rows" in its last line to {count}'
            )


def import_rows(file: Path, config: Config, stream: IO[bytes] | None = None) -> RestoredState:
    """Build a state from a JSON Lines file, or exit if it is incomplete or a row is invalid.

    A caller that has already opened the file passes its `stream`.
    """
    shared = config.shared
    application = APPLICATIONS[shared.application].state_machine()
    idempotency = IdempotencyStore(LIMITS)
    revocations = Table(REVOCATIONS_TABLE, str, Revocation, validate=False)
    tables = {table.name: table for table in (*application.tables(), idempotency.records, revocations)}
    with nullcontext(stream) if stream else open_source(file) as source:
        reader = _ExportReader(file, source)
        _load_rows(file, reader, tables, shared.application)
    count = sum(map(len, tables.values()))
    if reader.begin is None and not count:
        fail(f"{file} has no rows, so its export may have failed. An empty cluster needs no restore")
    if isinstance(application, RowValidator):
        for table, key, reason in application.find_invalid_rows():
            advice = "" if reader.begin else advise_on_old_export(shared.application)
            fail(f"{file}, table {table.name}, key {msgspec.json.encode(key).decode()}: {reason}{advice}")
    if reader.begin is None:
        click.echo(
            f"{file} lacks the first and last line that exports have had since version 0.7.0, so whether it is "
            f"complete could not be checked. Rows found: {count:,}",
            err=True,
        )
    if isinstance(application, Recoverable):
        application.on_import()
    application.rebuild_indexes()
    idempotency.finish_import()
    state = ReplicatedState(application, shared.session_ttl_slots, is_ordered=ENGINES[shared.engine].is_totally_ordered)
    state.idempotency = idempotency
    for name, revocation in revocations.items():
        apply_revocation(state, name, revocation)
    state.applied = slot = Slot(0)
    chunks = list(iter_snapshot_chunks(state))
    header = BackupHeader(LATEST_FORMAT, "", shared.cluster, shared.engine, shared.application, slot, 0)
    begin = reader.begin or _Begin()
    digest = compute_snapshot_digest(slot, chunks)
    return RestoredState(header, slot, chunks, digest, begin.time_ms, begin.revocations_ms)


def _load_rows(file: Path, reader: _ExportReader, tables: dict[str, Table[Any, Any]], application: str) -> None:
    """Replace the contents of the tables with the rows of `reader`."""
    infos = {name: inspect.type_info(table.wire_type) for name, table in tables.items()}
    for table in tables.values():
        table.replace_contents(table.make_empty())  # `__init__` may have added rows.
    for line_number, raw in reader:
        try:
            if raw.table not in tables:
                raise ValueError(f"application {application} has no table {raw.table!r}")
            table = tables[raw.table]
            key, row = decode_named(b"[%b,%b]" % (raw.key, raw.row), table.wire_type, infos[raw.table])
            msgspec.msgpack.encode((key, row))  # Reject integers that are too large for a snapshot.
            if key in table:
                raise ValueError("duplicate key")
            if raw.table == REVOCATIONS_TABLE and not re.fullmatch(f"{OPERATOR}|{NODE}-[1-9][0-9]{{0,2}}", key):
                check_user_name(key)
            table.load_row(key, row)
        except (TypeError, ValueError, msgspec.DecodeError, OverflowError, RecursionError) as error:
            advice = "" if reader.begin else advise_on_old_export(application)
            fail(f"{file}:{line_number}: {error}{advice}")
