"""Tests that checksummed rows round-trip and that corrupt or misplaced rows are detected [rule 51]."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.records import LogRecord, RecordHeader, SnapshotCompleteRecord
from paxos_twisted.storage.checksum import (
    ChecksumCodec,
    LogEndMarker,
    StoreHeader,
    decode_store_header,
    encode_store_header,
)
from paxos_twisted.storage.errors import ChecksumError
from tests.storage.stores import headers, log_records, make_vote

CODEC = ChecksumCodec("demo", NodeId(1), "5eed" * 8)


@given(st.integers(1, 2**62), headers, log_records)
def test_record_round_trips(seq: int, previous: RecordHeader, record: LogRecord) -> None:
    assert CODEC.decode_record(CODEC.encode_record(seq, previous, record), seq) == (previous, record)


@given(st.integers(1, 2**40), headers, log_records, st.data())
def test_random_bit_flip_is_detected(seq: int, previous: RecordHeader, record: LogRecord, data: st.DataObject) -> None:
    row = bytearray(CODEC.encode_record(seq, previous, record))
    bit = data.draw(st.integers(0, len(row) * 8 - 1))
    row[bit // 8] ^= 1 << bit % 8
    with pytest.raises(ChecksumError, match="checksum"):
        CODEC.decode_record(bytes(row), seq)


def test_checksum_covers_every_bit() -> None:
    row = CODEC.encode_record(7, make_vote(0).header, make_vote(10))
    for bit in range(len(row) * 8):
        corrupted = bytearray(row)
        corrupted[bit // 8] ^= 1 << bit % 8
        with pytest.raises(ChecksumError):
            CODEC.decode_record(bytes(corrupted), 7)


@given(log_records, st.data())
def test_truncated_row_is_detected(record: LogRecord, data: st.DataObject) -> None:
    row = CODEC.encode_record(7, RecordHeader(), record)
    length = data.draw(st.integers(0, len(row) - 1))
    with pytest.raises(ChecksumError):
        CODEC.decode_record(row[:length], 7)


@pytest.mark.parametrize(
    "other",
    [
        pytest.param(ChecksumCodec("demo2", NodeId(1), "5eed" * 8), id="different cluster"),
        pytest.param(ChecksumCodec("demo", NodeId(2), "5eed" * 8), id="different node"),
        pytest.param(ChecksumCodec("demo", NodeId(1), "5eee" * 8), id="different storage ID"),
    ],
)
def test_row_from_another_directory_is_detected(other: ChecksumCodec) -> None:
    with pytest.raises(ChecksumError, match="checksum"):
        CODEC.decode_record(other.encode_record(7, RecordHeader(), make_vote(10)), 7)


def test_row_with_wrong_seq_is_detected() -> None:
    with pytest.raises(ChecksumError, match="contains record 7 instead"):
        CODEC.decode_record(CODEC.encode_record(7, RecordHeader(), make_vote(10)), 8)


def test_row_of_wrong_type_is_detected() -> None:
    with pytest.raises(ChecksumError):
        CODEC.decode_end_marker(CODEC.encode_snapshot(SnapshotCompleteRecord(9, 1, "d")))
    with pytest.raises(ChecksumError):
        CODEC.decode_snapshot(CODEC.encode_end_marker(LogEndMarker(9, RecordHeader(), 1)))


@given(st.integers(0, 2**40), headers, st.integers(0, 1000), st.integers(-1, 2**40))
def test_end_marker_and_snapshot_rows_round_trip(seq: int, header: RecordHeader, count: int, snapshot: int) -> None:
    end_marker = LogEndMarker(seq, header, count, snapshot)
    assert CODEC.decode_end_marker(CODEC.encode_end_marker(end_marker)) == end_marker
    snapshot_record = SnapshotCompleteRecord(snapshot, count, "digest")
    assert CODEC.decode_snapshot(CODEC.encode_snapshot(snapshot_record)) == snapshot_record


def test_store_header_is_readable_without_codec() -> None:
    store_header = StoreHeader(LATEST_FORMAT, "demo", NodeId(3), "5eed" * 8)
    row = encode_store_header(store_header)
    assert decode_store_header(row) == store_header
    with pytest.raises(ChecksumError):
        decode_store_header(row[:-1] + b"!")


def test_row_matches_golden_encoding() -> None:
    """The documentation shows this row. Changing its encoding requires a new format version."""
    row = CODEC.encode_record(2, RecordHeader(rnd=1001), make_vote(0, count=2, size=2, rnd=1001))
    assert row.hex(" ") == ("93 02 93 ff 00 cd 03 e9 96 02 cd 03 e9 00 02 c4 02 30 2e ff " + row[-4:].hex(" "))
    assert msgspec.msgpack.decode(row[:-4]) == [2, [-1, 0, 1001], [2, 1001, 0, 2, b"0.", -1]]
