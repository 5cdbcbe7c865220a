"""The key-value store against a dictionary, its limits, its codec, and its lists after snapshots."""

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.apps.kv.json import op_json, read_op, read_result, result_json, show
from paxos_twisted.apps.kv.limits import (
    KV_KEY_BYTES_MAX,
    KV_OWNER_KEYS_MAX,
    KV_PAGE_BYTES_MAX,
    KV_PAGE_KEYS_MAX,
    KV_VALUE_BYTES_MAX,
)
from paxos_twisted.apps.kv.state_machine import (
    Changed,
    CompareAndSet,
    Delete,
    Deleted,
    Denied,
    Different,
    Done,
    Get,
    Hold,
    KeepAlive,
    KeyValueStore,
    KvOp,
    KvResult,
    List,
    Locked,
    Look,
    Otherwise,
    Page,
    Pair,
    Put,
    Release,
    Update,
    Value,
    Values,
    mark_of,
    place_of,
)
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.core.application import Footprint
from paxos_twisted.core.command import Command
from paxos_twisted.core.replicated import ReplicatedState, digest_of, pieces_of
from paxos_twisted.types import ClientId, Slot

KEYS = st.text(st.sampled_from("ab/\u00e9"), max_size=4)
VALUES = st.binary(max_size=3)
PAIRS = st.lists(st.builds(Pair, KEYS, st.none() | VALUES), max_size=2).map(tuple)
OPS = st.one_of(
    st.builds(Get, KEYS),
    st.builds(Put, KEYS, VALUES),
    st.builds(Delete, KEYS),
    st.builds(CompareAndSet, KEYS, st.none() | VALUES, VALUES),
    st.builds(List, KEYS, KEYS, st.integers(1, 5)),
    st.builds(Look, st.lists(KEYS, max_size=3).map(tuple)),
    st.builds(Update, PAIRS, PAIRS, PAIRS),
)


def expected(held: dict[str, bytes], op: KvOp) -> KvResult:
    """The store by the plainest code."""
    if isinstance(op, List):
        keys = [key for key in sorted(held) if key.startswith(op.prefix) and key > op.after]
        shown = keys[: op.limit]
        return Page(tuple((key, held[key]) for key in shown), len(keys) > len(shown))
    if isinstance(op, Look):
        return Values(tuple(held.get(key) for key in op.keys)) if all(op.keys) else Denied("key")
    if isinstance(op, Update):
        return updated(held, op)
    assert isinstance(op, Get | Put | Delete | CompareAndSet)
    if not op.key:
        return Denied("key")
    match op:
        case Get(key):
            return Value(held.get(key))
        case Put(key, value):
            held[key] = value
            return Done()
        case Delete(key):
            return Deleted(held.pop(key, None) is not None)
        case CompareAndSet(key, wanted, value):
            if held.get(key) != wanted:
                return Different(key in held)
            held[key] = value
            return Done()


def updated(held: dict[str, bytes], op: Update) -> KvResult:
    if not all(pair.key for pair in op.then + op.when + op.otherwise):
        return Denied("key")
    wrong = [place for place, pair in enumerate(op.when) if held.get(pair.key) != pair.value]
    if wrong and not op.otherwise:
        return Different(op.when[wrong[0]].key in held, wrong[0])
    for pair in op.otherwise if wrong else op.then:
        held.pop(pair.key, None)
        if pair.value is not None:
            held[pair.key] = pair.value
    return Otherwise() if wrong else Done()


def run(store: KeyValueStore, *ops: KvOp) -> list[KvResult]:
    return [store.apply(op, 1) for op in ops]


@settings(max_examples=300, deadline=None)
@given(st.lists(OPS, max_size=60))
def test_it_behaves_like_a_dictionary(ops: list[KvOp]) -> None:
    store = KeyValueStore()
    held: dict[str, bytes] = {}
    for op in ops:
        assert store.apply(op, 1) == expected(held, op)
    assert dict(store.entries.items()) == held


@settings(max_examples=100, deadline=None)
@given(st.lists(OPS, max_size=30), st.lists(OPS, max_size=30))
def test_a_replica_from_a_snapshot_goes_on_in_the_same_way(before: list[KvOp], after: list[KvOp]) -> None:
    """Lists, too: the order of the keys is no part of the snapshot, and the other replica had one already."""

    def commands(ops: Sequence[KvOp], first: int) -> list[Command[Any]]:
        return [Command(ClientId(1), -1, first + at, 1, op) for at, op in enumerate(ops)]

    one, other = (ReplicatedState(KeyValueStore(), 10**6) for _ in range(2))
    other.apply(0, commands([Put("a", b"old"), List()], 1))
    one.apply(0, commands(before, 1))
    if one.applied <= other.applied:
        return
    picture = one.photograph()
    pieces = []
    while (piece := picture.next_piece()) is not None:
        pieces.append(piece)
    other.install(one.applied, pieces, picture.digest())
    more = commands(after, len(before) + 1)
    assert one.apply(one.applied + 1, more) == other.apply(other.applied + 1, more)
    assert list(pieces_of(one)) == list(pieces_of(other))


