"""Tests for replicated users, permissions and revocation."""

import pytest

from paxos_twisted.apps.bank.state_machine import (
    BALANCE,
    DEPOSIT,
    TRANSFER,
    WITHDRAW,
    BankOp,
    BankResult,
)
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.principal import AuthenticationError, Principal
from paxos_twisted.common.types import NO_SLOT, ClientId, Slot
from paxos_twisted.protocol.command import Command, Rejection, UserChange
from paxos_twisted.statemachine.replicated_state import ReplicatedState, iter_snapshot_chunks
from paxos_twisted.statemachine.snapshot_format import compute_snapshot_digest
from paxos_twisted.statemachine.users import User, UserChangeOutcome, extract_user_id, implies, make_session_id


def make_state() -> ReplicatedState:
    return ReplicatedState(APPLICATIONS["bank"].state_machine(), 1000)


def change_user(state: ReplicatedState, kind: str, name: str, *permissions: str, time_ms: int = 0) -> UserChangeOutcome:
    outcomes: list[UserChangeOutcome] = []
    state.users.pending_changes["nonce"] = outcomes.append
    state.apply(state.applied + 1, [UserChange("nonce", time_ms, kind, name, permissions)])  # type: ignore[arg-type]
    (outcome,) = outcomes
    return outcome


def apply_withdrawal(state: ReplicatedState, user: int, seq: int = 1) -> object:
    withdraw = Command(make_session_id(user, 5), NO_SLOT, seq, 1, BankOp(WITHDRAW, 17, 100))
    (result,) = state.apply(state.applied + 1, [withdraw])
    return result


@pytest.mark.parametrize(
    ("granted", "required", "expected"),
    [
        ("account 1", "account 1", True),
        ("account 1", "account 17", False),
        ("account *", "account 17", True),
        ("account 17", "account *", False),
        ("all", "stop", True),
        ("*", "stop", True),
    ],
)
def test_permission_matching(granted: str, required: str, expected: bool) -> None:
    assert implies(granted, required) is expected


def test_session_id_encodes_user_id() -> None:
    assert extract_user_id(make_session_id(0, 2**63 - 1)) == 0
    assert [extract_user_id(make_session_id(user, 2**63 - 1)) for user in (1, 2**20 - 1)] == [1, 2**20 - 1]
    assert make_session_id(2**20 - 1, 2**63 - 1) == 2**64 - 1, "the largest ID must fit in 64 bits"


def test_forbidden_request_and_its_retries_are_rejected() -> None:
    state = make_state()
    assert change_user(state, "set", "ann") == "done"
    forbidden = Rejection("forbidden", ("account 17",))
    assert apply_withdrawal(state, 1) == forbidden
    assert state.read(BankOp(BALANCE, 17), make_session_id(1, 5), int) == forbidden
    assert change_user(state, "set", "ann", "account 17") == "done"
    assert apply_withdrawal(state, 1) == forbidden, "a retry gets the cached rejection"
    assert apply_withdrawal(state, 1, 2) == BankResult(17, 0, "funds")


@pytest.mark.parametrize(
    ("op", "expected"),
    [
        (BankOp(DEPOSIT, 17, 5), BankResult(17, 105)),
        (BankOp(DEPOSIT, 18, 0), BankResult(18, None)),
        (BankOp(DEPOSIT, 18, -1), BankResult(18, None, "amount")),
        (BankOp(TRANSFER, 17, 5, 18), BankResult(17, 95)),
        (BankOp(TRANSFER, 17, 5, 19), BankResult(17, 95, None, 105)),
    ],
)
def test_balance_is_redacted_for_non_owners(op: BankOp, expected: BankResult) -> None:
    state = make_state()
    state.apply(Slot(0), [Command(ClientId(n), NO_SLOT, 1, 1, BankOp(DEPOSIT, n, 100)) for n in (17, 18, 19)])
    change_user(state, "set", "ann", "account 17", "account 19")
    command = Command(make_session_id(1, 5), NO_SLOT, 1, 1, op)
    for result in state.apply(state.applied + 1, [command, command]):  # The duplicate's result is redacted too.
        assert result == expected


