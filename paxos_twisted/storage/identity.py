"""The cluster and the node that a data directory belongs to, read with the standard library alone.

The playbooks run this file on a host's own Python before they install anything, so it must work on Python 3.9, and
cannot use `checksum.decode_store_header`. The header's place and its first fields are the same in every format.
"""

from __future__ import annotations

import io
import sqlite3
import zlib
from contextlib import closing
from pathlib import Path
from typing import TypedDict

CHECKSUM_BYTES = 4

FIXED_STRING_TAGS = range(0xA0, 0xC0)
STRING_TAG = 0xD9
INTEGER_SIZES = {0xCC: 1, 0xCD: 2, 0xCE: 4}
"""The number of bytes that follow each MessagePack tag of an unsigned integer. Smaller ones are their own tag."""


class DataIdentity(TypedDict):
    """The owner of a data directory."""

    cluster: str
    node: int


def read_data_identity(directory: str) -> DataIdentity | None:
    """Return the owner of a data directory, or None if it has no readable database. Its node may be running.

    No file is created, locked or modified.
    """
    uri = f"{Path(directory, 'node.db').absolute().as_uri()}?mode=ro&immutable=1"
    try:
        with closing(sqlite3.connect(uri, uri=True)) as connection:
            # Tolerate a file that is shorter than its header states, as it is during a checkpoint.
            connection.execute("PRAGMA writable_schema = ON")
            (row,) = connection.execute("SELECT row FROM meta WHERE name = 'about'").fetchone() or (None,)
    except (sqlite3.Error, UnicodeDecodeError):
        return None
    if not isinstance(row, bytes) or len(row) <= CHECKSUM_BYTES:
        return None
    if zlib.crc32(row[:-CHECKSUM_BYTES]).to_bytes(CHECKSUM_BYTES, "big") != row[-CHECKSUM_BYTES:]:
        return None
    fields = io.BytesIO(row[1:])  # A MessagePack array of the format, the cluster, the node and more.
    _read_integer(fields)
    cluster = _read_string(fields)
    return {"cluster": cluster, "node": _read_integer(fields)}


def _read_integer(stream: io.BytesIO) -> int:
    (tag,) = stream.read(1)
    return int.from_bytes(stream.read(INTEGER_SIZES[tag]), "big") if tag in INTEGER_SIZES else tag


def _read_string(stream: io.BytesIO) -> str:
    (tag,) = stream.read(1)
    length = stream.read(1)[0] if tag == STRING_TAG else FIXED_STRING_TAGS.index(tag)
    return stream.read(length).decode()
