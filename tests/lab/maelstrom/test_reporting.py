"""Tests of the availability checks and the figures that the harness derives from a history."""

import asyncio
from pathlib import Path
from random import Random

import pytest

from paxos_twisted_lab.commands.maelstrom import WORKLOADS
from paxos_twisted_lab.maelstrom.harness import Harness
from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError
from paxos_twisted_lab.maelstrom.plan import RunPlan
from paxos_twisted_lab.maelstrom.stalls import StallMonitor
from paxos_twisted_lab.maelstrom.statistics import collect_statistics


@pytest.fixture(autouse=True)
def ignore_host_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StallMonitor, "was_overloaded", lambda *_: False)


def call(kind: str, code: int | None = None, start_s: int = 1) -> Call:
    reply = {"type": f"{kind}_ok"} if code is None else {"type": "error", "code": code, "text": "no such key"}
    return Call(0, 1, "n0", {"type": kind}, start_s * 10**9, start_s * 10**9 + 1, reply)


def replay(workload: str, *calls: Call, availability: float = 0) -> Harness:
    """Return a harness that has recorded `calls` and two seconds of load."""

    async def create() -> Harness:
        return Harness([], RunPlan(WORKLOADS[workload], (), 1, 1, availability=availability), Random(1), Path())

    harness = asyncio.run(create())
    harness.calls, harness.load_periods = list(calls), [(0, 2)]
    return harness


@pytest.mark.parametrize("code", [20, 22])
def test_key_errors_are_results_only_in_lin_kv(code: int) -> None:
    replay("lin-kv", call("cas"), call("cas", code), availability=1).check_availability()
    with pytest.raises(InvalidHistoryError, match="1 of 2 requests failed"):
        replay("txn-rw-register", call("txn"), call("txn", code), availability=1).check_availability()


def test_kafka_must_implement_list_committed_offsets() -> None:
    with pytest.raises(InvalidHistoryError, match="no list_committed_offsets request succeeded"):
        replay("kafka", call("send"), *[call("list_committed_offsets", 10)] * 10).check_availability()


def test_summary_reveals_errors() -> None:
    summary = replay("kafka", call("poll", 13), call("send")).describe_requests()
    assert summary == "1 of 2 requests succeeded; the last error was: no such key"


def test_commits_are_not_operations_and_final_polls_are_not_load() -> None:
    harness = replay("kafka", call("send"), call("poll", start_s=12), call("commit_offsets", start_s=12))
    harness.network.server_message_count = 12
    statistics = collect_statistics(harness)
    assert (statistics.rate, statistics.server_msgs_per_op) == (0.5, 6)


def test_failed_write_is_not_a_result() -> None:
    with pytest.raises(InvalidHistoryError, match="1 of 2 requests failed"):
        replay("lin-kv", call("write"), call("write", 20), availability=1).check_availability()
