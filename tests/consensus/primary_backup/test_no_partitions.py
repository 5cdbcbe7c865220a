"""Tests for no-partitions mode, which survives with one live node but splits under a partition."""

import msgspec
import pytest

from paxos_twisted.common.limits import Limits
from paxos_twisted.consensus.base.catch_up import CatchUpReply
from paxos_twisted.consensus.engine import DiskState
from paxos_twisted.consensus.events import SplitBrainDetected
from paxos_twisted.consensus.primary_backup.messages import Ack, Heartbeat, NewView, Resign
from paxos_twisted.consensus.primary_backup.settings import Mode, Settings
from paxos_twisted.consensus.records import AppendRecord
from tests.consensus.primary_backup.helpers import SETTINGS, PrimaryBackupCluster

NO_PARTITIONS_SETTINGS = msgspec.structs.replace(SETTINGS, mode=Mode.NO_PARTITIONS)
NO_RETENTION = Limits(log_retention_slots=0)


def start_cluster(nodes: int = 3) -> PrimaryBackupCluster:
    cluster = PrimaryBackupCluster(nodes, settings=NO_PARTITIONS_SETTINGS)
    cluster.run_until(cluster.is_converged)
    return cluster


def test_lowest_id_starts_as_primary_and_others_join() -> None:
    cluster = start_cluster()
    assert cluster.primary is cluster[1]
    assert cluster[1].view.members == (1, 2, 3)
    assert [cluster[node].role for node in (1, 2, 3)] == ["primary", "backup", "backup"]


def test_cluster_does_not_start_without_lowest_id() -> None:
    cluster = PrimaryBackupCluster(3, settings=NO_PARTITIONS_SETTINGS)
    cluster.kill(1)
    cluster.run(5000)
    assert cluster.primary is None
    cluster.restart(cluster.ids[0])
    cluster.run_until(cluster.is_converged)


@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_single_surviving_node_keeps_serving(nodes: int) -> None:
    cluster = start_cluster(nodes)
    for node in range(1, nodes):
        proposed = cluster.propose(node, 2)
        cluster.deliver_all()
        cluster.kill(node)
        cluster.run_until(lambda node=node: cluster.primary is cluster[node + 1])  # type: ignore[misc]
        assert set(proposed) <= set(cluster.committed)
    assert cluster[nodes].view.members == (nodes,)
    adu_before = cluster[nodes].adu
    cluster.propose(nodes, 3)
    cluster.run_until(lambda: cluster[nodes].adu == adu_before + 3)


def test_crashed_successor_is_skipped() -> None:
    cluster = start_cluster(5)
    cluster.kill(2)
    cluster.kill(1)
    cluster.run_until(lambda: cluster.primary is cluster[3])
    assert cluster[3].view.members == (3, 4, 5)


def test_restarted_node_catches_up_and_joins_as_last_backup() -> None:
    cluster = start_cluster()
    cluster.propose(1, 2)
    cluster.deliver_all()
    cluster.kill(1)
    cluster.run_until(lambda: cluster.primary is cluster[2])
    cluster.propose(2, 3)
    cluster.deliver_all()
    cluster.restart(cluster.ids[0])
    cluster.run_until(cluster.is_converged)
    assert cluster[2].view.members == (2, 3, 1)
    assert cluster[1].adu == 4


def test_restart_after_total_failure_waits_for_last_primary() -> None:
    """Node 2 commits alone after node 1 crashes, so node 1 must not resume without it."""
    cluster = start_cluster(2)
    cluster.kill(1)
    cluster.run_until(lambda: cluster.primary is cluster[2])
    cluster.propose(2, 2)
    cluster.deliver_all()
    cluster.kill(2)
    cluster.restart(cluster.ids[0])
    cluster.run(5000)
    assert cluster.primary is None
    cluster.restart(cluster.ids[1])
    cluster.run_until(cluster.is_converged)
    assert cluster[1].adu == 1


def test_cluster_recovers_from_simultaneous_crash() -> None:
    cluster = start_cluster()
    cluster.propose(1, 4)
    cluster.deliver_all()
    for node in (1, 2, 3):
        cluster.cut_power(node)
    for node in cluster.ids:
        cluster.restart(node)
    cluster.run_until(cluster.is_converged)
    assert len(cluster.committed) == 4


