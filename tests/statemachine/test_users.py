"""Who may do what, as every replica decides it."""

import msgspec
import pytest

from paxos_twisted.apps.bank.state_machine import (
    BALANCE,
    DEPOSIT,
    TRANSFER,
    WITHDRAW,
    BankOp,
    BankResult,
    BankSeries,
    Told,
)
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.principal import Stranger, Who
from paxos_twisted.common.types import NO_SLOT, ClientId, Slot
from paxos_twisted.protocol.command import Command, Refusal, Series, UserChange
from paxos_twisted.statemachine.replicated_state import ReplicatedState, digest_of, pieces_of
from paxos_twisted.statemachine.users import Outcome, covers, session_id, user_of


def a_state() -> ReplicatedState:
    return ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)


def change(state: ReplicatedState, kind: str, name: str, *rights: str, time_ms: int = 0) -> Outcome:
    told: list[Outcome] = []
    state.users.waiting["word"] = told.append
    state.apply(state.applied + 1, [UserChange("word", time_ms, kind, name, rights)])  # type: ignore[arg-type]
    (outcome,) = told
    return outcome


def ask(state: ReplicatedState, user: int, seq: int = 1) -> object:
    withdraw = Command(session_id(user, 5), NO_SLOT, seq, 1, BankOp(WITHDRAW, 17, 100))
    (result,) = state.apply(state.applied + 1, [withdraw])
    return result


@pytest.mark.parametrize(
    ("right", "need", "is_enough"),
    [
        ("account 1", "account 1", True),
        ("account 1", "account 17", False),
        ("account *", "account 17", True),
        ("account 17", "account *", False),
        ("all", "stop", True),
        ("*", "stop", True),
    ],
)
def test_a_right_covers_what_it_says(right: str, need: str, is_enough: bool) -> None:
    assert covers(right, need) is is_enough


def test_a_session_says_whose_it_is() -> None:
    assert user_of(session_id(0, 2**63 - 1)) == 0
    assert [user_of(session_id(user, 2**63 - 1)) for user in (1, 2**20 - 1)] == [1, 2**20 - 1]
    assert session_id(2**20 - 1, 2**63 - 1) == 2**64 - 1, "the last that fits into the format"


def test_what_is_forbidden_is_refused_everywhere_and_so_are_its_copies() -> None:
    state = a_state()
    assert change(state, "set", "ann") == "done"
    forbidden = Refusal("forbidden", ("account 17",))
    assert ask(state, 1) == forbidden
    series = Series(ClientId(session_id(1, 6)), NO_SLOT, 1, 1, BankSeries.of([BankOp(WITHDRAW, 17, 100)] * 2))
    assert state.apply(state.applied + 1, [series, None])[0] == forbidden
    assert state.read(BankOp(BALANCE, 17), session_id(1, 5), int) == forbidden
    assert change(state, "set", "ann", "account 17") == "done"
    assert ask(state, 1) == forbidden, "its client was told so"
    assert ask(state, 1, 2) == BankResult(17, 0, "funds")


@pytest.mark.parametrize("is_series", [False, True])
@pytest.mark.parametrize(
    ("op", "told"),
    [
        (BankOp(DEPOSIT, 17, 5), BankResult(17, 105)),
        (BankOp(DEPOSIT, 18, 0), BankResult(18, None)),
        (BankOp(DEPOSIT, 18, -1), BankResult(18, None, "amount")),
        (BankOp(TRANSFER, 17, 5, 18), BankResult(17, 95)),
        (BankOp(TRANSFER, 17, 5, 19), BankResult(17, 95, None, 105)),
    ],
)
def test_only_owners_are_told_a_balance(op: BankOp, told: BankResult, is_series: bool) -> None:
    state, ops = a_state(), BankSeries.of([op])
    state.apply(Slot(0), [Command(ClientId(n), NO_SLOT, 1, 1, BankOp(DEPOSIT, n, 100)) for n in (17, 18, 19)])
    change(state, "set", "ann", "account 17", "account 19")
    command = (
        Series(session_id(1, 5), NO_SLOT, 1, 1, ops) if is_series else Command(session_id(1, 5), NO_SLOT, 1, 1, op)
    )
    for result in state.apply(state.applied + 1, [command, command]):  # a repetition is told no more
        assert (ops.results(msgspec.msgpack.decode(result, type=list[Told]))[0] if is_series else result) == told


