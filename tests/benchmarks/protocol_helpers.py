"""Helpers for testing a `Codec` without a connection."""

from typing import NamedTuple

import numpy as np

from benchmarks.compiled import pack_ragged, pack_rows
from benchmarks.load_loop import Codec


class ParseResult(NamedTuple):
    """The output of `Codec.parse`."""

    request_ids: list[int]
    """IDs of the requests that received replies."""
    unparsed: bytes
    control: bytes


def encode_requests(
    codec: Codec, header: bytes, bodies: list[bytes], first: int, count: int, first_body: int = 0, outstanding: int = 1
) -> bytes:
    """Encode `count` requests and return their bytes."""
    out = np.zeros(100_000, np.uint8)
    end = codec.write(out, 3, pack_rows([header])[0], pack_ragged(bodies), first, count, first_body, outstanding)
    return out[3:end].tobytes()


def parse_replies(codec: Codec, data: bytes) -> ParseResult | None:
    """Parse the replies in `data`, or return None if one of them is an error."""
    request_ids, control = np.zeros(100, np.int64), np.zeros(100, np.uint8)
    buffer = np.frombuffer(data + bytes(64), np.uint8)
    count, consumed, control_len = codec.parse(buffer, len(data), request_ids, control, 0)
    return (
        None
        if count < 0
        else ParseResult(request_ids[:count].tolist(), data[consumed:], control[:control_len].tobytes())
    )
