"""From whom a node takes the state when the members have changed without it."""

from typing import Any
from unittest.mock import MagicMock

import pytest

from paxos_twisted.config.config import make_config, parse
from paxos_twisted.core.standing import Standing
from paxos_twisted.node import epochs
from paxos_twisted.node.learner import Learner
from paxos_twisted.observe.node_api import MemberStatus, NodeStatus
from paxos_twisted.types import NO_SLOT, NodeId, Slot

MEMBERS = [MemberStatus(node, f"db{node}:7101", "", f"disk {node}") for node in (1, 2, 3)]


def ahead(node: int, applied: int, **more: Any) -> NodeStatus:
    usual = {"cluster": "demo", "engine": "multipaxos", "application": "bank", "epoch": 1, "members": MEMBERS}
    return NodeStatus(**(usual | more), node=node, role="follower", applied=applied)


def found_among(monkeypatch: pytest.MonkeyPatch, *statuses: NodeStatus) -> epochs.Found | None:
    """What node 3 finds. Each of the others gives a state of the slot that it has applied."""
    apis = {status.node: MagicMock() for status in statuses}
    for status in statuses:
        head = apis[status.node].long_order.return_value.__enter__.return_value.head
        head.epoch, head.slot = status.epoch, status.applied
    node = MagicMock()
    node.config.shared.cluster = "demo"
    monkeypatch.setattr(epochs.Epochs, "_apis_at", lambda *_: apis)
    monkeypatch.setattr(epochs, "all_statuses", lambda _: {status.node: status for status in statuses})
    monkeypatch.setattr(epochs, "Backup", lambda answer: answer)
    monkeypatch.setattr(epochs, "_rest", lambda *_: [])
    monkeypatch.setattr(epochs, "Since", MagicMock())
    return epochs.Epochs(node)._search(Standing(founders=((NodeId(3), "disk 3"),)), "disk 3", ("", Slot(5)))


def test_a_member_that_serves_is_asked_first(monkeypatch: pytest.MonkeyPatch) -> None:
    found = found_among(monkeypatch, ahead(1, 20), ahead(2, 19, ready=True))
    assert found is not None
    assert found.state is not None
    assert found.state.taken.slot == 19


def test_no_log_is_given_up_for_the_empty_state_of_a_node_that_lost_its_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert found_among(monkeypatch, ahead(1, NO_SLOT)) is None


def test_a_node_of_another_cluster_shuts_nobody_out(monkeypatch: pytest.MonkeyPatch) -> None:
    assert found_among(monkeypatch, ahead(1, 20, cluster="other", members=MEMBERS[:1])) is None


def test_a_node_with_other_settings_does_not_catch_up() -> None:
    """Once it was let in, the members would refuse it."""
    apis_at = MagicMock()
    learner = Learner(NodeId(4), parse(make_config(1, cluster="demo"), "cluster.yml").shared, apis_at)
    learner.begin([ahead(1, 20, ready=True, settings="others")], "disk 4")
    assert "node 1 has other settings" in learner.status.trouble
    assert not apis_at.called
