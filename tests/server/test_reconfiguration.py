"""Tests for epoch discovery and learner source selection."""

from math import inf
from typing import Any
from unittest.mock import MagicMock

import pytest

from paxos_twisted.admin.admin_client import TIMEOUT_S, AdminClient, MemberStatus, NodeStatus, NodeUnreachableError
from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.config.config import make_config, parse
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.node_metadata import NodeMetadata, select_initial_quorum
from paxos_twisted.replica.log_tail import LogPosition
from paxos_twisted.server import reconfiguration
from paxos_twisted.server.learner import LOG_BUDGET_FACTOR, Learner, StagedSnapshot
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.storage.archive import LogSegment

MEMBERS = [MemberStatus(node, f"db{node}:7101", "", f"disk {node}") for node in (1, 2, 3)]


def make_status(node: int, applied: int, **overrides: Any) -> NodeStatus:
    defaults = {"cluster": "demo", "engine": "multipaxos", "application": "bank", "epoch": 1, "members": MEMBERS}
    return NodeStatus(**(defaults | overrides), node=node, role="follower", applied=applied)


def discover_epoch(monkeypatch: pytest.MonkeyPatch, *statuses: NodeStatus) -> reconfiguration.EpochDiscovery | None:
    """Run epoch discovery on node 3 against nodes with the given statuses.

    Nodes 1 and 2 are known members, and the others appear only in the configuration file. Each serves a snapshot at its
    applied slot.
    """
    apis = {status.node: MagicMock() for status in statuses}
    for status in statuses:
        header = apis[status.node].post_streaming.return_value.__enter__.return_value.header
        header.epoch, header.slot = status.epoch, status.applied
    node = MagicMock()
    node.config.shared.cluster = "demo"
    monkeypatch.setattr(
        reconfiguration.ReconfigurationService,
        "_make_admin_clients",
        lambda *_: {node_id: api for node_id, api in apis.items() if node_id < 3},
    )
    monkeypatch.setattr(reconfiguration, "make_admin_clients", lambda *_: apis)
    monkeypatch.setattr(
        reconfiguration,
        "fetch_statuses",
        lambda queried: {status.node: status for status in statuses if status.node in queried},
    )
    monkeypatch.setattr(reconfiguration, "BackupReader", lambda response: response)
    monkeypatch.setattr(reconfiguration, "_fetch_missed_segments", lambda *_: [])
    monkeypatch.setattr(reconfiguration, "MemberJoinTimes", MagicMock())
    metadata = NodeMetadata(initial_members=((NodeId(3), "disk 3"),), is_member=True)
    return reconfiguration.ReconfigurationService(node)._discover_epoch(metadata, "disk 3", ("", Slot(5)))


def test_ready_member_is_preferred_as_source(monkeypatch: pytest.MonkeyPatch) -> None:
    discovery = discover_epoch(monkeypatch, make_status(1, 20), make_status(2, 19, ready=True))
    assert discovery is not None
    assert discovery.state is not None
    assert discovery.state.snapshot.slot == 19