@pytest.mark.parametrize(
    ("op", "error"),
    [
        pytest.param(Get(""), "key", id="no key"),
        pytest.param(Delete("k" * 513), "key", id="a long key"),
        pytest.param(Get("\u00e9" * 257), "key", id="bytes count, not characters"),
        pytest.param(Put("a", bytes(65537)), "value", id="a long value"),
        pytest.param(CompareAndSet("a", None, bytes(65537)), "value", id="or in cas"),
        pytest.param(Update((Pair("a", b""), Pair("", b""))), "key", id="no key among others"),
        pytest.param(Update((Pair("a", bytes(40000)), Pair("b", bytes(40000)))), "size", id="a long update"),
        pytest.param(Hold("a", b"", 7), "owner", id="an owner that has not begun"),
        pytest.param(KeepAlive(7), "owner", id="or has ended"),
        pytest.param(List("p" * 600), "prefix", id="a long prefix"),
        pytest.param(List("", "p" * 600), "after", id="a long after"),
    ],
)
def test_what_cannot_be_done_is_said(op: KvOp, error: str) -> None:
    store = KeyValueStore()
    assert run(store, op) == [Denied(error)]
    assert len(store.entries) == 0
    assert store.outcome(Denied(error)) == "rejected"


def test_the_largest_things_are_let_in() -> None:
    store = KeyValueStore()
    key, value = "\u00e9" * (KV_KEY_BYTES_MAX // 2), bytes(KV_VALUE_BYTES_MAX)
    assert run(store, Put(key, value), Get(key), CompareAndSet(key, value, b""), List(key)) == [
        Done(),
        Value(value),
        Done(),
        Page(((key, b""),), False),
    ]


def test_a_page_is_bounded_in_keys_and_in_bytes_and_continues() -> None:
    store = KeyValueStore()
    run(store, *(Put(f"k{number:04}", b"") for number in range(KV_PAGE_KEYS_MAX + 5)))
    (first,) = run(store, List())
    assert isinstance(first, Page)
    assert len(first.pairs) == KV_PAGE_KEYS_MAX
    assert first.more
    (rest,) = run(store, List("", first.pairs[-1][0]))
    assert rest == Page(tuple((f"k{number:04}", b"") for number in range(1000, 1005)), False)
    run(store, *(Put(f"large{number}", bytes(KV_VALUE_BYTES_MAX)) for number in range(3)))
    (large,) = run(store, List("large"))
    assert isinstance(large, Page)
    assert large.more
    assert sum(len(key) + len(value) for key, value in large.pairs) <= KV_PAGE_BYTES_MAX


def test_operations_touch_their_key_and_lists_read_everything() -> None:
    footprint = KeyValueStore().footprint
    assert footprint(Get("a")) == Footprint(("a",), writes=False)
    for op in (Put("a", b""), Delete("a"), CompareAndSet("a", None, b"")):
        assert footprint(op) == Footprint(("a",))
    assert footprint(List("a")) == Footprint((), writes=False, everything=True)
    assert footprint(Look(("a", "b"))) == Footprint(("a", "b"), writes=False)
    assert footprint(Update((Pair("a", b""),), (Pair("b", None),), (Pair("c", b""),))) == Footprint(("a", "c", "b"))
    assert footprint(KeepAlive(7)) == Footprint((7,))
    assert footprint(Hold("a", b"", 7)) == Footprint(("a", 7))
    assert footprint(Hold("a", b"", 7, is_lock=True)) == Footprint(("a", 7, place_of("a")))
    assert footprint(Release(7, ("a", "b"))) == Footprint((7, "a", "b"))


def test_answers_of_reads_are_not_kept_so_a_session_stays_small() -> None:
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
def test_it_is_registered(name: str) -> None:
    application = APPLICATIONS[name].state_machine()
    assert application.name == name
    assert {
        application.op_name(op)
        for op in (
            Get("a"), Put("a", b""), Delete("a"), CompareAndSet("a", None, b""), List(), Look(()), Update(()),
            KeepAlive(1), Hold("a", b"", 1), Release(1, ()),
        )
    } == {*application.op_names}  # fmt: skip


@given(OPS)
def test_operations_survive_the_wire_and_histories(op: KvOp) -> None:
    encoded = msgspec.msgpack.encode(op)
    assert msgspec.msgpack.decode(encoded, type=KvOp) == op
    assert read_op(msgspec.json.encode(op_json(op))) == op


@given(
    st.one_of(
        st.just(Done()),
        st.builds(Value, st.none() | VALUES),
        st.builds(Deleted, st.booleans()),
        st.builds(Different, st.booleans()),
        st.builds(Page, st.lists(st.tuples(KEYS, VALUES)).map(tuple), st.booleans()),
        st.builds(Denied, st.text()),
    )
)
def test_answers_survive_the_wire_and_histories(result: KvResult) -> None:
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(result), type=KvResult) == result
    assert read_result(msgspec.json.encode(result_json(result))) == result