def test_partition_causes_split_brain() -> None:
    cluster = start_cluster()
    cluster.isolate(1)
    cluster.run(2000)
    assert cluster[1].accepts_proposals
    assert cluster[2].accepts_proposals
    assert cluster[1].view.members == (1,)
    assert cluster[2].view.members == (2, 3)
    assert cluster[1].round != cluster[2].round
    cluster.propose(2, 2)
    cluster.deliver_all()
    majority_log = cluster.committed.copy()
    cluster.committed.clear()  # Track node 1's history separately.
    cluster.propose(1, 1)
    cluster.deliver_all()
    assert cluster[1].adu == 0, "node 1 has committed slot 0"
    assert cluster.committed != majority_log[:1], "node 2 has committed a different command in the same slot"
    cluster.committed[:] = majority_log
    cluster.heal()
    cluster.run(2000)
    assert not cluster[1].accepts_proposals
    assert cluster[1].role == "diverged"
    assert "committed entries that the primary does not have" in cluster[1].not_ready_reason
    assert [event for event in cluster.hosts[cluster.ids[0]].events if isinstance(event, SplitBrainDetected)]
    assert cluster[1].not_ready_reason
    assert cluster.primary is cluster[2]


def test_partition_without_writes_heals() -> None:
    cluster = start_cluster()
    cluster.isolate(1)
    cluster.run(2000)
    cluster.heal()
    cluster.run_until(cluster.is_converged)
    assert cluster[1].role != "diverged"


def test_initial_view_overrides_the_designated_leader() -> None:
    cluster = PrimaryBackupCluster(3, settings=NO_PARTITIONS_SETTINGS)
    for node in cluster.ids:
        cluster[node].set_initial_leader(2)
    cluster.run_until(cluster.is_converged)
    assert cluster.primary is cluster[1]


def test_restarted_node_does_not_take_over_from_a_view_that_it_has_not_received() -> None:
    cluster = start_cluster(2)
    cluster.kill(2)
    (command,) = cluster.propose(1)
    cluster.run_until(lambda: command in cluster.committed)
    cluster.should_drop = lambda _, message: isinstance(message, NewView)
    cluster.restart(2)
    assert cluster[2].leader == 1
    cluster.kill(1)
    cluster.should_drop = None
    cluster.run(2000)
    assert cluster.primary is None
    cluster.restart(1)
    cluster.run_until(cluster.is_converged)
    assert cluster[2].adu == 0


def test_node_that_was_removed_for_a_full_disk_does_not_take_over() -> None:
    cluster = start_cluster(2)
    cluster[2].on_disk(DiskState.FULL)
    (command,) = cluster.propose(1)
    cluster.run_until(lambda: command in cluster.committed)
    cluster.kill(1)
    cluster[2].on_disk(DiskState.GOOD)
    cluster.run(2000)
    assert cluster.primary is None


def test_takeover_after_total_failure_includes_the_node_that_it_waited_for() -> None:
    """Both nodes may take over at once, so neither may commit without the other."""
    cluster = start_cluster(2)
    cluster.kill(1)
    cluster.run_until(lambda: cluster.primary is cluster[2])
    cluster.restart(1)
    cluster.run_until(cluster.is_converged)
    for node in cluster.ids:
        cluster.cut_power(node)
    cluster.restart(1)
    cluster.run(2000)
    cluster.start(2)
    for _ in range(2):
        cluster.deliver(0)  # The heartbeat requests arrive, but their replies are still in flight.
    cluster.tick()
    cluster.propose(1)
    cluster.sync_all()
    cluster.run_until(cluster.is_converged)


