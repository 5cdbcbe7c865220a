"""Tests for the reconfiguration state machine and the learner, without a server or simulator."""

from collections.abc import Callable, Sequence
from math import inf
from typing import Any

import pytest

from paxos_twisted.apps.bank.state_machine import Bank
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.exported_state import LogSegment, make_initial_state
from paxos_twisted.consensus.node_metadata import NodeMetadata, select_initial_quorum
from paxos_twisted.consensus.records import EpochTransitionRecord
from paxos_twisted.protocol.command import MemberInfo
from paxos_twisted.replica.learner import LOG_BUDGET_FACTOR, Learner, ReconfigurationConfig, StagedSnapshot
from paxos_twisted.replica.peer_requests import (
    EpochInfo,
    FetchLog,
    FetchState,
    LogMessage,
    Peer,
    PeerReport,
    QueryPeers,
    Request,
    RequestError,
    SnapshotDownload,
)
from paxos_twisted.replica.reconfiguration import (
    AnnounceMembers,
    FinishTurn,
    LeaveEpoch,
    Output,
    Reconfigurator,
    ReplaceLog,
    SaveLastKnown,
    StartEpoch,
    StopForUpgrade,
    SuspendDriver,
    WriteTransition,
)
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from tests.replica.exchanges import run_exchange
from tests.replica.test_driver import InMemoryCluster, start_cluster

MEMBERS = tuple(MemberInfo(NodeId(node), f"db{node}:7101", "", f"disk {node}") for node in (1, 2, 3))
PEERS = [Peer(member.node) for member in MEMBERS]
CONFIG = ReconfigurationConfig(NodeId(3), "demo", configured_peers=[*PEERS, Peer(NodeId(7))])


def make_report(
    node: int, applied: int, epoch: int = 1, members: tuple[MemberInfo, ...] = MEMBERS, **overrides: Any
) -> PeerReport:
    return PeerReport(Peer(NodeId(node)), "demo", EpochInfo(epoch, members), applied, False)._replace(**overrides)


def make_state() -> ReplicatedState:
    return ReplicatedState(Bank(), 10**6)


def serve(reports: Sequence[PeerReport], **backup_overrides: Any) -> Callable[[Request], object]:
    """Return an executor for peers that each have a snapshot at their applied slot, and no log."""

    def execute(request: Request) -> object:
        if isinstance(request, QueryPeers):
            return [report for report in reports if report.peer in request.peers]
        if not isinstance(request, FetchState):
            return RequestError("no log")
        (report,) = [report for report in reports if report.peer == request.source]
        state = make_state()
        state.applied = Slot(report.applied)
        snapshot, chunks, format_version = make_initial_state(state)
        download = SnapshotDownload(
            report.epoch.number, "log", snapshot.slot, format_version, chunks, lambda: snapshot.digest, make_state
        )
        try:
            return request.load(download._replace(**backup_overrides))
        except RequestError as error:
            return error

    return execute


def poll(*reports: PeerReport, **backup_overrides: Any) -> list[Any]:
    """Run one poll on node 3, a member of epoch 0, and return the outputs that are not requests."""
    driver = InMemoryCluster().drivers[CONFIG.node]
    driver.join_guard.storage_id = "disk 3"
    driver.join_guard.metadata = NodeMetadata(initial_members=((CONFIG.node, "disk 3"),), is_member=True)
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)
    machine.on_tick(1000, has_epoch_mismatch=True)
    outputs = []
    while (output := machine.next_output()) is not None:
        if isinstance(output, Request):
            machine.on_response(output, serve(reports, **backup_overrides)(output))
        else:
            outputs.append(output)
    return outputs


def drain(machine: Reconfigurator) -> list[Any]:
    return list(iter(machine.next_output, None))


def types_of(outputs: Sequence[Output]) -> list[type]:
    return [type(output) for output in outputs]


def test_lagging_member_installs_snapshot_of_ready_peer() -> None:
    outputs = poll(make_report(1, 20), make_report(2, 19, is_ready=True))
    assert types_of(outputs) == [SuspendDriver, LeaveEpoch, ReplaceLog]
    assert outputs[-1].build_state().snapshot.slot == 19
    assert (outputs[-1].metadata.epoch, outputs[-1].metadata.is_member) == (1, True)


@pytest.mark.parametrize("backup_epoch", [1, 2, 3])
def test_member_installs_backup_only_from_reported_epoch(backup_epoch: int) -> None:
    outputs = poll(make_report(1, 20, epoch=2), epoch=backup_epoch)
    assert types_of(outputs) == ([SuspendDriver, LeaveEpoch, ReplaceLog] if backup_epoch == 2 else [LogMessage])


@pytest.mark.parametrize("backup_epoch", [1, 2, 3])
def test_learner_installs_backup_only_from_reported_epoch(backup_epoch: int) -> None:
    learner, report = Learner(CONFIG), make_report(1, 20, epoch=2)
    run_exchange(learner.fetch_state(report, PEERS), serve([report], epoch=backup_epoch))
    assert (learner.state is not None) == (backup_epoch == 2)


def test_source_without_snapshot_is_ignored() -> None:
    assert types_of(poll(make_report(1, NO_SLOT))) == [LogMessage]


