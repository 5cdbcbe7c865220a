"""Length-prefixed framing: a four-byte big-endian length followed by a msgpack payload."""

import struct
from collections.abc import Iterator
from typing import Final

_LENGTH = struct.Struct(">I")
HEADER_BYTES = _LENGTH.size

CHUNK_BYTES = 1024
CHUNKED_BYTES = 64 * 1024
"""Threshold for coalescing the buffered chunks of a partial frame.

Each chunk has about 50 bytes of overhead. Once there are more than `COALESCE_THRESHOLD_BYTES //
AVERAGE_CHUNK_BYTES_MIN` chunks, they are joined whenever their average size is below `AVERAGE_CHUNK_BYTES_MIN`.
"""

TLS: Final = b"\x16\x03"
"""First bytes of a TLS handshake."""


class FrameError(Exception):
    """The stream contains a malformed or oversized frame, so the connection must be closed."""


def frame(payload: bytes) -> bytes:
    """Prefix `payload` with its length."""
    return _LENGTH.pack(len(payload)) + payload


class FrameReader:
    """Incremental frame parser that buffers at most one partial frame and the last chunk received."""

    __slots__ = ("_chunks", "_held", "_wanted", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._chunks: list[bytes] = []  # Joined when the frame is complete, to avoid repeated copying.
        self._held = 0
        self._wanted = 0

    @property
    def held_bytes(self) -> int:
        """Size of the partial frame and of complete frames that have not been consumed."""
        return self._held

    def forget(self) -> None:
        """Discard buffered data after the stream has ended."""
        self._chunks.clear()
        self._held = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Return a lazy iterator over the payloads that `data` completes.

        Exhaust the iterator before calling this method again.

        Raises:
            FrameError: A frame is empty or exceeds `bytes_max`. The iterator raises this as soon as it reads the
                header.
        """
        length = len(data) - HEADER_BYTES
        if not self._held and 0 < length <= self.bytes_max and int.from_bytes(data[:HEADER_BYTES], "big") == length:
            return iter((data[HEADER_BYTES:],))  # Fast path: exactly one frame.
        return self._cut(data)

    def _cut(self, data: bytes) -> Iterator[bytes]:
        if self._held:
            self._chunks.append(data)
            self._held += len(data)
            if self._held < self._wanted:
                if len(self._chunks) * CHUNK_BYTES > max(self._held, CHUNKED_BYTES):
                    self._chunks = [b"".join(self._chunks)]
                return
            data = b"".join(self._chunks)
            self._chunks.clear()
            self._held = 0
        start, end = 0, len(data)
        self._wanted = HEADER_BYTES
        while end - start >= HEADER_BYTES:
            (length,) = _LENGTH.unpack_from(data, start)
            if not 0 < length <= self.bytes_max:
                if data.startswith(TLS, start):
                    raise FrameError("the beginning of TLS, but connections are in clear text here (security: clear)")
                said = data[start : start + 30].decode(errors="replace")  # Helps identify the other protocol.
                raise FrameError(f"a frame of {length} bytes ({said!r}); 1 to {self.bytes_max} are allowed")
            stop = start + HEADER_BYTES + length
            if stop > end:
                self._wanted = HEADER_BYTES + length
                break
            self._held = end - stop
            yield data[start + HEADER_BYTES : stop]
            start = stop
        if start < end:
            self._chunks.append(data[start:])
            self._held = end - start
