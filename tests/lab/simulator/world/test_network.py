"""Tests that the simulated peer network has the delivery and failure semantics of TCP."""

import random
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest

from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import LinkState
from paxos_twisted.consensus.multipaxos.messages import HeartbeatReply, Learn
from paxos_twisted.server.peers.faults import FaultLayer, FaultRule
from paxos_twisted_lab.simulator.devices.scheduler import Scheduler
from paxos_twisted_lab.simulator.world.network import CONNECTION_TIMEOUT_MS, SimNetwork

NODE_1, NODE_2, NODE_3 = NodeId(1), NodeId(2), NodeId(3)


@dataclass
class FakeHost:
    node: NodeId
    scheduler: Scheduler
    is_running: bool = True
    is_paused: bool = False
    is_powered: bool = True
    boot: int = 1
    is_rejected: bool = False
    received: list[tuple[NodeId, int]] = field(default_factory=list)
    links: list[tuple[NodeId, str]] = field(default_factory=list)

    def receive(self, src: NodeId, payload: bytes) -> None:
        message = msgspec.msgpack.decode(payload, type=Learn | HeartbeatReply)
        self.received.append((src, message.slot if isinstance(message, Learn) else -message.stamp))

    def on_link_changed(self, peer: NodeId, state: LinkState) -> None:
        self.links.append((peer, state.value))

    def accepts_peer(self, peer: Any) -> bool:
        return not peer.is_rejected


class NetworkHarness:
    def __init__(self, seed: int = 1) -> None:
        self.scheduler = Scheduler()
        self.network = SimNetwork(self.scheduler, random.Random(seed), (1, 4), LIMITS.frame_bytes)
        self.hosts = {node: FakeHost(node, self.scheduler) for node in (NODE_1, NODE_2, NODE_3)}
        self.network.add_hosts(self.hosts)
        for node in self.hosts:
            self.network.on_started(node)
        self.run(500)
        for host in self.hosts.values():
            assert sorted(host.links) == sorted((peer, "up") for peer in self.hosts if peer != host.node)
            host.links.clear()

    def run(self, ms: int) -> None:
        self.scheduler.run(self.scheduler.now_ms + ms, 100_000)

    def send(self, src: NodeId, slots: range, *receivers: NodeId) -> None:
        for slot in slots:
            self.network.send(src, receivers, Learn(src, slot, 1))
            self.run(slot % 3)

    def received(self, node: NodeId) -> list[int]:
        return [slot for _, slot in self.hosts[node].received]

    def crash(self, node: NodeId, *, power: bool = False) -> None:
        host = self.hosts[node]
        host.is_running = False
        host.is_powered = not power
        self.network.on_stopped(node)

    def restart(self, node: NodeId) -> None:
        host = self.hosts[node]
        host.is_running = host.is_powered = True
        host.boot += 1
        self.network.on_started(node)


def test_stream_is_fifo() -> None:
    harness = NetworkHarness()
    harness.send(NODE_1, range(200), NODE_2, NODE_3)
    harness.run(20)
    assert harness.received(NODE_2) == harness.received(NODE_3) == list(range(200))


def test_killed_peer_is_reported_lost_then_refused() -> None:
    harness = NetworkHarness()
    harness.crash(NODE_2)
    harness.run(50)
    assert harness.hosts[NODE_1].links[:2] == [(NODE_2, "lost"), (NODE_2, "refused")]
    harness.restart(NODE_2)
    harness.run(500)
    assert harness.hosts[NODE_1].links[-1] == (NODE_2, "up")


def test_refusal_is_reported_once_and_only_after_a_loss() -> None:
    """`PeerLink` reports no other refusals."""
    harness = NetworkHarness()
    harness.crash(NODE_2)
    harness.run(1000)
    assert harness.hosts[NODE_1].links == [(NODE_2, "lost"), (NODE_2, "refused")]
    harness.crash(NODE_1)
    harness.hosts[NODE_1].links.clear()
    harness.restart(NODE_1)
    harness.run(1000)
    assert harness.hosts[NODE_1].links == [(NODE_3, "up")]


def test_power_loss_is_detected_only_by_timeout() -> None:
    harness = NetworkHarness()
    harness.crash(NODE_2, power=True)
    harness.run(CONNECTION_TIMEOUT_MS - 50)
    assert harness.hosts[NODE_1].links == []
    harness.run(100)
    assert harness.hosts[NODE_1].links == [(NODE_2, "lost")]


def test_rebooted_host_resets_old_connection() -> None:
    harness = NetworkHarness()
    harness.crash(NODE_2, power=True)
    harness.run(100)
    harness.restart(NODE_2)
    harness.run(500)
    assert not harness.hosts[NODE_1].links, "nothing tells a node that its peer has rebooted"
    harness.send(NODE_1, range(20), NODE_2)
    harness.run(20)
    assert harness.hosts[NODE_1].links == [(NODE_2, "lost"), (NODE_2, "up")]


