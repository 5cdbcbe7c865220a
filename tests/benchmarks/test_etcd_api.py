"""Tests for reading the output of etcd's benchmark tool."""

import pytest

from benchmarks.load import LoadError
from benchmarks.sections.etcd_api import parse_report

SUMMARY = """
Summary:
  Requests/sec:\t{}

Latency distribution:
  50% in 5e-05 secs.
  99% in 0.25 secs.
  99.9% in 0.5 secs.
"""


def test_rate_and_latencies_are_parsed() -> None:
    assert parse_report(SUMMARY.format(12.5)) == pytest.approx({"rate": 12.5, "p50_ms": 0.05, "p99_ms": 250})


def test_watch_workload_reports_only_the_event_rate() -> None:
    output = f"Watch creation summary:{SUMMARY.format(1)}Watch events received summary:{SUMMARY.format(2)}"
    assert parse_report(output) == {"rate": 2}


@pytest.mark.parametrize("output", ["", SUMMARY.format(1) + "Error distribution:\n  [3]\ttoo many requests"])
def test_failed_run_has_no_rate(output: str) -> None:
    with pytest.raises(LoadError):
        parse_report(output)
