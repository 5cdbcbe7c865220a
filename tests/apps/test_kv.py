"""Tests for the key-value state machine: semantics, limits, encodings and snapshots."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.apps.kv.json import decode_op, decode_result, format_bytes, op_to_json, result_to_json
from paxos_twisted.apps.kv.limits import KV_KEY_BYTES_MAX, KV_PAGE_BYTES_MAX, KV_PAGE_KEYS_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.kv.model import KvModel
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    CompareFailed,
    Delete,
    Deleted,
    Get,
    Increment,
    Incremented,
    InvalidArgument,
    KeyValueStore,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Stored,
    Value,
)
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import Command
from paxos_twisted.statemachine.replay import replay
from paxos_twisted.statemachine.replicated_state import ReplicatedState, UnsupportedCommandError, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import SnapshotError, compute_snapshot_digest
from paxos_twisted.statemachine.state_machine import Footprint
from tests.example_counts import scale_examples

KEYS = st.text(st.sampled_from("ab/\u00e9"), max_size=4)
VALUES = st.binary(max_size=3)
OPS = st.one_of(
    st.builds(Get, KEYS),
    st.builds(Put, KEYS, VALUES),
    st.builds(Delete, KEYS),
    st.builds(CompareAndSet, KEYS, st.none() | VALUES, VALUES),
    st.builds(List, KEYS, KEYS, st.integers(1, 5)),
)


def apply_reference(entries: dict[str, bytes], op: KvOp) -> KvResult:
    """Apply `op` to a plain dictionary and return the result that the store should give."""
    if isinstance(op, List):
        keys = [key for key in sorted(entries) if key.startswith(op.prefix) and key > op.after]
        page_keys = keys[: op.limit]
        return Page(tuple((key, entries[key]) for key in page_keys), len(keys) > len(page_keys))
    if not op.key:
        return InvalidArgument("key")
    match op:
        case Get(key):
            return Value(entries.get(key))
        case Put(key, value):
            entries[key] = value
            return Stored()
        case Delete(key):
            return Deleted(entries.pop(key, None) is not None)
        case CompareAndSet(key, expected, value):
            if entries.get(key) != expected:
                return CompareFailed(key in entries)
            entries[key] = value
            return Stored()


def apply_all(store: KeyValueStore, *ops: KvOp) -> list[KvResult]:
    return [store.apply(op, 1) for op in ops]


@settings(max_examples=scale_examples(300))
@given(st.lists(OPS, max_size=60))
def test_store_matches_dictionary(ops: list[KvOp]) -> None:
    store = KeyValueStore()
    entries: dict[str, bytes] = {}
    for op in ops:
        assert store.apply(op, 1) == apply_reference(entries, op)
    assert dict(store.entries.items()) == entries


@settings(max_examples=scale_examples(100))
@given(st.lists(OPS, max_size=30), st.lists(OPS, max_size=30))
def test_replica_restored_from_snapshot_behaves_identically(before: list[KvOp], after: list[KvOp]) -> None:
    """Installing the snapshot must also replace the key order that the replica's earlier listing built."""

    def make_commands(ops: Sequence[KvOp], first: int) -> list[Command[Any]]:
        return [Command(ClientId(1), -1, first + offset, 1, op) for offset, op in enumerate(ops)]

    source, replica = (ReplicatedState(KeyValueStore(), 10**6) for _ in range(2))
    replica.apply(0, make_commands([Put("a", b"old"), List()], 1))
    source.apply(0, make_commands(before, 1))
    if source.applied <= replica.applied:
        return
    builder = source.begin_snapshot()
    chunks = []
    while (chunk := builder.next_chunk()) is not None:
        chunks.append(chunk)
    replica.install(source.applied, chunks, builder.digest())
    later_commands = make_commands(after, len(before) + 1)
    assert source.apply(source.applied + 1, later_commands) == replica.apply(replica.applied + 1, later_commands)
    assert list(iter_snapshot_chunks(source)) == list(iter_snapshot_chunks(replica))


@pytest.mark.parametrize(
    ("op", "error"),
    [
        pytest.param(Get(""), "key", id="no key"),
        pytest.param(Delete("k" * 513), "key", id="a long key"),
        pytest.param(Get("\u00e9" * 257), "key", id="bytes count, not characters"),
        pytest.param(Put("a", bytes(65537)), "value", id="a long value"),
        pytest.param(CompareAndSet("a", None, bytes(65537)), "value", id="a long value in cas"),
        pytest.param(List("p" * 600), "prefix", id="a long prefix"),
        pytest.param(List("", "p" * 600), "after", id="a long after"),
    ],
)
def test_invalid_argument_is_rejected(op: KvOp, error: str) -> None:
    store = KeyValueStore()
    assert apply_all(store, op) == [InvalidArgument(error)]
    assert len(store.entries) == 0
    assert store.outcome(InvalidArgument(error)) == "rejected"


