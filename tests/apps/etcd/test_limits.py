"""Tests of work budgets, result sizes and quotas."""

from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.msgpack import encode

from paxos_twisted.apps.etcd import errors, limits
from paxos_twisted.apps.etcd.operations import (
    Compact,
    DeferredResult,
    DeleteRange,
    LeaseGrant,
    LeaseKeepAlive,
    LeaseRevoke,
    Put,
    Range,
    SortOrder,
    Txn,
)
from paxos_twisted.common.limits import LIMITS
from paxos_twisted.common.types import ClientId, NodeId
from paxos_twisted.consensus.engine import DecidedRun
from paxos_twisted.protocol.client import ANY_STALENESS, ReadRequest
from paxos_twisted.protocol.command import Command, UserChange
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.exported_state import make_initial_state
from paxos_twisted.replica.requests.reads import ReadCoordinator
from paxos_twisted.server.clients.interfaces import ReadRun
from paxos_twisted.server.clients.pending import ClientReadBatch
from tests.apps.etcd.helpers import ALL_KEYS, Replica

CLIENT = ClientId(7)
MEGABYTE = bytes(10**6)


def test_budget_covers_all_steps_of_a_transaction() -> None:
    replica = Replica()
    replica.fill(2000)
    first, last = Range(b"k", b"l", 1), Range(b"k", b"l", 1, sort_order=SortOrder.DESCEND)
    assert replica.execute(Txn((), (first,) * 128)).responses[-1].count == 2000
    responses = replica.execute(Txn((), (last,) * 128)).responses
    assert 0 < sum(type(response) is not DeferredResult for response in responses) <= limits.SCANNED_KEYS_MAX // 2000


def test_keys_of_a_lease_are_bounded_so_that_it_can_always_be_revoked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.etcd.executor.LEASE_KEYS_MAX", 5)
    replica = Replica()
    replica.execute(LeaseGrant(1, 5))
    replica.fill(6)
    replica.fill(5, lease=1)
    assert replica.execute(Put(b"a", lease=1)) == errors.LEASE_FULL
    assert replica.execute(Put(b"k000000", lease=1)).revision
    replica.execute(LeaseRevoke(1))
    assert replica.execute(ALL_KEYS).count == 1


def test_large_result_is_rejected_or_paginated() -> None:
    replica = Replica()
    replica.fill(5, MEGABYTE)
    assert replica.execute(ALL_KEYS) == errors.RESULT_TOO_LARGE
    page = replica.execute(Range(b"k", b"l", limit=500))
    assert (len(page.kvs), page.more, page.count) == (4, True, 5)


def test_large_write_result_is_returned_but_not_retained() -> None:
    replica = Replica()
    replica.fill(2, MEGABYTE)
    for seq in 1, 2:  # The first command of a session and the later ones take different paths.
        command = Command(CLIENT, -1, seq, 1, Put(b"k%06d" % (seq - 1), prev_kv=True))
        assert replica.apply(command).prev_kv.value == MEGABYTE
        assert replica.apply(command) == errors.RESULT_DISCARDED
    assert replica.execute(Put(b"a")).revision == 6
    replica.execute(Compact(6))
    replica.run_due()
    assert sum(map(len, make_initial_state(replica.state).chunks)) < 10_000


def test_history_is_bounded_by_size() -> None:
    replica = Replica()
    for _ in range(200):
        replica.execute(Put(b"a", MEGABYTE))
    assert len(replica.store.history) <= limits.HISTORY_BURST_BYTES_MAX // len(MEGABYTE)


@pytest.mark.parametrize("user_id", [0, 1])
def test_full_quota_rejects_only_growth(user_id: int) -> None:
    replica = Replica(quota_mib=None if user_id else 0.5)
    replica.add_users("ann")
    replica.apply(UserChange("", 0, "quota", "ann", quota_bytes=500_000))

    def execute(op: Any) -> Any:
        replica.state.apply(replica.state.applied + 1, [None] * LIMITS.shards)  # Reach the next quota check.
        return replica.execute(op, user_id)

    execute(LeaseGrant(1, 5))
    execute(Put(b"a", MEGABYTE))
    for growing in Put(b"b"), Txn((), (Put(b"b"),)), LeaseGrant(2, 5):
        assert execute(growing).reason == "quota"
    assert replica.execute(Compact(2)).revision
    for op in LeaseKeepAlive(1), Put(b"a", MEGABYTE), LeaseRevoke(1), Txn((), (DeleteRange(b"a"),)), Put(b"b"):
        assert execute(op).revision


@pytest.mark.parametrize(
    "op",
    [
        Txn((), (ALL_KEYS,)),
        Txn((), (Put(b"a"), Range(b"k000000"))),
        Txn((), (DeleteRange(b"k000000"), Range(b"k000000", revision=2))),
        Put(b"k000000", ignore_value=True),
        Txn((), (Put(b"k000000", ignore_value=True),)),
    ],
)
def test_writes_with_large_results_take_a_batch_each(op: Any) -> None:
    replica = Replica()
    replica.fill(1, MEGABYTE)
    queue = ApplyQueue(replica.state, LIMITS, lambda: 0.0)
    commands = [Command(CLIENT, -1, seq, seq, op) for seq in (1, 2, 3)]
    queue.add(DecidedRun(1, 3, b"".join(map(encode, commands))), None)
    queue.begin_turn()
    assert [len(batch) for _, batch, *_ in queue.apply()] == [1, 1, 1]


