"""Log formatting (plain text or JSON Lines) and rate limiting.

Both formats escape control characters, because messages can contain text from peers. A repeated message is written at
most `BURST` times per `WINDOW_S` seconds; the number of suppressed copies is logged when the window ends.
"""

import json
from collections.abc import Callable
from datetime import UTC, datetime
from time import monotonic, time
from typing import Any, Final

from twisted.logger import ILogObserver, LogEvent, LogLevel, formatEvent
from twisted.python.failure import Failure
from zope.interface import implementer  # type: ignore[import-untyped]

from paxos_twisted.common.limits import LOG_KEYS_MAX, LOG_TEXT_CHARACTERS_MAX
from paxos_twisted.common.sanitize import visible

BURST: Final = 10
WINDOW_S: Final = 10.0

LEVELS: Final = ("debug", "info", "warn", "error", "critical")


class _Repeats:
    """The occurrences of one message in its current rate-limit window."""

    __slots__ = ("count", "last", "start")

    def __init__(self, start: float) -> None:
        self.start = start
        self.count = 0
        self.last: LogEvent = {}


@implementer(ILogObserver)
class RateLimit:
    """A log observer that filters by level and suppresses repeated messages.

    Messages count as repeats if they share a namespace, level and format string, whatever their field values. Critical
    events and events with `is_record` set are never suppressed.
    """

    def __init__(
        self, observer: Callable[[LogEvent], object], level: str = "debug", now: Callable[[], float] = monotonic
    ) -> None:
        self.observer = observer
        self._now = now
        self.lowest = LEVELS.index(level)
        self.repeats: dict[object, _Repeats] = {}
        self._next_check = 0.0

    def __call__(self, event: LogEvent) -> None:
        """Forward the event unless it is below the minimum level or over its rate limit."""
        if LEVELS.index(_level(event)) < self.lowest:
            return
        now = self._now()  # The event's timestamp is wall-clock time, which can jump.
        if now >= self._next_check:
            self.report(now)
            self._next_check = now + 1.0
        if event.get("log_level") is LogLevel.critical or event.get("is_record"):
            self.observer(event)
            return
        key = (event.get("log_namespace"), event.get("log_level"), event.get("log_format") or formatEvent(event))
        repeats = self.repeats.get(key)
        if repeats is None:
            if len(self.repeats) >= LOG_KEYS_MAX:
                self._end(next(iter(self.repeats)))
            repeats = self.repeats[key] = _Repeats(now)
        repeats.count += 1
        repeats.last = event
        if repeats.count <= BURST:
            self.observer(event)

    def report(self, now: float) -> None:
        """Close the windows that have expired at `now`, and log how many messages each suppressed."""
        for key in [key for key, repeats in self.repeats.items() if now - repeats.start >= WINDOW_S]:
            self._end(key)

    def _end(self, key: object) -> None:
        repeats = self.repeats.pop(key)
        held = repeats.count - BURST
        if held > 0:
            # Pass preformatted text, because the event's field values are not safe to use as a format string.
            text = f"{held} more like this in {WINDOW_S:g} s; the last was: {formatEvent(repeats.last)}"
            last = repeats.last
            self.observer({**{name: last[name] for name in _COMMON if name in last}, "log_text": text})


_COMMON: Final = ("log_time", "log_level", "log_namespace")


class Lines:
    """Formatter that renders each log event as one line, plus traceback lines in the plain-text format."""

    def __init__(self, node: int | None, *, as_json: bool) -> None:
        self.node = node
        self.format = self._json if as_json else self._human

    def lost(self, count: int) -> str:
        """Format the warning that replaces `count` dropped log lines."""
        text = f"{count} lines of the log are lost here: nobody took them"
        return self.format({"log_time": time(), "log_level": LogLevel.warn, "log_text": text})

    def _human(self, event: LogEvent) -> str:
        time = _time(event).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3] + "Z"
        who = f" node {self.node}" if self.node is not None else ""
        text, trace = _text(event)
        lines = [f"{time}{who} {_level(event):<5} {visible(text)}"]
        lines += [f"    {visible(line)}" for line in trace.split("\n") if line.strip()]
        return "\n".join(lines) + "\n"

    def _json(self, event: LogEvent) -> str:
        line: dict[str, Any] = {
            "time": _time(event).isoformat(timespec="microseconds").replace("+00:00", "Z"),
            "level": _level(event),
            "node": self.node,
            "message": "\n".join(filter(None, _text(event))),
            "source": str(event.get("log_namespace", "")),
        }
        for name, value in event.items():
            # Include only caller-supplied fields with scalar values.
            if not name.startswith("log_") and name not in line and isinstance(value, (str, int, float)):
                line[name] = value[:LOG_TEXT_CHARACTERS_MAX] if isinstance(value, str) else value
        for name in ("isError", "system", "format"):  # Added by Twisted's legacy logging API.
            line.pop(name, None)
        return json.dumps(line) + "\n"


def observer(
    lines: Lines, write: Callable[[str], object], *, level: str = "info", now: Callable[[], float] = monotonic
) -> RateLimit:
    """Create the node's rate-limited log observer.

    Args:
        formatter: Renders each event.
        write: Receives each formatted entry. It must not block or raise.
        level: The minimum level to log.
        now: Returns monotonic time in seconds.

    Raises:
        ValueError: `level` is not one of `LEVELS`.
    """
    if level not in LEVELS:
        raise ValueError(f'"{level}" is no log level; write one of {", ".join(LEVELS)}')
    return RateLimit(lambda event: write(lines.format(event)), level, now)


def _time(event: LogEvent) -> datetime:
    return datetime.fromtimestamp(float(event.get("log_time", 0.0)), tz=UTC)


def _level(event: LogEvent) -> str:
    level = event.get("log_level")
    return level.name if level is not None else "info"


def _text(event: LogEvent) -> tuple[str, str]:
    """Return the event's message and traceback ("" if none), each truncated to the length limit."""
    text = str(event.get("log_text") or formatEvent(event))
    failure = event.get("log_failure")
    trace = failure.getTraceback() if isinstance(failure, Failure) else ""
    return _cut(text), _cut(trace)


def _cut(text: str) -> str:
    left = len(text) - LOG_TEXT_CHARACTERS_MAX
    return text if left <= 0 else f"{text[:LOG_TEXT_CHARACTERS_MAX]} … ({left} more characters)"
