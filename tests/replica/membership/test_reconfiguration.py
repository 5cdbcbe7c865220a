"""Tests for the reconfiguration state machine and the learner, without a server or simulator."""

from collections.abc import Callable, Sequence
from math import inf
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import Limits
from paxos_twisted.common.types import NO_SLOT, ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.consensus.node_metadata import LearnerStatus, NodeMetadata, select_initial_quorum
from paxos_twisted.consensus.records import EpochTransitionRecord, SnapshotChunkRecord
from paxos_twisted.protocol.command import NOOP, ApplicationVersion, Command, MemberInfo, Reconfiguration, UserChange
from paxos_twisted.replica.catch_up.exported_state import LogSegment, make_initial_state
from paxos_twisted.replica.catch_up.log_tail import LogTail, TailPage
from paxos_twisted.replica.membership.epoch_transition import switch_epoch
from paxos_twisted.replica.membership.non_voter import (
    LOG_BUDGET_FACTOR,
    MIN_CHUNKS_PER_BATCH,
    NonVoter,
    ReconfigurationConfig,
    StagedSnapshot,
)
from paxos_twisted.replica.membership.peer_requests import (
    Compute,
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
from paxos_twisted.replica.membership.reconfiguration import (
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
    may_be_outdated,
)
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from tests.replica.exchanges import run_exchange
from tests.replica.test_driver import InMemoryCluster, start_cluster

MEMBERS = tuple(MemberInfo(NodeId(node), f"db{node}:7101", "", f"disk {node}") for node in (1, 2, 3))
PEERS = [Peer(member.node) for member in MEMBERS]
CONFIG = ReconfigurationConfig(NodeId(3), "demo", configured_peers=[*PEERS, Peer(NodeId(7))])
PROMOTION = DecidedRun(Slot(21), 1, msgspec.msgpack.encode(Reconfiguration(0, MEMBERS, Slot(21), LATEST_FORMAT)))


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
        snapshot, chunks, format_version, _ = make_initial_state(state)
        download = SnapshotDownload(
            report.epoch.number, "log", snapshot.slot, format_version, chunks, lambda: snapshot.digest, make_state
        )
        try:
            return request.load(download._replace(**backup_overrides))
        except RequestError as error:
            return error

    return execute


def make_machine(config: ReconfigurationConfig = CONFIG, *, is_member: bool = True) -> Reconfigurator:
    """Build the state machine of node 3, which is either a member of epoch 0 or a new node."""
    driver = InMemoryCluster().drivers[CONFIG.node]
    driver.join_guard.storage_id = "disk 3"
    initial_members = ((CONFIG.node, "disk 3"),) if is_member else ()
    driver.join_guard.metadata = NodeMetadata(initial_members=initial_members, is_member=is_member)
    return Reconfigurator(config, driver, PEERS, NodeMetadata(), 0)


def run_poll(machine: Reconfigurator, now_ms: int, execute: Callable[[Request], object]) -> list[Any]:
    """Run one poll, and return the outputs that are not requests."""
    machine.on_tick(now_ms, has_epoch_mismatch=True)
    outputs = []
    while (output := machine.next_output()) is not None:
        if isinstance(output, Request):
            machine.on_response(output, execute(output))
        else:
            outputs.append(output)
    return outputs


def poll(*reports: PeerReport, **backup_overrides: Any) -> list[Any]:
    return run_poll(make_machine(), 1000, serve(reports, **backup_overrides))


def start_learner(config: ReconfigurationConfig = CONFIG) -> Reconfigurator:
    """Build a new node that has loaded the snapshot at slot 20 of epoch 0."""
    machine = make_machine(config, is_member=False)
    run_poll(machine, 1000, serve([make_report(1, 20, 0, MEMBERS[:1], is_ready=True)]))
    assert machine.learner.state is not None
    return machine


def serve_log(*runs: DecidedRun) -> Callable[[Request], object]:
    def execute(request: Request) -> object:
        if isinstance(request, Compute):
            return request.function()
        return LogSegment(*request.position, 0, [(0, run) for run in runs], True)

    return execute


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
    learner, report = NonVoter(CONFIG), make_report(1, 20, epoch=2)
    run_exchange(learner.fetch_state(report, PEERS), serve([report], epoch=backup_epoch))
    assert (learner.state is not None) == (backup_epoch == 2)


def test_snapshot_that_cannot_be_loaded_does_not_replace_the_log() -> None:
    chunks = [msgspec.msgpack.encode([(1, 1, msgspec.msgpack.encode([5, "not a balance"]))])]
    outputs = poll(make_report(1, 20), chunks=chunks, get_digest=lambda: compute_snapshot_digest(20, chunks))
    assert types_of(outputs) == [LogMessage]


def test_learner_frees_the_state_that_it_gives_up() -> None:
    learner, report = NonVoter(CONFIG), make_report(1, 20)
    run_exchange(learner.fetch_state(report, PEERS), serve([report]))
    state = learner.state
    list(learner.discard_state())
    assert state.is_discarded


def test_source_without_snapshot_is_ignored() -> None:
    assert types_of(poll(make_report(1, NO_SLOT))) == [LogMessage]


@pytest.mark.parametrize("best_epoch", [1, 2])
def test_next_source_is_tried_if_the_best_one_refuses(best_epoch: int) -> None:
    execute = serve([make_report(1, 30, best_epoch), make_report(2, 20)])

    def refuse(request: Request) -> object:
        return RequestError("fenced") if getattr(request, "source", None) == PEERS[0] else execute(request)

    assert run_poll(make_machine(), 1000, refuse)[-1].build_state().snapshot.slot == 20


def test_snapshot_in_unknown_format_is_not_installed() -> None:
    assert types_of(poll(make_report(1, 20), format=LATEST_FORMAT + 1)) == [StopForUpgrade]


def test_snapshot_of_unknown_application_version_is_not_installed() -> None:
    assert types_of(poll(make_report(1, 20), application_version=ApplicationVersion(2, ""))) == [StopForUpgrade]


@pytest.mark.parametrize(
    "report",
    [
        pytest.param(make_report(1, 20, members=MEMBERS[:1], cluster="other"), id="another cluster"),
        pytest.param(make_report(1, 20)._replace(epoch=EpochInfo(1, MEMBERS[:1], "forced")), id="forced recovery"),
        pytest.param(
            make_report(1, 20)._replace(epoch=EpochInfo(5, MEMBERS[:1], incarnation="1-old")),
            id="survivor of the cluster that was backed up",
        ),
        pytest.param(make_report(7, 20, members=MEMBERS[:1]), id="unknown node does not list this one"),
        pytest.param(make_report(1, 20, epoch=0), id="same epoch"),
        pytest.param(make_report(1, 20, members=MEMBERS[:1], is_obsolete=True), id="cluster in an obsolete format"),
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


@pytest.mark.parametrize(
    ("inherited", "reported", "is_followed"),
    [
        pytest.param("2-recovered", "1-old", False, id="survivor that still lists the readmitted directory"),
        pytest.param("1-old", "2-recovered", True, id="readmission to the recovered cluster"),
        pytest.param("", "0", True, id="founder of a second cluster is admitted to the first"),
    ],
)
@pytest.mark.parametrize("node", [1, 7], ids=["member", "configured node"])
def test_member_does_not_return_to_an_older_incarnation(
    node: int, inherited: str, reported: str, is_followed: bool
) -> None:
    driver = InMemoryCluster().drivers[CONFIG.node]
    driver.join_guard.storage_id = "disk 3"
    driver.join_guard.metadata = NodeMetadata(
        initial_members=((CONFIG.node, "disk 3"),), is_member=True, epoch=2, inherited_incarnation=inherited
    )
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)
    report = make_report(node, 20)._replace(epoch=EpochInfo(3, MEMBERS, incarnation=reported))
    assert (ReplaceLog in types_of(run_poll(machine, 1000, serve([report])))) == is_followed


@pytest.mark.parametrize(("incarnation", "expected"), [("1-old", ReplaceLog), ("2-recovered", AnnounceMembers)])
def test_later_epoch_hides_an_admission_only_within_its_incarnation(incarnation: str, expected: type) -> None:
    reports = [
        make_report(1, 20)._replace(epoch=EpochInfo(2, MEMBERS, incarnation="2-recovered")),
        make_report(2, 30)._replace(epoch=EpochInfo(5, MEMBERS[:2], incarnation=incarnation)),
    ]
    assert types_of(run_poll(make_machine(is_member=False), 1000, serve(reports)))[-1] is expected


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


def poll_after_dial(machine: Reconfigurator, now_ms: int, epoch: int, dialer: Peer | None) -> list[Peer]:
    """Return the nodes that a participating member queries, none of which responds."""
    if dialer is not None:
        machine.on_peer_epoch(epoch, dialer)
    machine.on_tick(now_ms, has_epoch_mismatch=False)
    queried = []
    while (query := machine.next_output()) is not None:
        queried += query.peers
        machine.on_response(query, [])
    return queried


def test_member_queries_a_node_for_as_long_as_it_dials_from_a_newer_epoch() -> None:
    _, driver, _ = start_cluster()
    machine = Reconfigurator(CONFIG._replace(node=driver.node), driver, PEERS, NodeMetadata(), 0)
    dialer = Peer(NodeId(7), "db7:7201")
    assert poll_after_dial(machine, 5000, 0, dialer) == []
    assert dialer in poll_after_dial(machine, 10_000, 1, dialer)
    assert dialer in poll_after_dial(machine, 15_000, 1, dialer)
    assert poll_after_dial(machine, 20_000, 1, None) == []


def test_dialer_without_an_address_does_not_hide_the_configured_one() -> None:
    _, driver, _ = start_cluster()
    configured = Peer(NodeId(7), "db7:7201")
    machine = Reconfigurator(ReconfigurationConfig(driver.node, "demo", [configured]), driver, [], NodeMetadata(), 0)
    assert poll_after_dial(machine, 5000, 1, Peer(NodeId(7))) == [configured]


def test_revoked_dialer_is_not_queried() -> None:
    _, driver, _ = start_cluster()
    driver.state.users.apply(UserChange("nonce", 1, "revoke", "node-8"))
    assert driver.state.users.revoked_nodes() == (8,)
    machine = Reconfigurator(CONFIG._replace(node=driver.node), driver, PEERS, NodeMetadata(), 0)
    assert poll_after_dial(machine, 5000, 1, Peer(NodeId(8), "attacker:7201")) == []


@pytest.mark.parametrize(
    ("members", "is_known_node_ready", "is_revoked", "is_followed"),
    [
        pytest.param(MEMBERS, False, False, True, id="it lists this data directory"),
        pytest.param(MEMBERS[:2], False, False, False, id="it does not"),
        pytest.param(MEMBERS, True, False, False, id="a known node is serving"),
        pytest.param(MEMBERS, False, True, False, id="it was revoked"),
    ],
)
def test_new_node_that_missed_its_promotion_fetches_the_state_from_a_dialer(
    members: tuple[MemberInfo, ...], is_known_node_ready: bool, is_revoked: bool, is_followed: bool
) -> None:
    machine, dialer = make_machine(is_member=False), Peer(NodeId(8), "db8:7201")
    if is_revoked:
        machine.learner.users.apply(UserChange("nonce", 1, "revoke", "node-8"))
    reports = [make_report(8, 20, 1, members, peer=dialer), make_report(1, 9, 0, (), is_ready=is_known_node_ready)]
    machine.on_peer_epoch(1, dialer)
    assert (ReplaceLog in types_of(run_poll(machine, 1000, serve(reports)))) == is_followed


def test_removed_node_announces_the_newest_members_that_it_has_seen() -> None:
    machine = make_machine()
    for now_ms, epoch, members in (1000, 3, MEMBERS[:1]), (2000, 2, MEMBERS[1:2]):
        assert run_poll(machine, now_ms, serve([make_report(1, 20, epoch, members)]))[-1].members == MEMBERS[:1]


def test_next_driver_inherits_missed_log_with_local_decision_times() -> None:
    machine, run = make_machine(), DecidedRun(Slot(0), 1, b"command")

    def execute(request: Request) -> object:
        if isinstance(request, FetchLog):  # The run was decided 700 ms ago.
            return LogSegment(*request.position, 900, [(200, run)], False, ("next", Slot(0)))
        return serve([make_report(1, 20)])(request)

    run_poll(machine, 1000, execute)
    next_driver = InMemoryCluster().drivers[CONFIG.node]
    machine.on_driver_started(next_driver, PEERS, 1000)
    assert [log.runs for log in next_driver.tail.closed_logs] == [[(300, run)]]


def test_unready_node_serves_only_pages_that_do_not_end_its_log() -> None:
    (_, ready, _), unready = start_cluster(), InMemoryCluster().drivers[CONFIG.node]
    pages = None, TailPage([], is_complete=True), TailPage([], is_complete=False)
    assert [may_be_outdated(ready, page) for page in pages] == [False, False, False]
    assert [may_be_outdated(unready, page) for page in pages] == [True, True, False]


@pytest.mark.parametrize(("is_staged", "expected"), [(True, WriteTransition), (False, ReplaceLog)])
def test_promotion_uses_staged_snapshot(is_staged: bool, expected: type) -> None:
    machine = start_learner()
    if is_staged:
        assert not machine.prepare(MEMBERS)
        run_poll(machine, 1200, serve_log())
        assert machine.prepare(MEMBERS)
    assert types_of(run_poll(machine, 1400, serve_log(PROMOTION))) == [SuspendDriver, LeaveEpoch, expected]


def test_learner_discards_state_after_failed_replay() -> None:
    machine = start_learner()
    log = serve_log(PROMOTION)
    run_poll(machine, 1200, lambda request: RequestError("failed") if isinstance(request, Compute) else log(request))
    assert (machine.learner.state, machine.learner.status.error) == (None, "failed")


def test_learner_whose_replay_differs_is_not_promoted() -> None:
    machine = start_learner()
    run_poll(machine, 1200, serve_log(msgspec.structs.replace(PROMOTION, checksum=1)))
    assert machine.learner.state is None
    assert "produced other results" in machine.learner.status.error


def test_learner_rejects_source_with_different_settings() -> None:
    learner, report = NonVoter(CONFIG), make_report(1, 20, is_ready=True, settings_mismatch="the engines differ")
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

    learner, report, peers = NonVoter(CONFIG), make_report(1, 20), PEERS[: len(latencies_s)]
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


@pytest.mark.parametrize(
    ("has_quorum", "backup_slot", "expected"),
    [
        pytest.param(False, 20, [SuspendDriver, LeaveEpoch, ReplaceLog], id="takes the state"),
        pytest.param(False, NO_SLOT, [LogMessage], id="votes until it has the state"),
        pytest.param(True, 20, [SaveLastKnown, AnnounceMembers], id="a quorum has the state"),
    ],
)
@pytest.mark.parametrize("successor", [3, 7])
def test_removed_member_leaves_only_if_the_new_state_is_safe(
    successor: int, has_quorum: bool, backup_slot: int, expected: list[type]
) -> None:
    cluster, _, _ = start_cluster()
    machine = Reconfigurator(CONFIG, cluster.drivers[CONFIG.node], PEERS, NodeMetadata(), 0)
    members = (*MEMBERS[:2], MemberInfo(NodeId(successor), "db7:7101", "", "disk 7"))
    reports = [make_report(1, 20, 1, members), make_report(successor, 20, int(has_quorum), members)]
    outputs = run_poll(machine, 1000, serve(reports, slot=backup_slot))
    assert types_of(outputs) == expected
    assert all(output.metadata.fence_reason for output in outputs if isinstance(output, ReplaceLog))


def test_failed_snapshot_download_is_not_repeated_at_once() -> None:
    machine, fetches = make_machine(is_member=False), []

    def execute(request: Request) -> object:
        fetches.append(isinstance(request, FetchState))
        return serve([make_report(1, 20, 0, MEMBERS[:1], is_ready=True)], get_digest=lambda: "wrong")(request)

    for now_ms, expected in (1000, 1), (2000, 1), (1000 + CONFIG.refetch_interval_ms, 2):
        run_poll(machine, now_ms, execute)
        assert sum(fetches) == expected
    assert "does not match digest" in machine.learner_status.error


def test_new_node_finds_a_source_among_the_members_that_the_operator_names() -> None:
    machine, member = make_machine(is_member=False), MemberInfo(NodeId(9), "db9:7101", "db9:7201", "disk 9")
    execute = serve([make_report(9, 20, 0, (member,), peer=Peer(member.node, member.http), is_ready=True)])
    run_poll(machine, 1000, execute)
    assert machine.learner_status.needs_source
    assert machine.prepare((member,))
    run_poll(machine, 2000, execute)
    assert machine.learner_status == LearnerStatus(applied=20)


def test_initial_member_does_not_become_a_learner() -> None:
    machine = make_machine(is_member=False)
    assert run_poll(machine, 1000, serve([make_report(1, 20, 0, is_ready=True)])) == []
    assert machine.learner.state is None


def test_only_a_participating_member_prepares_a_snapshot() -> None:
    _, driver, _ = start_cluster()
    driver.state.applied, driver.tail = Slot(5), LogTail(Slot(5), driver.join_guard, driver.state)
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)
    assert (machine.prepare(MEMBERS), machine.learner_status) == (False, None)
    driver.join_guard.leave("it was removed")
    assert machine.prepare(MEMBERS)


def test_learner_rejects_snapshot_in_unknown_format() -> None:
    learner, report = NonVoter(CONFIG), make_report(1, 20)
    run_exchange(learner.fetch_state(report, PEERS), serve([report], format=LATEST_FORMAT + 1))
    assert learner.state is None
    assert "format" in learner.status.error


@pytest.mark.parametrize("upgrade", [{"format": LATEST_FORMAT + 1}, {"application_version": ApplicationVersion(2, "")}])
def test_learner_is_not_promoted_by_an_upgrade_that_it_does_not_support(upgrade: dict[str, Any]) -> None:
    command = msgspec.structs.replace(Reconfiguration(0, MEMBERS, Slot(21), LATEST_FORMAT), **upgrade)
    machine = start_learner()
    outputs = run_poll(machine, 1200, serve_log(DecidedRun(Slot(21), 1, msgspec.msgpack.encode(command))))
    assert (types_of(outputs), machine.learner.state) == ([LogMessage], None)


def test_learner_follows_the_cluster_through_a_change_that_does_not_add_it() -> None:
    machine = start_learner()
    change = msgspec.msgpack.encode(Reconfiguration(0, MEMBERS[:2], Slot(21), LATEST_FORMAT))
    assert types_of(run_poll(machine, 1200, serve_log(DecidedRun(Slot(21), 1, change)))) == [AnnounceMembers]
    promotion = msgspec.msgpack.encode(Reconfiguration(1, MEMBERS, Slot(22), LATEST_FORMAT))
    metadata = run_poll(machine, 1400, serve_log(DecidedRun(Slot(22), 1, promotion)))[-1].metadata
    assert (metadata.epoch, metadata.is_member, metadata.fence_reason) == (2, True, "")


def test_staged_snapshot_is_dropped_once_the_log_after_it_is_too_long() -> None:
    machine = start_learner(CONFIG._replace(limits=Limits(log_retention_bytes=10)))
    machine.prepare(MEMBERS)
    run_poll(machine, 1200, serve_log())
    assert types_of(run_poll(machine, 1400, serve_log(PROMOTION)))[-1] is ReplaceLog


def test_learner_stages_one_batch_of_chunks_at_a_time() -> None:
    cluster = InMemoryCluster()
    driver, host = cluster.drivers[CONFIG.node], cluster.hosts[CONFIG.node]
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)
    run_poll(machine, 1000, serve([make_report(1, 20, 0, MEMBERS[:1], is_ready=True)]))
    machine.learner.state.limits = Limits(chunk_bytes=20)
    machine.learner.state.application.accounts.update(dict.fromkeys(range(50_000), 0))
    machine.prepare(MEMBERS)

    def count_chunks_after_poll(now_ms: int) -> int:
        run_poll(machine, now_ms, serve_log())
        driver.flush()
        return sum(isinstance(record, SnapshotChunkRecord) for record in host.records)

    assert count_chunks_after_poll(1200) == count_chunks_after_poll(2400) == MIN_CHUNKS_PER_BATCH
    driver.on_persisted(driver.writes.last_write_no)
    assert count_chunks_after_poll(2400) > MIN_CHUNKS_PER_BATCH, "the next poll is due at once"


