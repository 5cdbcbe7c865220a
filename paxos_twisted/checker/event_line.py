"""The parser for one line of a history file. See `docs/linearizability.md` for the format."""

import re
from itertools import accumulate
from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from paxos_twisted.common.strict_json import check_unique_keys, is_truncated

LINE_CHARS_MAX: Final = 1024 * 1024
"""Maximum line length. Valid events are shorter, because commands are limited to `NATIVE_COMMAND_BYTES_MAX`."""

DEPTH_MAX: Final = 200
"""Maximum nesting of arrays and objects. The models decode, compare and print values recursively."""

_EXCERPT_CHARS: Final = 40
_ALL_BUT_BRACKETS: Final = re.compile(r'"(?:[^"\\]++|\\.)*+"?|[^"\[\]{}]++')

EventType = Literal["invoke", "ok", "fail", "unknown"]


class HistoryError(Exception):
    """The history is unreadable, malformed or inconsistent."""


class TruncatedEventError(HistoryError):
    """A line is the valid beginning of an event, but lacks the rest."""


class EventLine(msgspec.Struct):
    """An invocation or a completion. Only an application's model can decode `op` and `result`."""

    type: EventType
    process: int
    time: Annotated[int, Meta(ge=0, le=2**63 - 1)] | None = None
    """Timestamp in nanoseconds. If omitted, events are ordered by line number."""
    client: Annotated[int, Meta(ge=0)] | None = None
    """Client ID. Defaults to `process`."""
    seq: Annotated[int, Meta(ge=1)] | None = None
    """Sequence number. If omitted, the client is assumed to have one request in flight at a time."""
    op: msgspec.Raw | UnsetType = UNSET
    result: msgspec.Raw | UnsetType = UNSET
    reason: str = ""
    first: bool = False
    events: Annotated[int, Meta(ge=0)] = 0
    sent: int | None = None
    steps: tuple[tuple[Any, ...], ...] | None = None


_decode = msgspec.json.Decoder(EventLine).decode


def parse_event(line: str) -> EventLine:
    """Parse a line that is not blank.

    Raises:
        TruncatedEventError: The line ends too early.
        HistoryError: The line is not an event for another reason.
    """
    text = line.rstrip()
    if not text.lstrip().startswith("{"):
        raise HistoryError(f"expected a JSON object, found {text[:_EXCERPT_CHARS]!r}; write one event per line")
    if _is_too_deep(text):
        raise HistoryError(f"JSON is nested more than {DEPTH_MAX} levels deep")
    try:
        event = _decode(text)
        check_unique_keys(text)
    except msgspec.ValidationError as error:
        raise HistoryError(str(error)) from error
    except msgspec.DecodeError as error:
        if is_truncated(text):
            raise TruncatedEventError("the line ends inside a JSON object; write each event on one line") from error
        if "trailing characters" in str(error):
            raise HistoryError("text follows the JSON object; write one event per line") from error
        raise HistoryError(str(error)) from error
    except ValueError as error:
        raise HistoryError(str(error)) from error
    # The checker would ignore this result, which may be the one that shows a violation.
    if event.type != "ok" and event.result is not UNSET and bytes(event.result) != b"null":
        raise HistoryError(f'only an "ok" event has a "result", but this one has the type "{event.type}"')
    return event


def _is_too_deep(text: str) -> bool:
    if len(text) <= DEPTH_MAX or text.count("[") + text.count("{") <= DEPTH_MAX:
        return False
    depths = accumulate(1 if bracket in "[{" else -1 for bracket in _ALL_BUT_BRACKETS.sub("", text))
    return max(depths, default=0) > DEPTH_MAX
