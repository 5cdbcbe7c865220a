"""Tests of complete primary-backup engines: replication, failover and rejoining."""

import msgspec
import pytest

from paxos_twisted.common.limits import ALPHA_MAX, LIMITS, Limits
from paxos_twisted.common.types import NO_NODE, NO_SLOT, NodeId
from paxos_twisted.consensus.base.catch_up import CatchUpReply
from paxos_twisted.consensus.engine import Batch, DiskState, LinkState
from paxos_twisted.consensus.events import LeaderChanged, ViewChanged
from paxos_twisted.consensus.multipaxos import Accept
from paxos_twisted.consensus.primary_backup import PrimaryBackup
from paxos_twisted.consensus.primary_backup.messages import (
    Ack,
    Commit,
    Deposed,
    Heartbeat,
    NewView,
    Resign,
    Update,
    ViewChangeRequest,
    ViewDecided,
    ViewLogMessage,
    ViewPreVote,
    ViewPreVoteReply,
    ViewSnapshot,
)
from paxos_twisted.consensus.primary_backup.primary_tracker import PrimaryTracker
from paxos_twisted.consensus.primary_backup.progress import FollowerState
from paxos_twisted.consensus.primary_backup.replica import JOIN_LAG_SLOTS_MAX
from paxos_twisted.consensus.primary_backup.view import View, ViewChange, encode_change
from paxos_twisted.consensus.records import ViewSnapshotRecord
from paxos_twisted.protocol.command import split_run
from tests.consensus.primary_backup.helpers import SETTINGS, PrimaryBackupCluster


def start_cluster(nodes: int = 3, limits: Limits = LIMITS) -> PrimaryBackupCluster:
    cluster = PrimaryBackupCluster(nodes, settings=msgspec.structs.replace(SETTINGS, limits=limits))
    cluster.run_until(cluster.is_converged)
    return cluster


def kill_all(cluster: PrimaryBackupCluster) -> None:
    """Simulate a cluster-wide power loss."""
    for node in cluster.ids:
        cluster.cut_power(node)


def test_lowest_id_is_first_primary() -> None:
    cluster = start_cluster(4)
    assert cluster.primary is cluster[1]
    assert cluster[1].view.members == (1, 2, 3, 4)
    assert [cluster[node].leader for node in (1, 2, 3, 4)] == [1, 1, 1, 1]


@pytest.mark.parametrize("has_entered", [True, False])
def test_reconnected_backup_gets_immediate_retransmission(has_entered: bool) -> None:
    cluster, lagging = start_cluster(5), NodeId(2)
    cluster.blocked_links.add((NodeId(1), lagging))
    if not has_entered:
        cluster.kill(5)
        cluster.run_until(lambda: cluster[1].entered_view.number > cluster[lagging].entered_view.number)
    (command,) = cluster.propose(1)
    cluster.deliver_all()
    assert command not in cluster.committed
    cluster.blocked_links.clear()
    cluster[1].on_link(lagging, LinkState.UP)
    cluster.drain(NodeId(1))
    cluster.deliver_all()  # Time does not advance.
    assert command in cluster.committed


def test_commit_waits_for_every_backup() -> None:
    cluster = start_cluster()
    cluster.propose(1)
    while cluster.in_flight:  # Complete the writes on all nodes except node 3.
        cluster.deliver(0)
        cluster.sync(NodeId(1))
        cluster.sync(NodeId(2))
    assert cluster[1].adu == -1
    cluster.sync(NodeId(3))
    cluster.deliver_all()
    assert cluster[1].adu == 0


def test_commit_waits_for_primary_disk() -> None:
    cluster = start_cluster()
    cluster.propose(1)
    while cluster.in_flight:
        cluster.deliver(0)
        cluster.sync(NodeId(2))
        cluster.sync(NodeId(3))
    assert cluster[1].adu == -1
    cluster.deliver_all()
    assert cluster[1].adu == 0


def test_backup_does_not_acknowledge_beyond_gap() -> None:
    cluster = start_cluster()
    cluster.propose(1)
    delayed = [envelope for envelope in cluster.in_flight if envelope[1] == 2]
    cluster.in_flight = [envelope for envelope in cluster.in_flight if envelope[1] != 2]
    cluster.propose(1)
    cluster.deliver_all()
    acks = [message.slot for src, _, message in cluster.sent if src == 2 and isinstance(message, Ack)]
    assert max(acks) == -1
    assert cluster[1].adu == -1
    cluster.in_flight += delayed
    cluster.deliver_all()
    assert cluster[1].adu == 1


