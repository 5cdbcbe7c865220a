r"""The words of a command that is typed or piped to a client.

A word means what it shows, so `C:\temp`, `it's`, `#42` and `{"a":1}` need no quoting. Only a word that starts with a
quote has a syntax, which is that of Bash:

- `'...'` is literal.
- `"..."` is literal except for `\"` and `\\`.
- `$'...'` has escapes, which can spell any sequence of bytes.

`shlex` does not fit, because it removes backslashes and quotes from the middle of a word, and lacks the third form.
Bytes that are not UTF-8 are represented by surrogate escapes, as in `sys.argv`.
"""

import re
from collections.abc import Sequence
from typing import Final
lazy import shlex

from paxos_twisted.common.sanitize import escape_control_chars

_QUOTE_STARTS: Final = ("'", '"', "$'")
_ESCAPES: Final = {"\\": r"\\", "'": r"\'", "\n": r"\n", "\r": r"\r", "\t": r"\t"}
_UNESCAPES: Final = {escape.encode(): char.encode() for char, escape in _ESCAPES.items()}

# The patterns are compiled on first use, because a single command on the command line needs none of them.
_QUOTED_PART: Final = r"""(?s)'[^']*+'|"(?:[^"\\]|\\.)*+"|\$'(?:[^'\\]|\\.)*+'|\\'"""
"""One part of a quoted word. Programs that quote for a shell join several, as in `'it'\\''s'`."""
_BARE_WORD: Final = r"[^ \t]+"


def split_words(line: str) -> list[str]:
    """Split a line at the spaces and tabs outside of quotes.

    Raises:
        ValueError: A quoted word is malformed.
    """
    bare_word = re.compile(_BARE_WORD)
    words = []
    position = 0
    while match := bare_word.search(line, position):
        if match[0].startswith(_QUOTE_STARTS):
            word, position = _read_quoted_word(line, match.start())
        else:
            word, position = match[0], match.end()
        words.append(word)
    return words


def format_command(name: str, arguments: Sequence[str]) -> str:
    """Return a command that has these arguments both at a client's prompt and in Bash."""
    separator = ["--"] if any(argument.startswith("-") for argument in arguments) else []
    words = (shlex.quote(argument) if _is_visible(argument) else _escape(argument) for argument in arguments)
    return " ".join([name, *separator, *words])


def format_text(data: str | bytes) -> str:
    """Return visible text as it is, and anything else as a `$'...'` word. Different data never looks the same."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    return text if _is_visible(text) and not text.startswith("$'") else _escape(text)


def _read_quoted_word(line: str, start: int) -> tuple[str, int]:
    """Return the word that starts at `start`, and the position after it."""
    quoted_part = re.compile(_QUOTED_PART)
    parts = []
    position = start
    while position < len(line) and line[position] not in " \t":
        match = quoted_part.match(line, position)
        if match is None:
            # A shell would join the rest to the word, and so drop the apostrophe of 'it's'.
            problem = "unclosed quote" if line.startswith(_QUOTE_STARTS, position) else "text after the closing quote"
            raise ValueError(f"{problem} in column {position + 1}; enclose the whole word in the other kind of quotes")
        parts.append(_unquote(match[0]))
        position = match.end()
    return "".join(parts), position


def _unquote(part: str) -> str:
    match part[0]:
        case "'":
            return part[1:-1]
        case '"':
            return re.sub(r'\\(["\\])', r"\1", part[1:-1])
        case "$":
            data = re.sub(rb"(?s)\\(?:x([0-9a-fA-F]{2})|.)", _unescape, part[2:-1].encode(errors="surrogateescape"))
            return data.decode(errors="surrogateescape")
        case _:
            return "'"


def _unescape(match: re.Match[bytes]) -> bytes:
    if match[1]:
        return bytes([int(match[1], 16)])
    if match[0] not in _UNESCAPES:
        escape = escape_control_chars(match[0].decode(errors="replace"))
        raise ValueError(f"unknown escape {escape} in $'...'; expected {', '.join(_ESCAPES.values())} or \\xHH")
    return _UNESCAPES[match[0]]


def _is_visible(text: str) -> bool:
    return escape_control_chars(text) == text


def _escape(text: str) -> str:
    return "$'" + text.translate({ord(char): _escape_char(char) for char in set(text)}) + "'"


def _escape_char(char: str) -> str:
    if char in _ESCAPES:
        return _ESCAPES[char]
    return char if _is_visible(char) else "".join(f"\\x{byte:02x}" for byte in char.encode(errors="surrogateescape"))