@pytest.mark.parametrize(("first_crash", "unannounced"), [(3, 2), (2, 3)])
def test_takeover_supersedes_a_view_that_was_stored_but_never_announced(first_crash: int, unannounced: int) -> None:
    cluster = start_cluster()
    for node in (1, 2):  # Reorder the view, so that the highest ID is the primary.
        cluster.kill(node)
        cluster.run_until(lambda node=node: cluster.primary is cluster[node + 1])  # type: ignore[misc]
    for node in (2, 1):
        cluster.restart(node)
        cluster.run_until(lambda node=node: node in cluster[3].view.members)  # type: ignore[misc]
    cluster.run(200)
    survivor = 1
    hide_next_view(cluster, unannounced)
    cluster.kill(first_crash)
    cluster.run_until(lambda: cluster[unannounced].entered_view.members == (unannounced, survivor))
    kill_after_takeover(cluster, unannounced)
    assert_survivor_keeps_its_write(cluster, survivor)


def hide_next_view(cluster: PrimaryBackupCluster, node: int) -> None:
    """Lose all messages that `node` sends once it has entered a new view of its own."""
    engine, view = cluster[node], cluster[node].entered_view
    cluster.should_drop = lambda _, message: (
        message.sender == node == engine.entered_view.primary and engine.entered_view != view
    )


def kill_after_takeover(cluster: PrimaryBackupCluster, node: int) -> None:
    cluster.run_until(lambda: cluster[node].entered_view.primary == node)
    cluster.kill(node)
    cluster.should_drop = lambda *_: False


def assert_survivor_keeps_its_write(cluster: PrimaryBackupCluster, survivor: int) -> None:
    cluster.run_until(lambda: cluster.primary is cluster[survivor])
    (command,) = cluster.propose(survivor)
    cluster.run_until(lambda: command in cluster.committed)
    for node in set(cluster.ids) - set(cluster.running):
        cluster.restart(node)
    cluster.run_until(cluster.is_converged)
    assert cluster.primary is cluster[survivor]


def test_resigned_primary_supersedes_an_unannounced_view() -> None:
    cluster = start_cluster(2)
    hide_next_view(cluster, 2)
    cluster[1].resign("requested")
    kill_after_takeover(cluster, 2)
    assert_survivor_keeps_its_write(cluster, 1)


def test_backup_that_missed_its_turn_supersedes_an_unannounced_view() -> None:
    cluster = start_cluster()
    hide_next_view(cluster, 3)
    cluster[2].resign("requested")
    cluster.kill(1)
    kill_after_takeover(cluster, 3)
    assert_survivor_keeps_its_write(cluster, 2)


@pytest.mark.parametrize("full", [(2,), (2, 3)])
def test_backup_waits_for_an_unannounced_view_that_excludes_it(full: tuple[int, ...]) -> None:
    cluster = start_cluster()
    hide_next_view(cluster, 3)
    for node in full:
        cluster[node].on_disk(DiskState.FULL)
    cluster.kill(1)
    cluster.run(100)
    cluster[3].on_disk(DiskState.GOOD)
    kill_after_takeover(cluster, 3)
    cluster[2].on_disk(DiskState.GOOD)
    cluster.run(2000)
    assert cluster.primary is None, "node 3 could restart alone"
    cluster.restart(3)
    assert_survivor_keeps_its_write(cluster, 3)


@pytest.mark.parametrize("crash", ["kill", "cut_power"])
def test_unannounced_view_is_superseded_after_a_handover(crash: str) -> None:
    cluster = start_cluster()
    cluster[1].resign("requested")
    cluster.run(1000)
    assert cluster[1].view.members == (2, 3, 1)
    hide_next_view(cluster, 3)
    getattr(cluster, crash)(2)
    kill_after_takeover(cluster, 3)
    assert_survivor_keeps_its_write(cluster, 1)


def test_restarted_node_does_not_rely_on_the_report_of_a_member_that_has_crashed_since() -> None:
    cluster = start_cluster()
    cluster[2].on_disk(DiskState.FULL)
    for node in (1, 3):
        cluster.crash(node)
    cluster.restart(3)
    cluster.run(200)
    hide_next_view(cluster, 2)
    cluster[2].on_disk(DiskState.GOOD)
    kill_after_takeover(cluster, 2)
    cluster.restart(1)
    cluster.run(1000)
    cluster.propose(3)
    cluster.run(200)
    cluster.restart(2)
    cluster.run_until(cluster.is_converged)
    assert len(cluster.hosts[2].applied) == cluster.acknowledged


