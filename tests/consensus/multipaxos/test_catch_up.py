"""Tests for a lagging node's choice of catch-up source and its memory limit."""

import random

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.base.catch_up import CatchUpScheduler
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, HeartbeatRequest, Learn
from tests.consensus.harness import make_idle_links

NODE_1, NODE_2, NODE_3 = NodeId(1), NodeId(2), NodeId(3)


def test_peers_with_uncompacted_log_are_tried_first() -> None:
    catch_up = CatchUpScheduler(100, make_idle_links())
    catch_up.record_peer_progress(NODE_1, 500, 300)
    catch_up.record_peer_progress(NODE_2, 500, 90)
    catch_up.record_peer_progress(NODE_3, 500, 101)
    sources = [catch_up.poll(100, now_ms, (NODE_1, NODE_2, NODE_3)) for now_ms in range(0, 10_000, 20)]
    sources = [node for node in sources if node is not None]
    assert set(sources[:2]) == {NODE_2, NODE_3}
    assert NODE_1 in sources


def test_lagging_node_stops_voting_at_byte_limit_until_caught_up() -> None:
    settings = Settings(limits=Limits(unapplied_bytes=1000))
    node = MultiPaxos(NODE_3, (NODE_1, NODE_2, NODE_3), settings, random.Random(1))
    node.on_tick(0)
    write_no = 0

    def is_voted_for(slot: int) -> bool:
        nonlocal write_no
        node.on_message(NODE_1, Accept(NODE_1, slot, 1001, b"\x01" * 100, 100))
        output = node.take_output()
        write_no = output.write_no if output.records else write_no
        node.on_persisted(write_no)
        return any(isinstance(message, Learn) for _, _, message in output.sends_after)

    node.on_message(NODE_1, HeartbeatRequest(NODE_1, 0, 1001, 4999, 0, 0))
    voted = [is_voted_for(slot) for slot in range(1000, 5000, 100)]
    assert voted == [True] * 11 + [False] * 29
    assert node.unapplied_bytes == 1100
    assert node.not_ready_reason
    for slot in range(0, 5000, 100):
        node.on_message(NODE_1, CatchUpReply(NODE_1, slot, 100, b"\x01" * 100, 4999))
        node.take_output()
    node.on_tick(20)
    assert node.adu == 4999
    assert not node.unapplied_bytes
    assert is_voted_for(5000)
