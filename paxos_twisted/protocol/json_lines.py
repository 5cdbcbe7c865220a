"""A JSON Lines encoding of the client protocol, for debugging and for languages without msgpack.

A client selects it by sending its `ClientHello` as a line::

    [100, 2, "local", "kv", 7]

The node then replies in lines too. Byte strings are base64-encoded, as in msgspec.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import describe_parse_error
from paxos_twisted.protocol.command import split_container
from paxos_twisted.protocol.frames import FrameError, FrameReader
from paxos_twisted.protocol.handshake import ClientHello

JSON_LINES_PREFIX: Final = b"["
"""First byte of a JSON Lines connection. As a frame header, it would imply a length above 1 GB."""


def to_json_line(payload: bytes) -> bytes:
    """Convert a msgpack payload to a line of JSON.

    The keys of a map can be any value in msgpack, but only strings in JSON. One that is neither a string nor a number
    becomes its own JSON text, such as `"null"` or `"[1,2]"`.

    Raises:
        RecursionError: The payload is nested hundreds of levels deep.
    """
    try:
        return msgspec.json.encode(msgspec.msgpack.decode(payload)) + b"\n"
    except TypeError, msgspec.DecodeError:
        return _convert_any(payload) + b"\n"


def _convert_any(payload: bytes | msgspec.Raw) -> bytes:
    is_map, parts = split_container(memoryview(payload))
    if not parts:
        value = msgspec.msgpack.decode(payload)
        return msgspec.json.encode(bytes(value.data) if isinstance(value, msgspec.msgpack.Ext) else value)
    items = [_convert_any(part) for part in parts]
    if not is_map:
        return b"[" + b",".join(items) + b"]"
    keys = [key if key.startswith(b'"') else msgspec.json.encode(key.decode()) for key in items[::2]]
    return b"{" + b",".join(key + b":" + value for key, value in zip(keys, items[1::2], strict=True)) + b"}"


class JsonLineReader(FrameReader):
    """Incremental parser that converts JSON lines to msgpack payloads."""

    __slots__ = ("_partial_line", "decode")

    def __init__(self, bytes_max: int) -> None:
        super().__init__(bytes_max)
        self.decode: Callable[[bytes], Any] = msgspec.json.Decoder(ClientHello).decode
        """Decoder for the message types that are valid in the connection's current state."""
        self._partial_line = bytearray()

    def clear(self) -> None:
        self._partial_line.clear()
        self._buffered_bytes = 0

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the msgpack payload of each line that `data` completes.

        Raises:
            FrameError: A line is too long, is malformed, or has an unexpected message type.
        """
        self._partial_line += data
        lines = []
        if b"\n" in data:
            *lines, rest = bytes(self._partial_line).split(b"\n")
            self._partial_line = bytearray(rest)
        self._buffered_bytes = len(self._partial_line) + sum(map(len, lines))
        for line in lines:
            self._check_length(line)
            self._buffered_bytes -= len(line)
            try:
                payload = msgspec.msgpack.encode(self.decode(line))
            except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, OverflowError) as error:
                raise FrameError(f"invalid or unexpected JSON message: {describe_parse_error(error)}") from None
            yield payload
        self._check_length(self._partial_line)

    def _check_length(self, line: bytes | bytearray) -> None:
        if len(line) > self.bytes_max:
            raise FrameError(f"line exceeds {self.bytes_max} bytes")
