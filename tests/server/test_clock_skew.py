"""Tests that temporary clock errors have no lasting effect on revocations or the live UI."""

import json
import time
from unittest.mock import Mock

import msgspec
import pytest
from twisted.internet.task import Clock

from paxos_twisted.common.clock import boot_time_ns, to_wall_time_ns
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.types import NodeId
from paxos_twisted.replica.clocks.cluster_clock import ClusterClock
from paxos_twisted.server.epoch import assemble
from paxos_twisted.server.web.admin_api import AdminApi
from paxos_twisted.server.web.live_ui import LiveUi
from paxos_twisted.server.web.responses import AdminRequestError

NOW_MS = 1_800_000_000_000
DAY_MS = 86_400_000


@pytest.mark.parametrize(
    ("wall_ms", "expected_ms"),
    [
        pytest.param(NOW_MS + DAY_MS, NOW_MS, id="clock ahead"),
        pytest.param(NOW_MS - DAY_MS, NOW_MS, id="clock behind"),
        pytest.param(NOW_MS + 300, NOW_MS + 300, id="clock within tolerance"),
    ],
)
def test_revocation_time_follows_cluster_clock(monkeypatch: pytest.MonkeyPatch, wall_ms: int, expected_ms: int) -> None:
    monkeypatch.setattr(time, "time_ns", lambda: wall_ms * 1_000_000)
    components, inputs = Mock(cluster_clock=ClusterClock(lambda: wall_ms, lambda: 0)), Mock(is_stopped=False)
    components.cluster_clock.start_epoch(member_count=3, quorum_size=2)
    components.clients.availability.cluster_conflict = ""
    components.driver.state.application.format = LATEST_FORMAT
    inputs.driver.engine.links.quorum_round_trip_ms.return_value = 0
    components.clients.availability.files_lost = ""
    admin_api = AdminApi(Mock(), Clock(), inputs, lambda: components, Mock(), Mock())
    params = {"kind": "revoke", "name": "operator"}
    with pytest.raises(AdminRequestError, match="cluster time"):
        admin_api.users(params)
    for node in 2, 3:
        components.cluster_clock.on_peer_time(NodeId(node), NOW_MS)
    admin_api.users(params)
    _, change, _ = inputs.call.call_args.args
    assert change.time_ms == expected_ms
    with pytest.raises(ValueError, match=r"is 8640\d s ahead of this host"):  # A majority can share the same error.
        admin_api.users(params | {"caller_ms": NOW_MS - DAY_MS})
    admin_api.users({"kind": "delete", "name": "ann", "caller_ms": NOW_MS - DAY_MS})
    assert inputs.call.call_args.args[1].time_ms == NOW_MS - DAY_MS


class FakeSegment(msgspec.Struct):
    end: int


def test_live_ui_recovers_from_backward_clock_step(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    live_ui = LiveUi(Mock(), clock, lambda: None)
    live_ui.recorder = Mock(take_segment=lambda: FakeSegment(to_wall_time_ns(0) // 1000), all_events=list)
    monkeypatch.setattr(time, "monotonic_ns", lambda: 0)
    after = 0
    for wall_ms in NOW_MS, NOW_MS + DAY_MS, NOW_MS + 2000, NOW_MS + 3000:
        clock.advance(1)
        monkeypatch.setattr(time, "time_ns", Mock(return_value=wall_ms * 1_000_000))
        body = live_ui.render_segments(Mock(args={b"after": [b"%d" % after]}, getHeader=lambda name: None)).body
        assert isinstance(body, bytes)
        after = wall_ms * 1000
        assert json.loads(body)["segments"] == [{"end": after}]


def test_node_counts_a_suspend_of_its_host(monkeypatch: pytest.MonkeyPatch) -> None:
    slept_ns = 0
    wall_time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: wall_time_ns() + slept_ns)
    monkeypatch.setattr(assemble, "boot_time_ns", lambda: boot_time_ns() + slept_ns)
    clock = assemble._make_cluster_clock()
    clock.start_epoch(member_count=3, quorum_size=2)
    clock.on_peer_time(NodeId(2), clock.local_time_ms, clock.local_time_ms)
    before_ms = clock()
    slept_ns = 7200 * 10**9
    clock.on_tick()
    assert clock() - before_ms >= 7_200_000
    assert not clock.is_ready
    clock.on_peer_time(NodeId(2), clock.local_time_ms)
    assert clock.is_ready