def test_maximum_sizes_are_accepted() -> None:
    store = KeyValueStore()
    key, value = "\u00e9" * (KV_KEY_BYTES_MAX // 2), bytes(KV_VALUE_BYTES_MAX)
    assert apply_all(store, Put(key, value), Get(key), CompareAndSet(key, value, b""), List(key)) == [
        Stored(),
        Value(value),
        Stored(),
        Page(((key, b""),), False),
    ]


def test_pages_are_limited_in_keys_and_bytes() -> None:
    store = KeyValueStore()
    apply_all(store, *(Put(f"k{number:04}", b"") for number in range(KV_PAGE_KEYS_MAX + 5)))
    (first,) = apply_all(store, List())
    assert isinstance(first, Page)
    assert len(first.pairs) == KV_PAGE_KEYS_MAX
    assert first.more
    (rest,) = apply_all(store, List("", first.pairs[-1][0]))
    assert rest == Page(tuple((f"k{number:04}", b"") for number in range(1000, 1005)), False)
    apply_all(store, *(Put(f"large{number}", bytes(KV_VALUE_BYTES_MAX)) for number in range(3)))
    (large,) = apply_all(store, List("large"))
    assert isinstance(large, Page)
    assert large.more
    assert sum(len(key) + len(value) for key, value in large.pairs) <= KV_PAGE_BYTES_MAX


def test_footprints() -> None:
    footprint = KeyValueStore().footprint
    assert footprint(Get("a")) == Footprint(("a",), writes=False)
    for op in (Put("a", b""), Delete("a"), CompareAndSet("a", None, b"")):
        assert footprint(op) == Footprint(("a",))
    assert footprint(List("a")) == Footprint((), writes=False, everything=True)


def test_only_get_and_list_are_reads() -> None:
    store = KeyValueStore()
    assert [
        store.is_read(op) for op in (Get("a"), List(), Put("a", b""), Delete("a"), CompareAndSet("a", b"", b""))
    ] == [
        True,
        True,
        False,
        False,
        False,
    ]


@pytest.mark.parametrize("name", ["kv"])
def test_application_is_registered(name: str) -> None:
    application = APPLICATIONS[name].state_machine()
    assert application.name == name
    assert {
        application.op_name(op)
        for op in (Get("a"), Put("a", b""), Delete("a"), CompareAndSet("a", None, b""), List(), Increment("a"))
    } == {*application.op_names}


@given(OPS)
def test_operation_encoding_round_trip(op: KvOp) -> None:
    encoded = msgspec.msgpack.encode(op)
    assert msgspec.msgpack.decode(encoded, type=KvOp) == op
    assert decode_op(msgspec.json.encode(op_to_json(op))) == op


@given(
    st.one_of(
        st.just(Stored()),
        st.builds(Value, st.none() | VALUES),
        st.builds(Deleted, st.booleans()),
        st.builds(CompareFailed, st.booleans()),
        st.builds(Page, st.lists(st.tuples(KEYS, VALUES)).map(tuple), st.booleans()),
        st.builds(InvalidArgument, st.text()),
    )
)
def test_result_encoding_round_trip(result: KvResult) -> None:
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(result), type=KvResult) == result
    assert decode_result(msgspec.json.encode(result_to_json(result))) == result


def test_wire_format_is_fixed() -> None:
    """The encodings are documented in docs/wire.md. Changing them breaks mixed-version clusters."""
    pairs = [
        (Get("a"), "9200a161"),
        (Put("a", b"1"), "9301a161c40131"),
        (Delete("a"), "9202a161"),
        (CompareAndSet("a", None, b"1"), "9403a161c0c40131"),
        (List("u/", "u/7", 10), "9404a2752fa3752f370a"),
        (Stored(), "9100"),
        (Value(None), "9201c0"),
        (Deleted(True), "9202c3"),
        (CompareFailed(False), "9203c2"),
        (Page((("a", b"1"),), True), "93049192a161c40131c3"),
        (InvalidArgument("no"), "9205a26e6f"),
    ]
    assert [(message, msgspec.msgpack.encode(message).hex()) for message, _ in pairs] == pairs


