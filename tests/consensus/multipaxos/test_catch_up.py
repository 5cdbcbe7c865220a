"""A node that lags: whom it asks, and how much it keeps meanwhile."""

import random

from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.catch_up import CatchUp
from paxos_twisted.consensus.multipaxos import MultiPaxos, Settings
from paxos_twisted.consensus.multipaxos.messages import Accept, CatchUpReply, HeartbeatRequest, Learn

ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)


def test_whoever_still_has_the_log_is_asked_first_and_the_others_if_it_is_silent() -> None:
    catch_up = CatchUp(100)
    catch_up.note(ONE, 500, 300)
    catch_up.note(TWO, 500, 90)
    catch_up.note(THREE, 500, 101)
    asked = [catch_up.whom_to_ask(100, now_ms, (ONE, TWO, THREE)) for now_ms in range(0, 10_000, 20)]
    asked = [node for node in asked if node is not None]
    assert set(asked[:2]) == {TWO, THREE}
    assert ONE in asked


def test_a_node_that_lags_votes_until_it_keeps_much_and_again_when_it_has_caught_up() -> None:
    settings = Settings(limits=Limits(ahead_bytes=1000))
    node = MultiPaxos(THREE, (ONE, TWO, THREE), settings, random.Random(1))
    node.on_tick(0)
    write_no = 0

    def votes(slot: int) -> bool:
        nonlocal write_no
        node.on_message(ONE, Accept(ONE, slot, 1001, b"\x01" * 100, 100))
        out = node.take_output()
        write_no = out.write_no if out.records else write_no
        node.on_persisted(write_no)
        return any(isinstance(message, Learn) for _, _, message in out.sends_after)

    node.on_message(ONE, HeartbeatRequest(ONE, 0, 1001, 4999, 0, 0))
    cast = [votes(slot) for slot in range(1000, 5000, 100)]
    assert cast == [True] * 11 + [False] * 29
    assert node.ahead_bytes == 1100
    assert node.lack
    for slot in range(0, 5000, 100):
        node.on_message(ONE, CatchUpReply(ONE, slot, 100, b"\x01" * 100, 4999))
        node.take_output()
    node.on_tick(20)
    assert node.adu == 4999
    assert not node.ahead_bytes
    assert votes(5000)
