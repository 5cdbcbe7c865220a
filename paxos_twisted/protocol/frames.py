"""Length-prefixed framing: a four-byte big-endian length followed by a msgpack payload."""

import struct
from collections.abc import Iterator
from typing import Final

_LENGTH = struct.Struct(">I")
HEADER_BYTES = _LENGTH.size

AVERAGE_CHUNK_BYTES_MIN = 1024
COALESCE_THRESHOLD_BYTES = 64 * 1024
"""Threshold for coalescing the buffered chunks of a partial frame.

Each chunk has about 50 bytes of overhead. Once there are more than `COALESCE_THRESHOLD_BYTES //
AVERAGE_CHUNK_BYTES_MIN` chunks, they are joined whenever their average size is below `AVERAGE_CHUNK_BYTES_MIN`.
"""

TLS_PREFIX: Final = b"\x16\x03"
"""First bytes of a TLS handshake."""


class FrameError(Exception):
    """The stream contains a malformed or oversized frame, so the connection must be closed."""


def encode_frame(payload: bytes) -> bytes:
    """Prefix `payload` with its length."""
    return _LENGTH.pack(len(payload)) + payload


class FrameReader:
    """Incremental frame parser that buffers at most one partial frame and the last chunk received."""

    __slots__ = ("_buffered_bytes", "_chunks", "_needed_bytes", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._chunks: list[bytes] = []  # Joined when the frame is complete, to avoid repeated copying.
        self._buffered_bytes = 0
        self._needed_bytes = 0

    @property
    def buffered_bytes(self) -> int:
        """Size of the partial frame and of complete frames that have not been consumed."""
        return self._buffered_bytes

    def clear(self) -> None:
        """Discard buffered data after the stream has ended."""
        self._chunks.clear()
        self._buffered_bytes = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Return a lazy iterator over the payloads that `data` completes.

        Exhaust the iterator before calling this method again.

        Raises:
            FrameError: A frame is empty or exceeds `bytes_max`. The iterator raises this as soon as it reads the
                header.
        """
        length = len(data) - HEADER_BYTES
        if (
            not self._buffered_bytes
            and 0 < length <= self.bytes_max
            and int.from_bytes(data[:HEADER_BYTES], "big") == length
        ):
            return iter((data[HEADER_BYTES:],))  # Fast path: exactly one frame.
        return self._parse_frames(data)

    def _parse_frames(self, data: bytes) -> Iterator[bytes]:
        if self._buffered_bytes:
            self._chunks.append(data)
            self._buffered_bytes += len(data)
            if self._buffered_bytes < self._needed_bytes:
                if len(self._chunks) * AVERAGE_CHUNK_BYTES_MIN > max(self._buffered_bytes, COALESCE_THRESHOLD_BYTES):
                    self._chunks = [b"".join(self._chunks)]
                return
            data = b"".join(self._chunks)
            self._chunks.clear()
            self._buffered_bytes = 0
        start = 0
        end = len(data)
        self._needed_bytes = HEADER_BYTES
        while end - start >= HEADER_BYTES:
            (length,) = _LENGTH.unpack_from(data, start)
            if not 0 < length <= self.bytes_max:
                if data.startswith(TLS_PREFIX, start):
                    raise FrameError("received a TLS handshake, but TLS is disabled (security: plaintext)")
                if ord(" ") <= data[start] <= ord("~"):  # The length would reveal four characters.
                    raise FrameError("invalid frame: received text, such as an HTTP request; check the port number")
                raise FrameError(f"invalid frame of {length} bytes; expected 1 to {self.bytes_max}")
            frame_end = start + HEADER_BYTES + length
            if frame_end > end:
                self._needed_bytes = HEADER_BYTES + length
                break
            self._buffered_bytes = end - frame_end
            yield data[start + HEADER_BYTES : frame_end]
            start = frame_end
        if start < end:
            self._chunks.append(data[start:])
            self._buffered_bytes = end - start
