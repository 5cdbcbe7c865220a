"""The two functions of a protocol, used without a connection."""

from typing import NamedTuple

import numpy as np

from benchmarks.compiled import ragged, table
from benchmarks.load_loop import Wire


class Taken(NamedTuple):
    """What `take` found."""

    numbers: list[int]
    """Of answered requests."""
    rest: bytes
    owed: bytes


def written(
    wire: Wire, head: bytes, bodies: list[bytes], first: int, count: int, turn: int = 0, open_: int = 1
) -> bytes:
    """The bytes of `count` requests."""
    out = np.zeros(100_000, np.uint8)
    end = wire.write(out, 3, table([head])[0], ragged(bodies), first, count, turn, open_)
    return out[3:end].tobytes()


def taken(wire: Wire, data: bytes) -> Taken | None:
    """What the answers in `data` say; None: one refuses."""
    numbers, owed = np.zeros(100, np.int64), np.zeros(100, np.uint8)
    room = np.frombuffer(data + bytes(64), np.uint8)
    count, used, owing = wire.take(room, len(data), numbers, owed, 0)
    return None if count < 0 else Taken(numbers[:count].tolist(), data[used:], owed[:owing].tobytes())
