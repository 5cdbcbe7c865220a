"""Tests for operation batches, which take one slot per operation and are applied exactly once."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp, BankOpBatch, BankResult
from paxos_twisted.common.limits import COMPACT_RESULT_BYTES_MAX, LIMITS, OP_BATCH_MAX
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.consensus.engine import Batch
from paxos_twisted.consensus.multipaxos import Promise, Proposer
from paxos_twisted.protocol.command import Command, OpBatch, Rejection, pad_op_batch, split_run, wrap_in_array
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks

CLIENT = ClientId(7)

encode = msgspec.msgpack.encode


def decode_results(request: OpBatch[BankOpBatch], outcome: Any) -> list[BankResult]:
    return list(request.ops.expand_results(msgspec.msgpack.decode(outcome, type=list[BankOpBatch.compact_result_type])))


def make_batch(seq: int, *ops: BankOp, client: ClientId = CLIENT, ack: int | None = None) -> OpBatch[BankOpBatch]:
    return OpBatch(client, -1, seq, seq if ack is None else ack, BankOpBatch.from_ops(ops))


def make_deposit_batch(seq: int, count: int, client: ClientId = CLIENT) -> OpBatch[BankOpBatch]:
    return make_batch(seq, *(BankOp(DEPOSIT, 1, 10) for _ in range(count)), client=client)


def make_state() -> ReplicatedState:
    return ReplicatedState(Bank(), 10**6)


def apply(target: ReplicatedState, *commands: Any) -> list[Any]:
    """Encode, decode and apply commands as a replica would, and return the results without padding."""
    body = b"".join(pad_op_batch(encode(c), c) if isinstance(c, OpBatch) else encode(c) for c in commands)
    count = sum(len(c.ops) if isinstance(c, OpBatch) else 1 for c in commands)
    outcomes = target.apply(Slot(target.applied + 1), target.decoder.decode(wrap_in_array(body, count)))
    assert len(outcomes) == count
    return [outcome for outcome in outcomes if outcome is not None]


def test_operations_apply_in_order_with_individual_results() -> None:
    bank = make_state()
    request = make_batch(1, BankOp(DEPOSIT, 1, 10), BankOp(WITHDRAW, 1, 99), BankOp(TRANSFER, 1, 4, 2))
    (outcome,) = apply(bank, request)
    first, second, third = decode_results(request, outcome)
    assert (first.balance, first.error) == (10, None)
    assert second.error is not None
    assert second.error == "funds"
    assert (third.balance, third.to_balance) == (6, 4)


def test_each_operation_takes_a_slot() -> None:
    bank = make_state()
    apply(bank, make_deposit_batch(1, 100), Command(CLIENT, -1, 2, 2, BankOp(DEPOSIT, 1, 10)), make_deposit_batch(3, 5))
    assert bank.applied == 105
    assert (bank.commands_applied, bank.noops, bank.duplicates) == (106, 0, 0)


def test_duplicate_batch_returns_cached_results() -> None:
    bank = make_state()
    (first,) = apply(bank, make_deposit_batch(1, 50))
    (duplicate,) = apply(bank, make_deposit_batch(1, 50))
    assert duplicate == first
    assert bank.application.accounts.get(1) == 500  # type: ignore[attr-defined]
    assert (bank.commands_applied, bank.duplicates) == (50, 50)


def test_retry_of_acknowledged_batch_is_stale() -> None:
    bank = make_state()
    (_, _, rejection) = apply(bank, make_deposit_batch(1, 3), make_deposit_batch(2, 3), make_deposit_batch(1, 3))
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "stale"


def test_session_allows_one_unacknowledged_batch() -> None:
    bank = make_state()
    (_, rejection) = apply(bank, make_deposit_batch(1, 3), make_batch(2, BankOp(DEPOSIT, 1, 1), ack=1))
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "window"
    assert bank.application.accounts.get(1) == 30  # type: ignore[attr-defined]


def test_seq_cannot_be_shared_by_batch_and_single_command() -> None:
    bank = make_state()
    _, single = apply(bank, make_deposit_batch(1, 3), Command(CLIENT, -1, 1, 1, BankOp(DEPOSIT, 1, 10)))
    assert isinstance(single, Rejection)
    assert single.reason == "reused"
    _, whole = apply(bank, Command(CLIENT, -1, 2, 2, BankOp(DEPOSIT, 1, 10)), make_deposit_batch(2, 3))
    assert isinstance(whole, Rejection)
    assert whole.reason == "reused"


@pytest.mark.parametrize("length", [1, 2, 50])
def test_state_is_independent_of_run_boundaries(length: int) -> None:
    whole, cut = make_state(), make_state()
    (outcome,) = apply(whole, make_deposit_batch(1, length))
    parts = split_run(pad_op_batch(encode(make_deposit_batch(1, length)), make_deposit_batch(1, length)), length)
    outcomes = [cut.apply(Slot(slot), cut.decoder.decode(wrap_in_array(part, 1)))[0] for slot, part in enumerate(parts)]
    assert outcomes == [outcome, *[None] * (length - 1)]
    assert (cut.commands_applied, cut.noops) == (length, 0)
    assert list(iter_snapshot_chunks(cut)) == list(iter_snapshot_chunks(whole))


def test_padding_without_batch_is_noop() -> None:
    bank = make_state()
    body = pad_op_batch(encode(make_deposit_batch(1, 5)), make_deposit_batch(1, 5))
    padding = b"".join(split_run(body, 5)[2:])
    assert bank.apply(Slot(0), bank.decoder.decode(wrap_in_array(padding, 3))) == [None] * 3
    assert (bank.commands_applied, bank.noops) == (0, 3)


def test_snapshot_includes_batch_results() -> None:
    bank, fresh = make_state(), make_state()
    (outcome,) = apply(bank, make_deposit_batch(1, OP_BATCH_MAX))
    builder = bank.begin_snapshot()
    chunks = []
    while (chunk := builder.next_chunk()) is not None:
        chunks.append(chunk)
    fresh.install(bank.applied, chunks, builder.digest())
    assert apply(fresh, make_deposit_batch(1, OP_BATCH_MAX)) == [outcome]


def test_sessions_expire_during_batch_padding() -> None:
    bank = ReplicatedState(Bank(), 10)
    apply(bank, Command(CLIENT, -1, 1, 1, BankOp(DEPOSIT, 1, 10)))
    for seq in range(1, 2 * LIMITS.shards * LIMITS.shards // OP_BATCH_MAX):
        apply(bank, make_deposit_batch(seq, OP_BATCH_MAX, ClientId(8)))
        if CLIENT not in bank.sessions.table.shards[CLIENT]:
            return
    raise AssertionError("the session never expired")


def test_largest_compact_results_fit_limit() -> None:
    bank = Bank()
    max_account = 2**53 - 1
    for _ in range(4612):
        bank.apply(BankOp(DEPOSIT, max_account, 10**15), CLIENT)
    for op in (
        BankOp(DEPOSIT, max_account, 10**15),
        BankOp(DEPOSIT, max_account, -(2**63)),
        BankOp(WITHDRAW, 1, 10**15),
    ):
        result = bank.apply(op, CLIENT)
        assert result.error is not None
        assert len(encode(BankOpBatch.compact_result(result))) <= COMPACT_RESULT_BYTES_MAX


@pytest.mark.parametrize(
    "ops", [(), tuple(BankOp(DEPOSIT, 1, 1) for _ in range(OP_BATCH_MAX + 1))], ids=["none", "more"]
)
def test_empty_or_oversized_batch_is_rejected(ops: tuple[BankOp, ...]) -> None:
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(encode(make_batch(1, *ops)), type=OpBatch[BankOpBatch])


def test_batch_with_uneven_columns_is_rejected() -> None:
    with pytest.raises(msgspec.ValidationError, match="all columns of a batch must have the same length"):
        msgspec.msgpack.decode(encode([11, 7, -1, 1, 1, [[1, 1], [5, 6], [10], [0, 0]]]), type=OpBatch[BankOpBatch])


_op = st.builds(BankOp, st.integers(0, 4), st.integers(0, 3), st.integers(-1, 50), st.integers(0, 3))
_request = st.tuples(st.booleans(), st.lists(_op, min_size=1, max_size=8))


@given(st.lists(_request, max_size=12), st.lists(st.integers(0, 30), max_size=12), st.randoms(use_true_random=False))
def test_duplicates_and_split_runs_match_sequential_execution(
    requests: list[tuple[bool, list[BankOp]]], repeated: list[int], rng: Any
) -> None:
    """Compare with a reference bank that applies each request once, in order of first decision."""
    sent: list[Any] = []
    for seq, (is_batch, ops) in enumerate(requests, 1):
        sent.append(make_batch(seq, *ops) if is_batch else Command(CLIENT, -1, seq, 1, ops[0]))
    decided: list[Any] = []
    for command in sent:
        decided.append(command)
        decided += [command for index in repeated if index % (len(sent) or 1) == command.seq - 1]
    reference = Bank()
    expected = {}
    for command in sent:
        ops = command.ops if isinstance(command, OpBatch) else (command.op,)
        expected[command.seq] = [reference.apply(op, CLIENT) for op in ops]
    body = b"".join(pad_op_batch(encode(c), c) if isinstance(c, OpBatch) else encode(c) for c in decided)
    count = sum(len(c.ops) if isinstance(c, OpBatch) else 1 for c in decided)
    parts = split_run(body, count)
    bank = make_state()
    while parts:
        cut = rng.randint(1, len(parts))
        run, parts = parts[:cut], parts[cut:]
        commands = bank.decoder.decode(wrap_in_array(b"".join(run), cut))
        for command, outcome in zip(commands, bank.apply(Slot(bank.applied + 1), commands), strict=True):
            if isinstance(command, OpBatch):
                assert decode_results(command, outcome) == expected[command.seq]
            elif command is not None and not isinstance(outcome, Rejection):
                assert [outcome] == expected[command.seq]
    assert list(bank.application.accounts.items()) == list(reference.accounts.items())  # type: ignore[attr-defined]
    assert bank.commands_applied + bank.duplicates == count
    assert bank.noops == 0


# The proposer's window


def make_leader(alpha: int) -> Proposer:
    proposer = Proposer(NodeId(1), 1, alpha=alpha)
    proposer.increase_crnd()
    proposer.prepare()
    proposer.handle_promise(Promise(NodeId(1), NodeId(1), proposer.crnd, ()))
    return proposer


def test_batch_waits_until_it_fits_window() -> None:
    proposer = make_leader(10)
    body = pad_op_batch(encode(make_deposit_batch(1, 6)), make_deposit_batch(1, 6))
    for _ in range(2):
        proposer.propose(Batch(body, 6, avoid_split=True))
    assert [(accept.slot, accept.count) for accept in proposer.take_accepts()] == [(0, 6)]
    proposer.advance(Slot(0))
    assert proposer.take_accepts() == []
    proposer.advance(Slot(5))
    assert [(accept.slot, accept.values) for accept in proposer.take_accepts()] == [(6, body)]


def test_batch_larger_than_window_is_split() -> None:
    proposer = make_leader(4)
    proposer.propose(
        Batch(pad_op_batch(encode(make_deposit_batch(1, 6)), make_deposit_batch(1, 6)), 6, avoid_split=True)
    )
    assert [accept.count for accept in proposer.take_accepts()] == [4]
    proposer.advance(Slot(3))
    assert [accept.count for accept in proposer.take_accepts()] == [2]
