"""Checks of JSON text that msgspec's decoder does not offer."""

import json
from contextlib import suppress
from typing import Any, Final

import msgspec

from paxos_twisted.common.sanitize import quote_value

_COUNTED_CHARS_MAX: Final = 1000
"""Longer text skips the quick check, in which msgspec crashes if there is no memory for a copy of a long string."""


def make_object(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    """Return a dictionary of the pairs, or raise `ValueError` if a key occurs twice."""
    result = {}
    for key, value in pairs:
        if key in result:
            raise ValueError(f"the key {quote_value(key)} occurs twice")
        result[key] = value
    return result


def check_unique_keys(text: str) -> None:
    """Raise `ValueError` if an object at any depth of valid JSON repeats a key. msgspec would keep the last value."""
    # The standard library is several times slower, so it reads only what this count cannot clear: a pair that msgspec
    # drops takes its colon with it, and only the escape of a colon could make up for that.
    if len(text) <= _COUNTED_CHARS_MAX and "\\u003a" not in text and "\\u003A" not in text:
        with suppress(msgspec.DecodeError):  # A number is out of range.
            if msgspec.json.encode(msgspec.json.decode(text)).count(b":") == text.count(":"):
                return
    json.loads(text, object_pairs_hook=make_object, parse_int=str)


def is_truncated(text: str) -> bool:
    """Return whether `text` is the valid beginning of a JSON value, but lacks the rest."""
    # msgspec has one exception class for all syntax errors, and calls a number that ends in "-" or "." invalid.
    for candidate in text, text + "0":
        try:
            msgspec.json.decode(candidate, type=msgspec.Raw)
        except (msgspec.DecodeError, RecursionError) as error:
            if str(error) == "Input data was truncated":
                return True
    return False