def test_a_right_counts_from_its_slot_on() -> None:
    state = a_state()
    change(state, "set", "ann")
    early, late = (Command(session_id(1, 5), NO_SLOT, seq, 1, BankOp(BALANCE, 17)) for seq in (1, 2))
    results = state.apply(state.applied + 1, [early, UserChange("", 0, "set", "ann", ("all",)), late])
    assert results == [Refusal("forbidden", ("account 17",)), None, BankResult(17, 0)]


def test_what_was_decided_is_applied_though_the_token_has_ended() -> None:
    state = a_state()
    assert [change(state, "set", "ann", "all"), change(state, "token", "ann")] == ["done"] * 2  # it ends in 1970
    assert ask(state, 1) == BankResult(17, 0, "funds")


def test_nobody_gets_the_number_of_another_user_or_comes_back_with_an_old_certificate() -> None:
    state = a_state()

    def number(name: str, issued_ms: int) -> int | str:
        try:
            return state.users.number_of(Who("demo", "user", name, issued_ms), 100)
        except Stranger as error:
            return str(error)

    assert number("operator", 1) == 0
    assert str(number("ann", 1)).startswith("there is no user ann")
    assert [change(state, "set", name, "all") for name in ("ann", "bob")] == ["done"] * 2
    assert (number("ann", 1), number("bob", 1)) == (1, 2)
    assert change(state, "log-out", "ann", time_ms=10) == "done"
    assert (str(number("ann", 10))[:31], number("ann", 11)) == ("this certificate of ann was tak", 1)
    assert change(state, "remove", "ann", time_ms=20) == "done"
    assert str(number("ann", 30)).startswith("there is no user ann")
    assert change(state, "set", "ann", "all") == "done"
    assert (str(number("ann", 20))[:31], number("ann", 21)) == ("this certificate of ann was tak", 3)
    assert ask(state, 1) == Refusal("forbidden", ("account 17",)), "a session of the ann before"
    assert change(state, "log-out", "operator", time_ms=30) == "done"
    assert str(number("operator", 30)).startswith("this certificate of operator")
    assert (change(state, "remove", "operator"), change(state, "log-out", "cleo")) == ("operator", "unknown")

    copy = a_state()
    copy.install(state.applied, list(pieces_of(state)), digest_of(state.applied, list(pieces_of(state))))
    assert dict(copy.users.table.items()) == dict(state.users.table.items())
    assert copy.users.number_of(Who("demo", "user", "ann", 21), 100) == 3


@pytest.mark.parametrize(
    ("who", "name"), [(("user", "ann"), "ann"), (("user", "operator"), "operator"), (("node", "4"), "node-4")], ids=str
)
def test_a_certificate_that_was_dated_ahead_does_not_come_back_at_its_date(who: tuple[str, str], name: str) -> None:
    users = a_state().users
    users.apply(UserChange("", 0, "set", "ann"))
    users.apply(UserChange("", 10, "log-out", name, issued_ms=(5, 10**9)))
    users.apply(UserChange("", 20, "log-out", name))
    users.apply(UserChange("", 30, "remove", "ann"))
    users.apply(UserChange("", 40, "set", "ann"))
    with pytest.raises(Stranger, match="was taken back"):
        users.number_of(Who("demo", *who, 10**9), 2 * 10**9)
    users.number_of(Who("demo", *who, 50), 2 * 10**9)
