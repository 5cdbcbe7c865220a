"""Conversion of backups in formats 6 and 7, which versions 0.3.0 and 0.4.0 wrote.

No other module reads data from before `OLDEST_FORMAT`. The backups must stay readable in every later release, so when
the rows of a built-in application change, add a function to `_CONVERTERS`. If its operations change, the fingerprints
of its idempotency keys no longer match, so a retry is rejected as a reuse of the key.
"""

from collections.abc import Callable
from pathlib import Path
from typing import IO, Any, Final

import click
import msgspec

from paxos_twisted.apps.auction.state_machine import Auction, AuctionEvent, AuctionHouse
from paxos_twisted.apps.chat.state_machine import Chat, ChatMessage
from paxos_twisted.cli.command_line import fail
from paxos_twisted.cli.point_in_time import ArchiveReplayer, RestoredState, read_backup
from paxos_twisted.common.format_version import LATEST_FORMAT, OLDEST_FORMAT
from paxos_twisted.protocol.command import wrap_in_array
from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter
from paxos_twisted.statemachine.optional import Recoverable
from paxos_twisted.statemachine.snapshot_format import ENGINE_STATE_ID, compute_snapshot_digest
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.tables.row_validation import RowValidator
from paxos_twisted.statemachine.tables.table import EncodedRows
from paxos_twisted.storage.snapshot_rows import collect_rows

_UNCHANGED_APPLICATIONS: Final = ("bank", "etcd", "kv")
"""The built-in applications whose tables still have the same IDs and encodings."""

_SESSIONS_TABLE_ID: Final = 0
_APPLICATION_TABLE_IDS: Final = range(1, 244)
"""The IDs that the old formats gave to an application's tables, in their order."""

Rows = list[Any]


def read_and_convert_backup(file: Path, stream: IO[bytes] | None = None) -> RestoredState:
    """Load a backup into memory in a supported format, or exit if it cannot be converted."""
    backup = read_backup(file, stream)
    if backup.header.format >= OLDEST_FORMAT:
        return backup
    name = backup.header.application
    is_custom = name not in (*_UNCHANGED_APPLICATIONS, *_CONVERTERS)
    moved_ids = () if name in _UNCHANGED_APPLICATIONS else _APPLICATION_TABLE_IDS
    old_tables = collect_rows(backup.chunks, moved_ids)
    # A new cluster needs neither the sessions nor the engine's state, so their encodings are free to change.
    omitted_ids = {_SESSIONS_TABLE_ID, ENGINE_STATE_ID, *moved_ids}
    chunks = backup.chunks
    for index, chunk in enumerate(chunks):
        chunks[index] = msgspec.msgpack.encode([s for s in msgspec.msgpack.decode(chunk) if s[0] not in omitted_ids])
    header = msgspec.structs.replace(backup.header, format=OLDEST_FORMAT)
    if is_custom:  # The class had to be ported, so its rows start with the installed code, as in an import.
        header = msgspec.structs.replace(header, format=LATEST_FORMAT, application_version=None)
    replayer = ArchiveReplayer(backup._replace(header=header, digest=compute_snapshot_digest(backup.slot, chunks)))
    chunks.clear()  # Free them before the state is serialized again.
    application = replayer.state.application
    if is_custom:
        _convert_custom(file, application, old_tables)
    elif name in _CONVERTERS:
        assert isinstance(application, ApplicationAdapter)
        encoded = (old_tables.pop(table_id, (0, b"")) for table_id in _APPLICATION_TABLE_IDS[:4])
        rows = [msgspec.msgpack.decode(wrap_in_array(body, count)) for count, body in encoded]
        _CONVERTERS[name](application.application, *rows)
    replayer.state.sessions.expire_all(backup.slot)  # Otherwise, a retry in a dropped session would be applied again.
    return replayer.restored_state()._replace(time_ms=backup.time_ms, revocations_ms=backup.revocations_ms)


def advise_on_old_export(application: str) -> str:
    """Return the text to append to an import error, or "" if the application's rows have not changed."""
    return ". If version 0.4.0 exported this file, restore its backup instead" if application in _CONVERTERS else ""


def _convert_custom(file: Path, application: StateMachine, old_tables: dict[int, EncodedRows]) -> None:
    """Load the old tables into those of the ported class. A backup has their positions, but not their names."""
    advice = (
        "The ported class must create its tables in the old order, with the old types. Otherwise, restore the output "
        "of the old version's `paxosctl export`; see `paxosctl guide operations migrate-from-040`"
    )
    tables = [table for table in application.tables() if not table.name.startswith("paxos.")]
    for table_id, rows in sorted(old_tables.items()):
        if table_id > len(tables):
            fail(f"{file} has rows in table number {table_id}, but the class has only {len(tables)}. {advice}")
        table = tables[table_id - 1]
        try:
            table.update(table.decode(rows))
        except (TypeError, ValueError, msgspec.DecodeError) as error:
            fail(f"{file}: the rows of table number {table_id} do not fit table {table.name}: {error}. {advice}")
        click.echo(f"{file}: table number {table_id} becomes table {table.name}; rows: {len(table):,}", err=True)
    if isinstance(application, RowValidator):
        for table, key, reason in application.find_invalid_rows():
            fail(f"{file}, table {table.name}, key {key!r}: {reason}. {advice}")
    if isinstance(application, Recoverable):
        application.on_import()
    application.rebuild_indexes()


def _convert_chat(chat: Chat, rooms: Rows, messages: Rows, ids: Rows, horizon: Rows) -> None:
    for name, (oldest, end, size, _) in rooms:
        chat.sizes[name] = size
        chat.messages.ranges[name] = oldest, end
    chat.messages.events.update((tuple(key), ChatMessage(*message)) for key, message in messages)
    chat.ids.update((tuple(key), position) for key, position in ids)
    chat.messages.horizon.update(horizon)


def _convert_auctions(house: AuctionHouse, auctions: Rows, events: Rows, horizons: Rows, _: Rows) -> None:
    for name, (*fields, oldest, end) in auctions:
        house.catalog[name] = Auction(*fields)
        house.events.ranges[name] = oldest, end
    house.events.events.update((tuple(key), AuctionEvent(*event)) for key, event in events)
    if horizons:
        house.events.horizon[0] = max(position for _, position in horizons)
    house.on_import()


_CONVERTERS: Final[dict[str, Callable[..., None]]] = {"chat": _convert_chat, "auction": _convert_auctions}
