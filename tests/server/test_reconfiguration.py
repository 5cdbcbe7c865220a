"""From whom a node takes the state when the members have changed without it."""

from math import inf
from typing import Any
from unittest.mock import MagicMock

import pytest

from paxos_twisted.admin.admin_client import TIMEOUT_S, MemberStatus, NodeApi, NodeStatus, NodeUnreachable
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.config.config import make_config, parse
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.node_metadata import Standing, first_majority
from paxos_twisted.replica.log_tail import Place
from paxos_twisted.server import reconfiguration
from paxos_twisted.server.learner import ROOM, Draft, Learner
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import Passage

MEMBERS = [MemberStatus(node, f"db{node}:7101", "", f"disk {node}") for node in (1, 2, 3)]


def ahead(node: int, applied: int, **more: Any) -> NodeStatus:
    usual = {"cluster": "demo", "engine": "multipaxos", "application": "bank", "epoch": 1, "members": MEMBERS}
    return NodeStatus(**(usual | more), node=node, role="follower", applied=applied)


def found_among(monkeypatch: pytest.MonkeyPatch, *statuses: NodeStatus) -> reconfiguration.Found | None:
    """What node 3 finds. Each of the others gives a state of the slot that it has applied. It knows nodes 1 and 2 as
    members, and others only from its file."""
    apis = {status.node: MagicMock() for status in statuses}
    for status in statuses:
        head = apis[status.node].long_order.return_value.__enter__.return_value.head
        head.epoch, head.slot = status.epoch, status.applied
    node = MagicMock()
    node.config.shared.cluster = "demo"
    monkeypatch.setattr(
        reconfiguration.Epochs, "_apis_at", lambda *_: {one: api for one, api in apis.items() if one < 3}
    )
    monkeypatch.setattr(reconfiguration, "apis_of", lambda *_: apis)
    monkeypatch.setattr(
        reconfiguration, "all_statuses", lambda asked: {one.node: one for one in statuses if one.node in asked}
    )
    monkeypatch.setattr(reconfiguration, "Backup", lambda answer: answer)
    monkeypatch.setattr(reconfiguration, "_rest", lambda *_: [])
    monkeypatch.setattr(reconfiguration, "Since", MagicMock())
    standing = Standing(founders=((NodeId(3), "disk 3"),), is_member=True)
    return reconfiguration.Epochs(node)._search(standing, "disk 3", ("", Slot(5)))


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


@pytest.mark.parametrize(("epoch_in_file", "taken"), [(3, 3), (1, 2)])
def test_a_node_that_has_left_does_not_hide_the_members_in_the_file(
    monkeypatch: pytest.MonkeyPatch, epoch_in_file: int, taken: int
) -> None:
    """It knows epoch 2, which has no seat for node 3. Another node of the file has node 3 for a member."""
    found = found_among(monkeypatch, ahead(1, 20, epoch=2, members=MEMBERS[:2]), ahead(7, 30, epoch=epoch_in_file))
    assert found is not None
    assert found.epoch.number == taken


def test_a_node_with_other_settings_does_not_catch_up() -> None:
    """Once it was let in, the members would refuse it."""
    apis_at = MagicMock()
    learner = Learner(NodeId(4), parse(make_config(1, cluster="demo"), "cluster.yml").shared, apis_at)
    learner.begin([ahead(1, 20, ready=True, settings="others")], "disk 4")
    assert "node 1 has other settings" in learner.status.trouble
    assert not apis_at.called


def waits_of_a_learner(monkeypatch: pytest.MonkeyPatch, *needs_s: float) -> tuple[Learner, list[float]]:
    """A learner, and how long it has waited in vain each time. Its sources answer after so many seconds."""
    waits = []

    def passage_behind(api: NodeApi, place: Place, *_: object, **__: object) -> Passage:
        if api.timeout_s < needs_s[api.node]:
            waits.append(api.timeout_s)
            raise NodeUnreachable("it has not answered")
        return Passage(*place, 0, [], True, None)

    monkeypatch.setattr("paxos_twisted.server.learner.passage_behind", passage_behind)
    learner = Learner(NodeId(4), MagicMock(), MagicMock())
    learner._state = MagicMock(seal=None)
    learner._sources = [NodeApi(NodeId(node), None, reconfiguration.PATIENCE_S) for node in range(len(needs_s))]
    while learner.has_state and not learner.status.is_caught_up:
        learner.follow("disk 4")
    return learner, waits


@pytest.mark.parametrize(
    ("needs_s", "is_caught_up", "waits"),
    [
        pytest.param((inf, 0), True, [2], id="another member is soon asked in place of a frozen one"),
        pytest.param((7,), True, [2, 4], id="the state is not given up because its only source is slow"),
        pytest.param((inf,), False, [2, 4, 8], id="it is if that one is frozen"),
    ],
)
def test_a_learner_waits_longer_only_if_nobody_answers(
    monkeypatch: pytest.MonkeyPatch, needs_s: tuple[float, ...], is_caught_up: bool, waits: list[float]
) -> None:
    learner, waited = waits_of_a_learner(monkeypatch, *needs_s)
    assert (learner.status.is_caught_up, waited) == (is_caught_up, waits)


def test_learner_transition_record_is_bounded() -> None:
    draft = Draft(ReplicatedState(Bank(), 10**6), Limits(log_kept_bytes=10_000))
    accepted = [draft.add(DecidedRun(Slot(slot), 1, bytes(10_000))) for slot in range(ROOM)]
    assert accepted == [True] * (ROOM - 1) + [False]


def test_a_frozen_node_delays_the_search_for_a_source_only_a_little(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = MagicMock(return_value={})
    monkeypatch.setattr(reconfiguration, "all_statuses", asked)
    monkeypatch.setattr(reconfiguration, "Since", MagicMock())
    node = MagicMock(node=1, config=parse(make_config(3, cluster="demo"), "cluster.yml"))
    reconfiguration.Epochs(node)._search(Standing(), "disk 1", ("", NO_SLOT))
    assert {api.timeout_s for api in asked.call_args.args[0].values()} == {TIMEOUT_S}


@pytest.mark.parametrize(
    ("before", "first"),
    [
        pytest.param({1: "disk 1", 2: "disk 2", 3: "disk 3"}, [1, 2, 3], id="all who stay"),
        pytest.param({1: "lost", 2: "disk 2", 3: "disk 3"}, [2, 3], id="not a new disk under an old id"),
        pytest.param({3: "disk 3"}, [3, 1], id="one learner beside a single member"),
    ],
)
def test_an_epoch_begins_with_as_few_learners_as_it_can(before: dict[int, str], first: list[int]) -> None:
    assert first_majority(list(before.items()), ahead(1, 20).seats) == first  # type: ignore[arg-type]