def test_source_without_snapshot_is_ignored(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    assert discover_epoch(monkeypatch, make_status(1, NO_SLOT)) is None


def test_node_of_another_cluster_is_ignored(monkeypatch: pytest.MonkeyPatch) -> None:
    assert discover_epoch(monkeypatch, make_status(1, 20, cluster="other", members=MEMBERS[:1])) is None


@pytest.mark.parametrize(("epoch_in_file", "expected_epoch"), [(3, 3), (1, 2)])
def test_stale_removal_does_not_hide_newer_epoch_in_config(
    monkeypatch: pytest.MonkeyPatch, epoch_in_file: int, expected_epoch: int
) -> None:
    """Have node 1 report an epoch without node 3, while a configured node lists node 3 as a member."""
    discovery = discover_epoch(
        monkeypatch, make_status(1, 20, epoch=2, members=MEMBERS[:2]), make_status(7, 30, epoch=epoch_in_file)
    )
    assert discovery is not None
    assert discovery.epoch.number == expected_epoch


def test_learner_rejects_source_with_different_settings() -> None:
    make_admin_clients = MagicMock()
    learner = Learner(NodeId(4), parse(make_config(1, cluster="demo"), "cluster.yml").shared, make_admin_clients)
    learner.fetch_state([make_status(1, 20, ready=True, settings={"engine": "epaxos"})], "disk 4")
    assert "engine is multipaxos on node 4 but epaxos on node 1" in learner.status.error
    assert not make_admin_clients.called


def run_learner(monkeypatch: pytest.MonkeyPatch, *latencies_s: float) -> tuple[Learner, list[float]]:
    """Run a learner against sources with the given latencies, and return it with the timeouts that expired."""
    timeouts = []

    def fetch_segment(api: AdminClient, position: LogPosition, *_: object, **__: object) -> LogSegment:
        if api.timeout_s < latencies_s[api.node]:
            timeouts.append(api.timeout_s)
            raise NodeUnreachableError("timed out")
        return LogSegment(*position, 0, [], True, None)

    monkeypatch.setattr("paxos_twisted.server.learner.fetch_log_segment", fetch_segment)
    learner = Learner(NodeId(4), MagicMock(), MagicMock())
    learner._state = MagicMock(reconfiguration=None)
    learner._sources = [
        AdminClient(NodeId(node), None, reconfiguration.SNAPSHOT_FETCH_TIMEOUT_S) for node in range(len(latencies_s))
    ]
    while learner.has_state and not learner.status.is_caught_up:
        learner.catch_up("disk 4")
    return learner, timeouts


@pytest.mark.parametrize(
    ("latencies_s", "is_caught_up", "timeouts"),
    [
        pytest.param((inf, 0), True, [2], id="stalled source is skipped"),
        pytest.param((7,), True, [2, 4], id="slow source is retried"),
        pytest.param((inf,), False, [2, 4, 8], id="only source is stalled"),
    ],
)
def test_learner_timeout_grows_only_when_all_sources_fail(
    monkeypatch: pytest.MonkeyPatch, latencies_s: tuple[float, ...], is_caught_up: bool, timeouts: list[float]
) -> None:
    learner, actual_timeouts = run_learner(monkeypatch, *latencies_s)
    assert (learner.status.is_caught_up, actual_timeouts) == (is_caught_up, timeouts)


def test_learner_transition_record_is_bounded() -> None:
    staged = StagedSnapshot(ReplicatedState(Bank(), 10**6), Limits(log_retention_bytes=10_000))
    accepted = [staged.add(DecidedRun(Slot(slot), 1, bytes(10_000))) for slot in range(LOG_BUDGET_FACTOR)]
    assert accepted == [True] * (LOG_BUDGET_FACTOR - 1) + [False]


def test_status_queries_use_short_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    fetch_statuses = MagicMock(return_value={})
    monkeypatch.setattr(reconfiguration, "fetch_statuses", fetch_statuses)
    monkeypatch.setattr(reconfiguration, "MemberJoinTimes", MagicMock())
    node = MagicMock(node=1, config=parse(make_config(3, cluster="demo"), "cluster.yml"))
    reconfiguration.ReconfigurationService(node)._discover_epoch(NodeMetadata(), "disk 1", ("", NO_SLOT))
    assert {api.timeout_s for api in fetch_statuses.call_args.args[0].values()} == {TIMEOUT_S}


@pytest.mark.parametrize(
    ("old_members", "expected_quorum"),
    [
        pytest.param({1: "disk 1", 2: "disk 2", 3: "disk 3"}, [1, 2, 3], id="all members remain"),
        pytest.param({1: "lost", 2: "disk 2", 3: "disk 3"}, [2, 3], id="replaced disk is excluded"),
        pytest.param({3: "disk 3"}, [3, 1], id="single member needs one learner"),
    ],
)
def test_initial_quorum_uses_fewest_learners(old_members: dict[int, str], expected_quorum: list[int]) -> None:
    assert select_initial_quorum(list(old_members.items()), make_status(1, 20).member_infos) == expected_quorum  # type: ignore[arg-type]
