"""Tests that an application exception is rolled back and rejected identically on every replica."""

import errno
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

import msgspec
import pytest

from paxos_twisted.api import Application, Message, Table, command, get_operation_type
from paxos_twisted.apps.auction import state_machine as auction
from paxos_twisted.apps.auction.limits import AUCTION_EVENTS_MAX
from paxos_twisted.apps.auction.operations import Auctions, Bid, Close, Remove, Start, Status
from paxos_twisted.apps.chat import state_machine as chat
from paxos_twisted.apps.chat.operations import History, Post, Rooms
from paxos_twisted.apps.chat.operations import Remove as RemoveRoom
from paxos_twisted.apps.kv import state_machine as kv
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Delete, Get, KeyValueStore, List, Put
from paxos_twisted.common.types import ClientId, Slot
from paxos_twisted.protocol.command import Command, Rejection
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.optional import HasDeadlines
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.state_machine import StateMachine
from tests.apps.helpers import make_auction_house, make_chat, stamp
from tests.statemachine.helpers import FAILED

CLIENT = ClientId(7)


def make_command(seq: int, op: Any, ack: int = 1) -> Command[Any]:
    return Command(client=CLIENT, session_start=-1, seq=seq, ack=ack, op=op)


def apply_commands(state: ReplicatedState, *commands: Any) -> list[Any]:
    return state.apply(Slot(state.applied + 1), commands)


def encode_rows(application: StateMachine) -> bytes:
    return msgspec.msgpack.encode([list(table.items()) for table in application.tables()])


def compute_digest(state: ReplicatedState) -> str:
    return compute_snapshot_digest(state.applied, list(iter_snapshot_chunks(state)))


class InjectedError(Exception):
    """The exception injected into applications."""


class LineFaultInjector:
    """Context manager that raises `InjectedError` after a given number of lines of `file` have run."""

    def __init__(self, file: str, line: int) -> None:
        self._file, self._remaining_lines = file, line
        self.has_raised = False

    def __enter__(self) -> LineFaultInjector:
        sys.settrace(self._trace)
        return self

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)

    def _trace(self, frame: FrameType, event: str, _: Any) -> Any:
        code = frame.f_code
        if self.has_raised or code.co_filename != self._file:
            return None
        if event == "line":
            self._remaining_lines -= 1
            if self._remaining_lines < 0:
                self.has_raised = True
                raise InjectedError
        return self._trace


def make_post(number: int, room: str = "hall") -> Post:
    return Post(room, number.to_bytes(16, "big"), "ann", "x" * 1900)


BIDS = [Bid("lamp", "ann", amount) for amount in range(1, AUCTION_EVENTS_MAX)]

ROLLBACK_CASES: list[tuple[Callable[[], StateMachine], Any, list[Any], list[Any]]] = [
    (
        KeyValueStore,
        kv,
        [Put("a", b"1"), Put("b", b"2"), List()],
        [Put("c", b"3"), Put("a", b"4"), CompareAndSet("b", b"2", b"5"), Delete("a"), List(), Get("b")],
    ),
    (
        make_chat,
        chat,
        [make_post(number) for number in range(67)],  # Fill the room, so that the next post evicts messages.
        [
            make_post(1000),
            make_post(1001, "new"),
            make_post(3),
            Rooms(),
            History("hall"),
            RemoveRoom("new"),
            RemoveRoom("hall"),
        ],
    ),
    (
        make_auction_house,
        auction,
        [Start("vase", 100), Start("lamp", 0), Start("old", 0), *BIDS, Close("old")],
        [
            Bid("lamp", "bob", 999),
            Bid("vase", "bob", 9),
            Status("vase"),
            Close("lamp"),
            Start("lamp"),
            Remove("old"),
            Auctions(),
        ],
    ),
]
"""Tuples of (application factory, module, setup operations, operations under test)."""


@pytest.mark.parametrize(("factory", "module", "setup_ops", "ops"), ROLLBACK_CASES, ids=["kv", "chat", "auction"])
@pytest.mark.stage("checks")
def test_exception_on_any_line_is_rolled_back(
    factory: Callable[[], StateMachine], module: Any, setup_ops: list[Any], ops: list[Any]
) -> None:
    state, reference = ReplicatedState(factory(), 10**6), ReplicatedState(factory(), 10**6)
    seq = 0
    for op in setup_ops:
        seq += 1
        assert apply_commands(state, make_command(seq, op, ack=seq)) == apply_commands(
            reference, make_command(seq, op, ack=seq)
        )
    for op in ops:
        rows_before = encode_rows(state.application)
        for line in range(10_000):
            seq += 1
            with LineFaultInjector(module.__file__, line) as injector:
                (result,) = apply_commands(state, stamp(make_command(seq, op, ack=seq), 200))
            if not injector.has_raised:
                break
            assert result == FAILED
            assert encode_rows(state.application) == rows_before, f"line {line} of {op}"
        assert line > 1
        assert apply_commands(reference, stamp(make_command(seq, op, ack=seq), 200)) == [result]
        assert encode_rows(state.application) == encode_rows(reference.application)
        if isinstance(state.application, HasDeadlines):
            assert state.application.due_operations(10**12) == reference.application.due_operations(10**12)
        assert "InjectedError" in state.failures[-1].text
        assert type(op).__name__ in state.failures[-1].text


