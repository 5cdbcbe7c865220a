"""Tests for applications that are defined by methods: calls, time, timers, topics, keys and versions."""

from decimal import Decimal
from itertools import count, permutations
from typing import Any

import msgspec
import pytest

from paxos_twisted.api import (
    Application,
    Declined,
    QuotaPolicy,
    Record,
    Rejected,
    Table,
    Topic,
    Topics,
    command,
    query,
    replace,
)
from paxos_twisted.apps.registry import load_class
from paxos_twisted.common.limits import SNAPSHOT_CHUNK_BYTES_MAX
from paxos_twisted.protocol.command import Command, TimedCommand, add_time
from paxos_twisted.server.clients.codec import RequestCodec
from paxos_twisted.statemachine.applications.methods import get_interface, unwrap_result
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.rules import STRICT_FORMAT
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest

T0 = 1_700_000_000_000
CLIENTS = count(1000)


class Replica:
    """A replicated state that is called by method."""

    def __init__(self, cls: type[Application], *, is_ordered: bool = True) -> None:
        self.cls = cls
        self.state = ReplicatedState(load_class(cls).state_machine(), 10**6, is_ordered=is_ordered)

    @property
    def app(self) -> Any:
        return self.state.application.application

    def make_op(self, method: Any, *args: Any) -> Any:
        return get_interface(self.cls).find(method).make_op(args, {})

    def apply(self, op: Any, at_ms: int = T0, client: int = 0) -> Any:
        entry = TimedCommand(client or next(CLIENTS), -1, 1, 1, op, at_ms)
        return unwrap_result(self.state.apply(self.state.applied + 1, [entry])[0])

    def call(self, method: Any, *args: Any, at_ms: int = T0) -> Any:
        return self.apply(self.make_op(method, *args), at_ms)

    def run_timers(self, at_ms: int) -> None:
        for op in self.state.application.due_operations(at_ms):
            self.apply(op, at_ms)

    def digest(self) -> str:
        return compute_snapshot_digest(self.state.applied, list(iter_snapshot_chunks(self.state)))

    def restore(self) -> Replica:
        copy = Replica(self.cls)
        copy.state.install(self.state.applied, list(iter_snapshot_chunks(self.state)), self.digest())
        return copy


class Hold(Record):
    until_ms: int


class Seats(Application):
    def __init__(self) -> None:
        self.holds = Table("holds", str, Hold)
        self.changes = Topics("changes", str, keep=3)
        self.audit = Topic("audit", str)

    @command(keys="seat", topics="changes/{seat}")
    def hold(self, seat: str, is_refused: bool = False) -> Hold:
        self.holds[seat] = hold = Hold(self.context.now_ms + 100)
        self.context.schedule(hold.until_ms, Seats.release, seat)
        self.changes[seat].publish("held")
        if is_refused:
            raise Rejected("refused", f"{seat} is refused")
        return hold

    @command(keys="seat", topics="changes/{seat}", internal=True)
    def release(self, seat: str) -> None:
        self.changes[seat].publish("released")
        del self.holds[seat]

    @command(keys="seat")
    def confirm(self, seat: str) -> None:
        self.context.cancel(self.holds[seat].until_ms, Seats.release, seat)

    @command(topics="audit")
    def note(self, text: str) -> int:
        return self.audit.publish(text)

    @command
    def forget(self, seat: str) -> None:
        self.holds.pop(seat, None)
        del self.changes[seat]

    @command
    def tick(self) -> int:
        return self.context.now_ms

    @query
    def peek(self) -> int:
        return self.context.now_ms


def test_rejection_undoes_rows_events_and_timers() -> None:
    replica = Replica(Seats)
    assert replica.call(Seats.hold, "1A", True) == Declined("refused", "1A is refused")
    assert not any(replica.state.application.tables())
    assert not replica.state.failures


def test_time_does_not_go_back_for_commands_without_keys() -> None:
    replica = Replica(Seats)
    assert [replica.call(Seats.tick, at_ms=T0 + offset) for offset in (5, 2, 7)] == [T0 + 5, T0 + 5, T0 + 7]
    assert replica.restore().call(Seats.tick, at_ms=T0) == T0 + 7
    assert replica.state.read(replica.make_op(Seats.peek), 1, lambda: T0).value == T0 + 7


def test_timer_runs_once_and_not_early() -> None:
    replica = Replica(Seats)
    replica.call(Seats.hold, "1A")
    assert not replica.state.application.due_operations(T0 + 99)
    (timer,) = replica.restore().state.application.due_operations(T0 + 100)
    replica.apply(timer, T0 + 99)
    assert "1A" in replica.app.holds
    replica.apply(timer, T0 + 100)
    replica.apply(timer, T0 + 101)
    assert replica.app.changes["1A"].read() == (0, ["held", "released"])
    assert not replica.state.failures