def test_wire_format_is_fixed() -> None:
    """The bytes of docs/wire.md. Nodes of several versions speak to each other: a change here breaks them."""
    pairs = [
        (Get("a"), "9200a161"),
        (Put("a", b"1"), "9301a161c40131"),
        (Delete("a"), "9202a161"),
        (CompareAndSet("a", None, b"1"), "9403a161c0c40131"),
        (List("u/", "u/7", 10), "9404a2752fa3752f370a"),
        (Done(), "9100"),
        (Value(None), "9201c0"),
        (Deleted(True), "9202c3"),
        (Different(False), "9303c200"),
        (Page((("a", b"1"),), True), "94049192a161c40131c390"),
        (Denied("no"), "9205a26e6f"),
        (Look(("a",)), "920591a161"),
        (Update((Pair("a", b"1"),), (Pair("a", None),)), "94069192a161c401319192a161c090"),
        (KeepAlive(7, 1000), "930707cd03e8"),
        (Hold("a", b"1", 7, True), "9508a161c4013107c3"),
        (Release(7, ("a",), 3), "94090791a16103"),
        (Values((None,)), "920691c0"),
        (Otherwise(), "9107"),
        (Locked(3), "920803"),
    ]
    assert [(message, msgspec.msgpack.encode(message).hex()) for message, _ in pairs] == pairs


@pytest.mark.parametrize(
    ("encoded", "reason"),
    [
        ("920aa161", "Invalid value 10"),
        ("9200c0", "Expected `str`"),
        ("9300a161a161", "length"),
        ("9404a0a000", "Expected `int` >= 1"),
        ("9404a0a0cd03e9", "Expected `int` <= 1000"),
    ],
)
def test_other_operations_do_not_decode(encoded: str, reason: str) -> None:
    with pytest.raises(msgspec.DecodeError, match=reason):
        msgspec.msgpack.decode(bytes.fromhex(encoded), type=KvOp)


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b'{"kind":"steal"}', "unknown kind of operation 'steal'; there are get, put"),
        (b'{"kind":"put","key":"a"}', "needs a value"),
        (b'{"kind":"put","key":"a","value":{"base64":"?"}}', "not base64"),
        (b'{"kind":"list","limit":0}', "Expected `int` >= 1"),
    ],
)
def test_wrong_operations_in_histories(line: bytes, reason: str) -> None:
    with pytest.raises(msgspec.ValidationError, match=reason):
        read_op(line)


def test_a_result_without_anything_is_none() -> None:
    with pytest.raises(msgspec.ValidationError, match="a result needs one of"):
        read_result(b"{}")


@pytest.mark.parametrize(
    ("value", "shown"),
    [(b"plain", "plain"), (b"", ""), ("\u00e9".encode(), "\u00e9"), (b"a\nb", "a\\nb"), (b"\xff\x00", "\\xff\\x00")],
)
def test_values_for_people(value: bytes, shown: str) -> None:
    assert show(value) == shown


# --- Owners


