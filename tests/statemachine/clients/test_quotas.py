"""Tests that quotas are enforced deterministically and still allow reads and deletes."""

from itertools import count
from typing import Any

import pytest

from paxos_twisted.apps.bank.state_machine import (
    BALANCE,
    DEPOSIT,
    TRANSFER,
    WITHDRAW,
    Bank,
    BankOp,
    BankResult,
)
from paxos_twisted.apps.kv.limits import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Deleted, Get, KeyValueStore, Put, Stored, Value
from paxos_twisted.common.limits import LIMITS, ROW_OVERHEAD_BYTES, STATE_QUOTA_OVERSHOOT_MIB
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import RECOMPUTE_USAGE, Barrier, Command, UserChange, wrap_in_array
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import make_session_id

MIB = 2**20


class Replica:
    """Replicated state with a single client session."""

    def __init__(self, application: Any, rows: int, *, is_ordered: bool = True) -> None:
        self.state = ReplicatedState(
            application, 10**6, is_ordered=is_ordered, state_quota_mib=rows * ROW_OVERHEAD_BYTES / MIB
        )
        self.seq = 0

    def execute(self, op: Any, seq: int = 0) -> Any:
        """Apply `op` and return its result, or the reason if it is rejected."""
        if not seq:
            self.seq = seq = self.seq + 1
        (result,) = self.state.apply(Slot(self.state.applied + 1), [Command(ClientId(1), -1, seq, seq, op)])
        return result.reason if is_rejection(result) else result

    def trigger_quota_check(self) -> None:
        """Advance to the next point at which the quota is checked."""
        if self.state.is_ordered:
            count = LIMITS.shards - (self.state.applied + 1) % LIMITS.shards + 1
            self.state.apply(Slot(self.state.applied + 1), [None] * count)
        else:
            self.state.apply(Slot(self.state.applied + 1), [Barrier()])


@pytest.mark.parametrize("is_ordered", [True, False], ids=["total order", "generations"])
def test_full_store_allows_reads_updates_and_deletes(is_ordered: bool) -> None:
    replica = Replica(KeyValueStore(), 10, is_ordered=is_ordered)
    for number in range(11):
        replica.execute(Put(f"key {number}", b"value"))
    assert replica.execute(Put("one more", b"")) == Stored(), "the quota is checked only at fixed points"
    assert replica.state.needs_barrier is not is_ordered
    replica.trigger_quota_check()
    assert replica.execute(Put("new", b"")) == "quota"
    assert replica.execute(CompareAndSet("key 1", b"value", b"longer than before")) == "quota"
    assert replica.execute(Put("key 1", b"other")) == Stored()
    assert replica.execute(Get("key 1")) == Value(b"other")
    for number in range(9):
        assert replica.execute(Delete(f"key {number}")) == Deleted(existed=True)
    replica.trigger_quota_check()
    assert not replica.state.is_full
    assert replica.execute(Put("new", b"")) == Stored()


def test_full_application_without_quota_hooks_serves_logged_reads() -> None:
    class Store(KeyValueStore):
        may_grow_state = StateMachine.may_grow_state
        would_grow_state = StateMachine.would_grow_state

    replica = Replica(Store(), 1)
    replica.execute(Put("a", b"1" * 200))
    replica.trigger_quota_check()
    assert replica.execute(Put("b", b"1")) == "quota"
    assert replica.execute(Get("a")) == Value(b"1" * 200)


def test_retry_of_rejected_read_needs_another_slot() -> None:
    class Store(KeyValueStore):
        def would_grow_state(self, op: Any) -> bool:
            return True

    replica = Replica(Store(), 1)
    replica.execute(Put("a", b"1" * 200))
    replica.trigger_quota_check()
    assert replica.execute(Get("a")) == "quota"
    assert replica.state.find_applied([Command(ClientId(1), -1, replica.seq, replica.seq, Get("a"))]) == {}


