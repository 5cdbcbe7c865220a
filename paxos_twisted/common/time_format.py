"""The form in which all programs print an instant."""

from datetime import UTC, datetime, timedelta
from typing import Final, Literal

_EPOCH: Final = datetime.fromtimestamp(0, UTC)


def format_time(time_ms: float, timespec: Literal["seconds", "milliseconds", "microseconds"] = "seconds") -> str:
    """Format Unix milliseconds as local time with its UTC offset, such as `2026-12-22T14:03:05+01:00`.

    The result is one shell word, and `datetime.fromisoformat` reads it as the same instant in every time zone. Digits
    beyond `timespec` are cut off, so a time that is meant to select a state, as `--until` does, needs "milliseconds".
    """
    return (_EPOCH + timedelta(milliseconds=time_ms)).astimezone().isoformat(timespec=timespec)
