"""Length-prefixed frames: four bytes, big-endian, then that many bytes of msgpack."""

import struct
from collections.abc import Iterator
from typing import Final

_LENGTH = struct.Struct(">I")
HEADER_BYTES = _LENGTH.size

CHUNK_BYTES = 1024
CHUNKED_BYTES = 64 * 1024
"""When what has come of a frame is more than this, or as many chunks, they have CHUNK_BYTES each at least, on average:
a byte that is kept by itself takes fifty."""

TLS: Final = b"\x16\x03"
"""Whoever wants an encrypted connection begins with this."""


class FrameError(Exception):
    """The byte stream is not a sequence of frames of an allowed size. The connection cannot go on."""


def frame(payload: bytes) -> bytes:
    """Return `payload` as one frame."""
    return _LENGTH.pack(len(payload)) + payload


class FrameReader:
    """Cut a byte stream into frames. Holds at most one incomplete frame and the chunk that ended in it."""

    __slots__ = ("_chunks", "_held", "_wanted", "bytes_max")

    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._chunks: list[bytes] = []  # joined once, when `_wanted` bytes are there: a large frame is copied once
        self._held = 0
        self._wanted = 0

    @property
    def held_bytes(self) -> int:
        """How much is kept: of a frame that is not complete, and of those that nobody has taken yet."""
        return self._held

    def forget(self) -> None:
        """Nothing more will come: let go of what is held."""
        self._chunks.clear()
        self._held = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """The payloads that `data` completes. They are cut off as they are taken: drain one iterator before the next.

        Raises:
            FrameError: a frame is empty or longer than `bytes_max`; told by the iterator, before the frame has arrived.
        """
        length = len(data) - HEADER_BYTES
        if not self._held and 0 < length <= self.bytes_max and int.from_bytes(data[:HEADER_BYTES], "big") == length:
            return iter((data[HEADER_BYTES:],))  # nearly always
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
                said = data[start : start + 30].decode(errors="replace")  # tells people what it was instead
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