def test_lost_update_is_retransmitted() -> None:
    cluster = start_cluster()
    cluster.propose(1)
    cluster.in_flight.clear()
    cluster.run(SETTINGS.phase2_ms + 100)
    assert cluster[1].adu == 0


def test_failed_backup_blocks_commits_until_view_change() -> None:
    cluster = start_cluster()
    cluster.isolate(3)
    proposed = cluster.propose(1)
    cluster.run(100)
    assert cluster[1].adu == -1, "the commit must wait for a view without node 3"
    cluster.run_until(lambda: cluster[1].adu == 0)
    assert cluster[1].view.members == (1, 2)
    assert cluster.committed == proposed


def test_isolated_primary_commits_nothing_and_is_replaced() -> None:
    """Only the majority side commits, and the old primary rejoins as a backup [rule 82]."""
    cluster = start_cluster()
    cluster.isolate(1)
    cluster.propose(1, 2)
    cluster.run_until(lambda: cluster.primary is cluster[2])
    assert cluster[2].view.members == (2, 3)
    committed = cluster.propose(2, 3)
    cluster.run(3000)
    assert cluster[1].adu == -1
    assert not cluster[1].accepts_proposals, "the old primary can reach neither its backups nor a majority"
    assert [returned.proposed for returned in cluster.hosts[NodeId(1)].returned] == [True]
    cluster.heal()
    cluster.run_until(cluster.is_converged)
    assert cluster.committed == committed
    assert cluster[2].view.members == (2, 3, 1)


def test_stale_primary_is_deposed_by_view_number() -> None:
    """The backups change the view while the old primary is still running [rule 82]."""
    cluster = start_cluster()
    old_view_number = cluster[1].round
    for node in (2, 3):
        cluster.blocked_links |= {(NodeId(1), NodeId(node)), (NodeId(node), NodeId(1))}
        cluster[node].on_link(NodeId(1), LinkState.LOST)
        cluster[node].on_link(NodeId(1), LinkState.REFUSED)
    cluster.run_until(lambda: cluster[2].accepts_proposals)
    assert cluster[1].accepts_proposals, "the old primary has not noticed the view change"
    cluster.heal()
    cluster.sent.clear()
    cluster.propose(1)
    cluster.deliver_all()
    assert not cluster[1].accepts_proposals
    assert {type(message) for src, _, message in cluster.sent if src in (2, 3)} >= {Deposed}
    assert all(message.view_number > old_view_number for _, _, message in cluster.sent if isinstance(message, Ack))
    cluster.run_until(cluster.is_converged)


@pytest.mark.parametrize("recipients", [(), (2,), (3,), (2, 3)], ids=lambda nodes: f"received by {nodes}")
def test_primary_crash_during_replication(recipients: tuple[int, ...]) -> None:
    """The update is committed if the successor has it, and is discarded everywhere otherwise."""
    cluster = start_cluster()
    proposed = cluster.propose(1, 2)
    cluster.in_flight = [envelope for envelope in cluster.in_flight if envelope[1] in recipients]
    while cluster.in_flight:
        cluster.deliver(0)
    for node in (2, 3):
        cluster.sync(NodeId(node))
    cluster.in_flight.clear()
    cluster.kill(1)
    cluster.run_until(lambda: cluster.primary is cluster[2])
    cluster.run(200)
    assert cluster.committed == (proposed if 2 in recipients else [])
    later_commands = cluster.propose(2)
    cluster.restart(cluster.ids[0])
    cluster.run_until(cluster.is_converged)
    assert cluster.committed == (proposed if 2 in recipients else []) + later_commands
    assert [stored_commands(cluster[node]) for node in (1, 2, 3)] == [cluster.committed] * 3


def stored_commands(engine: PrimaryBackup) -> list[bytes]:
    """Return all commands in a node's log."""
    log = engine.log
    return [value for entry in log.entries for value in split_run(entry.body, entry.count)]


