"""Tests for ordered, exactly-once execution and for creating and installing snapshots [rule 28]."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import BALANCE, DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp, BankResult
from paxos_twisted.common.limits import LIMITS, SNAPSHOT_CHUNK_BYTES_MAX, Limits
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import NOOP, Command, Reconfiguration, Rejection, wrap_in_array
from paxos_twisted.statemachine.replicated_state import ReplicatedState, is_rejection, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import SnapshotError, compute_snapshot_digest

TTL_SLOTS = 100_000

BankCommand = Command[BankOp]


def make_state(ttl_slots: int = TTL_SLOTS) -> ReplicatedState:
    return ReplicatedState(Bank(), ttl_slots)


def make_command(seq: int, op: BankOp, client: int = 7, ack: int = 1) -> BankCommand:
    return BankCommand(client=ClientId(client), session_start=-1, seq=seq, ack=ack, op=op)


def compute_digest(state: ReplicatedState) -> str:
    return compute_snapshot_digest(state.applied, list(iter_snapshot_chunks(state)))


def dump_tables(state: ReplicatedState) -> list[list[tuple[Any, Any]]]:
    """Return a deep copy of the rows of all tables."""
    rows = msgspec.msgpack.encode([list(table.items()) for table in state.tables().values()])
    return msgspec.msgpack.decode(rows)  # type: ignore[no-any-return]


def clone_via_snapshot(state: ReplicatedState) -> ReplicatedState:
    """Return a new replica restored from a snapshot of `state`."""
    other = make_state()
    other.install(state.applied, list(iter_snapshot_chunks(state)), compute_digest(state))
    return other


# Applying commands


def test_commands_apply_in_slot_order() -> None:
    state = make_state()
    results = state.apply(
        0,
        [
            make_command(1, BankOp(WITHDRAW, 17, 5)),
            make_command(2, BankOp(DEPOSIT, 17, 9)),
            None,
            make_command(3, BankOp(WITHDRAW, 17, 5)),
        ],
    )
    assert results == [
        BankResult(17, 0, "funds"),
        BankResult(17, 9),
        None,
        BankResult(17, 4),
    ]
    assert state.applied == 3
    assert (state.commands_applied, state.noops, state.duplicates) == (3, 1, 0)


def test_noop_only_advances_applied_slot() -> None:
    state = make_state()
    before = dump_tables(state)
    assert state.apply(0, [None]) == [None]
    assert state.applied == 0
    assert dump_tables(state) == before


@pytest.mark.parametrize("is_ordered", [True, False])
def test_commands_after_reconfiguration_are_ignored(is_ordered: bool) -> None:
    state = ReplicatedState(Bank(), TTL_SLOTS, is_ordered=is_ordered)
    stale, reconfiguration = Reconfiguration(7, (), Slot(0)), Reconfiguration(0, (), Slot(0))
    run: list[Any] = [
        make_command(1, BankOp(DEPOSIT, 1, 5)),
        stale,
        make_command(2, BankOp(DEPOSIT, 1, 5)),
        reconfiguration,
    ]
    results = state.apply(0, [*run, make_command(3, BankOp(DEPOSIT, 1, 5))])
    assert (len(results), state.applied, state.reconfiguration) == (4, 3, reconfiguration)
    assert state.application.apply(BankOp(BALANCE, 1), 7).balance == 10


def test_initial_state_has_no_applied_slot() -> None:
    assert make_state().applied == -1


def test_command_decided_twice_is_applied_once() -> None:
    state = make_state()
    deposit = make_command(1, BankOp(DEPOSIT, 17, 100))
    assert state.apply(0, [deposit, deposit]) == [BankResult(17, 100)] * 2
    assert state.apply(2, [deposit]) == [BankResult(17, 100)]
    assert state.duplicates == 2
    assert dict(state.application.accounts.items()) == {17: 100}  # type: ignore[attr-defined]


def test_session_rejection_is_distinct_from_application_result() -> None:
    state = make_state()
    rejection, result = state.apply(
        0, [make_command(LIMITS.session_window + 1, BankOp(DEPOSIT, 1, 1)), make_command(1, BankOp(BALANCE, 1))]
    )
    assert is_rejection(rejection)
    assert isinstance(rejection, Rejection)
    assert not is_rejection(result)
    assert result == BankResult(1, 0), "the rejected deposit was executed"


@pytest.mark.parametrize("slot", [-1, 0, 2, 3])
def test_out_of_order_slot_fails_assertion(slot: int) -> None:
    state = make_state()
    state.apply(0, [None])
    with pytest.raises(AssertionError, match="does not follow slot"):
        state.apply(slot, [None])


@pytest.mark.stage("checks")
def test_session_expiry_is_independent_of_batching() -> None:
    replica, other = make_state(ttl_slots=10), make_state(ttl_slots=10)
    opening = [make_command(1, BankOp(DEPOSIT, 1, 1), client=0)]
    noops: list[BankCommand | None] = [None] * (LIMITS.shards * LIMITS.shards)
    replica.apply(0, [*opening, *noops])
    other.apply(0, opening)
    for slot in range(1, len(noops) + 1, 1000):
        other.apply(slot, noops[slot - 1 : slot + 999])
    assert replica.applied == other.applied
    assert len(replica.sessions) == len(other.sessions) == 0
    assert compute_digest(replica) == compute_digest(other)


def test_decoder_handles_run_with_noops() -> None:
    first, last = make_command(1, BankOp(DEPOSIT, 1, 5)), make_command(2, BankOp(WITHDRAW, 1, 3))
    run = msgspec.msgpack.encode(first) + NOOP + msgspec.msgpack.encode(last)
    assert make_state().decoder.decode(wrap_in_array(run, 3)) == [first, None, last]


# Snapshots

ops = st.builds(
    BankOp,
    st.sampled_from([BALANCE, DEPOSIT, DEPOSIT, WITHDRAW, TRANSFER, 9]),
    st.sampled_from([0, 1, 1024, 1025, 5000]),
    st.integers(-1, 100),
    st.sampled_from([0, 1, 1024, 1025]),
)
histories = st.lists(
    st.one_of(
        st.none(),
        st.builds(
            make_command,
            st.integers(1, 12),
            ops,
            st.sampled_from([3, 4, 3 + LIMITS.shards, 2**63 - 1]),
            st.integers(1, 4),
        ),
    ),
    min_size=1,
    max_size=40,
)
cuts = st.lists(st.integers(0, 40), max_size=5).map(sorted)


def apply_history(state: ReplicatedState, history: Sequence[BankCommand | None], cuts: Sequence[int]) -> list[Any]:
    """Apply a history in batches that end at the indexes in `cuts`."""
    results: list[Any] = []
    for start, stop in zip([0, *cuts], [*cuts, len(history)], strict=True):
        results += state.apply(state.applied + 1, history[start:stop])
    return results


@given(histories, cuts, cuts)
def test_state_is_independent_of_batching(
    history: list[BankCommand | None], cuts: list[int], other_cuts: list[int]
) -> None:
    replica, other = make_state(), make_state()
    assert apply_history(replica, history, cuts) == apply_history(other, history, other_cuts)
    assert compute_digest(replica) == compute_digest(other)


@given(histories, histories, st.integers(0, 8))
def test_snapshot_is_isolated_from_later_commands(
    before: list[BankCommand | None], after: list[BankCommand | None], interleaved_chunks: int
) -> None:
    state, reference = make_state(), make_state()
    apply_history(state, before, [])
    apply_history(reference, before, [])
    builder = state.begin_snapshot()
    chunks = []
    for cmd in after:
        if interleaved_chunks:
            interleaved_chunks -= 1
            chunks.append(builder.next_chunk())
        state.apply(state.applied + 1, [cmd])
    while (chunk := builder.next_chunk()) is not None:
        chunks.append(chunk)
    assert builder.slot == reference.applied
    assert [chunk for chunk in chunks if chunk is not None] == list(iter_snapshot_chunks(reference))
    assert builder.digest() == compute_digest(reference)


@given(histories, histories)
def test_restored_replica_behaves_like_original(  # [rule 28]
    before: list[BankCommand | None], after: list[BankCommand | None]
) -> None:
    state = make_state()
    apply_history(state, before, [])
    other = clone_via_snapshot(state)
    assert dump_tables(other) == dump_tables(state)
    assert compute_digest(other) == compute_digest(state)
    assert apply_history(other, after, []) == apply_history(state, after, [])
    assert compute_digest(other) == compute_digest(state)


def test_different_states_have_different_digests() -> None:
    deposit = make_command(1, BankOp(DEPOSIT, 17, 100))
    histories: list[list[BankCommand | None]] = [
        [None],
        [None, None],
        [deposit],
        [make_command(1, BankOp(DEPOSIT, 17, 101))],
        [make_command(1, BankOp(DEPOSIT, 18, 100))],
        [make_command(2, BankOp(DEPOSIT, 17, 100))],
        [make_command(1, BankOp(DEPOSIT, 17, 100), client=8)],
        [make_command(2, BankOp(DEPOSIT, 17, 100), ack=2)],
        [deposit, deposit],
    ]
    digests = set()
    for history in histories:
        state = make_state()
        apply_history(state, history, [])
        digests.add(compute_digest(state))
    assert len(digests) == len(histories)


def test_digest_depends_on_table_id() -> None:
    assert compute_snapshot_digest(0, [encode_chunk((0, [[1, 2]]))]) != compute_snapshot_digest(
        0, [encode_chunk((1, [[1, 2]]))]
    )


def test_digest_is_independent_of_chunk_size() -> None:
    state = make_state()
    apply_history(state, [make_command(seq, BankOp(DEPOSIT, seq, 1)) for seq in range(1, 30)], [])
    default_chunk_count = len(list(iter_snapshot_chunks(state)))
    state.limits = Limits(chunk_bytes=1)
    builder = state.begin_snapshot()
    chunks = []
    while (chunk := builder.next_chunk()) is not None:
        chunks.append(chunk)
    assert len(chunks) > default_chunk_count
    assert builder.digest() == compute_snapshot_digest(state.applied, chunks) == compute_digest(state)


@pytest.mark.parametrize("destination", [2, 5000], ids=["same shard", "different shard"])
def test_snapshot_excludes_both_sides_of_later_transfer(destination: int) -> None:
    state = make_state()
    apply_history(
        state,
        [make_command(1, BankOp(DEPOSIT, account, 100), client=account) for account in (*range(1, 2000), destination)],
        [],
    )
    before = compute_digest(state)
    builder = state.begin_snapshot()
    apply_history(state, [make_command(3, BankOp(TRANSFER, 1, 60, destination))], [])
    while builder.next_chunk() is not None:
        pass
    assert builder.digest() == before


@pytest.mark.stage("checks")
def test_chunks_are_bounded_and_contain_all_rows() -> None:
    state = make_state()
    accounts = state.application.accounts  # type: ignore[attr-defined]
    for account in range(100_000):
        accounts[account] = 10**12 + account
    chunks = list(iter_snapshot_chunks(state))
    assert len(chunks) > 3
    assert all(len(chunk) < 2 * LIMITS.chunk_bytes < SNAPSHOT_CHUNK_BYTES_MAX for chunk in chunks)
    other = clone_via_snapshot(state)
    assert dump_tables(other) == dump_tables(state)


# Invalid snapshots


def make_snapshot() -> tuple[int, list[bytes], str]:
    state = make_state()
    apply_history(state, [make_command(1, BankOp(DEPOSIT, 17, 100)), make_command(2, BankOp(DEPOSIT, 2000, 5))], [])
    return state.applied, list(iter_snapshot_chunks(state)), compute_digest(state)


def flip_bit(chunks: list[bytes]) -> list[bytes]:
    return [chunks[0][:-1] + bytes([chunks[0][-1] ^ 1]), *chunks[1:]]


def encode_chunk(*sections: Any) -> bytes:
    return msgspec.msgpack.encode([(index, len(rows), msgspec.msgpack.encode(rows)[1:]) for index, rows in sections])


@pytest.mark.parametrize("fault", ["a flipped bit", "a missing chunk", "another slot", "another digest"])
def test_digest_mismatch_is_rejected_without_changing_state(fault: str) -> None:
    slot, chunks, expected_digest = make_snapshot()
    match fault:
        case "a flipped bit":
            chunks = flip_bit(chunks)
        case "a missing chunk":
            chunks = chunks[1:]
        case "another slot":
            slot += 1
        case _:
            expected_digest = "0" * 64
    state = make_state()
    apply_history(state, [make_command(1, BankOp(DEPOSIT, 1, 1))], [])
    before = compute_digest(state)
    with pytest.raises(SnapshotError, match="digest"):
        state.install(slot, chunks, expected_digest)
    assert compute_digest(state) == before


@pytest.mark.parametrize(
    "chunk",
    [
        pytest.param(b"", id="empty chunk"),
        pytest.param(b"\xc1", id="invalid msgpack"),
        pytest.param(msgspec.msgpack.encode({"accounts": []}), id="a map"),
        pytest.param(encode_chunk((9, [[1, 2]])), id="unknown table"),
        pytest.param(encode_chunk((-1, [[1, 2]])), id="negative table ID"),
        pytest.param(encode_chunk((2**40, [[1, 2]])), id="table ID out of range"),
        pytest.param(encode_chunk((1, [["one", 2]])), id="wrong row type"),
        pytest.param(
            encode_chunk((0, [[7, [1, 1, {1: [17, 0, "text", None]}]]])).replace(b"text", b"te\xfft"),
            id="text that is not UTF-8",
        ),
        pytest.param(b"\x91" * 100_000, id="excessive nesting"),
        pytest.param(encode_chunk((0, [[7, [1, 1, {1: "no result"}]]])), id="wrong result type"),
        pytest.param(encode_chunk((1, [[1, 2]])) + b"\x00", id="trailing bytes"),
    ],
)
def test_malformed_snapshot_is_rejected_without_changing_state(chunk: bytes) -> None:
    valid_chunk = encode_chunk((1, [[5, 5]]))
    state = make_state()
    apply_history(state, [make_command(1, BankOp(DEPOSIT, 1, 1))], [])
    before = compute_digest(state)
    with pytest.raises(SnapshotError, match="decode"):
        state.install(10, [valid_chunk, chunk], compute_snapshot_digest(10, [valid_chunk, chunk]))
    assert compute_digest(state) == before


def test_snapshot_in_progress_survives_install() -> None:
    state = make_state()
    apply_history(state, [make_command(1, BankOp(DEPOSIT, 17, 100))], [])
    expected = compute_digest(state)
    builder = state.begin_snapshot()
    state.install(*make_snapshot())
    while builder.next_chunk() is not None:
        pass
    assert builder.digest() == expected


KEY_PATTERNS = {
    "consecutive": lambda number: number,
    "1024 apart": lambda number: 5 + 1024 * number,
    "far apart": lambda number: number * 2**33,
}


@pytest.mark.parametrize("name", KEY_PATTERNS)
@pytest.mark.stage("checks")
def test_chunk_and_shard_sizes_are_bounded_for_any_key_pattern(name: str) -> None:
    """Work is measured in bytes and rows, because timing depends on the host."""
    state = make_state()
    accounts = [KEY_PATTERNS[name](number) for number in range(60_000)]
    state.apply(0, [make_command(1, BankOp(DEPOSIT, account, 1), client=account) for account in accounts])
    builder = state.begin_snapshot()
    chunks: list[bytes] = []
    while (chunk := builder.next_chunk()) is not None:
        chunks.append(chunk)
    assert max(map(len, chunks)) < 2 * LIMITS.chunk_bytes
    assert max(len(shard) for table in state.tables().values() for shard in table._shards) <= LIMITS.shard_rows
    other = make_state()
    other.install(builder.slot, chunks, builder.digest())
    assert dump_tables(other) == dump_tables(state)
