"""What a node logs: lines for people, or one JSON object a line for machines.

Both are safe against what peers send (control characters are shown, not obeyed) and against floods: a message that
repeats is written BURST times in WINDOW_S seconds, then counted; the count is written when the window is over.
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
    """How often one message came in its window."""

    __slots__ = ("count", "last", "start")

    def __init__(self, start: float) -> None:
        self.start = start
        self.count = 0
        self.last: LogEvent = {}


@implementer(ILogObserver)
class RateLimit:
    """Hands events from `level` on to `observer`, except the repetitions of a message beyond BURST in WINDOW_S.

    Messages are the same when they come from the same place with the same format, whatever they are filled with.
    Critical ones always pass, and so do those with `is_record`.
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
        """Take one event."""
        if LEVELS.index(_level(event)) < self.lowest:
            return
        now = self._now()  # not the event's own time: that is a date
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
        """End the windows that are over at `now`: say how many messages were held back."""
        for key in [key for key, repeats in self.repeats.items() if now - repeats.start >= WINDOW_S]:
            self._end(key)

    def _end(self, key: object) -> None:
        repeats = self.repeats.pop(key)
        held = repeats.count - BURST
        if held > 0:
            # The text is made here: the event's own fields may be anything.
            text = f"{held} more like this in {WINDOW_S:g} s; the last was: {formatEvent(repeats.last)}"
            last = repeats.last
            self.observer({**{name: last[name] for name in _COMMON if name in last}, "log_text": text})


_COMMON: Final = ("log_time", "log_level", "log_namespace")


class Lines:
    """Each event as one line (more for a traceback)."""

    def __init__(self, node: int | None, *, as_json: bool) -> None:
        self.node = node
        self.format = self._json if as_json else self._human

    def lost(self, count: int) -> str:
        """The line that stands for others which nobody has read."""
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
            # Only what the programmer named, and only plain values.
            if not name.startswith("log_") and name not in line and isinstance(value, (str, int, float)):
                line[name] = value[:LOG_TEXT_CHARACTERS_MAX] if isinstance(value, str) else value
        for name in ("isError", "system", "format"):  # of the older logging interface
            line.pop(name, None)
        return json.dumps(line) + "\n"


def observer(
    lines: Lines, write: Callable[[str], object], *, level: str = "info", now: Callable[[], float] = monotonic
) -> RateLimit:
    """The observer of a node's log: from `level` on, rate-limited. `write` must neither block nor raise.

    Raises:
        ValueError: `level` is not one of LEVELS.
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
    """The message, and the traceback if there is one."""
    text = str(event.get("log_text") or formatEvent(event))
    failure = event.get("log_failure")
    trace = failure.getTraceback() if isinstance(failure, Failure) else ""
    return _cut(text), _cut(trace)


def _cut(text: str) -> str:
    left = len(text) - LOG_TEXT_CHARACTERS_MAX
    return text if left <= 0 else f"{text[:LOG_TEXT_CHARACTERS_MAX]} … ({left} more characters)"
