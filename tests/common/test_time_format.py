"""A printed time means the same instant on every host."""

import time
from datetime import datetime

import pytest

from paxos_twisted.common.time_format import format_time, format_time_of_day


@pytest.fixture
def set_zone(monkeypatch):
    def set_zone(zone):
        monkeypatch.setenv("TZ", zone)
        time.tzset()

    yield set_zone
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("zone", "time_ms", "printed"),
    [
        ("UTC0", 1_797_948_185_000, "2026-12-22T14:03:05+00:00"),
        ("IST-5:30", 1_797_948_185_000, "2026-12-22T19:33:05+05:30"),
        # The hour that occurs twice when daylight saving time ends.
        ("EST5EDT,M3.2.0,M11.1.0", 1_793_511_000_000, "2026-11-01T01:30:00-04:00"),
        ("EST5EDT,M3.2.0,M11.1.0", 1_793_514_600_000, "2026-11-01T01:30:00-05:00"),
    ],
)
def test_time_is_read_back_as_the_same_instant_in_another_zone(set_zone, zone, time_ms, printed):
    set_zone(zone)
    assert format_time(time_ms) == printed
    set_zone("WEST+9")
    assert datetime.fromisoformat(printed).timestamp() * 1000 == time_ms


def test_fractions_are_cut_off_and_never_rounded_up(set_zone):
    set_zone("UTC0")
    assert format_time(1_797_948_185_999) == "2026-12-22T14:03:05+00:00"
    assert format_time(1_797_948_185_999, "milliseconds") == "2026-12-22T14:03:05.999+00:00"
    assert format_time(1_797_948_185_999.25, "microseconds") == "2026-12-22T14:03:05.999250+00:00"


def test_time_of_day_has_its_offset(set_zone):
    set_zone("IST-5:30")
    assert format_time_of_day(1_797_948_185_999, "milliseconds") == "19:33:05.999+05:30"


def test_end_of_the_calendar_can_be_printed(set_zone):
    set_zone("IST-5:30")
    assert format_time(253_402_300_799_000) == "@253402300799"  # RFC 5280's date for a certificate without expiry.