class FailingStore(KeyValueStore):
    """Store that raises after writing the value b"no"."""

    error: Exception | type[Exception] = InjectedError

    def apply(self, op: Any, client: int) -> Any:
        result = super().apply(op, client)
        if isinstance(op, Put) and op.value == b"no":
            raise self.error
        return result


def test_failure_is_cached_identically_on_all_replicas() -> None:
    first, second = ReplicatedState(FailingStore(), 10**6), ReplicatedState(FailingStore(), 10**6)
    failing = make_command(2, Put("a", b"no"))
    for state in (first, second):
        results = apply_commands(state, make_command(1, Put("a", b"1")), failing, make_command(3, Get("a")), failing)
        assert (results[1], results[3]) == (Rejection("failed", detail="InjectedError"), Rejection("failed"))
        assert results[2] == kv.Value(b"1")
        assert (state.commands_applied, state.duplicates) == (3, 1)
    assert compute_digest(first) == compute_digest(second)
    # A replica without the bug installs the snapshot. A late duplicate must still fail there.
    repaired = ReplicatedState(KeyValueStore(), 10**6)
    repaired.install(first.applied, list(iter_snapshot_chunks(first)), compute_digest(first))
    assert apply_commands(repaired, failing) == [Rejection("failed")]


def test_failure_of_first_session_command_is_cached() -> None:
    state = ReplicatedState(FailingStore(), 10**6)
    assert apply_commands(state, make_command(1, Put("a", b"no")), make_command(1, Put("a", b"no"))) == [FAILED, FAILED]
    assert not state.application.entries  # type: ignore[attr-defined]


@pytest.mark.parametrize("error", [MemoryError, ImportError, OSError])
def test_nondeterministic_error_propagates(error: type[Exception]) -> None:
    state = ReplicatedState(FailingStore(), 10**6)
    state.application.error = error(errno.EIO, "failed")  # type: ignore[attr-defined]
    with pytest.raises(error):
        apply_commands(state, make_command(1, Put("a", b"no")))


def test_os_error_without_errno_is_rejected() -> None:
    state = ReplicatedState(FailingStore(), 10**6)
    state.application.error = PermissionError("not the owner")  # type: ignore[attr-defined]
    assert apply_commands(state, make_command(1, Put("a", b"no"))) == [FAILED]


@pytest.mark.parametrize("is_ordered", [True, False])
def test_failing_size_method_does_not_stop_replica(is_ordered: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    def size(self: KeyValueStore) -> int:
        raise InjectedError

    monkeypatch.setattr(KeyValueStore, "size", size)
    state = ReplicatedState(KeyValueStore(), 10**6, is_ordered=is_ordered)
    results = [apply_commands(state, make_command(seq, Put("a", b"1"))) for seq in range(1, 10)]
    assert results == [[kv.Stored()]] * 9
    assert not state.needs_barrier
    assert "computing the state size" in state.failures[0].text


# Sequence number reuse


@pytest.mark.parametrize("is_installed", [False, True])
def test_reused_seq_with_different_operation_is_rejected(is_installed: bool) -> None:
    state = ReplicatedState(KeyValueStore(), 10**6)
    first, other = make_command(1, Put("a", b"1")), make_command(1, Put("a", b"2"))
    apply_commands(state, first)
    if is_installed:  # The operation checksum must survive a snapshot.
        installed = ReplicatedState(KeyValueStore(), 10**6)
        installed.install(state.applied, list(iter_snapshot_chunks(state)), compute_digest(state))
        state = installed
    assert apply_commands(state, other, first, make_command(2, Get("a"))) == [
        Rejection("reused"),
        kv.Stored(),
        kv.Value(b"1"),
    ]


def test_retry_with_new_timestamp_is_deduplicated() -> None:
    state = ReplicatedState(make_auction_house(), 10**6)
    first, retry, other = (
        stamp(make_command(1, Start("vase", duration_ms)), time_ms) for duration_ms, time_ms in ((0, 5), (0, 9), (1, 5))
    )
    (opened,) = apply_commands(state, first)
    assert apply_commands(state, retry, other) == [opened, Rejection("reused")]


class Number(Message):
    value: int


INVALID_RESULTS = (None, 1, Number(2**64), Number("one"))


class Careless(Application):
    name = "careless"

    def __init__(self) -> None:
        self.rows: Table[int, int] = Table("rows", int, int)

    @command
    def answer(self, index: int) -> Number:
        self.rows[0] = 1
        return INVALID_RESULTS[index]


@pytest.mark.parametrize("index", range(len(INVALID_RESULTS)))
def test_invalid_result_is_rejected_and_leaves_snapshots_usable(index: int) -> None:
    machine: Any = get_state_machine_class(Careless)()
    state, op = ReplicatedState(machine, 1000), get_operation_type(Careless, Careless.answer)(index)
    assert apply_commands(state, make_command(1, op), make_command(2, op)) == [FAILED, FAILED]
    assert "returned an invalid" in state.failures[0].text
    assert not machine.application.rows
    state.install(state.applied, list(iter_snapshot_chunks(state)), compute_digest(state))
