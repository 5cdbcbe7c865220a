"""The state has a quota: all replicas find alike that it is full, and reads and deletes go on."""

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
    BankSeries,
)
from paxos_twisted.apps.kv.limits import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, KeyValueStore, Put, Value
from paxos_twisted.common.limits import LIMITS, ROW_BYTES, STATE_EXCESS_MIB
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import WEIGH, Barrier, Command, Series, UserChange, array_of
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, is_refusal, pieces_of
from paxos_twisted.statemachine.users import session_id

MIB = 2**20


class Replica:
    """A state to which one client speaks."""

    def __init__(self, application: Any, rows: int, *, is_ordered: bool = True) -> None:
        self.state = ReplicatedState(application, 10**6, is_ordered=is_ordered, state_mib=rows * ROW_BYTES / MIB)
        self.seq = 0

    def ask(self, op: Any, seq: int = 0) -> Any:
        """The result; of a refusal its word."""
        if not seq:
            self.seq = seq = self.seq + 1
        (result,) = self.state.apply(Slot(self.state.applied + 1), [Command(ClientId(1), -1, seq, seq, op)])
        return result.reason if is_refusal(result) else result

    def look(self) -> None:
        """Come to the next place at which all replicas look at the state."""
        if self.state.is_ordered:
            count = LIMITS.shards - (self.state.applied + 1) % LIMITS.shards + 1
            self.state.apply(Slot(self.state.applied + 1), [None] * count)
        else:
            self.state.apply(Slot(self.state.applied + 1), [Barrier()])


@pytest.mark.parametrize("is_ordered", [True, False], ids=["one order", "generations"])
def test_a_full_store_can_be_read_changed_and_emptied(is_ordered: bool) -> None:
    replica = Replica(KeyValueStore(), 10, is_ordered=is_ordered)
    for number in range(11):
        replica.ask(Put(f"key {number}", b"value"))
    assert replica.ask(Put("one more", b"")) != "quota", "only certain places of the log count"
    assert replica.state.wants_barrier is not is_ordered
    replica.look()
    assert replica.ask(Put("new", b"")) == "quota"
    assert replica.ask(CompareAndSet("key 1", b"value", b"longer than before")) == "quota"
    assert replica.ask(Put("key 1", b"other")) != "quota"
    assert replica.ask(Get("key 1")) == Value(b"other")
    for number in range(9):
        assert replica.ask(Delete(f"key {number}")) != "quota"
    replica.look()
    assert not replica.state.is_full
    assert replica.ask(Put("new", b"")) != "quota"


def test_the_state_grows_beyond_its_quota_by_a_bounded_amount() -> None:
    replica = Replica(KeyValueStore(), 1000)
    size, quota = replica.state.application.size, replica.state._size_max
    value = bytes(KV_VALUE_BYTES_MAX)
    for number in range(5 * LIMITS.shards):
        if replica.ask(Put(f"{number:0{KV_KEY_BYTES_MAX}}", value)) == "quota":
            break
    assert replica.state.is_full
    assert quota < size() <= quota + STATE_EXCESS_MIB * 2**20


def test_a_repeated_request_is_refused_again_though_there_is_room_now() -> None:
    replica = Replica(KeyValueStore(), 1)
    replica.ask(Put("a", b"1" * 200))
    replica.look()
    assert replica.ask(Put("b", b"1")) == "quota"
    again = replica.seq
    replica.state.application.apply(Delete("a"), 1)
    replica.look()
    assert not replica.state.is_full
    assert replica.ask(Put("b", b"1"), again) == "quota"


def test_a_bank_that_is_full_of_accounts_serves_those_that_it_has() -> None:
    replica = Replica(Bank(), 3)
    for account in range(4):
        replica.ask(BankOp(DEPOSIT, account, 10))
    replica.look()
    assert replica.ask(BankOp(DEPOSIT, 9, 10)) == "quota"
    assert replica.ask(BankOp(BALANCE, 9)) == BankResult(9, 0)
    assert replica.ask(BankOp(TRANSFER, 1, 1, 9)) == "quota"
    assert replica.ask(BankOp(DEPOSIT, 1, 10)).balance == 20
    assert replica.ask(BankOp(WITHDRAW, 1, 20)).balance == 0
    replica.seq += 1
    series = Series(
        ClientId(1), -1, replica.seq, replica.seq, BankSeries.of([BankOp(DEPOSIT, 1, 1), BankOp(DEPOSIT, 9, 1)])
    )
    result, _ = replica.state.apply(Slot(replica.state.applied + 1), [series, None])
    assert result.reason == "quota"
    assert replica.ask(BankOp(BALANCE, 1)).balance == 0, "all of a series or nothing"


def test_reads_are_executed_where_somebody_waits_for_them() -> None:
    here, there = Replica(KeyValueStore(), 100), Replica(KeyValueStore(), 100)
    there.state.is_awaited = lambda client: False
    for replica in (here, there):
        replica.ask(Put("a", b"1"))
    assert here.ask(Get("a")) == Value(b"1")
    assert there.ask(Get("a")) is None
    assert there.ask(Put("a", b"2")) is not None, "writes change the state, and their answers are kept"
    assert there.state.commands_applied == 3


