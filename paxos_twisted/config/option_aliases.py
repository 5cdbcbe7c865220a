"""Aliases for the single-dash long options used in the course texts, such as `-loss=0.1`.

They are rewritten before parsing, because Click would treat `-loss` as a group of short options.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

_NUMBER = re.compile(r"\d+(\.\d+)?")


class OptionAlias(NamedTuple):
    """The translation of an alias into a canonical option."""

    option: str
    """The canonical option."""
    has_value: bool = True
    unit: str = ""
    """The suffix appended to a bare numeric value."""


CLIENT_ALIASES: Final[dict[str, OptionAlias]] = {
    "-c": OptionAlias("--config"),
    "-loss": OptionAlias("--loss"),
    "-timeout": OptionAlias("--read-timeout", unit="s"),
    "-client_n": OptionAlias("--clients"),
    "-manual": OptionAlias("--manual", has_value=False),
}
"""Aliases accepted by all client programs."""


def expand_aliases(arguments: Sequence[str], aliases: Mapping[str, OptionAlias]) -> list[str]:
    """Replace aliases with canonical options. Arguments after `--` are unchanged."""
    result: list[str] = []
    remaining = iter(arguments)
    for argument in remaining:
        if argument == "--":
            return [*result, argument, *remaining]
        name, equals, value = argument.partition("=")
        alias = aliases.get(name)
        if alias is None:
            result.append(argument)
            continue
        if not alias.has_value:
            result.append(alias.option)
            continue
        option_value = value if equals else next(remaining, None)
        result.append(alias.option)
        if option_value is not None:  # Let Click report a missing value.
            result.append(option_value + alias.unit if _NUMBER.fullmatch(option_value) else option_value)
    return result
