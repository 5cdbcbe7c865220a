"""What people write in configuration files and on command lines: durations with a unit, words that are nearly right."""

import re
from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final, NewType

from paxos_twisted.common.sanitize import shown

Duration = NewType("Duration", int)
"""Whole milliseconds, written with a unit: 800ms, 2s, 1.5s, 1m."""

DURATION_MS_MAX: Final = 3_600_000
"""An hour: longer ones are mistakes in this system."""

_DURATION = re.compile(r"([0-9]{1,9})(?:\.([0-9]{1,3}))?[ ]?(ms|s|m)")
_UNIT_MS: Final = {"ms": 1, "s": 1000, "m": 60_000}


def did_you_mean(word: str, words: Iterable[str]) -> str:
    """`; did you mean "x"?` when one of `words` is close to `word`, otherwise nothing."""
    close = get_close_matches(word[:100], list(words), n=1, cutoff=0.6)
    return f"; did you mean {shown(close[0])}?" if close else ""


def parse_duration(value: object, most_ms: int = DURATION_MS_MAX) -> Duration:
    """Read a duration of `most_ms` at most.

    Raises:
        ValueError: with the sentence for people.
    """
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        raise ValueError(f'"{value}" has no unit; write {value}ms, {value}s or {value}m')
    match = _DURATION.fullmatch(value) if isinstance(value, str) else None
    if match is None:
        raise ValueError(f"{shown(value)} is not a duration; write a number and a unit, e.g. 250ms, 2s, 1m")
    whole, fraction, unit = match.groups()
    thousandths = (int(whole) * 1000 + int((fraction or "").ljust(3, "0"))) * _UNIT_MS[unit]
    if thousandths % 1000:
        raise ValueError(f"{shown(value)} is not a whole number of milliseconds")
    if thousandths > most_ms * 1000:
        raise ValueError(f"{shown(value)} is too long; the most is {format_duration(Duration(most_ms))}")
    return Duration(thousandths // 1000)


def format_duration(duration: Duration) -> str:
    """The shortest way to write a duration that `parse_duration` reads back."""
    for unit in ("m", "s"):
        if duration and duration % _UNIT_MS[unit] == 0:
            return f"{duration // _UNIT_MS[unit]}{unit}"
    return f"{duration}ms"
