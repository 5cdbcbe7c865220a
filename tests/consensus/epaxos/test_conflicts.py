"""Tests for interference, and for the conflict index against a brute-force model."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex
from paxos_twisted.consensus.epaxos.interference import (
    EMPTY_ACCESS,
    FULL_ACCESS,
    AccessSet,
    make_footprint_decoder,
    merge_accesses,
)
from paxos_twisted.protocol.command import NOOP, Barrier, Command
from paxos_twisted.statemachine.state_machine import Footprint, StateMachine
from tests.example_counts import scale_examples

N = 3
decode_footprints = make_footprint_decoder(Bank())


def access(op: BankOp, client: int = 1) -> AccessSet:
    (access_set,) = decode_footprints(msgspec.msgpack.encode(Command(client, 0, 1, 1, op)), 1)
    return access_set


INTERFERENCE_CASES = {
    "deposits into one account": (BankOp(DEPOSIT, 1), BankOp(DEPOSIT, 1), True),
    "a deposit and a balance": (BankOp(DEPOSIT, 1), BankOp(BALANCE, 1), True),
    "two balances": (BankOp(BALANCE, 1), BankOp(BALANCE, 1), False),
    "other accounts": (BankOp(DEPOSIT, 1), BankOp(WITHDRAW, 2), False),
    "a transfer accesses its source": (BankOp(TRANSFER, 1, 5, 2), BankOp(BALANCE, 1), True),
    "a transfer accesses its destination": (BankOp(TRANSFER, 1, 5, 2), BankOp(WITHDRAW, 2), True),
}


@pytest.mark.parametrize("case", INTERFERENCE_CASES)
def test_bank_operation_interference(case: str) -> None:
    first, second, expected = INTERFERENCE_CASES[case]
    assert access(first, 1).interferes(access(second, 2)) is expected
    assert access(second, 2).interferes(access(first, 1)) is expected


def test_commands_from_same_client_interfere() -> None:
    assert access(BankOp(BALANCE, 1), 7).interferes(access(BankOp(BALANCE, 2), 7))


def test_client_id_does_not_collide_with_account_number() -> None:
    assert not access(BankOp(DEPOSIT, 7), 1).interferes(access(BankOp(DEPOSIT, 8), 7))


def test_barrier_interferes_with_everything_except_noop() -> None:
    barrier, noop = decode_footprints(msgspec.msgpack.encode(Barrier()) + NOOP, 2)
    assert barrier.interferes(access(BankOp(BALANCE, 1)))
    assert barrier.interferes(barrier)
    assert not noop.interferes(barrier)
    assert noop == EMPTY_ACCESS


def test_batch_interferes_if_any_command_does() -> None:
    batch = merge_accesses([access(BankOp(BALANCE, 1), 1), access(BankOp(DEPOSIT, 2), 2)])
    assert batch.interferes(access(BankOp(BALANCE, 2), 9))
    assert batch.interferes(access(BankOp(DEPOSIT, 1), 9))
    assert not batch.interferes(access(BankOp(BALANCE, 1), 9))


def test_default_footprint_accesses_everything() -> None:
    class DefaultApplication(StateMachine):
        name, op_type, result_type = "unknown", int, int
        apply = tables = None  # type: ignore[assignment]

    assert DefaultApplication().footprint(1) == Footprint(everything=True)
    body = msgspec.msgpack.encode(Command(1, 0, 1, 1, 3))
    assert make_footprint_decoder(DefaultApplication())(body, 1) == [FULL_ACCESS]


def test_malformed_body_raises_decode_error() -> None:
    with pytest.raises(msgspec.DecodeError):
        decode_footprints(b"\x01", 1)


keys = st.frozensets(st.sampled_from(["a", "b", "c", (1,), (2,)]), max_size=3)


@st.composite
def accesses(draw: st.DrawFn) -> AccessSet:
    kind = draw(st.integers(0, 9))
    if kind == 0:
        return FULL_ACCESS
    writes = draw(keys)
    reads = draw(keys) - writes
    writes_any = any(isinstance(key, str) for key in writes)
    return AccessSet(reads, writes, kind == 1, False, writes_any)


@settings(max_examples=scale_examples(300))
@given(
    st.lists(st.tuples(st.integers(0, N - 1), st.integers(0, 6), st.integers(1, 5), accesses(), st.booleans())),
    accesses(),
)
def test_index_matches_brute_force(instances: list, new_access: AccessSet) -> None:
    index = ConflictIndex(N)
    model: dict = {}
    for replica, slot, seq, access_set, is_executed in instances:
        if (replica, slot) not in model:
            model[replica, slot] = (seq, access_set, is_executed)
            index.add(replica, slot, seq, access_set)
            if is_executed:
                index.on_executed(replica, slot, access_set)
    conflicting = {instance_id: entry for instance_id, entry in model.items() if entry[1].interferes(new_access)}
    newest = [max((s for q, s in conflicting if q == replica_index), default=-1) for replica_index in range(N)]
    executed = [
        max((s for (q, s), entry in conflicting.items() if q == replica_index and entry[2]), default=-1)
        for replica_index in range(N)
    ]
    seq = max((entry[0] for entry in conflicting.values()), default=0)
    assert index.latest_conflicts(new_access) == newest
    assert index.latest_executed_conflicts(new_access) == executed
    deps, first_seq = index.initial_attributes(0, 99, new_access)
    assert deps == tuple(newest)
    assert first_seq == seq + 1
    proposed = (3, 1, -1)
    merged, merged_seq = index.merge_attributes(0, new_access, proposed, 2, (-1,) * N)
    assert merged == ((3, max(1, newest[1]), max(-1, newest[2])) if not new_access.is_empty else proposed)
    assert merged_seq == (max(2, seq + 1) if not new_access.is_empty else 2)


@settings(max_examples=scale_examples(100))
@given(
    st.lists(st.tuples(st.integers(0, N - 1), st.integers(0, 6), accesses())),
    st.lists(st.integers(-1, 6), min_size=N, max_size=N),
    accesses(),
)
def test_sweep_does_not_lose_dependencies(instances: list, floor: list, new_access: AccessSet) -> None:
    unswept, swept = ConflictIndex(N), ConflictIndex(N)
    for replica, slot, access_set in instances:
        for index in (unswept, swept):
            index.add(replica, slot, 1, access_set)
    swept.advance_floor(floor)
    swept.sweep(100)
    swept.sweep(100)
    if new_access.is_empty:
        return
    swept_deps, _ = swept.initial_attributes(0, 99, new_access)
    unswept_deps, _ = unswept.initial_attributes(0, 99, new_access)
    assert all(a >= b for a, b in zip(swept_deps, unswept_deps, strict=True))
    assert all(a <= max(b, f) for a, b, f in zip(swept_deps, unswept_deps, floor, strict=True))


@settings(max_examples=scale_examples(200))
@given(
    st.lists(st.tuples(st.integers(0, N - 1), st.integers(0, 6), st.integers(1, 5), accesses())),
    st.lists(st.integers(-1, 6), min_size=N, max_size=N),
    st.lists(st.integers(0, 3), min_size=N, max_size=N),
    accesses(),
)
def test_acceptor_with_same_instances_replies_unchanged(
    instances: list, settled: list, extra_progress: list, new_access: AccessSet
) -> None:
    """The attributes match for any execution progress, because an acceptor has executed all settled instances."""
    command_leader, acceptor = ConflictIndex(N), ConflictIndex(N)
    for instance in instances:
        command_leader.add(*instance)
        acceptor.add(*instance)
    command_leader.settle(settled)
    proposed = command_leader.initial_attributes(0, 99, new_access)
    executed = tuple(map(sum, zip(settled, extra_progress, strict=True)))
    assert acceptor.merge_attributes(0, new_access, *proposed, executed) == proposed


def test_index_survives_snapshot_round_trip() -> None:
    index = ConflictIndex(N)
    index.add(1, 4, 3, AccessSet(writes=frozenset({"a", (1,)}), writes_any=True))
    index.on_executed(1, 4, AccessSet(writes=frozenset({"a", (1,)}), writes_any=True))
    index.add(2, 0, 9, FULL_ACCESS)
    index.promise((0, 1, -1))
    snapshot = msgspec.msgpack.decode(msgspec.msgpack.encode(index.snapshot()), type=type(index.snapshot()))
    restored = ConflictIndex(N)
    restored.merge(snapshot)
    assert restored.snapshot() == index.snapshot()
    assert len(restored) == 2


def test_snapshot_does_not_copy_integer_keys() -> None:
    """Copying hundreds of thousands of keys would stall clients."""
    index = ConflictIndex(3)
    for account in range(100):
        index.add(1, account, 1, AccessSet(writes=frozenset([account, (account,)])))
    assert index.snapshot().keys is index._keys


def test_floor_in_snapshot_raises_minimum_dependencies() -> None:
    index = ConflictIndex(N)
    index.add(0, 3, 1, AccessSet(writes=frozenset({"a"}), writes_any=True))
    index.add(0, 9, 1, AccessSet(writes=frozenset({"b"}), writes_any=True))
    peer = ConflictIndex(N)
    peer.advance_floor((5, -1, -1))
    index.merge(peer.snapshot())
    for _ in range(3):
        index.sweep(1)
    assert len(index) == 1
    assert index.floor == [5, -1, -1]
    assert index.initial_attributes(1, 0, AccessSet(writes=frozenset({"a"}), writes_any=True))[0] == (5, -1, -1)


def test_read_of_everything_interferes_only_with_writes() -> None:
    class AuditedBank(Bank):
        def footprint(self, op: BankOp) -> Footprint:
            return Footprint(everything=True, writes=False)

    body = msgspec.msgpack.encode(Command(2, 0, 1, 1, BankOp(BALANCE, 1)))
    (audit,) = make_footprint_decoder(AuditedBank())(body, 1)
    assert audit.interferes(access(BankOp(DEPOSIT, 5)))
    assert not audit.interferes(access(BankOp(BALANCE, 5)))
