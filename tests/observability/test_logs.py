"""Tests of log formatting, escaping and rate limiting."""

import io
import json
import re
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from twisted.logger import Logger, LogPublisher
from twisted.python.failure import Failure

from paxos_twisted.common.limits import LOG_KEYS_MAX, LOG_TEXT_CHARACTERS_MAX
from paxos_twisted.common.types import LOG_LEVELS
from paxos_twisted.observability.logs import (
    BURST,
    WINDOW_S,
    LogFormatter,
    RateLimitingObserver,
    make_log_observer,
)

START = 1_800_000_000.0  # 2027-01-15T08:00:00Z


class CapturedLog:
    """A logger with a manual clock and captured output."""

    def __init__(self, node: int | None = 1, level: str = "info", *, as_json: bool = False) -> None:
        self.file = io.StringIO()
        self.now = 0.0
        self.wall_offset_s = START
        self.observer = make_log_observer(
            LogFormatter(node, as_json=as_json), self.file.write, level=level, now=lambda: self.now
        )
        publisher = LogPublisher(self._observe)
        self.log = Logger(namespace="paxos.test", observer=publisher)

    def _observe(self, event: dict[str, Any]) -> None:
        self.observer({**event, "log_time": self.wall_offset_s + self.now})

    def lines(self) -> list[str]:
        return self.file.getvalue().splitlines()

    def objects(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.lines()]


def test_text_line_has_time_node_level_and_message() -> None:
    log = CapturedLog()
    log.now += 0.1234
    log.log.info("node {leader} leads in round {rnd}", leader=3, rnd=4003)
    log.log.warn("the disk is slow")
    assert log.lines() == [
        "2027-01-15T08:00:00.123Z node 1 info  node 3 leads in round 4003",
        "2027-01-15T08:00:00.123Z node 1 warn  the disk is slow",
    ]


def test_json_line_includes_scalar_fields() -> None:
    log = CapturedLog(as_json=True)
    log.log.info("node {leader} leads", leader=3, sent=0.5, up=True, who="b\nc", thing=object(), node=9)
    assert log.objects() == [
        {
            "time": "2027-01-15T08:00:00.000000Z", "level": "info", "node": 1, "message": "node 3 leads",
            "source": "paxos.test", "leader": 3, "sent": 0.5, "up": True, "who": "b\nc",
        }
    ]  # fmt: skip


@pytest.mark.parametrize("level", LOG_LEVELS)
def test_events_below_level_are_dropped(level: str) -> None:
    log = CapturedLog(level=level)
    for name in LOG_LEVELS:
        getattr(log.log, name)("x")
    assert [line.split()[3] for line in log.lines()] == list(LOG_LEVELS[LOG_LEVELS.index(level) :])


def test_unknown_level_is_rejected() -> None:
    with pytest.raises(ValueError, match='unknown log level "loud"; choose from debug, info, warn, error, critical'):
        make_log_observer(LogFormatter(1, as_json=False), print, level="loud")


@pytest.mark.parametrize("as_json", [False, True], ids=["lines", "JSON"])
def test_failure_is_written_with_its_traceback(as_json: bool) -> None:
    log = CapturedLog(as_json=as_json)
    try:
        raise ValueError("slot 7 is gone")
    except ValueError:
        log.log.failure("the node must stop", Failure())
    if as_json:
        (entry,) = log.objects()
        assert entry["level"] == "critical"
        text = entry["message"]
    else:
        text = log.file.getvalue()
        assert all(line.startswith("    ") for line in log.lines()[1:])
    assert "the node must stop\n" in text
    assert "ValueError: slot 7 is gone" in text


def test_control_characters_are_escaped() -> None:
    log = CapturedLog()
    log.log.warn("peer said {text}", text="\x1b[2Jbye\r\x07\x9b\nforged line")
    assert log.lines() == [r"2027-01-15T08:00:00.000Z node 1 warn  peer said \u001b[2Jbye\r\u0007\u009b\nforged line"]


def test_long_text_is_truncated() -> None:
    log = CapturedLog()
    log.log.warn("{text}", text="x" * (LOG_TEXT_CHARACTERS_MAX + 5))
    assert log.lines()[0].endswith("xxx … (5 more characters)")


@pytest.mark.parametrize("as_json", [False, True], ids=["lines", "JSON"])
@given(text=st.text(), value=st.text() | st.integers() | st.floats() | st.none() | st.binary())
def test_each_event_produces_one_entry(as_json: bool, text: str, value: object) -> None:
    log = CapturedLog(as_json=as_json)
    log.log.info("{text} {value}", text=text, value=value, other=value)
    log.log.info(text)
    entries = log.objects() if as_json else [line for line in log.file.getvalue().split("\n") if re.match("20", line)]
    assert len(entries) == 2


def flood(log: CapturedLog, count: int, emit: Callable[[int], None]) -> None:
    for number in range(count):
        emit(number)


def test_repeats_beyond_burst_are_suppressed_and_counted() -> None:
    log = CapturedLog()
    flood(log, 1000, lambda number: log.log.warn("frame {number} is malformed", number=number))
    assert len(log.lines()) == BURST
    log.now += WINDOW_S
    log.log.info("all is well")
    assert log.lines()[BURST:] == [
        "2027-01-15T08:00:00.000Z node 1 warn  suppressed 990 similar messages in 10 s; last: frame 999 is malformed",
        "2027-01-15T08:00:10.000Z node 1 info  all is well",
    ]
    log.log.warn("frame {number} is malformed", number=1000)
    assert log.lines()[-1].endswith("frame 1000 is malformed")


def test_rate_limit_ignores_wall_clock_steps() -> None:
    log = CapturedLog()
    log.log.warn("a frame is broken")
    log.wall_offset_s -= 3600
    flood(log, 2 * BURST, lambda number: log.log.warn("a frame is broken"))
    log.now += WINDOW_S
    log.log.warn("a frame is broken")
    assert len(log.lines()) == BURST + 2
    assert f"suppressed {BURST + 1} similar messages" in log.lines()[-2]


def test_rate_limit_is_per_message() -> None:
    log = CapturedLog()
    flood(log, 1000, lambda number: log.log.warn("frame {number} is broken", number=number))
    log.log.warn("peer 2 is gone")
    log.log.error("frame {number} is broken", number=1)
    assert len(log.lines()) == BURST + 2


def test_critical_messages_are_never_suppressed() -> None:
    log = CapturedLog()
    flood(log, 3 * BURST, lambda number: log.log.critical("the disk failed"))
    assert len(log.lines()) == 3 * BURST


def test_distinct_messages_use_bounded_memory() -> None:
    log = CapturedLog()
    flood(log, LOG_KEYS_MAX + 500, lambda number: log.log.info(f"message {number}"))
    limiter = log.observer
    assert isinstance(limiter, RateLimitingObserver)
    assert len(limiter.windows) == LOG_KEYS_MAX
    assert len(log.lines()) == LOG_KEYS_MAX + 500


def test_node_label_is_optional() -> None:
    log = CapturedLog(node=None)
    log.log.info("hello")
    assert log.lines() == ["2027-01-15T08:00:00.000Z info  hello"]
