"""Escaping of untrusted text for terminals, HTML and logs.

Keys, chat messages, names, replies from peers and HTTP servers, and exceptions that quote them can contain terminal
control sequences, bidirectional overrides, newlines or invisible characters. All such text must pass through
`escape_control_chars`.

Input that a node rejects may be a misplaced credential, so its errors and log messages do not quote it at all.
They name the field and the expected form instead, because no filter can recognize a password. Redacting tokens by their
form is only a fallback, for text such as file names and an application's exceptions.
"""

import html
import json
import re
import unicodedata
from typing import Any, Final

_NOT_PRINTABLE_ASCII: Final = re.compile("[^\x20-\x7e]")
_INVISIBLE_CHARS: Final = frozenset("\u034f\u115f\u1160\u17b4\u17b5\u2800\u3164\uffa0")
"""Letters and combining marks that count as printable but have no visible glyph."""

_CSI_SEQUENCE: Final = re.compile("(\x1b\\[[0-?]*[ -/]*[@-~])")
"""Control sequence for colors or cursor movement [ECMA-48, 5.4]."""

_TOKEN_SECRET: Final = re.compile(
    r"(?:(?<![\w-])|(?<=%3[Aa])|(?<=\\[nrt]))[\w-]{42}[AEIMQUYcgkosw048](?![\w-])", re.ASCII
)
"""The part of a token after the user name: 256 bits in URL-safe base64."""

_QUOTATION_START: Final = re.compile(r"""(?<!\w)(?:bytearray\()?b?['"`]""")
_SCHEMA_ERROR_PREFIXES: Final = ("Expected `", "Object missing required field `")
"""The msgspec errors that quote only the schema."""
_SCHEMA_PATH: Final = re.compile(r" - at `\$[\w.\[\]]*`$")


def describe_parse_error(error: Exception) -> str:
    """Return a parser's error message up to its first quotation, and the location in the schema if it has one."""
    text = str(error)
    if text.startswith(_SCHEMA_ERROR_PREFIXES) or not (quotation := _QUOTATION_START.search(text)):
        return text
    path = _SCHEMA_PATH.search(text)
    if path and path.start() < quotation.start():
        return text
    return (text[: quotation.start()].rstrip(": ") or type(error).__name__) + (path[0] if path else "")


def redact_tokens(text: str) -> str:
    """Replace everything that has the form of a token's secret.

    This is a fallback for text that must be quoted, such as a file name. It cannot recognize a password.
    """
    return _TOKEN_SECRET.sub(lambda match: match[0] if match[0] == match[0].lower() else "REDACTED", text)


def escape_control_chars(text: str, keep: str = "") -> str:
    """Escape all control and invisible characters except those in `keep`.

    JSON escapes are used, so escaping the strings of a JSON document preserves its value.
    """
    return _NOT_PRINTABLE_ASCII.sub(
        lambda match: match[0] if match[0] in keep or _is_visible(match[0]) else _escape(match[0]), text
    )


def escape_strings(value: Any) -> Any:
    """Apply `escape_control_chars` to every string in a decoded JSON value."""
    if isinstance(value, str):
        return escape_control_chars(value)
    if isinstance(value, list):
        return [escape_strings(item) for item in value]
    if isinstance(value, dict):
        return {escape_control_chars(key): escape_strings(item) for key, item in value.items()}
    return value


def escape_json(text: bytes) -> bytes:
    """Escape control characters in JSON encoded by msgspec, preserving newlines."""
    is_plain = text.isascii() and b"\x7f" not in text  # Fast path: msgspec already escapes characters below 0x20.
    return text if is_plain else escape_control_chars(text.decode(), keep="\n").encode()


def escape_html(text: str, keep: str = "") -> str:
    """Escape control characters and HTML markup."""
    return html.escape(escape_control_chars(text, keep))


def escape_terminal_output(text: str) -> str:
    """Escape control characters in program output, preserving CSI sequences, newlines, carriage returns and tabs.

    This is a fallback for text that did not pass through `escape_control_chars`.
    """
    parts = _CSI_SEQUENCE.split(text)
    return "".join(part if index % 2 else escape_control_chars(part, keep="\n\r\t") for index, part in enumerate(parts))


def quote_value(value: object) -> str:
    """Format a value for an error message as single-line JSON of at most 60 characters."""
    text = escape_control_chars(redact_tokens(json.dumps(value, default=str, ensure_ascii=False)))
    return text if len(text) <= 60 else text[:57] + "..."


def _is_visible(char: str) -> bool:
    # Python does not consider non-ASCII spaces printable, but most have a visible width.
    return char not in _INVISIBLE_CHARS and (char.isprintable() or unicodedata.category(char) == "Zs")


def _escape(char: str) -> str:
    return "\\u007f" if char == "\x7f" else json.dumps(char)[1:-1]