def test_permission_takes_effect_at_its_slot() -> None:
    state = make_state()
    change_user(state, "set", "ann")
    early, late = (Command(make_session_id(1, 5), NO_SLOT, seq, 1, BankOp(BALANCE, 17)) for seq in (1, 2))
    results = state.apply(state.applied + 1, [early, UserChange("", 0, "set", "ann", ("all",)), late])
    assert results == [Rejection("forbidden", ("account 17",)), None, BankResult(17, 0)]


def test_decided_command_is_applied_despite_expired_token() -> None:
    state = make_state()
    # The token expired in 1970.
    assert [change_user(state, "set", "ann", "all"), change_user(state, "token", "ann")] == ["done"] * 2
    assert apply_withdrawal(state, 1) == BankResult(17, 0, "funds")


def test_recreated_user_gets_new_id_and_keeps_revocations() -> None:
    state = make_state()

    def resolve(name: str, issued_ms: int) -> int | str:
        try:
            return state.users.resolve_user_id(Principal("demo", "user", name, issued_ms), 100)
        except AuthenticationError as error:
            return str(error)

    assert resolve("operator", 1) == 0
    assert str(resolve("ann", 1)).startswith("there is no user ann")
    assert [change_user(state, "set", name, "all") for name in ("ann", "bob")] == ["done"] * 2
    assert (resolve("ann", 1), resolve("bob", 1)) == (1, 2)
    assert change_user(state, "revoke", "ann", time_ms=10) == "done"
    assert (str(resolve("ann", 10))[:31], resolve("ann", 11)) == ("the certificate of ann has been", 1)
    assert change_user(state, "delete", "ann", time_ms=20) == "done"
    assert str(resolve("ann", 30)).startswith("there is no user ann")
    assert change_user(state, "set", "ann", "all") == "done"
    assert (str(resolve("ann", 20))[:31], resolve("ann", 21)) == ("the certificate of ann has been", 3)
    assert apply_withdrawal(state, 1) == Rejection("forbidden", ("account 17",)), (
        "this session belongs to the deleted user"
    )
    assert change_user(state, "revoke", "operator", time_ms=30) == "done"
    assert str(resolve("operator", 30)).startswith("the certificate of operator")
    assert (change_user(state, "delete", "operator"), change_user(state, "revoke", "cleo")) == ("operator", "unknown")

    copy = make_state()
    copy.install(
        state.applied,
        list(iter_snapshot_chunks(state)),
        compute_snapshot_digest(state.applied, list(iter_snapshot_chunks(state))),
    )
    assert dict(copy.users.table.items()) == dict(state.users.table.items())
    assert copy.users.resolve_user_id(Principal("demo", "user", "ann", 21), 100) == 3


@pytest.mark.parametrize(
    ("subject", "name"),
    [(("user", "ann"), "ann"), (("user", "operator"), "operator"), (("node", "4"), "node-4")],
    ids=str,
)
def test_postdated_certificate_stays_revoked_after_its_issue_time(subject: tuple[str, str], name: str) -> None:
    users = make_state().users
    users.apply(UserChange("", 0, "set", "ann"))
    users.apply(UserChange("", 10, "revoke", name, issued_ms=(5, 10**9)))
    users.apply(UserChange("", 20, "revoke", name))
    users.apply(UserChange("", 30, "delete", "ann"))
    users.apply(UserChange("", 40, "set", "ann"))
    with pytest.raises(AuthenticationError, match="has been revoked"):
        users.resolve_user_id(Principal("demo", *subject, 10**9), 2 * 10**9)
    users.resolve_user_id(Principal("demo", *subject, 50), 2 * 10**9)


def test_new_password_replaces_only_the_old_password() -> None:
    users = make_state().users
    users.apply(UserChange("", 0, "set", "ann"))
    for kind, token_hash in ("password", "old"), ("token", "first"), ("password", "new"), ("token", "second"):
        users.apply(UserChange("", 0, kind, "ann", token_hash=token_hash))
    assert set(dict(users.tokens.items())) == {"first", "new", "second"}


def test_user_id_never_wraps_around_to_the_operators() -> None:
    state, user_id = make_state(), 2**20 - 2
    state.users.table[user_id] = User("ann", ())
    state.users.rebuild_indexes()
    assert [change_user(state, "set", name) for name in ("bob", "cleo")] == ["done", "full"]