def test_acknowledged_commands_survive_successive_primary_crashes() -> None:
    cluster = start_cluster(5)
    for node in (1, 2):
        cluster.propose(node, 3)
        cluster.deliver_all()
        cluster.kill(node)
        cluster.run_until(lambda node=node: cluster.primary is cluster[node + 1])  # type: ignore[misc]
    assert cluster[3].view.members == (3, 4, 5)
    assert cluster.acknowledged == 6
    cluster.run(200)
    assert [cluster[node].adu for node in (3, 4, 5)] == [5, 5, 5]
    cluster.kill(3)
    cluster.run(5000)
    assert cluster.primary is None, "two of five nodes are not a majority"
    cluster.restart(NodeId(1))
    cluster.run_until(lambda: cluster.primary is not None)
    assert cluster.primary.node in (4, 5), "node 1 is outside the view and may lack committed slots"


@pytest.mark.parametrize("dead", [1, 2], ids=["the primary", "its only backup"])
def test_command_on_single_disk_is_not_acknowledged(dead: int) -> None:
    """One of two view members crashes while the third node is lagging, so the survivor must wait [rule 82]."""
    cluster, survivor, lagging = start_cluster(), 3 - dead, NodeId(3)
    cluster.kill(lagging)
    cluster.propose(1, 3)
    cluster.run_until(lambda: cluster.acknowledged == 3)
    cluster.should_drop = lambda receiver, message: receiver == lagging and isinstance(message, Update | CatchUpReply)
    cluster.restart(lagging)
    cluster.kill(dead)
    cluster.run_until(lambda: cluster[survivor].accepts_proposals)
    cluster.propose(survivor)
    cluster.run(2000)
    assert cluster.acknowledged == 3
    cluster.kill(survivor)  # This node never returns.
    cluster.should_drop = None
    cluster.restart(NodeId(dead))
    cluster.run_until(lambda: cluster[dead].accepts_proposals)
    cluster.propose(dead)
    cluster.run_until(lambda: cluster.acknowledged == 4)
    assert cluster[dead].view.members == (dead, lagging)


def test_two_node_cluster_needs_both_for_view_change() -> None:
    cluster = start_cluster(2)
    cluster.propose(1)
    cluster.deliver_all()
    cluster.kill(1)
    cluster.run(5000)
    assert cluster.primary is None
    cluster.restart(NodeId(1))
    cluster.run_until(cluster.is_converged)
    cluster.propose(cluster.primary.node)  # type: ignore[union-attr]
    cluster.deliver_all()
    assert len(cluster.committed) == 2


def test_cluster_recovers_from_power_loss() -> None:
    cluster = start_cluster()
    cluster.propose(1, 5)
    cluster.deliver_all()
    kill_all(cluster)
    for node in cluster.ids:
        cluster.restart(node)
    cluster.run_until(cluster.is_converged)
    assert len(cluster.committed) == 5


def test_restarted_primary_needs_new_view() -> None:
    """In the old view, an earlier request could still add a member that the primary no longer waits for."""
    cluster = start_cluster()
    view_number = cluster[1].round
    kill_all(cluster)
    for node in cluster.ids:
        cluster.restart(node)
    assert not cluster[1].accepts_proposals or cluster[1].round > view_number
    cluster.run_until(lambda: cluster[1].accepts_proposals)
    assert cluster[1].round > view_number
    assert cluster[1].view.nonce == cluster[1].nonce


def test_restarted_node_catches_up_before_joining_view() -> None:
    cluster = start_cluster()
    cluster.kill(3)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2))
    cluster.propose(1, 6)
    cluster.deliver_all()
    cluster.restart(NodeId(3))
    cluster.run_until(lambda: 3 in cluster[1].view.members)
    assert cluster[3].log.end >= 5
    cluster.run_until(cluster.is_converged)


@pytest.mark.parametrize("first_lost", [-1, 0], ids=["from the start", "after it has entered"])
@pytest.mark.stage("checks")
def test_node_joins_idle_view_despite_lost_acks(first_lost: int) -> None:
    cluster = start_cluster()
    cluster.kill(3)
    cluster.propose(1, JOIN_LAG_SLOTS_MAX + 10)
    cluster.run_until(lambda: cluster.acknowledged == JOIN_LAG_SLOTS_MAX + 10)
    cluster.should_drop = lambda _, message: isinstance(message, Ack) and message.slot >= first_lost
    cluster.restart(NodeId(3))
    cluster.run(1000)
    cluster.should_drop = None
    assert cluster[3].adu == cluster[1].adu
    cluster.run_until(cluster.is_converged)


