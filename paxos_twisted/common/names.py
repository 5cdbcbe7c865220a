"""Character validation for the names of rooms, auctions, authors and bidders."""

from typing import Final

_FORBIDDEN_CHARS: Final = frozenset(
    chr(code)
    for codes in (
        (*range(0x20), *range(0x7F, 0xA0)),  # Control characters
        (0x61C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A)),  # Bidi controls
        (0x2028, 0x2029, 0x200B, 0x2060, 0xFEFF),  # Line separators and zero-width characters
        (*range(0xD800, 0xE000), *range(0xFFF9, 0x10000)),  # Surrogates and specials
    )
    for code in codes
)
"""Characters not allowed in names. An equivalent regular expression would add 20 ms to every program's startup."""


def is_valid_name(text: str) -> bool:
    """Return whether `text` contains only characters that are allowed in names.

    This uses a fixed set of code points because `str.isprintable` depends on the interpreter's Unicode version, and
    replicas on different Python versions must agree.
    """
    return _FORBIDDEN_CHARS.isdisjoint(text)
