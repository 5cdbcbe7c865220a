"""Who is next when many wait."""

from typing import Any

import pytest

from paxos_twisted.server.clients.fair_queue import Frame, Line


class Stream:
    """A connection, as far as the line knows it."""

    def __init__(self, name: str, user: int = 0) -> None:
        self.name = name
        self.user = user
        self.is_waiting = False

    def wait(self, is_waiting: bool) -> None:
        self.is_waiting = is_waiting


def add(line: Line, stream: Any, price: int, count: int = 1) -> None:
    for _ in range(count):
        line.add(stream, Frame(b"", 0.0, price))


def take(line: Line) -> str:
    taken = line.take()
    assert taken is not None
    line.settle()
    return taken[0].name  # type: ignore[attr-defined, no-any-return]


@pytest.mark.parametrize("served", [0, 1, 30, 45, 55, 59])
def test_who_comes_with_little_does_not_wait_until_all_others_were_served_once(served: int) -> None:
    line = Line()
    for number in range(60):
        add(line, Stream(f"dear {number}"), 500)
    assert all(take(line).startswith("dear") for _ in range(served))
    add(line, Stream("cheap"), 1)
    assert "cheap" in [take(line) for _ in range(2)]


def test_who_asks_again_and_again_for_little_gets_no_more_than_its_share() -> None:
    line, busy, dear = Line(), Stream("busy"), Stream("dear")
    add(line, busy, 10, count=200)
    add(line, dear, 100, count=20)
    order = [take(line) for _ in range(110)]
    assert 8 <= order.count("dear") <= 12


def test_who_asks_for_much_gets_its_share_among_many_who_ask_for_little() -> None:
    line = Line()
    streams = [Stream(f"cheap {number}") for number in range(20)]
    for stream in streams:
        add(line, stream, 16, count=100)
    add(line, Stream("dear"), 500)
    order = [take(line) for _ in range(1000)]
    assert 500 <= order.index("dear") <= 700


@pytest.mark.parametrize("refill", [1, 50], ids=["one request after the other", "many at once"])
def test_a_user_with_a_hundred_connections_leaves_half_to_one_with_one(refill: int) -> None:
    line = Line()
    streams = [*(Stream("greedy", user=1) for _ in range(100)), Stream("modest", user=2)]
    order = []
    for _ in range(2000):
        for stream in streams:
            if not stream.is_waiting:
                add(line, stream, 10, refill)
        order.append(take(line))
    assert 0.4 <= order[500:].count("modest") / 1500 <= 0.8