def test_commits_wait_for_requested_member() -> None:
    """The view that includes the node can be decided at any time after it is requested."""
    cluster = start_cluster()
    cluster.kill(3)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2))
    cluster.restart(NodeId(3))
    primary = cluster[1].primary
    assert primary is not None
    for _ in range(200):
        if primary.requested:
            break
        for node in cluster.ids:
            cluster.tick(node)
        while cluster.in_flight and not primary.requested:
            cluster.deliver(0)
            for node in cluster.ids:
                cluster.sync(node)
    assert primary.requested == {3}
    cluster.isolate(3)
    cluster.propose(1)
    for _ in range(5):
        cluster.deliver_all()
    if cluster[1].primary is primary:  # The new view is not decided yet.
        assert cluster[1].adu == -1
    cluster.run_until(lambda: cluster[1].adu == 0)
    assert cluster[1].view.members == (1, 2)


def test_backup_with_inbound_partition_cannot_depose_primary() -> None:
    """The backup suspects all of its peers, but cannot win a pre-vote."""
    cluster = start_cluster()
    for peer in (1, 3):
        cluster.blocked_links.add((NodeId(peer), NodeId(2)))
    cluster.run(5000)
    assert cluster.primary is cluster[1]
    assert cluster[1].view.members == (1, 3)


def test_primary_with_inbound_partition_is_replaced() -> None:
    cluster = start_cluster()
    for peer in (2, 3):
        cluster.blocked_links.add((NodeId(peer), NodeId(1)))
    cluster.run_until(lambda: cluster.primary is cluster[2])


def test_resignation_promotes_first_backup() -> None:
    cluster = start_cluster()
    cluster.sent.clear()
    cluster[1].resign("requested")
    cluster.deliver_all()
    assert [message.is_leaving for _, _, message in cluster.sent if isinstance(message, Resign)][:1] == [False]
    cluster.run_until(lambda: cluster.primary is cluster[2])
    assert cluster[2].view.members == (2, 3, 1), "the old primary becomes the last backup"


def test_transfer_needs_no_timeout_when_pre_vote_overtakes_resign() -> None:
    """The other backups deny the pre-vote at first, and grant it when the Resign arrives."""
    cluster = start_cluster(5)
    cluster[1].resign("requested")
    cluster.drain(NodeId(1))
    delayed = [envelope for envelope in cluster.in_flight if envelope[1] != 2]
    cluster.in_flight = [envelope for envelope in cluster.in_flight if envelope[1] == 2]
    cluster.deliver_all()
    assert cluster.primary is None
    cluster.in_flight = delayed
    cluster.deliver_all()
    assert cluster.primary is cluster[2]


def test_stopping_node_is_excluded_from_next_view() -> None:
    cluster = start_cluster()
    cluster[1].resign("stopping")
    cluster.run_until(lambda: cluster.primary is cluster[2])
    assert cluster[2].view.members == (2, 3)


def test_primary_with_full_disk_is_replaced_and_removed() -> None:
    cluster = start_cluster()
    cluster[1].on_disk(DiskState.FULL)
    cluster.run_until(lambda: cluster.primary is cluster[2])
    cluster.run_until(lambda: cluster[2].view.members == (2, 3))
    cluster[1].on_disk(DiskState.GOOD)
    cluster.run_until(cluster.is_converged)


def test_backup_with_full_disk_is_removed() -> None:
    cluster = start_cluster()
    cluster[3].on_disk(DiskState.FULL)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2))
    cluster.propose(1)
    cluster.deliver_all()
    assert cluster[1].adu == 0


def test_backup_with_hung_disk_is_removed() -> None:
    cluster = start_cluster()
    write, hung = cluster.sync, NodeId(3)
    cluster.sync = lambda node: None if node == hung else write(node)  # type: ignore[method-assign]
    settle_without(cluster, hung)
    cluster.propose(1)
    for _ in range(300):
        for node in cluster.ids:
            cluster.tick(node)
        settle_without(cluster, hung)
        if cluster[1].view.members == (1, 2):
            break
    assert cluster[1].view.members == (1, 2)
    assert cluster[1].adu == 0


