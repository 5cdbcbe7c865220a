"""Tests for length-prefixed framing."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.protocol.frames import HEADER_BYTES, FrameError, FrameReader, encode_frame

payloads = st.lists(st.binary(min_size=1, max_size=300), max_size=20)


def read_frames(reader: FrameReader, *chunks: bytes) -> list[bytes]:
    return [payload for chunk in chunks for payload in reader.feed(chunk)]


@given(payloads, st.data())
def test_frames_are_independent_of_chunk_boundaries(payloads: list[bytes], data: st.DataObject) -> None:
    stream = b"".join(map(encode_frame, payloads))
    cuts = sorted(data.draw(st.lists(st.integers(0, len(stream)), max_size=30)))
    chunks = [stream[start:stop] for start, stop in pairwise([0, *cuts, len(stream)])]
    assert read_frames(FrameReader(300), *chunks) == payloads


@given(payloads)
def test_frames_are_parsed_byte_by_byte(payloads: list[bytes]) -> None:
    stream = b"".join(map(encode_frame, payloads))
    assert read_frames(FrameReader(300), *(stream[offset : offset + 1] for offset in range(len(stream)))) == payloads


def test_length_prefix_is_four_bytes_big_endian() -> None:
    assert encode_frame(b"abc") == b"\x00\x00\x00\x03abc"
    assert HEADER_BYTES == 4


def test_frame_at_size_limit_is_accepted() -> None:
    assert read_frames(FrameReader(10), encode_frame(b"x" * 10)) == [b"x" * 10]


@pytest.mark.parametrize(
    "header",
    [
        pytest.param(b"\x00\x00\x00\x00", id="an empty frame"),
        pytest.param(b"\x00\x00\x00\x0b", id="one byte more than the limit"),
        pytest.param(b"\xff\xff\xff\xff", id="four gigabytes"),
        pytest.param(b"GET ", id="HTTP request"),
    ],
)
@pytest.mark.parametrize("chunks", [1, 4], ids=["header in one chunk", "header byte by byte"])
def test_invalid_length_is_rejected_before_payload_arrives(header: bytes, chunks: int) -> None:
    reader = FrameReader(10)
    step = len(header) // chunks
    *first, last = (header[offset : offset + step] for offset in range(0, len(header), step))
    assert read_frames(reader, *first) == []
    with pytest.raises(FrameError):
        read_frames(reader, last)


def test_frames_before_invalid_frame_are_delivered() -> None:
    frames = FrameReader(10).feed(encode_frame(b"good") + b"\x00\x00\x00\x00")
    assert next(frames) == b"good"
    with pytest.raises(FrameError):
        next(frames)


def test_empty_chunks_are_ignored() -> None:
    assert read_frames(FrameReader(10), b"", b"\x00\x00\x00", b"", b"\x01", b"", b"x", b"") == [b"x"]
