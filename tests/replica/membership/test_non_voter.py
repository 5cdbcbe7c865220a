"""Tests of a learner's choice of source."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.membership.non_voter import NonVoter, ReconfigurationConfig
from paxos_twisted.replica.membership.peer_requests import EpochInfo, FetchState, Peer, PeerReport


def test_snapshot_is_fetched_from_the_address_that_answered() -> None:
    moved = Peer(NodeId(1), "new:7401")
    epoch = EpochInfo(1, (MemberInfo(moved.node, "old:7101", "old:7401", "disk"),))
    learner = NonVoter(ReconfigurationConfig(NodeId(4), "demo"))
    request = next(learner.fetch_state(PeerReport(moved, "demo", epoch, 0, is_ready=True), [moved]))
    assert isinstance(request, FetchState)
    assert request.source == moved