def test_stalled_joining_node_does_not_block_commits() -> None:
    """The node gets far enough to be required for commits, but not far enough to enter the view."""
    cluster, hung = start_cluster(), NodeId(3)
    cluster.kill(hung)
    cluster.propose(1, JOIN_LAG_SLOTS_MAX + 10)
    cluster.run_until(lambda: cluster.acknowledged == JOIN_LAG_SLOTS_MAX + 10)
    primary = cluster[1].primary
    assert primary is not None
    cluster.should_drop = lambda _, message: isinstance(message, ViewPreVote)
    cluster.restart(hung)
    cluster.run_until(lambda: hung in primary.joining)
    cluster.should_drop = lambda node, message: (
        isinstance(message, ViewPreVote) or (node == hung and type(message) is Update)
    )
    cluster.propose(1)
    cluster.deliver_all()
    assert cluster.acknowledged == JOIN_LAG_SLOTS_MAX + 10
    cluster.run_until(lambda: cluster.acknowledged == JOIN_LAG_SLOTS_MAX + 11)


def settle_without(cluster: PrimaryBackupCluster, hung: NodeId) -> None:
    """Deliver all messages and complete all writes except those of node `hung`."""
    while cluster.in_flight or any(cluster.hosts[node].pending_writes for node in cluster.ids if node != hung):
        while cluster.in_flight:
            cluster.deliver(0)
        for node in cluster.ids:
            cluster.sync(node)


def test_node_behind_compacted_log_recovers_from_snapshot() -> None:
    cluster = start_cluster(limits=Limits(log_retention_slots=0))
    cluster.kill(3)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2))
    cluster.propose(1, 6)
    cluster.propose(1, 1)
    cluster.run(40)
    cluster.take_snapshot(1)
    cluster.take_snapshot(2)
    cluster.propose(1, 1)
    cluster.restart(3)
    cluster.run_until(lambda: cluster[3].adu == 7)
    assert cluster[3].log.first == 7
    cluster.run_until(lambda: 3 in cluster[1].view.members)


def test_truncation_rewrites_view_state() -> None:
    cluster = start_cluster()
    cluster.propose(1, 4)
    cluster.run(100)
    engine = cluster[1]
    engine.log.first = 0
    engine._truncate(3)
    records = engine.take_output().records
    kinds = [type(record).__name__ for record in records]
    assert kinds == ["ViewEnteredRecord", "ViewSnapshotRecord", "AduRecord", "TruncationRecord"]
    snapshot = next(record for record in records if isinstance(record, ViewSnapshotRecord))
    assert (snapshot.view_number, snapshot.members) == (engine.view.number, engine.view.members)


def test_node_behind_compacted_view_log_gets_view_snapshot() -> None:
    cluster = start_cluster()
    cluster.isolate(3)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2))
    for node in (1, 2):
        view_service = cluster[node].view_service
        paxos = view_service.paxos  # type: ignore[attr-defined]
        paxos.runs.clear()
        paxos.first_log_slot = paxos.adu + 1
    cluster.heal()
    cluster.run_until(cluster.is_converged)
    logs = [cluster[node].view_service.paxos for node in (1, 3)]  # type: ignore[attr-defined]
    cluster.run_until(lambda: logs[0].adu == logs[1].adu)


def test_backup_change_is_not_leader_change() -> None:
    cluster = start_cluster()
    for host in cluster.hosts.values():
        host.events.clear()
    cluster.kill(3)
    cluster.run_until(lambda: cluster[2].entered_view.members == (1, 2))
    events = cluster.hosts[NodeId(2)].events
    assert [event.backups for event in events if isinstance(event, ViewChanged)] == [(2,)]
    assert not [event for event in events if isinstance(event, LeaderChanged)]
    assert cluster[2].leader == 1


def test_alpha_1_replicates_one_slot_at_a_time() -> None:
    cluster = PrimaryBackupCluster(3, settings=msgspec.structs.replace(SETTINGS, alpha=1))
    cluster.run_until(cluster.is_converged)
    cluster.sent.clear()
    cluster.propose(1, 5)
    cluster.deliver_all()
    assert cluster[1].adu == 4
    assert {message.count for _, _, message in cluster.sent if isinstance(message, Update)} == {1}


def test_backup_rejects_proposals() -> None:
    cluster = start_cluster()
    cluster.propose(2)
    returned = cluster.hosts[NodeId(2)].returned
    assert [(batch.proposed, batch.reason) for batch in returned] == [(False, "not-leader")]


def test_malformed_update_is_not_stored() -> None:
    cluster = start_cluster()
    view_number = cluster[1].round
    cluster[2].on_message(NodeId(1), Update(NodeId(1), view_number, 0, b"\xc5\xff", -1, 3))
    assert cluster[2].log.end == -1


