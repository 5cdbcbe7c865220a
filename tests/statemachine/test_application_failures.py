"""An application that raises: the operation is undone, refused alike at every replica, and no process ends."""

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

import msgspec
import pytest

from paxos_twisted.apps.auction import state_machine as auction
from paxos_twisted.apps.auction.limits import AUCTION_EVENTS_MAX
from paxos_twisted.apps.auction.state_machine import AuctionHouse, Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.bank.state_machine import DEPOSIT, Bank, BankOp, BankSeries
from paxos_twisted.apps.chat import state_machine as chat
from paxos_twisted.apps.chat.state_machine import Chat, History, Post, Rooms
from paxos_twisted.apps.chat.state_machine import Remove as RemoveRoom
from paxos_twisted.apps.kv import state_machine as kv
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, KeyValueStore, List, Put
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import Command, Refusal, Series
from paxos_twisted.statemachine.application import Application
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of
from paxos_twisted.statemachine.sessions import FAILED

CLIENT = ClientId(7)


def command(seq: int, op: Any, ack: int = 1) -> Command[Any]:
    return Command(client=CLIENT, birth=-1, seq=seq, ack=ack, op=op)


def do(state: ReplicatedState, *commands: Any) -> list[Any]:
    return state.apply(Slot(state.applied + 1), commands)


def rows(application: Application) -> bytes:
    return msgspec.msgpack.encode([list(table.items()) for table in application.tables()])


def digest(state: ReplicatedState) -> str:
    return digest_of(state.applied, list(pieces_of(state)))


class Mistake(Exception):
    """What the application raises."""


class RaiseAt:
    """Lets the code of a file raise before the line that it would execute after `line` others."""

    def __init__(self, file: str, line: int) -> None:
        self._file, self._left = file, line
        self.has_raised = False

    def __enter__(self) -> "RaiseAt":
        sys.settrace(self._trace)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)

    def _trace(self, frame: FrameType, event: str, _: Any) -> Any:
        code = frame.f_code
        if self.has_raised or code.co_filename != self._file or code.co_name == "stamp":
            return None
        if event == "line":
            self._left -= 1
            if self._left < 0:
                self.has_raised = True
                raise Mistake
        return self._trace


def post(number: int, room: str = "hall") -> Post:
    return Post(room, number.to_bytes(16, "big"), "ann", "x" * 1900, 5)


BIDS = [Bid("lamp", "ann", amount) for amount in range(1, AUCTION_EVENTS_MAX)]

LIVES: list[tuple[Callable[[], Application], Any, list[Any], list[Any]]] = [
    (
        KeyValueStore,
        kv,
        [Put("a", b"1"), Put("b", b"2"), List()],
        [Put("c", b"3"), Put("a", b"4"), CompareAndSet("b", b"2", b"5"), Delete("a"), List(), Get("b")],
    ),
    (
        Chat,
        chat,
        [post(number) for number in range(67)],  # the room is full: a further message pushes others out
        [post(1000), post(1001, "new"), post(3), Rooms(), History("hall"), RemoveRoom("new"), RemoveRoom("hall")],
    ),
    (
        AuctionHouse,
        auction,
        [Start("vase", 100, 5), Start("lamp", 0), Start("old", 0), *BIDS, Close("old")],
        [
            Bid("lamp", "bob", 999),
            Bid("vase", "bob", 9, 200),
            Status("vase", "", 200),
            Close("lamp"),
            Start("lamp"),
            Remove("old"),
            Auctions(),
        ],
    ),
]
"""Applications, their modules, what was done before, and what is tried."""


@pytest.mark.parametrize(("make", "module", "before", "ops"), LIVES, ids=["kv", "chat", "auction"])
def test_wherever_an_application_raises_all_is_as_it_was(
    make: Callable[[], Application], module: Any, before: list[Any], ops: list[Any]
) -> None:
    state, untouched = ReplicatedState(make(), 10**6), ReplicatedState(make(), 10**6)
    seq = 0
    for op in before:
        seq += 1
        assert do(state, command(seq, op, ack=seq)) == do(untouched, command(seq, op, ack=seq))
    for op in ops:
        was = rows(state.application)
        for line in range(10_000):
            seq += 1
            with RaiseAt(module.__file__, line) as mistake:
                (result,) = do(state, command(seq, op, ack=seq))
            if not mistake.has_raised:
                break
            assert result is FAILED
            assert rows(state.application) == was, f"line {line} of {op}"
        assert line > 1
        assert do(untouched, command(seq, op, ack=seq)) == [result]
        assert rows(state.application) == rows(untouched.application)
        assert state.application.due(10**12) == untouched.application.due(10**12)
        assert "Mistake" in state.failures[-1].text
        assert type(op).__name__ in state.failures[-1].text


