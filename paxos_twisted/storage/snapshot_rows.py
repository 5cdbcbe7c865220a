"""Reading single tables of a snapshot, without the application's code."""

from collections import defaultdict
from collections.abc import Container, Iterable

import msgspec

from paxos_twisted.statemachine.tables.table import EncodedRows


def collect_rows(chunks: Iterable[bytes], table_ids: Container[int]) -> dict[int, EncodedRows]:
    """Return the rows of some tables from verified chunks, by table ID. Empty tables are omitted."""
    sections = defaultdict[int, list[EncodedRows]](list)
    for chunk in chunks:
        for table_id, count, body in msgspec.msgpack.decode(chunk):
            if table_id in table_ids:
                sections[table_id].append((count, body))
    return {
        table_id: (sum(count for count, _ in parts), b"".join(body for _, body in parts))
        for table_id, parts in sections.items()
    }