def test_expensive_reads_take_a_batch_each_and_let_others_pass() -> None:
    replica = Replica()
    replica.fill(1, MEGABYTE)
    answered: list[int] = []
    unused: Any = None
    pending: Any = SimpleNamespace(send_read_results=lambda batch, _: answered.extend(read.seq for read in batch.reads))
    reads = ReadCoordinator(
        node=NodeId(1),
        engine=unused,
        state=replica.state,
        network=unused,
        clock=unused,
        work_clock=lambda: 0.0,
        wall_time_ms=unused,
        knows_time=unused,
        read_status=unused,
        last_request_id=0,
    )
    for seqs in (1, 2, 3), (4,):
        batch = ClientReadBatch(pending, ANY_STALENESS)
        batch.add(unused, ReadRun([ReadRequest(CLIENT, seq, ALL_KEYS) for seq in seqs], ANY_STALENESS, len(seqs)), 0)
        reads.submit(batch)
    reads.flush(LIMITS.turn_budget_s)
    assert answered == [1, 4, 2, 3]
    assert (reads.pending_cost, reads.has_ready_reads) == (0, False)


@pytest.mark.parametrize("user_id", [0, 2])
def test_failed_transaction_does_not_transfer_quota_usage(user_id: int) -> None:
    replica = Replica()
    replica.add_users("ann", "bob")
    replica.execute(Put(b"a", MEGABYTE), 1)
    usage = replica.state.quotas.used_bytes.copy()
    steps = DeleteRange(b"a", b"\0"), Put(b"a", ignore_value=True)
    assert replica.execute(Txn((), steps), user_id) == errors.KEY_NOT_FOUND
    assert replica.state.quotas.used_bytes == usage


@pytest.mark.parametrize("uses_leases", [False, True])
def test_one_user_cannot_fill_the_state_with_small_entries(uses_leases: bool) -> None:
    replica = Replica(quota_mib=0.1)
    replica.add_users("ann", "bob")
    for number in range(1, 300):
        replica.execute(LeaseGrant(number, 5) if uses_leases else Put(b"%d" % number), 1)
    assert replica.etcd.size() < 0.051 * 2**20
    assert replica.execute(Put(b"a"), 2).revision


@pytest.mark.parametrize("put", [Put(b"a", bytes(50_000)), Put(b"a", ignore_value=True)])
def test_history_stays_bounded_when_large_changes_follow_small_ones(put: Put, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.etcd.store.HISTORY_BYTES_MAX", 100_000)
    monkeypatch.setattr("paxos_twisted.apps.etcd.store.HISTORY_BURST_BYTES_MAX", 200_000)
    replica = Replica()
    replica.execute(Put(b"a", bytes(50_000)))
    replica.fill(400)
    for _ in range(100):
        replica.execute(put)
    assert sum(map(len, make_initial_state(replica.state).chunks)) < 300_000


def test_values_kept_by_one_transaction_are_bounded() -> None:
    replica = Replica()
    replica.fill(3, MEGABYTE)
    puts = tuple(Put(b"k%06d" % number, ignore_value=True) for number in range(3))
    assert replica.execute(Txn((), puts)) == errors.KEPT_VALUES_TOO_LARGE
    assert replica.execute(Txn((), puts[:2])).revision == 5


def test_recent_history_survives_a_burst() -> None:
    replica = Replica()
    for _ in range(100):
        replica.execute(Put(b"a", MEGABYTE))
    replica.run_due()
    assert len(replica.store.history) == 100
    replica.now += limits.HISTORY_AGE_MIN_S
    replica.run_due()
    assert len(replica.store.history) == limits.HISTORY_BYTES_MAX // len(MEGABYTE)


@pytest.mark.parametrize(("count", "value"), [(3000, b""), (20, MEGABYTE)], ids=["many", "large"])
def test_large_delete_is_purged_in_steps_and_frees_the_quota(count: int, value: bytes) -> None:
    replica = Replica()
    replica.add_users("ann")
    for number in range(count):
        replica.execute(Put(b"k%d" % number, value), 1)
    assert replica.execute(DeleteRange(b"k", b"l"), 1).deleted == count
    assert replica.execute(ALL_KEYS).count == 0
    replica.execute(replica.etcd.due_operations(0)[0])
    assert 0.8 * count < len(replica.store.keys) < count
    replica.run_due()
    assert replica.etcd.size() == replica.state.quotas.used_bytes[1] == 0


def test_tombstone_does_not_suspend_the_history_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.etcd.store.HISTORY_BYTES_MAX", 100_000)
    monkeypatch.setattr("paxos_twisted.apps.etcd.store.HISTORY_BURST_BYTES_MAX", 200_000)
    replica = Replica()
    replica.fill(1000)
    replica.execute(DeleteRange(b"k", b"l"))
    for _ in range(30):
        replica.execute(Put(b"a", bytes(50_000)))
    assert replica.store.history.index.size <= 200_000


def test_keys_under_a_tombstone_are_returned_and_do_not_fill_their_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("paxos_twisted.apps.etcd.executor.LEASE_KEYS_MAX", 300)
    replica = Replica()
    replica.execute(LeaseGrant(1, 5))
    replica.fill(300, lease=1)
    assert len(replica.execute(DeleteRange(b"k", b"l", prev_kv=True)).prev_kvs) == 300
    assert replica.execute(Put(b"a", lease=1)).revision
