"""Codes become sentences, and only outside of the replicated state."""

from typing import Any

import pytest

from paxos_twisted.apps.auction.error_messages import auction_refusal
from paxos_twisted.apps.auction.state_machine import AuctionHouse, Bid, Close, Remove, Start
from paxos_twisted.apps.bank.error_messages import bank_refusal
from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, WITHDRAW, Bank, BankOp
from paxos_twisted.apps.chat.error_messages import chat_refusal
from paxos_twisted.apps.chat.state_machine import Chat, Post
from paxos_twisted.apps.kv.error_messages import kv_refusal
from paxos_twisted.apps.kv.state_machine import CompareAndSet, Get, KeyValueStore, List, Put
from paxos_twisted.apps.names import is_name
from paxos_twisted.statemachine.application import Application

ID = bytes(16)
SHAKING_FACE = "\U0001fae8"  # Unicode 15: Python 3.11 does not know it, Python 3.12 does

REFUSALS: list[tuple[Application, Any, list[Any], str]] = [
    (Bank(), bank_refusal, [BankOp(9, 1)], "unknown operation 9"),
    (Bank(), bank_refusal, [BankOp(DEPOSIT, 1, -7)], "cannot deposit a negative amount (-7)"),
    (
        Bank(),
        bank_refusal,
        [BankOp(DEPOSIT, 1, 10**15 + 1)],
        "cannot deposit 1000000000000001: the most in one transaction is 1000000000000000",
    ),
    (Bank(), bank_refusal, [BankOp(WITHDRAW, 17, 5)], "not enough funds: account 17 holds 0, 5 was requested"),
    (
        Bank(),
        bank_refusal,
        [*[BankOp(DEPOSIT, 2, 10**15)] * 4611, BankOp(DEPOSIT, 1, 10**15), BankOp(TRANSFER, 1, 10**15, 2)],
        "account 2 holds 4611000000000000000 and cannot take 1000000000000000 more: the most is 4611686018427387904",
    ),
    (KeyValueStore(), kv_refusal, [Get("")], "an empty key"),
    (KeyValueStore(), kv_refusal, [Get("k" * 513)], "a key of 513 bytes; 512 are allowed"),
    (KeyValueStore(), kv_refusal, [Put("a", bytes(65537))], "a value of 65537 bytes; 65536 are allowed"),
    (KeyValueStore(), kv_refusal, [CompareAndSet("", None, b"")], "an empty key"),
    (KeyValueStore(), kv_refusal, [List("p" * 600)], "a prefix of 600 bytes; 512 are allowed"),
    (KeyValueStore(), kv_refusal, [List("", "p" * 600)], "a key after which to begin of 600 bytes; 512 are allowed"),
    (
        Chat(),
        chat_refusal,
        [Post("a\x1b", ID, "", "")],
        r"'a\x1b' cannot be the name of a room: it has letters that cannot be seen",
    ),
    (AuctionHouse(), auction_refusal, [Bid("vase", "ann", 5)], "there is no auction 'vase'"),
    (AuctionHouse(), auction_refusal, [Close("vase")], "there is no auction 'vase'"),
    (
        AuctionHouse(),
        auction_refusal,
        [Start("a\u202e")],
        r"'a\u202e' cannot be the name of an auction: it has letters that cannot be seen",
    ),
    (
        AuctionHouse(),
        auction_refusal,
        [Start("vase", 0), Close("vase"), Bid("vase", "ann", 5)],
        "the auction 'vase' is over",
    ),
    (
        AuctionHouse(),
        auction_refusal,
        [Start("vase", 0), Start("vase", 0)],
        "the auction 'vase' is open; close it before you open it again",
    ),
    (
        AuctionHouse(),
        auction_refusal,
        [Start("vase", 0), Remove("vase")],
        "the auction 'vase' is open; close it before you remove it",
    ),
    (
        AuctionHouse(),
        auction_refusal,
        [Start("vase", 0), Bid("vase", "ann", 0)],
        "0 is no bid; bids are whole numbers from 1 to 1000000000000000",
    ),
    (
        AuctionHouse(),
        auction_refusal,
        [Start("vase", 0), Bid("vase", "ann", 9), Bid("vase", "bob", 5)],
        "5 is not above the highest bid, 9",
    ),
]  # fmt: skip


@pytest.mark.parametrize(("application", "refusal", "ops", "said"), REFUSALS, ids=[said for *_, said in REFUSALS])
def test_a_refusal_is_a_code_in_the_state_and_a_sentence_for_people(
    application: Application, refusal: Any, ops: list[Any], said: str
) -> None:
    result = [application.apply(op, 1) for op in ops][-1]
    assert application.outcome(result) == "rejected"
    assert result.error.isalpha(), "a word, whatever the client has sent"
    assert refusal(ops[-1], result) == said


@pytest.mark.parametrize(
    "name", ["hall", "Zoë & Söhne", "広間", "\U0001f469\u200d\U0001f4bb", SHAKING_FACE, "\u0378", " "]
)
def test_letters_may_be_in_names_whatever_this_python_knows_of_them(name: str) -> None:
    assert is_name(name)


@pytest.mark.parametrize(
    "letter", ["\0", "\n", "\x1b", "\x7f", "\x9b", "\u202e", "\u2028", "\u200b", "\ufeff", "\ud800"]
)
def test_what_steers_a_terminal_or_cannot_be_seen_may_not(letter: str) -> None:
    assert not is_name(f"a{letter}b")
