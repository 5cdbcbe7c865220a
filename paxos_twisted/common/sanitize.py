"""Escaping of untrusted text for terminals, HTML and logs.

Keys, chat messages, names, replies from peers and HTTP servers, and exceptions that quote them can contain terminal
control sequences, bidirectional overrides, newlines or invisible characters. All such text must pass through
`escape_control_chars`.
"""

import html
import json
import re
import unicodedata
from typing import Any, Final

_DOUBTFUL: Final = re.compile("[^\x20-\x7e]")
_BLANK: Final = frozenset("\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0")
"""Letters and combining marks that count as printable but have no visible glyph."""

_MOVE: Final = re.compile("(\x1b\\[[0-?]*[ -/]*[@-~])")
"""Control sequence for colors or cursor movement. [ECMA-48, 5.4]"""


def visible(text: str, keep: str = "") -> str:
    """Escape all control and invisible characters except those in `keep`.

    JSON escapes are used, so escaping the strings of a JSON document preserves its value.
    """
    return _DOUBTFUL.sub(lambda found: found[0] if found[0] in keep or _is_seen(found[0]) else _escape(found[0]), text)


def all_visible(value: Any) -> Any:
    """Apply `escape_control_chars` to every string in a decoded JSON value."""
    if isinstance(value, str):
        return visible(value)
    if isinstance(value, list):
        return [all_visible(each) for each in value]
    if isinstance(value, dict):
        return {visible(key): all_visible(each) for key, each in value.items()}
    return value


def visible_json(text: bytes) -> bytes:
    """Escape control characters in JSON encoded by msgspec, preserving newlines."""
    is_plain = text.isascii() and b"\x7f" not in text  # Fast path: msgspec already escapes characters below 0x20.
    return text if is_plain else visible(text.decode(), keep="\n").encode()


def on_page(text: str, keep: str = "") -> str:
    """Escape control characters and HTML markup."""
    return html.escape(visible(text, keep))


def printed(text: str) -> str:
    """Escape control characters in program output, preserving CSI sequences, newlines and tabs.

    This is a fallback for text that did not pass through `escape_control_chars`.
    """
    parts = _MOVE.split(text)
    return "".join(part if index % 2 else visible(part, keep="\n\r\t") for index, part in enumerate(parts))


def shown(value: object) -> str:
    """Format a value for an error message as single-line JSON of at most 60 characters."""
    text = visible(json.dumps(value, default=str, ensure_ascii=False))
    return text if len(text) <= 60 else text[:57] + "..."


def _is_seen(letter: str) -> bool:
    # Python does not consider non-ASCII spaces printable, but most have a visible width.
    return letter not in _BLANK and (letter.isprintable() or unicodedata.category(letter) == "Zs")


def _escape(letter: str) -> str:
    return "\\u007f" if letter == "\x7f" else json.dumps(letter)[1:-1]