def test_snapshot_in_unknown_format_is_not_installed() -> None:
    assert types_of(poll(make_report(1, 20), format=LATEST_FORMAT + 1)) == [StopForUpgrade]


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(make_report(1, 20, members=MEMBERS[:1], cluster="other"), id="another cluster"),
        pytest.param(make_report(1, 20)._replace(epoch=EpochInfo(1, MEMBERS[:1], "forced")), id="forced recovery"),
        pytest.param(make_report(7, 20, members=MEMBERS[:1]), id="unknown node does not list this one"),
        pytest.param(make_report(1, 20, epoch=0), id="same epoch"),
    ],
)
def test_irrelevant_report_is_ignored(report: PeerReport) -> None:
    assert poll(report) == []


@pytest.mark.parametrize(
    ("epoch_in_file", "expected"), [(3, [SuspendDriver, LeaveEpoch, ReplaceLog]), (1, [SaveLastKnown, AnnounceMembers])]
)
def test_stale_removal_does_not_hide_newer_epoch_in_config(epoch_in_file: int, expected: list[type]) -> None:
    """Have node 1 report an epoch without node 3, while a configured node lists node 3 as a member."""
    outputs = poll(make_report(1, 20, epoch=2, members=MEMBERS[:2]), make_report(7, 30, epoch=epoch_in_file))
    assert types_of(outputs) == expected


def test_applied_reconfiguration_cancels_poll_and_waits_for_durability() -> None:
    cluster, driver, host = start_cluster()
    machine = Reconfigurator(CONFIG._replace(node=driver.node), driver, PEERS, NodeMetadata(), 0)
    machine.on_tick(1000, has_epoch_mismatch=True)
    (query,) = drain(machine)
    driver.propose_reconfiguration(MEMBERS, LATEST_FORMAT)
    cluster.settle()
    assert driver.state.reconfiguration is not None

    machine.on_reconfiguration(driver.state.reconfiguration)
    outputs = drain(machine)
    assert types_of(outputs) == [SuspendDriver, FinishTurn]
    machine.on_response(query, [make_report(1, 20)])
    assert drain(machine) == []
    machine.on_response(outputs[-1])
    outputs = drain(machine)
    assert types_of(outputs) == [LeaveEpoch, WriteTransition]
    assert isinstance(host.records[-1], EpochTransitionRecord)
    machine.on_persisted(host.pending[-1] - 1)
    assert drain(machine) == []
    machine.on_persisted(host.pending[-1])
    assert types_of(drain(machine)) == [StartEpoch]


def test_member_polls_once_for_each_newer_epoch() -> None:
    _, driver, _ = start_cluster()
    machine, polled_epochs = (
        Reconfigurator(ReconfigurationConfig(driver.node, "demo"), driver, PEERS, NodeMetadata(), 0),
        [],
    )
    for step, epoch in enumerate([0, 1, 1, 2], 1):
        machine.on_peer_epoch(epoch)
        machine.on_tick(step * 5000, has_epoch_mismatch=False)
        for query in drain(machine):
            polled_epochs.append(epoch)
            machine.on_response(query, [])
            assert drain(machine) == []
    assert polled_epochs == [1, 2]


def test_learner_rejects_source_with_different_settings() -> None:
    learner, report = Learner(CONFIG), make_report(1, 20, is_ready=True, settings_mismatch="the engines differ")
    assert run_exchange(learner.select_source([report], "disk 4"), serve([report])) is None
    assert learner.status.error == "the engines differ"


@pytest.mark.parametrize(
    ("latencies_s", "is_caught_up", "timeouts"),
    [
        pytest.param((inf, 0), True, [2], id="stalled source is skipped"),
        pytest.param((7,), True, [2, 4], id="slow source is retried"),
        pytest.param((inf,), False, [2, 4, 8], id="only source is stalled"),
    ],
)
def test_learner_timeout_grows_only_when_all_sources_fail(
    latencies_s: tuple[float, ...], is_caught_up: bool, timeouts: list[float]
) -> None:
    expired = []

    def fetch_log(request: Request) -> object:
        assert isinstance(request, FetchLog)
        if request.timeout_s < latencies_s[request.source.node - 1]:
            expired.append(request.timeout_s)
            return RequestError("timed out")
        return LogSegment(*request.position, 0, [], True, None)

    learner, report, peers = Learner(CONFIG), make_report(1, 20), PEERS[: len(latencies_s)]
    run_exchange(learner.fetch_state(report, peers), serve([report]))
    while learner.state is not None and not learner.status.is_caught_up:
        run_exchange(learner.catch_up(peers), fetch_log)
    assert (learner.status.is_caught_up, expired) == (is_caught_up, timeouts)


def test_learner_transition_record_is_bounded() -> None:
    staged = StagedSnapshot(ReplicatedState(Bank(), 10**6), Limits(log_retention_bytes=10_000))
    accepted = [staged.add(DecidedRun(Slot(slot), 1, bytes(10_000))) for slot in range(LOG_BUDGET_FACTOR)]
    assert accepted == [True] * (LOG_BUDGET_FACTOR - 1) + [False]


@pytest.mark.parametrize(
    ("old_members", "expected_quorum"),
    [
        pytest.param({1: "disk 1", 2: "disk 2", 3: "disk 3"}, [1, 2, 3], id="all members remain"),
        pytest.param({1: "lost", 2: "disk 2", 3: "disk 3"}, [2, 3], id="replaced disk is excluded"),
        pytest.param({3: "disk 3"}, [3, 1], id="single member needs one learner"),
    ],
)
def test_initial_quorum_uses_fewest_learners(old_members: dict[int, str], expected_quorum: list[int]) -> None:
    assert select_initial_quorum(list(old_members.items()), MEMBERS) == expected_quorum  # type: ignore[arg-type]