@pytest.mark.parametrize(
    ("encoded", "reason"),
    [
        ("9209a161", "Invalid value 9"),
        ("9200c0", "Expected `str`"),
        ("9300a161a161", "length"),
        ("9404a0a000", "Expected `int` >= 1"),
        ("9404a0a0cd03e9", "Expected `int` <= 1000"),
    ],
)
def test_malformed_operation_fails_to_decode(encoded: str, reason: str) -> None:
    with pytest.raises(msgspec.DecodeError, match=reason):
        msgspec.msgpack.decode(bytes.fromhex(encoded), type=KvOp)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"kind":"steal"}', "unknown operation kind 'steal'; expected one of get, put"),
        (b'{"kind":"put","key":"a"}', "value is missing"),
        (b'{"kind":"put","key":"a","value":{"base64":"?"}}', "invalid base64"),
        (b'{"kind":"list","limit":0}', "Expected `int` >= 1"),
    ],
)
def test_invalid_operation_json_is_rejected(line: bytes, reason: str) -> None:
    with pytest.raises(msgspec.ValidationError, match=reason):
        decode_op(line)


def test_empty_result_json_is_rejected() -> None:
    with pytest.raises(msgspec.ValidationError, match="a result must have one of"):
        decode_result(b"{}")


@pytest.mark.parametrize(
    ("value", "text"),
    [(b"plain", "plain"), (b"", ""), ("\u00e9".encode(), "\u00e9"), (b"a\nb", "a\\nb"), (b"\xff\x00", "\\xff\\x00")],
)
def test_format_bytes(value: bytes, text: str) -> None:
    assert format_bytes(value) == text


def test_value_comparison_requires_read_permission() -> None:
    assert KeyValueStore().required_permissions(CompareAndSet("pin", b"1234", b"1234")) == ("read pin", "write pin")
    assert KeyValueStore().required_permissions(CompareAndSet("pin", None, b"1234")) == ("write pin",)


@pytest.mark.parametrize(
    "op",
    [(5, ["a"]), (6, [("a", b"1")], [], []), (7, 7, 1000), (8, "a", b"1", 7, True), (9, 7, ["a"], 0)],
    ids=["multi-get", "update", "keep-alive", "hold", "release"],
)
def test_log_with_removed_operation_is_rejected(op: tuple[object, ...]) -> None:
    state = ReplicatedState(KeyValueStore(), 10**6)
    put, removed = (
        msgspec.msgpack.encode(Command(ClientId(1), -1, 1, 1, operation)) for operation in (Put("a", b""), op)
    )
    replay(state, Slot(0), 1, put)
    with pytest.raises(UnsupportedCommandError, match=r"slot 1 .* this version of kv does not support"):
        replay(state, Slot(1), 1, removed)
    assert state.applied == 0


@pytest.mark.parametrize(("table", "row"), [(2, ("a", (7, 1))), (3, (7, (1000, 1, ["a"]))), (4, (579, 1))])
def test_snapshot_with_removed_table_is_rejected(table: int, row: tuple[object, ...]) -> None:
    chunks = [msgspec.msgpack.encode([(table, 1, msgspec.msgpack.encode(row))])]
    with pytest.raises(SnapshotError, match=f"this version does not support table {table}"):
        ReplicatedState(KeyValueStore(), 10**6).install(Slot(5), chunks, compute_snapshot_digest(Slot(5), chunks))


@pytest.mark.parametrize(
    ("before", "amount", "result", "after"),
    [
        (None, 0, Incremented(0), b"0"),
        (b"9", 1, Incremented(10), b"10"),
        (b"007", -9, Incremented(-2), b"-2"),
        (b"9223372036854775806", 1, Incremented(2**63 - 1), b"9223372036854775807"),
        (b"1", 2**63 - 1, InvalidArgument("overflow"), b"1"),
        (b"-1", -(2**63), InvalidArgument("overflow"), b"-1"),
        *[(text, 1, InvalidArgument("number"), text) for text in (b"", b"-", b"1\n", b"1_0", b"9" * 19, b"0" * 20)],
    ],
)
def test_increment(before: bytes | None, amount: int, result: KvResult, after: bytes) -> None:
    store, model, op = KeyValueStore(), KvModel(), Increment("n", amount)
    if before is not None:
        store.apply(Put("n", before), 1)
    assert store.would_grow_state(op) == (len(after) > len(before or b""))
    assert store.apply(op, 1) == result
    assert store.apply(Get("n"), 1) == Value(after)
    assert model.validate_result(op, result) is None
    assert model.step((before,), op, result) == (after,)
    assert model.step((before,), op, Incremented(42)) is None
    assert decode_op(msgspec.json.encode(op_to_json(op))) == op
    assert decode_result(msgspec.json.encode(result_to_json(result))) == result
