"""Tests for the `kafka` checker, including suspicious histories that Maelstrom accepts."""

from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from paxos_twisted_lab.maelstrom.history import Call, InvalidHistoryError, Json
from paxos_twisted_lab.maelstrom.kafka import Kafka
from paxos_twisted_lab.maelstrom.workloads import WorkloadOptions


def request(kind: str, body: Json, reply: Json | None, client: int = 0) -> list[Call]:
    """Build a request. If `reply` is None, it fails with a definite error."""
    reply = {"type": "error", "code": 11} if reply is None else {"type": f"{kind}_ok", **reply}
    return [Call(client, 1, "n0", {"type": kind, **body}, 0, 1, reply)]


def send(offset: int | None, value: int, client: int = 0) -> list[Call]:
    return request("send", {"key": "a", "msg": value}, None if offset is None else {"offset": offset}, client)


def poll(start: int, *pairs: tuple[int, Any], commits: bool = True) -> list[Call]:
    calls = request("poll", {"offsets": {"a": start}}, {"msgs": {"a": pairs or None}})
    return calls + request("commit_offsets", {}, {} if commits else None) if pairs else calls


def assign(key: str) -> list[Call]:
    return request("list_committed_offsets", {"keys": [key]}, {"offsets": {key: 999}})


A, B, C = (2, 20), (4, 40), (6, 60)
SENDS = send(*A) + send(*B) + send(*C)


@pytest.mark.parametrize(
    "calls",
    [
        pytest.param(poll(0, A) + poll(3, B, C), id="sparse offsets"),
        pytest.param(poll(0, B), id="first poll starts late"),
        pytest.param(poll(0, A, B) + poll(0, A), id="rewind"),
        pytest.param(send(None, 70) + poll(0, (7, 70)), id="failed send takes effect"),
        pytest.param(send(1, 10, client=1), id="another client gets a lower offset"),
        pytest.param(assign("b") + send(1, 10), id="lower offset after reassignment"),
        pytest.param(send(None, 70) + send(1, 10), id="lower offset after an error"),
        pytest.param(poll(0, A) + poll(3) + poll(3, C), id="skip across an empty list"),
        pytest.param(poll(0, C, A, commits=False), id="commit failed"),
        pytest.param(poll(0, C, A)[:1], id="commit pending"),
    ],
)
def test_history_is_accepted(calls: list[Call]) -> None:
    Kafka(Random(1)).check(SENDS + calls)


@pytest.mark.parametrize(
    ("calls", "pattern"),
    [
        (send(4, 41, client=1), "inconsistent offsets.*4 holds 40 and 41"),
        (poll(0, (7, 60)), "duplicate.*offsets 6 and 7"),
        (poll(0, (7, 70)), "no client sent 70"),
        (poll(0, (2, [20])), "no client sent"),
        (assign("a") + send(1, 10), "nonmonotonic send"),
        (poll(0, B, A), "nonmonotonic poll"),
        (poll(0, A) + poll(3, A), "nonmonotonic poll"),
        (poll(0, A, C), "poll skip.*offset 4 holds 40"),
        (poll(0, A) + assign("a") + poll(3, C), "poll skip"),
    ],
)
def test_anomaly_is_explained(calls: list[Call], pattern: str) -> None:
    with pytest.raises(InvalidHistoryError, match=pattern):
        Kafka(Random(1)).check(SENDS + calls)


@pytest.mark.parametrize(("calls", "pattern"), [(poll(0, B, C), "lost write.*20"), (poll(0, A, B), "unseen write.*60")])
def test_acknowledged_message_must_be_polled(calls: list[Call], pattern: str) -> None:
    with pytest.raises(InvalidHistoryError, match=pattern):
        Kafka(Random(1)).check_drained(SENDS + calls)
    Kafka(Random(1)).check_drained(SENDS + calls + send(None, 70) + poll(0, A, B, C))


GRADER = Kafka(Random(1), WorkloadOptions(is_grading=True))
COMMITS = request("commit_offsets", {"offsets": {"a": 4}}, {}) + request(
    "commit_offsets", {"offsets": {"a": 2, "b": 6}}, None
)


def listing(**offsets: int) -> list[Call]:
    return request("list_committed_offsets", {"keys": ["a"]}, {"offsets": offsets})


def test_only_grading_requires_every_node_to_return_a_message() -> None:
    calls = SENDS + poll(0, A, B, C) + [replace(call, node="n1") for call in poll(0, A, B)]
    Kafka(Random(1)).check_drained(calls, ["n0", "n1"])
    GRADER.check_drained(calls, ["n0"])
    with pytest.raises(InvalidHistoryError, match="offset 6, but n1 never returned it"):
        GRADER.check_drained(calls, ["n0", "n1"])


@pytest.mark.parametrize("offset", [-999, 3, 6])
def test_only_grading_rejects_invented_committed_offset(offset: int) -> None:
    Kafka(Random(1)).check(COMMITS + listing(a=offset))
    with pytest.raises(InvalidHistoryError, match=f"listed {offset}, which no client committed"):
        GRADER.check(COMMITS + listing(a=offset))


@pytest.mark.parametrize("stale", [listing(), listing(a=0), listing(a=-1)])
def test_only_grading_requires_commits_to_be_listed_eventually(stale: list[Call]) -> None:
    assert Kafka(Random(1)).generate_final_reads(COMMITS) == []
    assert GRADER.generate_final_reads(COMMITS) == [stale[0].body]
    GRADER.check(COMMITS + stale)
    GRADER.check_final_reads(COMMITS, listing(a=4) + listing(a=2))
    with pytest.raises(InvalidHistoryError, match="wrong committed offset"):
        GRADER.check_final_reads(COMMITS, stale)