def test_node_that_bootstraps_while_it_stages_a_snapshot_writes_no_chunks() -> None:
    driver = InMemoryCluster().drivers[CONFIG.node]
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)
    run_poll(machine, 1000, serve([make_report(1, 20, 0, MEMBERS[:1], is_ready=True)]))
    machine.learner.state.users.apply(UserChange("nonce", 1, "set", "ann"))  # An empty state has no chunks.
    machine.prepare(MEMBERS)

    def bootstrap_and_serve(request: Request) -> object:
        driver.join_guard.metadata = NodeMetadata(initial_members=((CONFIG.node, "disk 3"),))
        return serve_log()(request)

    run_poll(machine, 1200, bootstrap_and_serve)
    driver.flush()
    assert not driver.writes.last_write_no


def test_handshake_during_a_poll_causes_another_poll_at_once() -> None:
    machine = make_machine()

    def dial_during_query(request: Request) -> object:
        machine.on_peer_epoch(1, PEERS[0])
        return []

    run_poll(machine, 1000, dial_during_query)
    assert types_of(run_poll(machine, 1000, serve([make_report(1, 20)])))[-1] is ReplaceLog


@pytest.mark.parametrize(("has_ended", "expected_slots"), [(True, [[0, 1]]), (False, [])])
def test_missed_log_is_inherited_without_duplicates_and_only_if_it_has_ended(
    has_ended: bool, expected_slots: list[list[int]]
) -> None:
    driver, runs = InMemoryCluster().drivers[CONFIG.node], [(0, DecidedRun(Slot(slot), 1, b"x")) for slot in (0, 1)]
    driver.join_guard.storage_id = "disk 3"
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)

    def execute(request: Request) -> object:
        if not isinstance(request, FetchLog):
            return serve([make_report(1, 20)])(request)
        driver.tail.add(*runs[0])  # The node keeps running during the request.
        return LogSegment(*request.position, 0, runs, not has_ended, ("next", Slot(1)) if has_ended else None)

    run_poll(machine, 1000, execute)
    next_driver = InMemoryCluster().drivers[CONFIG.node]
    machine.on_driver_started(next_driver, PEERS, 1000)
    assert [[run.slot for _, run in log.runs] for log in next_driver.tail.closed_logs] == expected_slots


