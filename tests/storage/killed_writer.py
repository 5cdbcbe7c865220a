"""A process that writes records until it is killed, printing each durable sequence number.

Usage: `python killed_writer.py DIRECTORY`. The records are deterministic (see `make_record`), so the test can verify
the log afterward.
"""

import os
import sys
from itertools import count
from pathlib import Path
from threading import Semaphore

from paxos_twisted.consensus.records import LogRecord, PromiseRecord, Record, TruncationRecord
from paxos_twisted.storage.sqlite_store import SpacePolicy, SqliteStore, StoreCallbacks
from tests.storage.stores import CLUSTER, NODE, make_snapshot, make_vote

SNAPSHOT_INTERVAL = 300


def make_record(seq: int) -> LogRecord:
    """Return the record with sequence number `seq`."""
    if seq % SNAPSHOT_INTERVAL == 0:
        return PromiseRecord(seq)
    return make_vote(seq * 10, size=20 + 977 * seq % 9000)


def write_forever(path: Path) -> None:
    """Append records and snapshots to the store at `path` forever."""
    outstanding = Semaphore(16)
    seqs: dict[int, int] = {}  # Write number -> sequence number of its last record.

    def on_durable(write_no: int) -> None:
        os.write(1, b"%d\n" % seqs[write_no])
        for number in [number for number in seqs if number <= write_no]:
            del seqs[number]
            outstanding.release()

    store = SqliteStore(
        path,
        CLUSTER,
        NODE,
        callbacks=StoreCallbacks(
            call_from_thread=lambda function, *arguments: function(*arguments),
            on_durable=on_durable,
            on_full=print,
            on_failed=print,
        ),
        space=SpacePolicy(reserve_bytes=0),
    )
    first_seq = store.open().last_seq + 1
    write_numbers = count(1)

    def submit(seq: int, *records: Record) -> None:
        outstanding.acquire()
        number = next(write_numbers)
        seqs[number] = seq
        store.submit(number, records)
        store.flush()

    for seq in count(first_seq):
        if seq % SNAPSHOT_INTERVAL == 0:
            last_slot = seq * 10 - 1
            submit(seq - 1, *make_snapshot(last_slot))
            submit(seq, make_record(seq), TruncationRecord(last_slot))
        else:
            submit(seq, make_record(seq))


if __name__ == "__main__":
    write_forever(Path(sys.argv[1]))
