"""Tests for application error messages and name validation."""

from typing import Any

import pytest

from paxos_twisted.api import Declined
from paxos_twisted.apps.auction.operations import Bid, Close, Remove, Start, explain_failed_bid
from paxos_twisted.apps.bank.error_messages import format_bank_error
from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp
from paxos_twisted.apps.chat.operations import Post
from paxos_twisted.apps.kv.error_messages import format_kv_error
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Get, KeyValueStore, List, Put
from paxos_twisted.common.names import is_valid_name
from paxos_twisted.statemachine.state_machine import StateMachine
from tests.apps.helpers import make_auction_house, make_chat

MESSAGE_ID = bytes(16)
SHAKING_FACE = "\U0001fae8"  # Only recent versions of Unicode consider it printable.


def get_text(op: Any, result: Declined) -> str:
    return result.text


ERROR_CASES: list[tuple[StateMachine, Any, list[Any], str]] = [
    (Bank(), format_bank_error, [BankOp(9, 1)], "unknown operation 9"),
    (Bank(), format_bank_error, [BankOp(DEPOSIT, 1, -7)], "cannot deposit a negative amount (-7)"),
    (
        Bank(),
        format_bank_error,
        [BankOp(DEPOSIT, 1, 10**15 + 1)],
        "cannot deposit 1000000000000001: the maximum per transaction is 1000000000000000",
    ),
    (Bank(), format_bank_error, [BankOp(WITHDRAW, 17, 5)], "insufficient funds: account 17 has 0, requested 5"),
    (
        Bank(),
        format_bank_error,
        [*[BankOp(DEPOSIT, 2, 10**15)] * 4611, BankOp(DEPOSIT, 1, 10**15), BankOp(TRANSFER, 1, 10**15, 2)],
        "account 2 has 4611000000000000000 and cannot receive 1000000000000000: the maximum balance is "
"4611686018427387904",
    ),
    (KeyValueStore(), format_kv_error, [Get("")], "key must not be empty"),
    (KeyValueStore(), format_kv_error, [Get("k" * 513)], "key must be at most 512 bytes, got 513"),
    (KeyValueStore(), format_kv_error, [Put("a", bytes(65537))], "value must be at most 65536 bytes, got 65537"),
    (KeyValueStore(), format_kv_error, [CompareAndSet("", None, b"")], "key must not be empty"),
    (KeyValueStore(), format_kv_error, [List("p" * 600)], "prefix must be at most 512 bytes, got 600"),
    (KeyValueStore(), format_kv_error, [List("", "p" * 600)], "start key must be at most 512 bytes, got 600"),
    (
        make_chat(),
        get_text,
        [Post("a\x1b", MESSAGE_ID, "", "")],
        r"room name 'a\x1b' contains unprintable characters",
    ),
    (make_auction_house(), explain_failed_bid, [Bid("vase", "ann", 5)], "auction 'vase' does not exist"),
    (make_auction_house(), get_text, [Close("vase")], "auction 'vase' does not exist"),
    (
        make_auction_house(),
        get_text,
        [Start("a\u202e")],
        r"auction name 'a\u202e' contains unprintable characters",
    ),
    (
        make_auction_house(),
        explain_failed_bid,
        [Start("vase", 0), Close("vase"), Bid("vase", "ann", 5)],
        "auction 'vase' is closed",
    ),
    (
        make_auction_house(),
        get_text,
        [Start("vase", 0), Start("vase", 0)],
        "auction 'vase' is open; close it before you restart it",
    ),
    (
        make_auction_house(),
        get_text,
        [Start("vase", 0), Remove("vase")],
        "auction 'vase' is open; close it before you remove it",
    ),
    (
        make_auction_house(),
        explain_failed_bid,
        [Start("vase", 0), Bid("vase", "ann", 0)],
        "bid must be between 1 and 1000000000000000, got 0",
    ),
    (
        make_auction_house(),
        explain_failed_bid,
        [Start("vase", 0), Bid("vase", "ann", 9), Bid("vase", "bob", 5)],
        "5 is not above the highest bid, 9",
    ),
]  # fmt: skip


@pytest.mark.parametrize(
    ("application", "format_error", "ops", "message"), ERROR_CASES, ids=[message for *_, message in ERROR_CASES]
)
def test_error_code_is_formatted_as_message(
    application: StateMachine, format_error: Any, ops: list[Any], message: str
) -> None:
    result = [application.apply(op, 1) for op in ops][-1]
    assert application.outcome(result) == "rejected"
    code = result.reason if isinstance(result, Declined) else result.error
    assert code.isalpha(), "the error code must not include client input"
    assert format_error(ops[-1], result) == message


@pytest.mark.parametrize(
    "name", ["hall", "Zoë & Söhne", "広間", "\U0001f469\u200d\U0001f4bb", SHAKING_FACE, "\u0378", " "]
)
def test_valid_names_do_not_depend_on_unicode_version(name: str) -> None:
    assert is_valid_name(name)


@pytest.mark.parametrize("char", ["\0", "\n", "\x1b", "\x7f", "\x9b", "\u202e", "\u2028", "\u200b", "\ufeff", "\ud800"])
def test_control_and_invisible_characters_are_rejected(char: str) -> None:
    assert not is_valid_name(f"a{char}b")
