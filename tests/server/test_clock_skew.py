"""A clock that is wrong for a moment leaves nothing behind: not in the state, not on the live page."""

import json
import time
from unittest.mock import Mock

import msgspec
import pytest
from twisted.internet.task import Clock

from paxos_twisted.common.clock import date_ns
from paxos_twisted.common.format_version import NEWEST
from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.cluster_clock import AgreedTime
from paxos_twisted.server.web.admin_api import Orders
from paxos_twisted.server.web.http import Refusal
from paxos_twisted.server.web.live_ui import Live

NOW_MS = 1_800_000_000_000
DAY_MS = 86_400_000


@pytest.mark.parametrize(
    ("wall_ms", "expected_ms"),
    [
        pytest.param(NOW_MS + DAY_MS, NOW_MS, id="ahead: new certificates would not count"),
        pytest.param(NOW_MS - DAY_MS, NOW_MS, id="behind: stolen ones would"),
        pytest.param(NOW_MS + 300, NOW_MS + 300, id="right: the others were heard late"),
    ],
)
def test_certificates_are_taken_back_at_a_date_that_most_nodes_believe(
    monkeypatch: pytest.MonkeyPatch, wall_ms: int, expected_ms: int
) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: wall_ms * 1_000_000)
    parts, inputs = Mock(date=AgreedTime(lambda: wall_ms, lambda: 0, 3)), Mock(is_stopped=False)
    parts.clients.rival = ""
    parts.driver.state.application.format = NEWEST
    orders = Orders(Mock(), Clock(), inputs, lambda: parts, Mock(), Mock())
    order = {"kind": "log-out", "name": "operator"}
    with pytest.raises(Refusal, match="what date it is"):
        orders.users(order)
    for node in 2, 3:
        parts.date.hear(NodeId(node), NOW_MS)
    orders.users(order)
    _, change, _ = inputs.call.call_args.args
    assert change.time_ms == expected_ms
    with pytest.raises(ValueError, match=r"are 8640\d s ahead of yours"):  # most nodes may be wrong alike
        orders.users(order | {"caller_ms": NOW_MS - DAY_MS})
    orders.users({"kind": "remove", "name": "ann", "caller_ms": NOW_MS - DAY_MS})
    assert inputs.call.call_args.args[1].time_ms == NOW_MS - DAY_MS


class Reel(msgspec.Struct):
    end: int


def test_the_live_page_goes_on_when_the_clock_is_set_back(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    live = Live(Mock(), clock)
    live.tape = Mock(reel=lambda: Reel(date_ns(0) // 1000), story=list, faults=list)
    monkeypatch.setattr(time, "monotonic_ns", lambda: 0)
    after = 0
    for wall_ms in NOW_MS, NOW_MS + DAY_MS, NOW_MS + 2000, NOW_MS + 3000:
        clock.advance(1)
        monkeypatch.setattr(time, "time_ns", Mock(return_value=wall_ms * 1_000_000))
        body = live.reels(Mock(args={b"after": [b"%d" % after]}, getHeader=lambda name: None)).body
        assert isinstance(body, bytes)
        after = wall_ms * 1000
        assert json.loads(body)["reels"] == [{"end": after}]