def test_quota_overshoot_is_bounded() -> None:
    replica = Replica(KeyValueStore(), 1000)
    size, quota = replica.state.application.size, replica.state._quota_bytes
    value = bytes(KV_VALUE_BYTES_MAX)
    for number in range(5 * LIMITS.shards):
        if replica.execute(Put(f"{number:0{KV_KEY_BYTES_MAX}}", value)) == "quota":
            break
    assert replica.state.is_full
    assert quota < size() <= quota + STATE_QUOTA_OVERSHOOT_MIB * 2**20


def test_quota_rejection_is_cached_for_retries() -> None:
    replica = Replica(KeyValueStore(), 1)
    replica.execute(Put("a", b"1" * 200))
    replica.trigger_quota_check()
    assert replica.execute(Put("b", b"1")) == "quota"
    rejected_seq = replica.seq
    replica.state.application.apply(Delete("a"), 1)
    replica.trigger_quota_check()
    assert not replica.state.is_full
    assert replica.execute(Put("b", b"1"), rejected_seq) == "quota"


def test_full_bank_serves_existing_accounts() -> None:
    replica = Replica(Bank(), 3)
    for account in range(4):
        replica.execute(BankOp(DEPOSIT, account, 10))
    replica.trigger_quota_check()
    assert replica.execute(BankOp(DEPOSIT, 9, 10)) == "quota"
    assert replica.execute(BankOp(BALANCE, 9)) == BankResult(9, 0)
    assert replica.execute(BankOp(TRANSFER, 1, 1, 9)) == "quota"
    assert replica.execute(BankOp(DEPOSIT, 1, 10)).balance == 20
    assert replica.execute(BankOp(WITHDRAW, 1, 20)).balance == 0


def test_logged_read_is_executed_only_where_awaited() -> None:
    origin, follower = Replica(KeyValueStore(), 100), Replica(KeyValueStore(), 100)
    follower.state.is_awaited = lambda client: False
    for replica in (origin, follower):
        replica.execute(Put("a", b"1"))
    assert origin.execute(Get("a")) == Value(b"1")
    assert follower.execute(Get("a")) is None
    assert follower.execute(Put("a", b"2")) is not None, "writes are always executed and their results cached"
    assert follower.state.commands_applied == 3


def test_snapshot_includes_quota_status() -> None:
    first, second = Replica(KeyValueStore(), 1), Replica(KeyValueStore(), 1)
    first.execute(Put("a", b"1" * 200))
    first.trigger_quota_check()
    first.state.application.apply(Delete("a"), 1)  # Now below the quota, but not yet rechecked.
    chunks = list(iter_snapshot_chunks(first.state))
    second.state.install(first.state.applied, chunks, compute_snapshot_digest(first.state.applied, chunks))
    second.seq = first.seq
    assert first.execute(Put("b", b"")) == second.execute(Put("b", b"")) == "quota"
    assert len(first.state.sessions) == len(second.state.sessions) == 1


def test_user_quota_does_not_affect_other_users() -> None:
    state = ReplicatedState(KeyValueStore(), 10**6, state_quota_mib=1)
    ann, ben = (make_session_id(user, 1) for user in (1, 2))
    seqs = dict.fromkeys((1, ann, ben), 0)

    def execute(client: int, op: Any) -> str:
        seqs[client] += 1
        (result,) = state.apply(
            Slot(state.applied + 1), [Command(ClientId(client), -1, seqs[client], seqs[client], op)]
        )
        return result.reason if is_rejection(result) else "ok"

    def change_user(**fields: Any) -> None:
        state.apply(Slot(state.applied + 1), [UserChange("", 1, **fields)])

    change_user(kind="set", name="ann", permissions=("all",))
    change_user(kind="set", name="ben", permissions=("all",))
    large = bytes(64_000)
    outcomes = [execute(ann, Put(f"ann {number}", large)) for number in range(10)]
    assert outcomes == ["ok"] * 9 + ["quota"], "the default quota is half of the state quota"
    assert [execute(ben, Put("ben", large)), execute(1, Put("operator", large))] == ["ok", "ok"]
    assert [execute(ann, Get("ben")), execute(ann, Put("ann 1", b"")), execute(ann, Put("new", b""))] == ["ok"] * 3
    assert execute(ann, Put("ann 1", large)) == "ok"
    assert execute(ann, Put("one more", b"")) == "quota"
    assert execute(ben, Delete("ann 2")) == "ok", "a delete by any user frees the owner's quota"
    assert execute(ann, Put("one more", b"")) == "ok"
    change_user(kind="quota", name="ann", quota_bytes=1000)
    assert execute(ann, Put("and one", b"")) == "quota"
    assert execute(ann, Delete("ann 3")) == "ok"
    second = ReplicatedState(KeyValueStore(), 10**6, state_quota_mib=1)
    second.install(
        state.applied,
        [*iter_snapshot_chunks(state)],
        compute_snapshot_digest(state.applied, [*iter_snapshot_chunks(state)]),
    )
    assert +second.quotas.used_bytes == +state.quotas.used_bytes


