"""Tests for the fair queue's scheduling order."""

from typing import Any

import pytest

from paxos_twisted.server.clients.fair_queue import FairQueue, QueuedFrame


class FakeSource:
    """The parts of `RequestSource` that the queue uses."""

    def __init__(self, name: str, user_id: int = 0) -> None:
        self.name = name
        self.user_id = user_id
        self.is_queued = False

    def set_queued(self, is_queued: bool) -> None:
        self.is_queued = is_queued


def enqueue(queue: FairQueue, source: Any, cost: int, count: int = 1) -> None:
    for _ in range(count):
        queue.add(source, QueuedFrame(b"", 0.0, cost))


def pop_name(queue: FairQueue) -> str:
    entry = queue.pop()
    assert entry is not None
    queue.commit_pop()
    return entry[0].name  # type: ignore[attr-defined, no-any-return]


@pytest.mark.parametrize("served", [0, 1, 30, 45, 55, 59])
def test_cheap_request_does_not_wait_for_full_round(served: int) -> None:
    queue = FairQueue()
    for index in range(60):
        enqueue(queue, FakeSource(f"expensive {index}"), 500)
    assert all(pop_name(queue).startswith("expensive") for _ in range(served))
    enqueue(queue, FakeSource("cheap"), 1)
    assert "cheap" in [pop_name(queue) for _ in range(2)]


def test_frequent_cheap_requests_get_only_their_share() -> None:
    queue, frequent, expensive = FairQueue(), FakeSource("busy"), FakeSource("expensive")
    enqueue(queue, frequent, 10, count=200)
    enqueue(queue, expensive, 100, count=20)
    order = [pop_name(queue) for _ in range(110)]
    assert 8 <= order.count("expensive") <= 12


def test_expensive_request_is_not_starved() -> None:
    queue = FairQueue()
    sources = [FakeSource(f"cheap {index}") for index in range(20)]
    for source in sources:
        enqueue(queue, source, 16, count=100)
    enqueue(queue, FakeSource("expensive"), 500)
    order = [pop_name(queue) for _ in range(1000)]
    assert 500 <= order.index("expensive") <= 700


@pytest.mark.parametrize("refill", [1, 50], ids=["sequential", "pipelined"])
def test_users_share_equally_regardless_of_connection_count(refill: int) -> None:
    queue = FairQueue()
    sources = [*(FakeSource("heavy", user_id=1) for _ in range(100)), FakeSource("light", user_id=2)]
    order = []
    for _ in range(2000):
        for source in sources:
            if not source.is_queued:
                enqueue(queue, source, 10, refill)
        order.append(pop_name(queue))
    assert 0.4 <= order[500:].count("light") / 1500 <= 0.8