def test_members_that_missed_their_turn_together_take_over_in_order() -> None:
    cluster = start_cluster()
    for node in (2, 3):
        cluster[node].on_disk(DiskState.FULL)
    cluster.kill(1)
    for node in (2, 3):
        cluster[node].on_disk(DiskState.GOOD)
    hide_next_view(cluster, 3)
    cluster.run_until(lambda: cluster.primary is not None)
    cluster.kill(3)
    cluster.should_drop = None
    assert_survivor_keeps_its_write(cluster, 2)


def test_leadership_can_be_handed_back_and_forth() -> None:
    cluster = start_cluster(2)
    for node, successor in [(1, 2), (2, 1)] * 2:
        cluster[node].resign("requested")
        cluster.run(400)
        assert cluster.primary is cluster[successor]


def test_power_loss_that_drops_the_announcement_of_a_removal_loses_no_write() -> None:
    cluster = start_cluster(2)
    hide_next_view(cluster, 1)
    cluster[2].on_disk(DiskState.FULL)
    cluster.run_until(lambda: cluster[1].view.members == (1,))
    (command,) = cluster.propose(1)
    cluster.run(100)
    cluster.cut_power(1)
    cluster.should_drop = None
    cluster[2].on_disk(DiskState.GOOD)
    cluster.run(2000)
    assert cluster.primary is None
    cluster.restart(1)
    cluster.run_until(cluster.is_converged)
    assert cluster.hosts[2].applied == [command]


@pytest.mark.parametrize(("outcome", "limit_ms"), [("confirms", 160), ("crashes", 40), ("ignores it", 400)])
def test_commits_resume_after_a_removal(outcome: str, limit_ms: int) -> None:
    cluster = start_cluster(2)
    cluster.should_drop = lambda _, message: isinstance(message, Heartbeat) and message.is_reply and message.sender == 2
    cluster[2].on_disk(DiskState.FULL)
    (command,) = cluster.propose(1)
    cluster.run(100)
    assert cluster[1].view.members == (1, 2), "node 2 has not confirmed the proposal"
    if outcome == "confirms":
        cluster.should_drop = None
    elif outcome == "crashes":
        cluster.kill(2)
    cluster.run_until(lambda: command in cluster.committed, limit_ms)


def test_pause_of_the_proposer_does_not_count_as_waiting_for_confirmations() -> None:
    cluster = start_cluster(2)
    cluster.should_drop = lambda _, message: isinstance(message, Heartbeat) and message.is_reply and message.sender == 2
    cluster[2].on_disk(DiskState.FULL)
    cluster.run_until(lambda: cluster[1].view_service.pending_change is not None)
    cluster.tick(1, ms=10_000)
    cluster.tick(1)
    assert cluster[1].view.members == (1, 2)


def test_log_is_compacted_without_a_view_log() -> None:
    cluster = PrimaryBackupCluster(1, settings=msgspec.structs.replace(NO_PARTITIONS_SETTINGS, limits=NO_RETENTION))
    cluster.run_until(cluster.is_converged)
    for _ in range(3):
        cluster.propose(1)
        cluster.run(100)
    cluster.take_snapshot(1)
    cluster.run(100)
    assert [record.slot for record in cluster.hosts[1].records if isinstance(record, AppendRecord)] == [2]
    assert cluster[1].status()["view_log"] == {}


def test_restarted_backup_does_not_fetch_slots_of_a_view_that_it_has_not_entered() -> None:
    cluster = start_cluster()
    cluster.kill(3)
    cluster.run_until(lambda: cluster[2].view.members == (1, 2))
    (command,) = cluster.propose(1)
    cluster.run(1000)
    cluster.cut_power(1)
    cluster.cut_power(2)
    cluster.restart(1)
    cluster.restart(3)
    cluster.run(1000)
    cluster.restart(2)
    cluster.run_until(cluster.is_converged)
    assert cluster.hosts[3].applied == [command]


def test_node_does_not_fetch_from_a_primary_that_has_resigned() -> None:
    """The slot is from the successor's view, and would look like a split brain when that view arrives."""
    backup = start_cluster()[3]
    backup.on_message(1, Resign(1, backup.view.number, False))
    backup.on_message(1, CatchUpReply(sender=1, slot=0, count=1, values=b"\x07", adu=0))
    assert backup.adu == -1


