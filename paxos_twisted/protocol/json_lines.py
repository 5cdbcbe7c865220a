"""The messages of clients as lines of JSON, for languages without msgpack, and for people who look.

    [100, 2, "local", "kv", 7]      a ClientHello

Who begins a connection like this gets lines, too. Bytes are written in base64, as msgspec does it.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from paxos_twisted.protocol.frames import FrameError, FrameReader
from paxos_twisted.protocol.handshake import ClientHello

BEGIN: Final = b"["
"""No frame begins with it: it would have more than a gigabyte."""


def line_of(payload: bytes) -> bytes:
    """The line that says the same as the payload of a frame."""
    return msgspec.json.encode(msgspec.msgpack.decode(payload)) + b"\n"


class LineReader(FrameReader):
    """Cut a byte stream into lines, and turn each into the payload of a frame."""

    __slots__ = ("_line", "decode")

    def __init__(self, bytes_max: int) -> None:
        super().__init__(bytes_max)
        self.decode: Callable[[bytes], Any] = msgspec.json.Decoder(ClientHello).decode
        """What may come now."""
        self._line = bytearray()  # the beginning of the next one

    def forget(self) -> None:
        """Nothing more will come: let go of what is held."""
        self._line.clear()
        self._held = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """The payloads of the lines that `data` completes, see `FrameReader.feed`.

        Raises:
            FrameError: a line is too long, or is no message that may come now.
        """
        self._line += data
        lines = []
        if b"\n" in data:
            *lines, rest = bytes(self._line).split(b"\n")
            self._line = bytearray(rest)
        self._held = len(self._line) + sum(map(len, lines))
        for line in lines:
            self._check(line)
            self._held -= len(line)
            try:
                payload = msgspec.msgpack.encode(self.decode(line))
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, OverflowError) as error:
                raise FrameError(f"this line is no message that may come now: {error}") from None
            yield payload
        self._check(self._line)

    def _check(self, line: bytes | bytearray) -> None:
        if len(line) > self.bytes_max:
            raise FrameError(f"a line of more than {self.bytes_max} bytes")
