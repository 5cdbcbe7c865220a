"""The form in which all programs print an instant."""

from datetime import UTC, datetime, timedelta
from typing import Final, Literal

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


Timespec = Literal["minutes", "seconds", "milliseconds", "microseconds"]
"""The smallest unit to print."""


def format_time(time_ms: float, timespec: Timespec = "seconds") -> str:
    """Format Unix milliseconds as local time with its UTC offset, such as `2026-12-22T14:03:05+01:00`.

    The result is one shell word, and `datetime.fromisoformat` reads it as the same instant in every time zone. Digits
    beyond `timespec` are cut off, so a time that is meant to select a state, as `--until` does, needs "milliseconds".
    """
    try:
        return (_EPOCH + timedelta(milliseconds=time_ms)).astimezone().isoformat(timespec=timespec)
    except OverflowError, ValueError:  # Credentials that are meant never to expire can outlast the year 9999.
        return f"@{time_ms // 1000:.0f}"  # Unix seconds, as date(1) writes them.


def format_time_of_day(time_ms: float, timespec: Timespec = "seconds") -> str:
    """Like `format_time`, but without the date, for the lines of a live display: `14:03:05+01:00`."""
    return format_time(time_ms, timespec).rpartition("T")[2]
