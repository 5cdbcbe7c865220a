"""Which letters may stand in names: rooms, auctions, and those who talk and bid there."""

from typing import Final

_FORBIDDEN: Final = frozenset(
    chr(code)
    for codes in (
        (*range(0x20), *range(0x7F, 0xA0)),  # control characters
        (0x61C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A)),  # what turns the direction of a line
        (0x2028, 0x2029, 0x200B, 0x2060, 0xFEFF),  # separators of lines, and what has no width
        (*range(0xD800, 0xE000), *range(0xFFF9, 0x10000)),  # no letters
    )
    for code in codes
)
"""A regular expression would take 20 ms to compile, whenever a program begins."""


def is_name(text: str) -> bool:
    """Whether all letters of `text` may stand in a name.

    The rule is a list of code points and not `str.isprintable`: every version of Python knows other letters, and
    replicas under two versions must answer the same.
    """
    return _FORBIDDEN.isdisjoint(text)