class Watched:
    """A store at one node, whose clock the test moves."""

    def __init__(self) -> None:
        self.state = ReplicatedState(KeyValueStore(), 10**6)
        self.store = self.state.application
        self.now_ms = 0

    def do(self, *ops: KvOp) -> list[KvResult]:
        """Execute operations."""
        return [self.store.apply(op, 1) for op in ops]

    def pass_ms(self, time_ms: int) -> list[Release]:
        """Let time pass, execute what is due, and return it."""
        ended: list[Release] = []
        for _ in range(time_ms // 100):
            self.now_ms += 100
            due = list(self.store.due(self.now_ms))
            self.do(*due)
            ended += due
        return ended


def test_keys_end_some_time_after_their_owner_was_heard_last() -> None:
    node = Watched()
    node.do(KeepAlive(7, 1000), Hold("a", b"1", 7), Hold("b", b"2", 7), Put("c", b"3"), Put("b", b"mine"))
    assert node.pass_ms(900) == []
    node.do(KeepAlive(7))
    assert node.pass_ms(1000) == []
    (ended,) = node.pass_ms(200)
    assert ended.keys == ("a", "b")
    assert node.do(Look(("a", "b", "c"))) == [Values((None, b"mine", b"3"))], "b was given to everybody"
    assert node.do(KeepAlive(7), Hold("a", b"", 7)) == [Denied("owner")] * 2
    assert node.store.size() == KeyValueStore().size() + 2 * 100 + len("bminec3")


def test_an_end_that_comes_behind_a_sign_of_life_is_void() -> None:
    node = Watched()
    node.do(KeepAlive(7, 1000), Hold("a", b"1", 7))
    node.pass_ms(900)
    node.now_ms += 300
    (late,) = node.store.due(node.now_ms)
    assert node.do(KeepAlive(7), late, Get("a")) == [Done(), Deleted(False), Value(b"1")]


@pytest.mark.parametrize("jump_ms", [10**12, -(10**12)])
def test_a_clock_that_jumps_ends_nobody_and_spares_nobody(jump_ms: int) -> None:
    """Nor does it matter what it has shown before."""
    node = Watched()
    node.do(KeepAlive(7, 5000))
    node.pass_ms(1000)
    node.now_ms += jump_ms
    assert node.pass_ms(2000) == []
    assert node.pass_ms(3000) != []


def test_a_node_that_takes_over_waits_as_long_as_if_it_had_just_heard_all() -> None:
    node, other = Watched(), Watched()
    node.do(KeepAlive(7, 1000), Hold("a", b"1", 7))
    node.pass_ms(900)
    pieces = list(pieces_of(node.state))
    other.state.install(Slot(5), pieces, digest_of(Slot(5), pieces))
    assert other.pass_ms(1000) == []
    assert other.pass_ms(200) == [Release(7, ("a",), 2)]


def test_a_lock_has_one_owner_and_numbers_that_rise() -> None:
    node = Watched()
    node.do(KeepAlive(7, 1000), KeepAlive(8, 9000))
    mine, other = (Hold("lock", b"me", owner, is_lock=True) for owner in (7, 8))
    assert node.do(mine, other, mine) == [Locked(1), Different(True), Locked(1)]
    node.pass_ms(1200)
    assert node.do(other, Release(8, ("lock",)), other) == [Locked(2), Deleted(True), Locked(3)]
    assert node.do(Delete("lock"), Release(8, ("lock",)), other) == [Deleted(True), Deleted(False), Locked(4)]
    assert node.do(Put("lock", b""), other) == [Done(), Different(True)], "a key that is no lock"
    assert node.do(List()) == [Page((("lock", b""),), False)]


def test_an_owner_holds_so_many_keys_at_most() -> None:
    node = Watched()
    node.do(KeepAlive(7, 1000), *(Hold(f"k{number:03}", b"", 7) for number in range(KV_OWNER_KEYS_MAX)))
    assert node.do(Hold("one more", b"", 7), Hold("k001", b"", 7)) == [Denied("full"), Done()]
    assert node.do(Release(7, ("k000",)), Hold("one more", b"", 7)) == [Deleted(True), Done()]
    (page,) = node.do(List("one"))
    assert page == Page((("one more", b""),), False, ("one more",))


def test_followers_of_a_key_hear_of_every_way_in_which_it_changes() -> None:
    node = Watched()
    known = mark_of(None)
    for op in (
        Put("a", b"1"),
        CompareAndSet("a", b"1", b"2"),
        Delete("a"),
        Update((Pair("b", b""), Pair("a", b"3"))),
        Update((), (Pair("a", None),), (Pair("a", None),)),
        KeepAlive(7, 1000),
        Hold("a", b"4", 7),
        Release(7, ("a",)),
        Hold("a", b"5", 7, is_lock=True),
        Release(7, ("a",), 4),
    ):
        (result,) = node.do(op)
        if isinstance(op, KeepAlive):
            continue
        assert "a" in node.store.feeds_of(op, result), op
        assert node.store.read_feed("a", known, 1) == (known, (Changed(),)), op
        known = mark_of(node.store.entries.get("a"))
        assert node.store.read_feed("a", known, 1) == (known, ())
    assert node.store.feeds_of(Get("a"), Value(None)) == ()


def test_who_may_only_write_cannot_guess_a_value() -> None:
    assert KeyValueStore().needs(CompareAndSet("pin", b"1234", b"1234")) == ("read pin", "write pin")
    assert KeyValueStore().needs(CompareAndSet("pin", None, b"1234")) == ("write pin",)