def test_whether_it_is_full_comes_with_a_snapshot() -> None:
    one, other = Replica(KeyValueStore(), 1), Replica(KeyValueStore(), 1)
    one.ask(Put("a", b"1" * 200))
    one.look()
    one.state.application.apply(Delete("a"), 1)  # it has room again, and nobody has looked yet
    pieces = list(pieces_of(one.state))
    other.state.install(one.state.applied, pieces, digest_of(one.state.applied, pieces))
    other.seq = one.seq
    assert one.ask(Put("b", b"")) == other.ask(Put("b", b"")) == "quota"
    assert len(one.state.sessions) == len(other.state.sessions) == 1


def test_a_user_has_his_part_of_the_state_and_leaves_the_rest_to_others() -> None:
    state = ReplicatedState(KeyValueStore(), 10**6, state_mib=1)
    ann, ben = (session_id(user, 1) for user in (1, 2))
    seqs = dict.fromkeys((1, ann, ben), 0)

    def ask(client: int, op: Any) -> str:
        seqs[client] += 1
        (result,) = state.apply(
            Slot(state.applied + 1), [Command(ClientId(client), -1, seqs[client], seqs[client], op)]
        )
        return result.reason if is_refusal(result) else "ok"

    def change(**about: Any) -> None:
        state.apply(Slot(state.applied + 1), [UserChange("", 1, **about)])

    change(kind="set", name="ann", rights=("all",))
    change(kind="set", name="ben", rights=("all",))
    large = bytes(64_000)
    told = [ask(ann, Put(f"ann {number}", large)) for number in range(10)]
    assert told == ["ok"] * 9 + ["quota"], "half of the state"
    assert [ask(ben, Put("ben", large)), ask(1, Put("operator", large))] == ["ok", "ok"]
    assert [ask(ann, Get("ben")), ask(ann, Put("ann 1", b"")), ask(ann, Put("new", b""))] == ["ok"] * 3
    assert ask(ann, Put("ann 1", large)) == "ok"
    assert ask(ann, Put("one more", b"")) == "quota"
    assert ask(ben, Delete("ann 2")) == "ok", "whoever removes it"
    assert ask(ann, Put("one more", b"")) == "ok"
    change(kind="limit", name="ann", bytes_max=1000)
    assert ask(ann, Put("and one", b"")) == "quota"
    assert ask(ann, Delete("ann 3")) == "ok"
    other = ReplicatedState(KeyValueStore(), 10**6, state_mib=1)
    other.install(state.applied, [*pieces_of(state)], digest_of(state.applied, [*pieces_of(state)]))
    assert +other.owners.used == +state.owners.used


def test_without_one_order_users_are_weighed_where_all_replicas_have_applied_the_same() -> None:
    one, other, late = (ReplicatedState(KeyValueStore(), 10**6, is_ordered=False) for _ in range(3))
    seqs = count(1)

    def by(user: int, op: Any) -> Command[Any]:
        return Command(session_id(user, next(seqs)), 0, 1, 1, op)

    def apply(*commands: Any) -> list[bool]:
        """Which are refused. The other replica has the other order."""
        results = one.apply(one.applied + 1, commands)
        assert other.apply(other.applied + 1, commands[::-1]) == results[::-1]
        assert [*pieces_of(one)] == [*pieces_of(other)]
        late.install(one.applied, [*pieces_of(one)], digest_of(one.applied, [*pieces_of(one)]))
        assert one.wants_weighing is other.wants_weighing is late.wants_weighing
        return [is_refusal(result) for result in results]

    for kind, name in ("set", "ann"), ("set", "ben"), ("limit", "ann"):
        apply(UserChange("", 1, kind, name, ("all",), bytes_max=1000))  # type: ignore[arg-type]
    assert apply(by(1, Put("a", bytes(1000))), by(1, Put("b", b""))) == [False, False]
    assert one.wants_weighing
    apply(*one.decoder.decode(array_of(WEIGH, 1)))
    assert (one.wants_weighing, one.birth) == (False, 0), "no session has become older"
    assert apply(by(1, Put("c", b"")), by(2, Put("d", b"")), by(1, Delete("a"))) == [True, False, False]
    assert one.wants_weighing
    apply(*one.decoder.decode(array_of(WEIGH, 1)))
    assert apply(by(1, Put("c", b""))) == [False]
    apply(UserChange("", 1, "limit", "ann", bytes_max=10))
    assert apply(by(1, Put("e", b""))) == [True], "a new limit counts at once"


@pytest.mark.parametrize("kind", [DEPOSIT, WITHDRAW, TRANSFER, 99])
def test_whatever_opens_an_account_has_one_order_with_others_that_do(kind: int) -> None:
    bank, op = Bank(), BankOp(kind, 17, 1)
    bank.apply(op, 1)
    assert bank.accounts.get(17) is not None
    for footprints in [bank.footprint(op)], bank.footprints_of_series(BankSeries.of([op])):
        assert any(one.writes and 17 in one.keys for one in footprints)


@pytest.mark.parametrize("is_series", [False, True])
def test_whose_a_row_is_does_not_depend_on_when_a_replica_takes_its_snapshots(is_series: bool) -> None:
    ann, op = session_id(1, 1), BankOp(DEPOSIT, 17, 1)
    deposit = Series(ann, -1, 1, 1, BankSeries.of([op])) if is_series else Command(ann, -1, 1, 1, op)
    one, other = (ReplicatedState(Bank(), 10**6) for _ in range(2))
    for state in one, other:
        state.apply(0, [UserChange("", 1, "set", "ann"), Command(ClientId(1), -1, 1, 1, op)])
    one.photograph()
    for state in one, other:
        state.apply(2, [deposit])
    assert [*pieces_of(one)] == [*pieces_of(other)]