def test_missed_log_has_no_gap_if_the_snapshot_ends_within_a_run_of_the_source() -> None:
    driver = InMemoryCluster().drivers[CONFIG.node]
    driver.join_guard.storage_id = "disk 3"
    driver.tail.reset(Slot(0))
    machine = Reconfigurator(CONFIG, driver, PEERS, NodeMetadata(), 0)
    runs = [(0, DecidedRun(Slot(0), 2, NOOP * 2)), (0, DecidedRun(Slot(2), 1, NOOP))]

    def execute(request: Request) -> object:
        if isinstance(request, FetchLog):
            return LogSegment(*request.position, 0, runs, False, ("next", Slot(2)))
        return serve([make_report(1, 20)])(request)

    run_poll(machine, 1000, execute)
    next_driver = InMemoryCluster().drivers[CONFIG.node]
    machine.on_driver_started(next_driver, PEERS, 1000)
    (log,) = next_driver.tail.closed_logs
    assert [run for _, run in log.runs] == [DecidedRun(Slot(slot), 1, NOOP) for slot in (1, 2)]


@pytest.mark.parametrize("applied", [NO_SLOT, 9], ids=["the snapshot is not older", "the tail has a gap"])
def test_whole_state_is_written_if_the_tail_cannot_extend_the_snapshot(applied: int) -> None:
    _, driver, _ = start_cluster()
    driver.state.applied = Slot(applied)
    driver.tail.reset(Slot(5))
    assert switch_epoch(driver, NodeMetadata(epoch=1)) is None


