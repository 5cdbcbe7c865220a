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
from zope.interface import implementer

from paxos_twisted.common.limits import LOG_KEYS_MAX, LOG_TEXT_CHARACTERS_MAX
from paxos_twisted.common.sanitize import escape_control_chars, redact_tokens
from paxos_twisted.common.types import LOG_LEVELS

BURST: Final = 10
WINDOW_S: Final = 10.0


class _RateWindow:
    """The occurrences of one message in its current rate-limit window."""

    __slots__ = ("count", "last", "start")

    def __init__(self, start: float) -> None:
        self.start = start
        self.count = 0
        self.last: LogEvent = {}


@implementer(ILogObserver)
class RateLimitingObserver:
    """A log observer that filters by level and suppresses repeated messages.

    Messages count as repeats if they share a namespace, level and format string, whatever their field values. Critical
    events and events with `is_record` set are never suppressed.
    """

    def __init__(
        self, observer: Callable[[LogEvent], object], level: str = "debug", now: Callable[[], float] = monotonic
    ) -> None:
        self.observer = observer
        self._now = now
        self.min_level = LOG_LEVELS.index(level)
        self.windows: dict[object, _RateWindow] = {}
        self._next_check = 0.0

    def __call__(self, event: LogEvent) -> None:
        """Forward the event unless it is below the minimum level or over its rate limit."""
        if LOG_LEVELS.index(_get_level(event)) < self.min_level:
            return
        now = self._now()  # The event's timestamp is wall-clock time, which can jump.
        if now >= self._next_check:
            self.close_expired_windows(now)
            self._next_check = now + 1.0
        if event.get("log_level") is LogLevel.critical or event.get("is_record"):
            self.observer(event)
            return
        key = (event.get("log_namespace"), event.get("log_level"), event.get("log_format") or formatEvent(event))
        window = self.windows.get(key)
        if window is None:
            if len(self.windows) >= LOG_KEYS_MAX:
                self._close_window(next(iter(self.windows)))
            window = self.windows[key] = _RateWindow(now)
        window.count += 1
        window.last = event
        if window.count <= BURST:
            self.observer(event)

    def close_expired_windows(self, now: float) -> None:
        """Close the windows that have expired at `now`, and log how many messages each suppressed."""
        for key in [key for key, window in self.windows.items() if now - window.start >= WINDOW_S]:
            self._close_window(key)

    def _close_window(self, key: object) -> None:
        window = self.windows.pop(key)
        suppressed = window.count - BURST
        if suppressed > 0:
            # Pass preformatted text, because the event's field values are not safe to use as a format string.
            text = f"suppressed {suppressed} similar messages in {WINDOW_S:g} s; last: {formatEvent(window.last)}"
            last = window.last
            self.observer({**{name: last[name] for name in _COPIED_FIELDS if name in last}, "log_text": text})


_COPIED_FIELDS: Final = ("log_time", "log_level", "log_namespace")


class LogFormatter:
    """Formatter that renders each log event as one line, plus traceback lines in the plain-text format."""

    def __init__(self, node: int | None, *, as_json: bool) -> None:
        self.node = node
        self.format = self._format_json if as_json else self._format_text

    def format_drop_notice(self, count: int) -> str:
        """Format the warning that replaces `count` dropped log lines."""
        text = f"dropped {count} log lines because the output was blocked"
        return self.format({"log_time": time(), "log_level": LogLevel.warn, "log_text": text})

    def _format_text(self, event: LogEvent) -> str:
        time = _get_time(event).strftime("%Y-%m-%dT%H:%M:%S.%f")[:-3] + "Z"
        node_label = f" node {self.node}" if self.node is not None else ""
        text, trace = _get_text(event)
        lines = [f"{time}{node_label} {_get_level(event):<5} {escape_control_chars(text)}"]
        lines += [f"    {escape_control_chars(line)}" for line in trace.split("\n") if line.strip()]
        return "\n".join(lines) + "\n"

    def _format_json(self, event: LogEvent) -> str:
        line: dict[str, Any] = {
            "time": _get_time(event).isoformat(timespec="microseconds").replace("+00:00", "Z"),
            "level": _get_level(event),
            "node": self.node,
            "message": "\n".join(filter(None, _get_text(event))),
            "source": str(event.get("log_namespace", "")),
        }
        for name, value in event.items():
            # Include only caller-supplied fields with scalar values.
            if not name.startswith("log_") and name not in line and isinstance(value, (str, int, float)):
                line[name] = redact_tokens(value[:LOG_TEXT_CHARACTERS_MAX]) if isinstance(value, str) else value
        for name in ("isError", "system", "format"):  # Added by Twisted's legacy logging API.
            line.pop(name, None)
        return json.dumps(line) + "\n"


def make_log_observer(
    formatter: LogFormatter,
    write: Callable[[str], object],
    *,
    level: str = "info",
    now: Callable[[], float] = monotonic,
) -> RateLimitingObserver:
    """Create the node's rate-limited log observer.

    Args:
        formatter: Renders each event.
        write: Receives each formatted entry. It must not block or raise.
        level: The minimum level to log.
        now: Returns monotonic time in seconds.

    Raises:
        ValueError: `level` is not one of `LOG_LEVELS`.
    """
    if level not in LOG_LEVELS:
        raise ValueError(f'unknown log level "{level}"; choose from {", ".join(LOG_LEVELS)}')
    return RateLimitingObserver(lambda event: write(formatter.format(event)), level, now)


def _get_time(event: LogEvent) -> datetime:
    return datetime.fromtimestamp(float(event.get("log_time", 0.0)), tz=UTC)


def _get_level(event: LogEvent) -> str:
    level = event.get("log_level")
    return level.name if level is not None else "info"


def _get_text(event: LogEvent) -> tuple[str, str]:
    """Return the event's message and traceback ("" if none), each truncated and without tokens."""
    text = str(event.get("log_text") or formatEvent(event))
    failure = event.get("log_failure")
    trace = failure.getTraceback() if isinstance(failure, Failure) else ""
    return redact_tokens(_truncate(text)), redact_tokens(_truncate(trace))


def _truncate(text: str) -> str:
    excess = len(text) - LOG_TEXT_CHARACTERS_MAX
    return text if excess <= 0 else f"{text[:LOG_TEXT_CHARACTERS_MAX]} … ({excess} more characters)"
