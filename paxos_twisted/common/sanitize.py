"""Text that others have written, on its way to a terminal, a page or a log.

Client ids, keys, chat, names, what peers and HTTP servers say, and exceptions that quote any of it may hold characters
that steer a terminal, turn a line around, forge another one, or cannot be seen. All of it passes `visible`.
"""

import html
import json
import re
import unicodedata
from typing import Any, Final

_DOUBTFUL: Final = re.compile("[^\x20-\x7e]")
_BLANK: Final = frozenset("\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0")
"""Letters and marks that nobody can see."""

_MOVE: Final = re.compile("(\x1b\\[[0-?]*[ -/]*[@-~])")
"""How programs colour what they print, and draw progress bars anew. [ECMA-48, 5.4]"""


def visible(text: str, keep: str = "") -> str:
    """The same text on one line, with an escape for every character that would do something else than be seen.

    The escapes are JSON's, so JSON stays the JSON that it was. `keep`: characters to leave alone.
    """
    return _DOUBTFUL.sub(lambda found: found[0] if found[0] in keep or _is_seen(found[0]) else _escape(found[0]), text)


def all_visible(value: Any) -> Any:
    """The same for every text in what came as JSON."""
    if isinstance(value, str):
        return visible(value)
    if isinstance(value, list):
        return [all_visible(each) for each in value]
    if isinstance(value, dict):
        return {visible(key): all_visible(each) for key, each in value.items()}
    return value


def visible_json(text: bytes) -> bytes:
    """The same for JSON as msgspec writes it. Line ends stay."""
    is_plain = text.isascii() and b"\x7f" not in text  # nearly always; lower characters have escapes already
    return text if is_plain else visible(text.decode(), keep="\n").encode()


def on_page(text: str, keep: str = "") -> str:
    """The same for HTML."""
    return html.escape(visible(text, keep))


def printed(text: str) -> str:
    """What a program prints, its own colours and line ends included. Here is caught what has not passed `visible`."""
    parts = _MOVE.split(text)
    return "".join(part if index % 2 else visible(part, keep="\n\r\t") for index, part in enumerate(parts))


def shown(value: object) -> str:
    """A value as a message quotes it: on one line, in double quotes when it is text, not too long."""
    text = visible(json.dumps(value, default=str, ensure_ascii=False))
    return text if len(text) <= 60 else text[:57] + "..."


def _is_seen(letter: str) -> bool:
    # Spaces are not "printable", but most of them have some width.
    return letter not in _BLANK and (letter.isprintable() or unicodedata.category(letter) == "Zs")


def _escape(letter: str) -> str:
    return "\\u007f" if letter == "\x7f" else json.dumps(letter)[1:-1]