class Brittle(KeyValueStore):
    """Raises in the middle of its work at some values."""

    raised: type[Exception] = Mistake

    def apply(self, op: Any, client: int) -> Any:
        result = super().apply(op, client)
        if isinstance(op, Put) and op.value == b"no":
            raise self.raised
        return result


def test_replicas_refuse_alike_for_ever_and_count_the_slot() -> None:
    first, second = ReplicatedState(Brittle(), 10**6), ReplicatedState(Brittle(), 10**6)
    failing = command(2, Put("a", b"no"))
    for state in (first, second):
        results = do(state, command(1, Put("a", b"1")), failing, command(3, Get("a")), failing)
        assert results[1] == results[3] == Refusal("failed")
        assert results[2] == kv.Value(b"1")
        assert (state.commands_applied, state.duplicates) == (3, 1)
    assert digest(first) == digest(second)
    # One that was repaired meanwhile, and learns it from a snapshot: a late copy must not succeed now.
    repaired = ReplicatedState(KeyValueStore(), 10**6)
    repaired.install(first.applied, list(pieces_of(first)), digest(first))
    assert do(repaired, failing) == [Refusal("failed")]


def test_a_first_operation_of_a_session_may_fail() -> None:
    state = ReplicatedState(Brittle(), 10**6)
    assert do(state, command(1, Put("a", b"no")), command(1, Put("a", b"no"))) == [FAILED, FAILED]
    assert not state.application.entries  # type: ignore[attr-defined]


@pytest.mark.parametrize("error", [MemoryError, RecursionError, OSError])
def test_what_may_happen_to_one_replica_only_ends_it(error: type[Exception]) -> None:
    state = ReplicatedState(Brittle(), 10**6)
    state.application.raised = error  # type: ignore[attr-defined]
    with pytest.raises(error):
        do(state, command(1, Put("a", b"no")))


@pytest.mark.parametrize("is_ordered", [True, False])
def test_an_application_that_cannot_say_how_large_it_is_goes_on(
    is_ordered: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def size(self: KeyValueStore) -> int:
        raise Mistake

    monkeypatch.setattr(KeyValueStore, "size", size)
    state = ReplicatedState(KeyValueStore(), 10**6, is_ordered=is_ordered)
    results = [do(state, command(seq, Put("a", b"1"))) for seq in range(1, 10)]
    assert results == [[kv.Done()]] * 9
    assert not state.wants_barrier
    assert "how large the state is" in state.failures[0].text


class BrittleBank(Bank):
    """Knows one operation less than it should. Writes as applications do that need not be fast."""

    def apply(self, op: BankOp, client: int) -> Any:
        self.accounts.writable(op.account)
        result = super().apply(op, client)
        if op.amount == 13:
            raise Mistake
        return result

    def apply_series(self, ops: Any, client: int) -> Any:
        return Application.apply_series(self, ops, client)


def test_a_series_fails_as_a_whole() -> None:
    state = ReplicatedState(BrittleBank(), 10**6)
    ops = [BankOp(DEPOSIT, account, amount) for account, amount in ((1, 5), (2, 6), (3, 13), (4, 7))]
    series: Series[Any] = Series(CLIENT, -1, 1, 1, BankSeries.of(ops))
    assert do(state, series, None, None, None) == [FAILED, None, None, None]
    assert not state.application.accounts  # type: ignore[attr-defined]
    assert do(state, series, None, None, None) == [FAILED, None, None, None]
    assert (state.commands_applied, state.duplicates) == (4, 4)


# --- A number that is used again


@pytest.mark.parametrize("is_installed", [False, True])
def test_another_operation_under_a_used_number_is_told_so(is_installed: bool) -> None:
    state = ReplicatedState(KeyValueStore(), 10**6)
    first, other = command(1, Put("a", b"1")), command(1, Put("a", b"2"))
    do(state, first)
    if is_installed:  # the mark is part of the state
        installed = ReplicatedState(KeyValueStore(), 10**6)
        installed.install(state.applied, list(pieces_of(state)), digest(state))
        state = installed
    assert do(state, other, first, command(2, Get("a"))) == [Refusal("reused"), kv.Done(), kv.Value(b"1")]


def test_a_repetition_that_was_stamped_anew_is_the_same_operation() -> None:
    state = ReplicatedState(AuctionHouse(), 10**6)
    first, again, other = (
        command(1, op) for op in (Start("vase", 0, at=5), Start("vase", 0, at=9), Start("vase", 1, at=5))
    )
    (opened,) = do(state, first)
    assert do(state, again, other) == [opened, Refusal("reused")]