def test_removed_node_does_not_take_over_when_a_successor_forgets_its_own_view() -> None:
    cluster = start_cluster()
    cluster.kill(3)
    (command,) = cluster.propose(1)
    cluster.run_until(lambda: command in cluster.committed)
    cluster.hosts[2].is_disk_stuck = True
    cluster.kill(1)
    cluster.restart(3)
    cluster.run_until(lambda: cluster[3].leader == 2)
    cluster.cut_power(2)
    cluster.hosts[2].is_disk_stuck = False
    cluster.restart(2)
    cluster.run(2000)
    assert cluster.primary is None
    cluster.restart(1)
    cluster.run_until(cluster.is_converged)
    assert cluster.hosts[3].applied == [command]


def test_outsider_follows_a_lower_view_after_one_that_was_never_stored() -> None:
    cluster = start_cluster()
    cluster.should_drop = lambda _, message: isinstance(message, Ack) and message.sender == 3
    cluster.kill(3)
    cluster.run_until(lambda: cluster[2].entered_view.members == (1, 2))
    cluster.restart(3)
    cluster.hosts[2].is_disk_stuck = True
    cluster.kill(1)
    cluster.run_until(lambda: cluster[3].leader == 2)
    lost_view = cluster[2].view
    cluster.cut_power(2)
    cluster.hosts[2].is_disk_stuck = False
    cluster.restart(2)
    cluster.restart(1)
    cluster.run(1000)
    assert cluster.primary is cluster[1]
    assert cluster[1].view.number < lost_view.number
    assert cluster[3].leader == 1


def test_misspelled_mode_is_rejected() -> None:
    assert Settings(mode="safe").mode is Mode.SAFE
    with pytest.raises(ValueError, match="'Safe' is not a valid Mode"):
        Settings(mode="Safe")


@pytest.mark.parametrize("nodes", [2, 3])
def test_restarted_node_waits_for_a_member_that_has_not_heard_from_it(nodes: int) -> None:
    """The last node restarts just before its predecessor times out, commits alone and loses power."""
    cluster = start_cluster(nodes)
    restarted, writer = nodes, nodes - 1
    detector = cluster[writer].failure_detector
    cluster.cut_power(restarted)
    cluster.run_until(lambda: detector.ms_since_reply(restarted, cluster[writer].now_ms) >= detector.delay_ms - 40)
    cluster.should_drop = lambda dst, message: (message.sender, dst) == (restarted, writer)
    cluster.restart(restarted)
    assert cluster[restarted].leader == 1
    cluster.should_drop = lambda dst, message: {message.sender, dst} == {restarted, writer}
    if writer != 1:
        cluster.kill(1)
    commit_alone_and_cut_power(cluster, writer)
    assert_cluster_waits_for_the_write(cluster)


def test_restarted_node_waits_for_the_members_of_a_view_that_it_missed() -> None:
    cluster = start_cluster()
    cluster.kill(3)
    cluster.run(1000)
    cluster.should_drop = lambda dst, message: dst == 2 and isinstance(message, NewView)
    cluster.restart(3)
    cluster.run_until(lambda: cluster[3].view.members == (1, 2, 3))
    for node in (1, 2):
        cluster.cut_power(node)
    commit_alone_and_cut_power(cluster, 3)
    for node in (1, 2):
        cluster.restart(node)
    assert_cluster_waits_for_the_write(cluster)


def commit_alone_and_cut_power(cluster: PrimaryBackupCluster, node: int) -> None:
    cluster.run_until(lambda: cluster[node].view.members == (node,))
    (command,) = cluster.propose(node)
    cluster.run_until(lambda: command in cluster.committed)
    cluster.cut_power(node)
    cluster.should_drop = None


def assert_cluster_waits_for_the_write(cluster: PrimaryBackupCluster) -> None:
    cluster.run(2000)
    assert cluster.primary is None
    for node in set(cluster.ids) - set(cluster.running):
        cluster.restart(node)
    cluster.run_until(cluster.is_converged)
    assert all(len(host.applied) == 1 for host in cluster.hosts.values())