def test_unordered_replicas_update_user_quotas_at_same_point() -> None:
    first, second, restored = (ReplicatedState(KeyValueStore(), 10**6, is_ordered=False) for _ in range(3))
    seqs = count(1)

    def make_command(user: int, op: Any) -> Command[Any]:
        return Command(make_session_id(user, next(seqs)), 0, 1, 1, op)

    def apply(*commands: Any) -> list[bool]:
        """Apply commands in opposite orders on two replicas, and return which were rejected."""
        results = first.apply(first.applied + 1, commands)
        assert second.apply(second.applied + 1, commands[::-1]) == results[::-1]
        assert [*iter_snapshot_chunks(first)] == [*iter_snapshot_chunks(second)]
        restored.install(
            first.applied,
            [*iter_snapshot_chunks(first)],
            compute_snapshot_digest(first.applied, [*iter_snapshot_chunks(first)]),
        )
        assert first.needs_usage_update is second.needs_usage_update is restored.needs_usage_update
        return [is_rejection(result) for result in results]

    for kind, name in ("set", "ann"), ("set", "ben"), ("quota", "ann"):
        apply(UserChange("", 1, kind, name, ("all",), quota_bytes=1000))  # type: ignore[arg-type]
    assert apply(make_command(1, Put("a", bytes(1000))), make_command(1, Put("b", b""))) == [False, False]
    assert first.needs_usage_update
    apply(*first.decoder.decode(wrap_in_array(RECOMPUTE_USAGE, 1)))
    assert (first.needs_usage_update, first.session_start) == (False, 0), "the generation must not advance"
    assert apply(make_command(1, Put("c", b"")), make_command(2, Put("d", b"")), make_command(1, Delete("a"))) == [
        True,
        False,
        False,
    ]
    assert first.needs_usage_update
    apply(*first.decoder.decode(wrap_in_array(RECOMPUTE_USAGE, 1)))
    assert apply(make_command(1, Put("c", b""))) == [False]
    apply(UserChange("", 1, "quota", "ann", quota_bytes=10))
    assert apply(make_command(1, Put("e", b""))) == [True], "a new quota takes effect immediately"


@pytest.mark.parametrize("kind", [DEPOSIT, WITHDRAW, TRANSFER, 99])
def test_operation_that_creates_account_has_write_footprint(kind: int) -> None:
    bank, op = Bank(), BankOp(kind, 17, 1)
    bank.apply(op, 1)
    assert bank.accounts.get(17) is not None
    assert bank.footprint(op).writes
    assert 17 in bank.footprint(op).keys


def test_row_ownership_is_independent_of_snapshot_timing() -> None:
    ann, op = make_session_id(1, 1), BankOp(DEPOSIT, 17, 1)
    deposit = Command(ann, -1, 1, 1, op)
    first, second = (ReplicatedState(Bank(), 10**6) for _ in range(2))
    for state in first, second:
        state.apply(0, [UserChange("", 1, "set", "ann"), Command(ClientId(1), -1, 1, 1, op)])
    first.begin_snapshot()
    for state in first, second:
        state.apply(2, [deposit])
    assert [*iter_snapshot_chunks(first)] == [*iter_snapshot_chunks(second)]
