"""Tests for EPaxos restarts, log corruption and snapshots."""

from random import Random

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp
from paxos_twisted.consensus.engine import LinkState, LogCorruptError, StoredState
from paxos_twisted.consensus.epaxos import EPaxos
from paxos_twisted.consensus.epaxos.messages import (
    FetchCommits,
    Heartbeat,
    HighestInstanceQuery,
    PreAccept,
    PreAcceptReply,
    Prepare,
)
from paxos_twisted.consensus.records import (
    CommitBatchRecord,
    DepsPromiseRecord,
    InstanceRecord,
    RecordHeader,
    TruncationRecord,
)
from paxos_twisted.protocol.command import Command
from tests.consensus.epaxos.helpers import SETTINGS, EPaxosCluster


def make_engine(**kwargs: object) -> EPaxos:
    return EPaxos(1, (1, 2, 3), SETTINGS, Random(1), StoredState(**kwargs), application=Bank())  # type: ignore[arg-type]


COMMAND = msgspec.msgpack.encode(Command(7, 0, 1, 1, BankOp(DEPOSIT, 1, 1, 0)))
VOTE_HEADER = InstanceRecord(4, 0, 0, 1, 0, 0, (), 1, False, None, 0, 1, b"x").header


@pytest.mark.parametrize(
    "lost",
    [
        pytest.param({"lost_headers": [VOTE_HEADER]}, id="a vote"),
        pytest.param({"lost_headers": [DepsPromiseRecord(4, (1, 1, 1)).header]}, id="a promise"),
        pytest.param({"snapshot": 9}, id="the snapshot"),
    ],
)
def test_replica_with_lost_votes_abstains(lost: dict[str, object]) -> None:
    engine = make_engine(**lost)
    for peer in (2, 3):
        engine.on_link(peer, LinkState.UP)
        engine.on_message(peer, PreAccept(peer, peer - 1, 0, (-1, -1, -1), 1, COMMAND))
        engine.on_message(peer, Prepare(peer, 0, 0, 1002))
        engine.on_message(peer, Heartbeat(peer, 7, *[(-1, -1, -1)] * 4, 0))
    for now_ms in range(0, 1000, 20):
        engine.on_tick(now_ms)
        engine.on_persisted(engine.take_output().write_no - 1)
    assert not engine.is_serving
    engine.on_tick(2000)
    output = engine.take_output()
    assert {type(message) for _, message in output.sends} <= {HighestInstanceQuery, FetchCommits}
    assert output.sends_after == []


def test_single_replica_with_lost_vote_cannot_start() -> None:
    with pytest.raises(LogCorruptError, match="no other replica"):
        EPaxos(1, (1,), SETTINGS, Random(1), StoredState(lost_headers=[VOTE_HEADER]), application=Bank())


def test_lost_commits_do_not_require_abstaining() -> None:
    assert make_engine(lost_headers=[CommitBatchRecord(4, ()).header, RecordHeader()]).recovering is None


def test_abstention_ends_when_affected_instances_are_executed() -> None:
    """Replica 1 loses its votes while an instance of replica 2 is still uncommitted."""
    cluster = EPaxosCluster(3, 1)
    cluster.warm_up()
    cluster.propose(2, cluster.make_command(1))
    cluster.deliver_all((PreAccept,))
    cluster.in_flight.clear()
    host = cluster.hosts[1]
    cluster.crash(1)
    host.records = [record for record in host.records if not isinstance(record, InstanceRecord)]
    host.records.append(VOTE_HEADER)
    cluster.crash(3)
    cluster.start(1)
    cluster.run(1000)
    assert host.engine is not None
    assert host.engine.recovering is not None, "replica 3 may also have requested a lost vote"
    assert cluster.decided == {}, "an abstaining replica must not count toward a quorum"
    cluster.start(3)
    cluster.settle()
    cluster.run(200)
    assert host.engine.recovering is None
    assert host.engine.is_serving
    assert host.engine.index.promised[1] >= 0, "new votes must depend on the affected instances"


def make_settled_cluster(command_count: int = 40) -> EPaxosCluster:
    cluster = EPaxosCluster(3, 1)
    cluster.warm_up()
    for step in range(command_count):
        cluster.propose(1 + step % 3, cluster.make_command(step % 4))
        cluster.run(20)
    cluster.settle()
    return cluster


def test_restart_replays_durable_commits() -> None:
    cluster = make_settled_cluster()
    before = [host.engine.instances.executed for host in cluster.hosts.values() if host.engine]
    for node in cluster.ids:
        cluster.crash(node)
    cluster.start_all()
    cluster.settle()
    after = [host.engine.instances.executed for host in cluster.hosts.values() if host.engine]
    assert after == before


def test_truncation_retains_instances_not_in_snapshot() -> None:
    cluster = make_settled_cluster()
    host = cluster.hosts[1]
    engine = host.engine
    assert engine is not None
    cluster.propose(3, cluster.make_command(1))
    cluster.deliver_all((PreAccept,))  # Pre-accepted on replica 1, but not committed.
    engine_state, position = engine.snapshot_state(), engine.adu
    cluster.propose(1, cluster.make_command(2))
    cluster.deliver_all((PreAccept, PreAcceptReply))
    engine.on_snapshot(position)
    output = engine.take_output()
    assert isinstance(output.records[-1], TruncationRecord)
    assert output.records[-1].slot == position - 1
    first = next(i for i, record in enumerate(host.records) if record.header.slot >= position)
    retained = [
        *host.records[first:],
        *(record for record in output.records if not isinstance(record, TruncationRecord)),
    ]
    restarted = EPaxos(
        1,
        (1, 2, 3),
        SETTINGS,
        Random(1),
        StoredState(retained, (), position, position, engine_state),
        application=Bank(),
    )
    restarted.take_output()
    assert restarted.instances.executed == engine.instances.executed
    assert restarted.adu == engine.adu
    assert restarted.command_leader.next_slot == engine.command_leader.next_slot
    original = engine.instances.get(2, engine.instances.logs[2].highest)
    restored = restarted.instances.get(2, engine.instances.logs[2].highest)
    assert original is not None
    assert restored is not None
    assert (restored.status, restored.deps, restored.seq, restored.body) == (
        original.status,
        original.deps,
        original.seq,
        original.body,
    )
    for replica_index in range(3):
        access = original.access
        assert (
            restarted.index.latest_conflicts(access)[replica_index]
            >= engine.index.latest_conflicts(access)[replica_index]
        )


def test_snapshot_must_cover_locally_executed_instances() -> None:
    cluster = make_settled_cluster()
    sender, receiver = cluster.hosts[1].engine, cluster.hosts[2].engine
    assert sender is not None
    assert receiver is not None
    old_state = sender.snapshot_state()
    assert receiver.accepts_snapshot(old_state)
    assert sender.executed_set_hash() == receiver.executed_set_hash()
    cluster.propose(2, cluster.make_command(1))
    cluster.settle()
    assert not receiver.accepts_snapshot(old_state)
    assert not receiver.accepts_snapshot(b"\x00")
    assert make_engine().accepts_snapshot(old_state)


def test_installed_snapshot_replaces_missing_instances() -> None:
    cluster = make_settled_cluster()
    donor = cluster.hosts[1].engine
    assert donor is not None
    lagging = make_engine()
    lagging.on_installed(donor.adu, donor.snapshot_state())
    assert lagging.instances.executed == donor.instances.executed
    assert lagging.adu == donor.adu
    assert lagging.executed_set_hash() == donor.executed_set_hash()
    assert lagging.command_leader.next_slot == donor.instances.logs[0].highest + 1
    lagging.check_invariants()
