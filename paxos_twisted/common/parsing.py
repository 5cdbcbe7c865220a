"""Duration parsing and spelling suggestions for configuration files and command lines."""

import re
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final, NewType

from paxos_twisted.common.sanitize import quote_value

Duration = NewType("Duration", int)
"""A duration in whole milliseconds, written with a unit: 800ms, 2s, 1.5s, 1m."""

DURATION_MS_MAX: Final = 3_600_000
"""Default upper bound on a duration. A value above one hour is almost certainly a mistake."""

_DURATION = re.compile(r"([0-9]{1,9})(?:\.([0-9]{1,3}))?[ ]?(ms|s|m)")
_UNIT_MS: Final = {"ms": 1, "s": 1000, "m": 60_000}


def did_you_mean(word: str, candidates: Iterable[str]) -> str:
    """Return an error message suffix that suggests the closest candidate, or "" if none is close."""
    matches = get_close_matches(word[:100], list(candidates), n=1, cutoff=0.6)
    return f"; did you mean {quote_value(matches[0])}?" if matches else ""


def parse_duration(value: object, max_ms: int = DURATION_MS_MAX) -> Duration:
    """Parse a duration such as "250ms".

    Raises:
        ValueError: The value is malformed or exceeds `max_ms`. The message is suitable for end users.
    """
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        raise ValueError(f'"{value}" has no unit; use {value}ms, {value}s or {value}m')
    match = _DURATION.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        raise ValueError(f"{quote_value(value)} is not a duration; expected a number and a unit, e.g. 250ms, 2s, 1m")
    whole, fraction, unit = match.groups()
    microseconds = (int(whole) * 1000 + int((fraction or "").ljust(3, "0"))) * _UNIT_MS[unit]
    if microseconds % 1000:
        raise ValueError(f"{quote_value(value)} is not a whole number of milliseconds")
    if microseconds > max_ms * 1000:
        raise ValueError(f"{quote_value(value)} is too long; the maximum is {format_duration(Duration(max_ms))}")
    return Duration(microseconds // 1000)


def parse_fraction(text: str) -> float:
    """Parse a number that is meant as a fraction, without checking its range.

    Raises:
        ValueError: The text is not a number. The message is suitable for end users.
    """
    try:
        return float(text)
    except ValueError:
        raise ValueError(f"{quote_value(text)} is not a fraction; use 0.05 for 5%") from None


def format_duration(duration: Duration) -> str:
    """Format a duration in the largest unit that divides it evenly."""
    for unit in ("m", "s"):
        if duration and duration % _UNIT_MS[unit] == 0:
            return f"{duration // _UNIT_MS[unit]}{unit}"
    return f"{duration}ms"