def test_member_without_a_usable_snapshot_replaces_its_log() -> None:
    cluster, driver, _ = start_cluster()
    machine = Reconfigurator(CONFIG._replace(node=driver.node), driver, PEERS, NodeMetadata(), 0)
    driver.propose_reconfiguration(MEMBERS, LATEST_FORMAT)
    cluster.settle()
    driver.tail.reset(driver.state.applied)
    machine.on_reconfiguration(driver.state.reconfiguration)
    machine.on_response(drain(machine)[-1])
    initial_state = drain(machine)[-1].build_state()
    assert initial_state._replace(chunks=list(initial_state.chunks)) == make_initial_state(driver.state)


def test_learner_fetches_segments_until_it_has_caught_up() -> None:
    machine = start_learner()
    segments = iter(
        LogSegment("log", Slot(slot - 1), 0, [(0, DecidedRun(Slot(slot), 1, NOOP))], slot == 22) for slot in (21, 22)
    )
    run_poll(machine, 1200, lambda request: request.function() if isinstance(request, Compute) else next(segments))
    assert machine.learner_status == LearnerStatus(22, is_caught_up=True)


def test_large_snapshot_is_staged_in_batches() -> None:
    learner = NonVoter(CONFIG)
    learner.state = ReplicatedState(Bank(), 10**6, limits=Limits(chunk_bytes=1, shard_rows=8))
    deposits = [Command(ClientId(7), 0, seq, seq, BankOp(DEPOSIT, seq, 1)) for seq in range(1, 200)]
    learner.state.apply(Slot(0), deposits)
    learner.start_staging()
    batches = []
    while learner.has_more_chunks:
        batches.append(run_exchange(learner.next_chunks(), serve_log()))
    assert len(batches[0]) == MIN_CHUNKS_PER_BATCH
    assert [chunk.data for batch in batches for chunk in batch] == make_initial_state(learner.state).chunks


def test_leader_that_resigns_does_not_propose_a_queued_reconfiguration() -> None:
    cluster, driver, _ = start_cluster()
    driver.propose_reconfiguration(MEMBERS, LATEST_FORMAT, on_proposed=pytest.fail)
    driver.resign()
    driver.proposal_queue.propose()
    cluster.settle()
    assert not any(other.state.reconfiguration for other in cluster.drivers.values())