def test_messages_from_non_primary_are_ignored() -> None:
    cluster = start_cluster()
    view = cluster[1].view
    cluster[2].on_message(NodeId(3), Update(NodeId(3), view.number, 0, b"\x01", 0, 1))
    assert cluster[2].log.end == -1
    later = msgspec.structs.replace(view, number=view.number + 1)
    cluster[2].on_message(NodeId(3), NewView(NodeId(3), later, 0, 0))
    assert cluster[2].entered_view.number == view.number


def test_proposal_queue_is_bounded() -> None:
    cluster = start_cluster(limits=Limits(proposals=20))
    for _ in range(8):
        cluster[1].on_propose(Batch(b"\x01\x01\x01", 3))
    output = cluster[1].take_output()
    assert [batch.reason for batch in output.returned] == ["overloaded", "overloaded"]


def test_join_lag_limit_fits_in_retained_log() -> None:
    assert JOIN_LAG_SLOTS_MAX < 10_000, "the log retained after a snapshot must cover a joining node's lag"


def test_status_reports_view_and_backup_progress() -> None:
    cluster = start_cluster()
    cluster.propose(1)
    cluster.deliver_all()
    status = cluster[1].status()
    assert (status["role"], status["view_role"]) == ("leader", "primary")
    assert status["view"]["primary"] == 1
    assert status["view"]["backups"] == [2, 3]
    assert status["peers"]["2"]["acked"] == 0
    assert status["peers"]["2"]["view_role"] == "backup"
    msgspec.json.encode(status)
    cluster.kill(1)
    assert cluster[3].leader in (NO_NODE, 2)


def test_view_log_is_snapshotted_periodically(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.consensus.primary_backup.view_service.VIEW_SNAPSHOT_INTERVAL", 4)
    cluster = start_cluster()
    for _ in range(4):
        cluster.kill(3)
        cluster.run_until(lambda: cluster[1].view.members == (1, 2))
        cluster.restart(NodeId(3))
        cluster.run_until(cluster.is_converged)
    durable = cluster.hosts[NodeId(2)].records
    assert len([record for record in durable if isinstance(record, ViewSnapshotRecord)]) >= 2
    view_number = cluster[2].round
    cluster.kill(2)
    cluster.restart(NodeId(2))
    assert cluster[2].round >= view_number
    cluster.run_until(cluster.is_converged)


def test_joining_node_needs_inherited_slots() -> None:
    """A new primary must not admit a node that lacks slots which the old primary may have committed.

    Node 1 commits with nodes 2 and 3 and crashes before announcing the commit. Node 4 could become the next primary, so
    it needs those slots before it joins.
    """
    cluster = start_cluster(5)
    cluster.kill(5)
    cluster.kill(4)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2, 3))
    cluster.propose(1, 2)
    while cluster[1].adu < 1:
        cluster.deliver(0)
        for node in cluster.running:
            cluster.sync(node)
    cluster.in_flight.clear()
    assert cluster[2].adu == -1
    cluster.kill(1)
    cluster.isolate(3)
    cluster.restart(NodeId(4))
    cluster.restart(NodeId(5))
    cluster.run_until(lambda: cluster[2].accepts_proposals)
    primary = cluster[2].primary
    assert primary is not None
    primary.followers[NodeId(4)].state = FollowerState.REQUIRED
    primary.followers[NodeId(4)].acked = cluster[2].adu
    if cluster[2].adu < 1:
        assert 4 not in cluster[2].desired_members(primary)
    primary.cancel_join(NodeId(4))
    primary.followers[NodeId(4)].acked = -1
    cluster.heal()
    cluster.restart(NodeId(1))
    cluster.run_until(cluster.is_converged)
    assert cluster.acknowledged == 2


