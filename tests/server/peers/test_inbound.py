"""Tests for `PeerInbox` without a peer manager."""

from typing import Any

from paxos_twisted.server.peers.inbound import PeerInbox
from tests.server.helpers import NODE_1, NODE_2, NODE_3, PEER_MESSAGE_TYPE, encode, heartbeat


def test_delivery_stops_at_forged_sender() -> None:
    messages: list[Any] = []
    inbox = PeerInbox(NODE_1, [NODE_2, NODE_3], PEER_MESSAGE_TYPE, lambda _, message: messages.append(message))
    error = inbox.deliver(NODE_2, (encode(heartbeat(sender)) for sender in (NODE_2, NODE_3, NODE_2)))
    assert error == "node 2 sent a HeartbeatRequest that claims to be from node 3"
    assert messages == [heartbeat(NODE_2)]


def test_close_discards_the_rest_of_a_read() -> None:
    observed: list[Any] = []
    inbox = PeerInbox(NODE_1, [NODE_2], PEER_MESSAGE_TYPE, lambda sender, message: inbox.close())
    inbox.hooks.append(lambda _, message: observed.append(message))
    assert not inbox.deliver(NODE_2, (encode(heartbeat(stamp=stamp)) for stamp in (1, 2)))
    assert observed == [heartbeat(stamp=1)]