def test_canceled_timer_does_not_run_even_if_it_was_proposed() -> None:
    replica = Replica(Seats)
    replica.call(Seats.hold, "1A")
    (timer,) = replica.state.application.due_operations(T0 + 100)
    replica.call(Seats.confirm, "1A")
    replica.apply(timer, T0 + 100)
    assert "1A" in replica.app.holds


def test_failing_timer_is_undone_logged_and_dropped() -> None:
    replica = Replica(Seats)
    replica.call(Seats.hold, "1A")
    replica.call(Seats.forget, "1A")
    replica.run_timers(T0 + 100)
    (failure,) = replica.state.failures
    assert "del self.holds[seat]" in failure.text
    assert not replica.app.changes["1A"].positions
    assert not replica.state.application.due_operations(T0 + 10**6)


def test_topic_is_bounded_and_never_reuses_positions() -> None:
    replica = Replica(Seats)
    for _ in range(5):
        replica.call(Seats.hold, "1A")
    assert replica.app.changes["1A"].positions == range(2, 5)
    replica.call(Seats.forget, "1A")
    replica.call(Seats.hold, "1A")
    assert replica.app.changes["1A"].read() == (5, ["held"])


def test_commands_that_do_not_conflict_commute() -> None:
    setup = Replica(Seats)
    setup.call(Seats.hold, "3C")
    (timer,) = setup.state.application.due_operations(T0 + 100)
    ops = [setup.make_op(Seats.hold, "1A"), setup.make_op(Seats.hold, "2B"), setup.make_op(Seats.note, "x"), timer]
    footprints = [setup.state.application.footprint(op) for op in ops]
    assert [footprint.keys[0] for footprint in footprints] == ["1A", "2B", "audit", "3C"]
    assert setup.state.application.footprint(setup.make_op(Seats.tick)).everything
    digests = set()
    for order in permutations(enumerate(ops, 2)):
        replica = Replica(Seats, is_ordered=False)
        replica.apply(setup.make_op(Seats.hold, "3C"), client=1)
        for client, op in order:
            replica.apply(op, T0 + 100 * client, client)
        digests.add(replica.digest())
    assert len(digests) == 1


class Receipt(Record):
    fee: Decimal = 0  # type: ignore[assignment]


class Till(Application):
    @command
    def pay(self, items: list[Any], tip: Decimal = 0) -> Receipt:  # type: ignore[assignment]
        items.clear()
        return Receipt()


def test_cached_result_is_what_a_snapshot_restores() -> None:
    replica = Replica(Till)
    op = replica.make_op(Till.pay, [1])
    assert replica.apply(op, client=7) == replica.apply(op, client=7) == Receipt(Decimal(0))
    assert op.items == [1], "a retry is compared with the operation"
    assert replica.restore().digest() == replica.digest()


def test_proposer_applies_what_the_log_decodes_to() -> None:
    state, raw = Replica(Till).state, msgspec.msgpack.encode([1, 7, -1, 1, 1, ["pay", []]])
    entry, proposed = add_time(raw, RequestCodec(state.application, supports_read_index=True).decode(raw), T0)
    assert repr(state.decode_run(0, 1, entry)) == repr([proposed])


@pytest.mark.parametrize("depth", [40, 900, 5000])
def test_deep_request_is_refused_before_it_is_proposed(depth: int) -> None:
    codec = RequestCodec(Replica(Till).state.application, supports_read_index=True)
    prefix = msgspec.msgpack.encode([1, 7, -1, 1, 1, ["pay", None]])[:-1]
    assert isinstance(codec.decode(prefix + b"\x91" * 30 + b"\x01"), Command)
    deep = b"\x91" * depth + b"\x01"
    for value in deep, b"\x91\x82\x00" + deep + b"\x00\x00":  # A duplicate key hides the second one.
        with pytest.raises(ValueError, match="nested"):
            codec.decode(prefix + value)


def test_clients_cannot_choose_the_time_or_call_internal_commands() -> None:
    codec = RequestCodec(Replica(Seats).state.application, supports_read_index=True)
    for request in [26, 7, -1, 1, 1, ["tick"], T0], [1, 7, -1, 1, 1, ["release", "1A"]]:
        with pytest.raises(msgspec.ValidationError):
            codec.decode(msgspec.msgpack.encode(request))


class PricedHold(Hold):
    price: Decimal = Decimal(5)


class SeatsV2(Seats):
    version = 2

    def __init__(self) -> None:
        super().__init__()
        self.priced = self.holds.extend_rows(PricedHold)

    def hold(self, seat: str, is_refused: bool = False, price: int = 7) -> PricedHold:
        super().hold(seat, is_refused)
        self.priced[seat] = replace(self.priced[seat], price=Decimal(price))
        return self.priced[seat]


