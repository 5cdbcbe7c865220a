"""The comparison of commands and results, which may contain an application's own classes."""

from contextlib import suppress
from typing import Any

import msgspec


def is_same(a: Any, b: Any) -> bool:
    """Return whether two values are equal, or have the same encoding.

    A value need not equal its own copy, as with `Decimal("NaN")` or a dataclass that has `eq=False`.
    """
    with suppress(ArithmeticError):  # A signaling NaN cannot be compared at all.
        if a == b:
            return True
    return type(a) is type(b) and msgspec.msgpack.encode(a) == msgspec.msgpack.encode(b)