def test_restart_during_partition_is_detected_after_healing() -> None:
    harness = NetworkHarness()
    harness.network.cut(NODE_1, NODE_2)
    harness.network.cut(NODE_2, NODE_1)
    harness.crash(NODE_2, power=True)
    harness.restart(NODE_2)
    harness.run(300)
    harness.network.heal(NODE_1, NODE_2)
    harness.network.heal(NODE_2, NODE_1)
    harness.run(2 * CONNECTION_TIMEOUT_MS)
    assert harness.hosts[NODE_1].links == [(NODE_2, "lost"), (NODE_2, "up")]


def test_short_partition_drops_messages_but_keeps_link_up() -> None:
    harness = NetworkHarness()
    harness.network.cut(NODE_1, NODE_2)
    harness.send(NODE_1, range(5), NODE_2)
    harness.run(100)
    harness.network.heal(NODE_1, NODE_2)
    harness.run(2 * CONNECTION_TIMEOUT_MS)
    harness.send(NODE_1, range(5, 8), NODE_2)
    harness.run(20)
    assert harness.received(NODE_2) == [5, 6, 7]
    assert harness.hosts[NODE_1].links == []


def test_held_messages_are_delivered_after_healing() -> None:
    harness = NetworkHarness()
    harness.network.cut(NODE_1, NODE_2, "hold")
    harness.send(NODE_1, range(5), NODE_2)
    harness.run(200)
    assert harness.received(NODE_2) == []
    harness.network.heal(NODE_1, NODE_2)
    harness.send(NODE_1, range(5, 8), NODE_2)
    harness.run(20)
    assert harness.received(NODE_2) == list(range(8))


def test_one_way_cut_leaves_reverse_direction_intact() -> None:
    harness = NetworkHarness()
    harness.network.cut(NODE_1, NODE_2)
    harness.send(NODE_1, range(3), NODE_2)
    harness.send(NODE_2, range(3), NODE_1)
    harness.run(20)
    assert (harness.received(NODE_2), harness.received(NODE_1)) == ([], [0, 1, 2])


def test_messages_do_not_reach_later_boot() -> None:
    harness = NetworkHarness()
    harness.network.send(NODE_1, (NODE_2,), Learn(NODE_1, 1, 1))
    harness.crash(NODE_2)
    harness.restart(NODE_2)
    harness.run(500)
    assert harness.received(NODE_2) == []


def test_paused_process_does_not_complete_handshake() -> None:
    harness = NetworkHarness()
    harness.crash(NODE_2)
    harness.run(50)
    harness.hosts[NODE_2].is_paused = True
    harness.restart(NODE_2)
    harness.hosts[NODE_1].links.clear()
    harness.run(1000)
    assert harness.hosts[NODE_1].links == []
    harness.hosts[NODE_2].is_paused = False
    harness.run(1000)
    assert harness.hosts[NODE_1].links == [(NODE_2, "up")]


def test_rejected_peer_cannot_send() -> None:
    harness = NetworkHarness()
    harness.crash(NODE_2)
    harness.run(50)
    harness.hosts[NODE_2].is_rejected = True
    harness.restart(NODE_2)
    harness.run(1000)
    harness.send(NODE_2, range(3), NODE_1)
    harness.send(NODE_1, range(3), NODE_2)
    harness.run(20)
    assert (harness.received(NODE_1), harness.received(NODE_2)) == ([], [0, 1, 2])


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        pytest.param(FaultRule(loss=1.0), [], id="loss"),
        pytest.param(FaultRule(duplicate=1.0), sorted([*range(9), *range(9)]), id="duplication"),
        pytest.param(FaultRule(delay_ms=30), list(range(9)), id="delay preserves order"),
        pytest.param(
            FaultRule(kinds=("HeartbeatReply",), partition=True),
            list(range(9)),
            id="other message types are unaffected",
        ),
    ],
)
def test_production_fault_rules_apply(rule: FaultRule, expected: list[int]) -> None:
    harness = NetworkHarness()
    harness.network.faults = FaultLayer([rule], random.Random(3), harness.scheduler.now_ms)
    harness.send(NODE_1, range(9), NODE_2)
    harness.run(100)
    assert sorted(harness.received(NODE_2)) == expected
    if rule.delay_ms:
        assert harness.received(NODE_2) == expected


def test_reorder_rule_changes_order_without_loss() -> None:
    harness = NetworkHarness()
    harness.network.faults = FaultLayer(
        [FaultRule(reorder=0.5, reorder_ms=20)], random.Random(3), harness.scheduler.now_ms
    )
    harness.send(NODE_1, range(50), NODE_2)
    harness.run(100)
    assert harness.received(NODE_2) != sorted(harness.received(NODE_2))
    assert sorted(harness.received(NODE_2)) == list(range(50))


def test_filter_drops_and_delays_individual_messages() -> None:
    harness = NetworkHarness()

    def filter_message(src: NodeId, dst: NodeId, message: Any) -> int | None:
        return {0: None, 1: 50}.get(message.slot, 0)

    harness.network.filter = filter_message
    harness.send(NODE_1, range(4), NODE_2)
    harness.run(100)
    assert harness.received(NODE_2) == [2, 3, 1]
