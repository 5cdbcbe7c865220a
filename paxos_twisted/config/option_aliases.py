"""Aliases for the single-dash long options used in the course texts, such as `-loss=0.1`.

They are rewritten before parsing, because Click would treat `-loss` as a group of short options.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

_NUMBER = re.compile(r"\d+(\.\d+)?")


class Spelling(NamedTuple):
    """The translation of an alias into a canonical option."""

    option: str
    """The canonical option, or "" to drop an alias that selects the default behavior."""
    has_value: bool = True
    unit: str = ""
    """The suffix appended to a bare numeric value."""


CLIENT: Final[dict[str, Spelling]] = {
    "-c": Spelling("--config"),
    "-loss": Spelling("--loss"),
    "-timeout": Spelling("--read-timeout", unit="s"),
    "-client_n": Spelling("--clients"),
    "-manual": Spelling("", has_value=False),
}
"""Aliases accepted by all client programs."""


def respell(arguments: Sequence[str], spellings: Mapping[str, Spelling]) -> list[str]:
    """Replace aliases with canonical options. Arguments after `--` are unchanged."""
    result: list[str] = []
    words = iter(arguments)
    for word in words:
        if word == "--":
            return [*result, word, *words]
        name, equals, value = word.partition("=")
        spelling = spellings.get(name)
        if spelling is None:
            result.append(word)
            continue
        if not spelling.has_value:
            if spelling.option:
                result.append(spelling.option)
            continue
        given = value if equals else next(words, None)
        result.append(spelling.option)
        if given is not None:  # Let Click report a missing value.
            result.append(given + spelling.unit if _NUMBER.fullmatch(given) else given)
    return result
