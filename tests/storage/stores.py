"""Record factories and a reactor-free store harness for the storage tests."""

import sqlite3
from collections.abc import Callable, Sequence
from pathlib import Path
from queue import SimpleQueue
from time import sleep
from typing import Any

import msgspec
from hypothesis import strategies as st

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import (
    AduRecord,
    DecisionRecord,
    LogRecord,
    PromiseRecord,
    Record,
    RecordHeader,
    SnapshotChunkRecord,
    SnapshotCompleteRecord,
    VoteRecord,
)
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.storage.checksum import ChecksumCodec
from paxos_twisted.storage.directory import create
from paxos_twisted.storage.recovery import RecoveryResult
from paxos_twisted.storage.sqlite_store import SpacePolicy, SqliteStore, StoreCallbacks

CLUSTER, NODE = "demo", NodeId(1)
TIMEOUT_S = 20.0
"""Generous timeout, so that a broken store fails a test instead of hanging it."""

rounds = st.integers(-1, 2**40)
slots = st.integers(0, 2**40)
log_records: st.SearchStrategy[LogRecord] = st.one_of(
    st.builds(PromiseRecord, rnd=rounds),
    st.builds(VoteRecord, rounds, slots, st.integers(1, 500), st.binary(max_size=300), st.integers(-1, 2**40)),
    st.builds(DecisionRecord, slots, st.integers(1, 500), st.binary(max_size=300)),
    st.builds(AduRecord, adu=st.integers(-1, 2**40)),
)
headers = st.builds(RecordHeader, st.integers(-1, 2**40), st.integers(0, 500), rounds)


def make_vote(slot: int, count: int = 10, size: int = 30, rnd: int = 3001) -> VoteRecord:
    """Return a vote for `count` slots starting at `slot`, with a payload that identifies the slot."""
    return VoteRecord(rnd, slot, count, (b"%d." % slot).ljust(size, b"x"), slot - 1)


CHUNKS = tuple(msgspec.msgpack.encode([(0, number, b"rows %d" % number)]) for number in range(2))
"""Two well-formed snapshot chunks."""


def make_snapshot_complete(slot: int, chunks: Sequence[bytes] = CHUNKS) -> SnapshotCompleteRecord:
    """Return the record that commits `chunks` as the snapshot at `slot`."""
    return SnapshotCompleteRecord(slot, len(chunks), compute_snapshot_digest(slot, chunks))


def make_snapshot(slot: int, chunks: Sequence[bytes] = CHUNKS) -> list[Record]:
    """Return all records of a snapshot, in the order in which a node writes them."""
    return [
        *(SnapshotChunkRecord(slot, index, chunk) for index, chunk in enumerate(chunks)),
        make_snapshot_complete(slot, chunks),
    ]


def encode_rows(codec: ChecksumCodec, records: list[LogRecord], first_seq: int = 1) -> dict[int, bytes]:
    """Encode consecutive records as rows, keyed by sequence number."""
    rows, previous = {}, RecordHeader()
    for seq, record in enumerate(records, first_seq):
        rows[seq] = codec.encode_record(seq, previous, record)
        previous = record.header
    return rows


_failed_stores: list[SqliteStore] = []
"""A failed store leaves its connection open until the process exits. Collecting it would raise a `ResourceWarning`."""


class StoreHarness:
    """Wrapper for a real store whose callbacks run on the writer thread and fill queues."""

    def __init__(
        self, path: Path, node: NodeId = NODE, on_durable: Callable[[int], object] = lambda _: None, **options: Any
    ) -> None:
        def report_durable(write_no: int) -> None:
            on_durable(write_no)
            self.durable.put(write_no)

        self.durable: SimpleQueue[int] = SimpleQueue()
        self.full: SimpleQueue[bool] = SimpleQueue()
        self.failed: SimpleQueue[BaseException] = SimpleQueue()
        self.calls: list[str] = []
        self.write_no = 0
        options.setdefault("repairs_damage", True)
        space = {name: options.pop(name) for name in SpacePolicy._fields if name in options}
        self.store = SqliteStore(
            path,
            CLUSTER,
            node,
            callbacks=StoreCallbacks(
                call_from_thread=self._call,
                on_durable=report_durable,
                on_full=self.full.put,
                on_failed=self._on_failed,
            ),
            space=SpacePolicy(reserve_bytes=0, retry_s=0.01)._replace(**space),
            **options,
        )

    def _on_failed(self, error: BaseException) -> None:
        _failed_stores.append(self.store)
        self.failed.put(error)

    def _call(self, function: Callable[..., object], *arguments: Any) -> None:
        self.calls.append(getattr(function, "__qualname__", "?"))
        function(*arguments)

    def open(self) -> RecoveryResult:
        return self.store.open()

    def submit(self, *records: Record) -> int:
        self.write_no += 1
        self.store.submit(self.write_no, records)
        self.store.flush()
        return self.write_no

    def wait(self, write_no: int) -> list[int]:
        """Wait until `write_no` is durable, and return the write numbers reported meanwhile."""
        reported = []
        while not reported or reported[-1] < write_no:
            reported.append(self.durable.get(timeout=TIMEOUT_S))
        return reported

    def write(self, *records: Record) -> None:
        self.wait(self.submit(*records))

    def wait_for_deletes(self) -> None:
        """Wait until the idle writer has planned all pending deletes."""
        while self.store._planner.has_pending_deletes:
            sleep(0.001)

    def read_chunk(self, slot: int, index: int) -> bytes | None:
        results: SimpleQueue[bytes | None] = SimpleQueue()
        self.store.read_chunk(slot, index, results.put)
        return results.get(timeout=TIMEOUT_S)

    def close(self) -> None:
        self.store.close()
        assert self.store.join(TIMEOUT_S)


def create_store(path: Path, node: NodeId = NODE, **options: Any) -> StoreHarness:
    """Create a data directory and open a store in it."""
    create(path, CLUSTER, node)
    store = StoreHarness(path, node, **options)
    store.open()
    return store


def make_small_store(path: Path, node: NodeId = NODE, **options: Any) -> StoreHarness:
    """Return a store with too little free space to preallocate its files, which makes it cheap to open and copy."""
    return StoreHarness(path, node, free_bytes=lambda _: 16 << 20, **options)


def recover_from(path: Path) -> RecoveryResult:
    """Open and close the store at `path`, and return its recovery result."""
    store = StoreHarness(path)
    recovered = store.open()
    store.close()
    return recovered


def make_sqlite_error(text: str, code: int) -> sqlite3.OperationalError:
    """Build a SQLite exception with the given error code."""
    error = sqlite3.OperationalError(text)
    error.sqlite_errorcode = code
    return error