def test_superseded_primary_does_not_commit_stale_entries_of_its_backups() -> None:
    """Node 2 fetches a slot of a later view before it learns that its own view was decided."""
    cluster = start_cluster(5)
    cluster.propose(1)
    cluster.in_flight.clear()
    cluster.sync_all()
    cluster[1].resign("requested")
    cluster.deliver_all((Resign, ViewPreVote, ViewPreVoteReply, ViewChangeRequest))
    cluster.isolate(1)
    cluster.isolate(2)
    cluster.run_until(lambda: cluster.primary is not None and cluster.primary.view.members == (3, 4, 5))
    committed = cluster.propose(3)
    cluster.blocked_links -= {(2, 4), (4, 2), (1, 2), (2, 1)}
    cluster.should_drop = lambda node, message: (node, type(message)) in {(1, CatchUpReply), (2, ViewLogMessage)}
    cluster.run_until(lambda: cluster[2].adu == 0)
    cluster.should_drop = lambda node, message: (node, type(message)) == (1, CatchUpReply)
    cluster.run_until(lambda: cluster[1].entered_view.primary == 2)
    cluster.should_drop = None
    cluster.heal()
    cluster.run_until(cluster.is_converged)
    assert cluster.hosts[1].applied == committed


def test_commit_point_of_an_earlier_view_does_not_commit_later_entries() -> None:
    """A superseded primary can report slots from a view after the next one, which may propose other commands."""
    backup = start_cluster()[3]
    view = backup.view
    backup.on_message(1, Commit(1, view.number, 0))
    backup.on_message(2, NewView(2, View(view.number + 1, (2, 3)), 0, 0))
    backup.on_message(2, Update(2, view.number + 1, 0, b"\x01", -1))
    backup.on_message(1, Commit(1, view.number, 0))
    assert (backup.log.end, backup.adu) == (0, -1)


def test_primary_with_hung_disk_is_replaced() -> None:
    cluster = start_cluster()
    cluster.hosts[1].is_disk_stuck = True
    proposed = cluster.propose(1)
    cluster.run_until(lambda: cluster.committed == proposed)
    assert cluster[2].view.members == (2, 3)


def test_primary_ignores_catch_up_replies() -> None:
    """They may come from a later view, and its backups would then commit their own entries in those slots."""
    cluster = start_cluster()
    cluster.propose(1)
    cluster[1].on_message(2, CatchUpReply(2, 0, 1, b"\x01", 0))
    assert cluster[1].adu == -1


def test_snapshot_that_the_log_has_overtaken_only_compacts_it() -> None:
    cluster = start_cluster()
    cluster.propose(1, 3)
    cluster.deliver_all()
    cluster[1].on_installed(1)
    assert (cluster[1].role, cluster[1].log.first, cluster[1].adu) == ("primary", 2, 2)


def test_flapping_node_rejoins_at_once_if_the_view_needs_it() -> None:
    cluster = start_cluster()
    for _ in range(5):
        cluster.isolate(3)
        cluster.run_until(lambda: cluster[1].view.members == (1, 2))
        cluster.heal()
        cluster.run(200)
        if not cluster[1].rejoin_backoff.may_rejoin(3, cluster[1].now_ms + 500):
            break
        cluster.run_until(cluster.is_converged)
    assert cluster[1].status()["peers"]["3"]["view_role"] == "none"
    cluster.kill(2)
    cluster.run_until(lambda: cluster[1].view.members == (1, 3))
    assert not cluster[1].rejoin_backoff.may_rejoin(3, cluster[1].now_ms)


def test_takeover_is_abandoned_if_the_disk_fills_up_during_the_pre_vote() -> None:
    cluster = start_cluster()
    cluster.crash(1)
    assert cluster[2].role == "candidate"
    cluster[2].on_disk(DiskState.FULL)
    cluster.deliver_all((ViewPreVote, ViewPreVoteReply))
    assert cluster[2].role == "backup"


def test_delayed_heartbeat_of_an_earlier_primary_is_ignored() -> None:
    backup = start_cluster()[3]
    for sender, view_number in ((2, backup.view.number + 1), (1, backup.view.number)):
        backup.on_message(sender, Heartbeat(sender, False, view_number, view_number, True, True, -1, 0, 0))
    assert backup.leader == 2


@pytest.mark.parametrize(
    "message",
    [
        ViewDecided(1, View(9, (1, 1))),
        ViewChangeRequest(1, b"\xc1"),
        ViewLogMessage(1, Accept(2, 1, 9002, encode_change(ViewChange(2, (2, 1), 0)))),
        ViewSnapshot(1, 0, View(9, (1, 2))),
    ],
    ids=["duplicate members", "undecodable request", "forged sender", "obsolete snapshot"],
)
def test_invalid_view_message_is_ignored(message: object) -> None:
    engine = start_cluster()[3]
    engine.on_message(1, message)
    assert engine.take_output().is_empty()


