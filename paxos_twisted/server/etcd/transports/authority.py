"""A workaround for version 3.5.0 of etcd's Go client, which CoreDNS 1.8.4 and Milvus 2.0 use.

Its `:authority` header is "#initially=[ENDPOINTS]" (etcd issue 13192). etcd ignores the header, but libnghttp2 resets
the stream and has no option to allow it.
"""

from typing import Final

import hpack

from paxos_twisted.server.etcd.transports.server_call import HEADER_BYTES_MAX, HEADERS_MAX

PREFACE_BYTES: Final = 24
FRAME_HEADER_BYTES: Final = 9
HEADERS_FRAME: Final = 1
END_HEADERS: Final = 4

FRAME_BYTES_MAX: Final = 2048
"""The largest frame to rewrite. It is decoded in one step, in Python, before authentication."""

_AUTHORITY: Final = b":authority"


class AuthorityFilter:
    """Filter of a connection's input, which rewrites all requests if the first one has that header.

    Headers are compressed with state that spans the connection (RFC 7541), so each block must be encoded anew.
    """

    def __init__(self) -> None:
        self.is_needed: bool | None = None
        """None before the first request. Once this is False, all further input must bypass the filter."""
        self.buffer = bytearray()
        self._verbatim_bytes = PREFACE_BYTES  # The rest of the preface, or of a frame without headers.
        self._decoder = hpack.Decoder(HEADER_BYTES_MAX)
        self._encoder = hpack.Encoder()

    def feed(self, data: bytes) -> bytes:
        """Return the input for the HTTP/2 parser, holding back an incomplete HEADERS frame.

        Raises:
            HPACKError: A connection that needs the filter has sent headers that cannot be rewritten.
        """
        buffer = self.buffer
        output = bytearray()
        buffer += data
        while self.is_needed is not False:
            output += (piece := buffer[: self._verbatim_bytes])
            del buffer[: len(piece)]
            self._verbatim_bytes -= len(piece)
            if len(buffer) < FRAME_HEADER_BYTES:
                return bytes(output)
            size = FRAME_HEADER_BYTES + int.from_bytes(buffer[:3])
            if buffer[3] != HEADERS_FRAME:
                self._verbatim_bytes = size
            elif len(buffer) < size <= FRAME_BYTES_MAX:
                return bytes(output)
            elif size <= FRAME_BYTES_MAX and (frame := self._rewrite(bytes(buffer[:size]))):
                self.is_needed = True
                output += frame
                del buffer[:size]
            elif self.is_needed:
                raise hpack.HPACKError("invalid request headers")
            else:
                self.is_needed = False
        return bytes(output + buffer)

    def _rewrite(self, frame: bytes) -> bytes | None:
        """Return a HEADERS frame with a valid authority, or None if that client would not have sent it."""
        if frame[4] != END_HEADERS:
            return None
        try:
            fields = [(name, value) for name, value in self._decoder.decode(frame[FRAME_HEADER_BYTES:], raw=True)]
        except hpack.HPACKError:
            return None
        if len(fields) > HEADERS_MAX or not dict(fields).get(_AUTHORITY, b"").startswith(b"#initially="):
            return None
        fields = [(name, b"etcd" if name == _AUTHORITY else value) for name, value in fields]
        block = self._encoder.encode(fields, huffman=False)
        return len(block).to_bytes(3) + frame[3:FRAME_HEADER_BYTES] + block
