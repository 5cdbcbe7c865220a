"""Conversion of the backups of version 0.4.0. No other module reads files from before `OLDEST_FORMAT`.

When the rows of a built-in application change, add a function to `_CONVERTERS`. If its operations change, the
fingerprints of its idempotency keys no longer match, so a retry is rejected as a reuse of the key.
"""

from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from paxos_twisted.apps.auction.state_machine import Auction, AuctionEvent, AuctionHouse
from paxos_twisted.apps.chat.state_machine import Chat, ChatMessage
from paxos_twisted.cli.command_line import fail
from paxos_twisted.cli.point_in_time import ArchiveReplayer, RestoredState, read_backup
from paxos_twisted.common.format_version import OLDEST_FORMAT, describe_incompatibility
from paxos_twisted.protocol.command import wrap_in_array
from paxos_twisted.statemachine.adapter import ApplicationAdapter
from paxos_twisted.statemachine.replicated_state import ENGINE_STATE_ID, compute_snapshot_digest

CONVERTIBLE_FORMATS: Final = (6, 7)
"""The formats of version 0.4.0. Their rows have the same encoding."""

_CONVERTIBLE_APPLICATIONS: Final = ("auction", "bank", "chat", "etcd", "kv")
_SESSIONS_TABLE_ID: Final = 0
_OLD_TABLE_IDS: Final = range(1, 5)
"""The IDs of the application's tables, for those with a converter."""


def read_and_convert_backup(file: Path) -> RestoredState:
    """Load a backup into memory in a supported format, or exit if it cannot be converted."""
    header, slot, chunks, _ = backup = read_backup(file, CONVERTIBLE_FORMATS)
    if header.format not in CONVERTIBLE_FORMATS:
        return backup
    if header.application not in _CONVERTIBLE_APPLICATIONS:
        fail(f"{file}: this backup of a custom application {describe_incompatibility(header.format)}")
    header = msgspec.structs.replace(header, format=OLDEST_FORMAT)
    converter, old_rows = _CONVERTERS.get(header.application), defaultdict[int, list[Any]](list)
    chunks[:] = [_convert_chunk(chunk, None if converter is None else old_rows) for chunk in chunks]
    replayer = ArchiveReplayer(RestoredState(header, slot, chunks, compute_snapshot_digest(slot, chunks)))
    chunks.clear()  # Free them before the state is serialized again.
    if converter is not None:
        adapter = replayer.state.application
        assert isinstance(adapter, ApplicationAdapter)
        converter(adapter.application, *(old_rows.pop(table_id, []) for table_id in _OLD_TABLE_IDS))
    replayer.state.sessions.expire_all(slot)  # Otherwise, a retry in a dropped session would be applied again.
    return replayer.restored_state()


def advise_on_old_export(application: str) -> str:
    """Return the text to append to an import error, or "" if the application's rows have not changed."""
    return ". If version 0.4.0 exported this file, restore its backup instead" if application in _CONVERTERS else ""


def _convert_chunk(chunk: bytes, old_rows: defaultdict[int, list[Any]] | None) -> bytes:
    """Drop the sessions and the engine state, and move the application's rows to `old_rows` unless that is None.

    A new cluster needs neither sessions nor the engine state, so their encodings are free to change.
    """
    sections = []
    for table_id, row_count, rows in msgspec.msgpack.decode(chunk):
        if old_rows is not None and table_id in _OLD_TABLE_IDS:
            old_rows[table_id] += msgspec.msgpack.decode(wrap_in_array(rows, row_count))
        elif table_id not in (_SESSIONS_TABLE_ID, ENGINE_STATE_ID):
            sections.append((table_id, row_count, rows))
    return msgspec.msgpack.encode(sections)


Rows = list[Any]


def _convert_chat(chat: Chat, rooms: Rows, messages: Rows, ids: Rows, horizon: Rows) -> None:
    for name, (oldest, end, size, _) in rooms:
        chat.sizes[name], chat.messages.ranges[name] = size, (oldest, end)
    chat.messages.events.update((tuple(key), ChatMessage(*message)) for key, message in messages)
    chat.ids.update((tuple(key), position) for key, position in ids)
    chat.messages.horizon.update(horizon)


def _convert_auctions(house: AuctionHouse, auctions: Rows, events: Rows, horizons: Rows, _: Rows) -> None:
    for name, (*fields, oldest, end) in auctions:
        house.catalog[name], house.events.ranges[name] = Auction(*fields), (oldest, end)
    house.events.events.update((tuple(key), AuctionEvent(*event)) for key, event in events)
    if horizons:
        house.events.horizon[0] = max(position for _, position in horizons)
    house.on_import()


_CONVERTERS: Final[dict[str, Callable[..., None]]] = {"chat": _convert_chat, "auction": _convert_auctions}