def test_view_snapshot_without_a_new_view_only_advances_the_view_log() -> None:
    engine = start_cluster()[3]
    view = engine.view
    engine.on_message(1, ViewSnapshot(1, 5, view))
    assert (engine.view, engine.status()["view_log"]["adu"]) == (view, 5)


def test_update_that_overlaps_the_committed_prefix_stores_only_the_rest() -> None:
    cluster = start_cluster()
    (first,) = cluster.propose(1)
    cluster.run(100)
    backup = cluster[2]
    backup.on_message(1, Update(1, backup.view.number, 0, first + b"\x07", 0, 2))
    assert [(record.slot, record.values) for record in backup.take_output().records] == [(1, b"\x07")]


def test_resignation_of_a_former_primary_does_not_depose_the_current_one() -> None:
    backup = start_cluster()[2]
    backup.on_message(3, Resign(3, backup.view.number, False))
    assert backup.leader == 1


def test_loss_of_a_primary_is_reported_once() -> None:
    tracker = PrimaryTracker(NodeId(2))
    tracker.follow(NodeId(1), 1, 0)
    assert tracker.clear("suspect", 100) is not None
    assert (tracker.clear("round", 200), tracker.lost_ms) == (None, 100)


def test_replication_lag_counts_only_required_nodes() -> None:
    cluster = start_cluster()
    cluster.kill(3)
    cluster.run_until(lambda: cluster[1].view.members == (1, 2))
    cluster.propose(1, 4)
    assert [cluster[1].primary.replication_lag(node) for node in (2, 3)] == [4, 0]
    cluster.deliver_all()
    assert cluster[1].primary.replication_lag(2) == 0


def test_single_node_takes_over_from_itself_after_a_restart() -> None:
    cluster = start_cluster(1)
    commands = cluster.propose(1)
    cluster.run(100)
    cluster.kill(1)
    cluster.restart(1)
    cluster.run_until(lambda: cluster.primary is not None and cluster.hosts[1].applied == commands)


def request_undecided_takeover() -> PrimaryBackupCluster:
    """Return a cluster in which node 2 has requested a view that the view log cannot decide."""
    cluster = start_cluster()
    cluster.should_drop = lambda _, message: isinstance(message, ViewLogMessage | ViewChangeRequest)
    cluster.kill(1)
    cluster.run_until(lambda: cluster[2].view_service.pending_change is not None)
    return cluster


def test_takeover_is_abandoned_when_the_disk_fills() -> None:
    cluster = request_undecided_takeover()
    cluster[2].on_disk(DiskState.FULL)
    cluster.tick(2)
    assert cluster[2].view_service.pending_change is None


def test_repeated_takeover_announces_no_commit_that_was_fetched_after_its_first_request() -> None:
    """The first request may still be the one that is decided, and the slot may come from a later view."""
    cluster = request_undecided_takeover()
    candidate = cluster[2]
    candidate.on_message(3, CatchUpReply(sender=3, slot=0, count=1, values=b"\x07", adu=0))
    for disk in DiskState.FULL, DiskState.GOOD:
        candidate.on_disk(disk)
        cluster.tick(2)
    cluster.run_until(lambda: candidate.view_service.pending_change is not None)
    candidate.on_message(3, ViewDecided(3, View(candidate.view.number + 1, (2, 3), candidate.nonce)))
    assert (candidate.adu, candidate.primary.announced_start) == (0, 0)


@pytest.mark.parametrize(("requester", "is_relayed"), [(3, True), (1, False)])
def test_view_change_is_relayed_only_for_its_requester(requester: int, is_relayed: bool) -> None:
    cluster = start_cluster(5)
    leader = cluster[2].view_service.paxos.leader
    relay = cluster[next(node for node in (2, 4) if node != leader)]
    relay.on_message(3, ViewChangeRequest(3, encode_change(ViewChange(relay.view.number, (requester, 2, 4), 7))))
    assert [receivers for receivers, _ in relay.take_output().sends] == [(leader,)] * is_relayed


def test_inherited_slots_are_accepted_far_beyond_the_commit_point() -> None:
    backup = start_cluster()[2]
    for slot in range(0, 4 * ALPHA_MAX, ALPHA_MAX):
        backup.on_message(1, Update(1, backup.view.number, slot, b"\x01" * ALPHA_MAX, NO_SLOT, ALPHA_MAX))
    assert (backup.adu, backup.log.end) == (NO_SLOT, 4 * ALPHA_MAX - 1)