def test_new_version_extends_rows_and_keeps_old_requests_working() -> None:
    replica = Replica(SeatsV2)
    versions, old_op = replica.state.installed_versions, replica.make_op(Seats.hold, "1A")
    replica.state.activate_version(versions.supported[0])
    assert replica.apply(old_op, client=99) == Hold(T0 + 100)
    replica.state.activate_version(versions.newest)
    assert replica.app.holds["1A"] == PricedHold(T0 + 100, Decimal(5))
    assert replica.apply(old_op, client=99) == Hold(T0 + 100), "a retry"
    assert replica.call(Seats.hold, "2B") == Hold(T0 + 100), "an old client"
    assert replica.app.holds["2B"].price == 7
    assert replica.call(SeatsV2.hold, "3C", False, 9) == PricedHold(T0 + 100, Decimal(9))
    assert replica.restore().digest() == replica.digest()
    replica.run_timers(T0 + 100)
    assert not replica.app.holds


def test_new_field_needs_a_default_of_its_own_type() -> None:
    class Inexact(Hold):
        price: Decimal = 0  # type: ignore[assignment]

    with pytest.raises(TypeError, match=r"Inexact\.price needs a default of exactly its type"):
        Table("holds", str, Hold).extend_rows(Inexact)


class Base(Record):
    number: int


class Extended(Base):
    price: Decimal = 0  # type: ignore[assignment]


class Careless(Application, QuotaPolicy):
    def __init__(self) -> None:
        self.rows = Table("rows", int, Extended)
        self.tags = Table("tags", int, tuple[str, ...])
        self.steps = Topic("steps", int)

    def rebuild_indexes(self) -> None:
        if self.rows:
            self.best = 1

    def would_grow_state(self, method: str, arguments: Any) -> bool:
        return self.context.now_ms > 0

    @command
    def store(self) -> Extended:
        self.rows[0] = Base(1)
        self.tags[0] = set("replicated")
        return Base(1)

    @command
    def rank(self) -> None:
        self.best = 2

    @command
    def append(self, text: str) -> None:
        self.tags[1] = (*self.tags.get(1, ()), text)

    @command
    def start(self) -> None:
        self.context.schedule(self.context.now_ms, Careless.step)

    @command(internal=True)
    def step(self) -> None:
        if self.steps.publish(0) < 2:
            self.context.schedule(self.context.now_ms, Careless.step)


def test_values_of_a_similar_type_are_stored_alike_on_all_replicas() -> None:
    replica = Replica(Careless)
    replica.state.application.format = STRICT_FORMAT  # Later formats refuse them.
    replica.call(Careless.store)
    assert replica.app.tags[0] == tuple(sorted(set("replicated")))
    assert replica.restore().digest() == replica.digest()


def test_hooks_cannot_make_replicas_differ() -> None:
    replica = Replica(Careless)
    replica.call(Careless.store)
    assert replica.restore().call(Careless.rank) == replica.call(Careless.rank)
    with pytest.raises(RuntimeError, match="would_grow_state cannot use the context"):
        replica.state.application.would_grow_state(replica.make_op(Careless.rank))


def test_row_larger_than_a_chunk_is_split() -> None:
    replica = Replica(Careless)
    for _ in range(11):
        replica.call(Careless.append, "x" * 400_000)
    replica.call(Careless.store)
    assert max(map(len, iter_snapshot_chunks(replica.state))) < SNAPSHOT_CHUNK_BYTES_MAX
    assert dict(replica.restore().app.tags) == dict(replica.app.tags)


def test_timer_can_set_itself_again_for_the_same_time() -> None:
    replica = Replica(Careless)
    replica.call(Careless.start)
    for _ in range(5):
        replica.run_timers(T0)
    assert replica.app.steps.positions == range(3)


class SeatsWithReasons(Seats):
    version = 2

    @command
    def release(self, seat: str, reason: str = "") -> bool:
        super().release(seat)
        return True

    @command
    def confirm(self, seat: str) -> None:
        self.context.cancel(self.holds[seat].until_ms, SeatsWithReasons.release, seat)


def test_timers_and_options_carry_over_to_a_new_signature() -> None:
    replica = Replica(SeatsWithReasons)
    for seat in "1A", "2B":
        replica.call(Seats.hold, seat)
    replica.call(Seats.confirm, "1A")
    replica.run_timers(T0 + 100)
    assert (list(replica.app.holds), replica.state.failures) == (["1A"], [])
    assert replica.state.application.footprint(replica.make_op(Seats.confirm, "1A")).keys == ("1A",)
