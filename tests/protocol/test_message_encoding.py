"""Golden bytes: what is on the wire today can be read by what is written tomorrow. [docs/wire.md]

A change here is a change of the protocol: it needs a new PROTOCOL_VERSION.
"""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, BankOp, BankResult, BankSeries
from paxos_twisted.apps.chat.state_machine import Message
from paxos_twisted.apps.kv.state_machine import Get
from paxos_twisted.cli.docgen import messages_of
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol import client, handshake
from paxos_twisted.protocol.client import (
    FINAL_REFUSALS,
    Answer,
    AnswerBundle,
    Answers,
    Bundle,
    Events,
    Follow,
    Members,
    NoLeader,
    ProtocolError,
    Read,
    Reads,
    Redirect,
    Refused,
    Reply,
    Unfollow,
    Unknown,
    body_of,
)
from paxos_twisted.protocol.command import NOOP, Command, Series
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientGreeting,
    ClientHello,
    ClientWelcome,
    Hello,
    PeerGreeting,
    PeerHello,
    PeerWelcome,
    Rejected,
    UserWelcome,
)

GOLDEN = [
    pytest.param(
        Command(2**62, 41, 3, 2, BankOp(TRANSFER, 17, 100, 18)),  # type: ignore[arg-type]
        Command[BankOp],
        "96 01 cf4000000000000000 29 03 02 94 03 11 64 12",
        id="Command with a transfer",
    ),
    pytest.param(
        Answer(7, 3, BankResult(17, 100)),  # type: ignore[arg-type]
        Answer[BankResult],
        "94 02 07 03 94 11 64 c0 c0",
        id="Answer with a balance",
    ),
    pytest.param(
        Series(7, 41, 3, 3, BankSeries.of([BankOp(DEPOSIT, 17, 100), BankOp(TRANSFER, 17, 90, 18)])),  # type: ignore[arg-type]
        Series[BankSeries],
        "96 0b 07 29 03 03 94 92 01 03 92 11 11 92 64 5a 92 00 12",
        id="Series of two transactions",
    ),
    pytest.param(
        Answers(7, 3, (100, (10, 0, 90))),  # type: ignore[arg-type]
        Answers[BankSeries.told_type],
        "94 0c 07 03 92 64 93 0a 00 5a",
        id="Answers with a balance and a transfer",
    ),
    pytest.param(
        Bundle((Command(7, 41, 3, 2, BankOp(TRANSFER, 17, 100, 18)), Command(8, 41, 1, 1, BankOp(0, 17)))),  # type: ignore[arg-type]
        Bundle[BankOp],
        "92 0d 92 96 01 07 29 03 02 94 03 11 64 12 96 01 08 29 01 01 94 00 11 00 00",
        id="Bundle of two commands",
    ),
    pytest.param(Members(("a:1",), (4,)), Members, "93 10 91 a3 61 3a 31 91 04", id="Members"),
    pytest.param(
        AnswerBundle((Answer(7, 3, BankResult(17, 100)), Answer(8, 1, BankResult(17, 100)))),  # type: ignore[arg-type]
        AnswerBundle[BankResult],
        "92 0e 92 94 02 07 03 94 11 64 c0 c0 94 02 08 01 94 11 64 c0 c0",
        id="AnswerBundle of two answers",
    ),
    pytest.param(
        Answer(7, 3, BankResult(17, 0, "no")),  # type: ignore[arg-type]
        Answer[BankResult],
        "94 02 07 03 94 11 00 a26e6f c0",
        id="Answer with an error",
    ),
    pytest.param(
        Answer(7, 3, BankResult(17, 0, None, 100)),  # type: ignore[arg-type]
        Answer[BankResult],
        "94 02 07 03 94 11 00 c0 64",
        id="Answer with both balances of a transfer",
    ),
    pytest.param(
        Refused(7, 3, "stale", "t"),  # type: ignore[arg-type]
        Reply,
        "95 03 07 03 a57374616c65 a174",
        id="Refused",
    ),
    pytest.param(
        Redirect(7, 0, 2, "127.0.0.1:7102"),  # type: ignore[arg-type]
        Reply,
        "95 04 07 00 02 ae3132372e302e302e313a37313032",
        id="Redirect",
    ),
    pytest.param(NoLeader(7, 3, 50, "t"), Reply, "95 05 07 03 32 a174", id="NoLeader"),  # type: ignore[arg-type]
    pytest.param(Unknown(7, 3, "t"), Reply, "94 06 07 03 a174", id="Unknown"),  # type: ignore[arg-type]
    pytest.param(ProtocolError("t"), Reply | ProtocolError, "92 07 a174", id="ProtocolError"),
    pytest.param(
        Reads(-1, (Read(7, 3, Get("a")),)),  # type: ignore[arg-type]
        Reads[Get],
        "93 0f ff 91 93 07 03 92 00 a161",
        id="Reads",
    ),
    pytest.param(Follow("hall", -10), Follow | Unfollow, "93 08 a468616c6c f6", id="Follow"),
    pytest.param(Unfollow("hall"), Follow | Unfollow, "92 09 a468616c6c", id="Unfollow"),
    pytest.param(
        Events("hall", 17, 3, (Message(bytes(16), 5, "a", "b"),)),
        Events[Message],
        "95 0a a468616c6c 11 03 91 94 c410 00000000000000000000000000000000 05 a161 a162",
        id="Events of a room",
    ),
    pytest.param(
        ClientHello(1, "demo", "bank", 7, "c"),
        Hello,
        "96 64 01 a464656d6f a462616e6b 07 a163",
        id="ClientHello",
    ),
    pytest.param(
        ClientWelcome(1, "demo", 2, 41, 16384),  # type: ignore[arg-type]
        ClientGreeting,
        "97 65 01 a464656d6f 02 29 cd4000 c2",
        id="ClientWelcome",
    ),
    pytest.param(
        UserWelcome(1, "demo", 2, 41, 16384, True, 3),  # type: ignore[arg-type]
        ClientGreeting,
        "98 69 01 a464656d6f 02 29 cd4000 c3 03",
        id="UserWelcome",
    ),
    pytest.param(
        PeerHello(1, "demo", 1, 2, "s"),  # type: ignore[arg-type]
        Hello,
        "98 66 01 a464656d6f 01 02 a173 00 a0",
        id="PeerHello",
    ),
    pytest.param(PeerWelcome(1, 2), PeerGreeting, "93 67 01 02", id="PeerWelcome"),  # type: ignore[arg-type]
    pytest.param(Rejected("full", "t"), ClientGreeting, "93 68 a466756c6c a174", id="Rejected to a client"),
    pytest.param(Rejected("full", "t"), PeerGreeting, "93 68 a466756c6c a174", id="Rejected to a peer"),
]


@pytest.mark.parametrize(("message", "type_", "golden"), GOLDEN)
def test_message_has_these_bytes_and_is_read_from_them(message: Any, type_: Any, golden: str) -> None:
    data = bytes.fromhex(golden)
    assert msgspec.msgpack.encode(message).hex(" ") == data.hex(" ")
    assert msgspec.msgpack.decode(data, type=type_) == message


@given(st.lists(st.integers(0, 2**63 - 1), min_size=1, max_size=40))
def test_a_bundle_holds_the_bytes_of_its_commands_whoever_has_made_it(clients: list[int]) -> None:
    commands = tuple(Command(ClientId(number), 41, 3, 2, BankOp(TRANSFER, 17, 100, 18)) for number in clients)
    body = b"".join(map(msgspec.msgpack.encode, commands))
    with_long_head = b"\x92\x0d\xdc" + len(commands).to_bytes(2, "big") + body
    for payload in (msgspec.msgpack.encode(Bundle(commands)), with_long_head):
        assert msgspec.msgpack.decode(payload, type=Bundle[BankOp]) == Bundle(commands)
        assert body_of(payload) == body


def test_a_bundle_must_begin_as_the_wire_says() -> None:
    payload = bytes.fromhex("dc0002 0d 91 96 01 07 29 03 02 94 03 11 64 12")
    assert msgspec.msgpack.decode(payload, type=Bundle[BankOp]).commands[0].seq == 3
    with pytest.raises(ValueError, match="92 0d"):
        body_of(payload)


def test_a_no_op_is_nil() -> None:
    assert NOOP == msgspec.msgpack.encode(None) == b"\xc0"


def test_this_is_protocol_version_2() -> None:
    assert PROTOCOL_VERSION == 2


def test_every_message_has_golden_bytes() -> None:
    shown = {type(parameters.values[0]) for parameters in GOLDEN}
    assert {Command, *messages_of(client), *messages_of(handshake)} <= shown


def test_no_two_messages_share_a_tag() -> None:
    messages: list[type[msgspec.Struct]] = [Command, *messages_of(client), *messages_of(handshake)]
    assert len({message.__struct_config__.tag for message in messages}) == len(messages)


def test_temporary_refusals_are_not_final() -> None:
    assert FINAL_REFUSALS.isdisjoint({"overloaded", "disk-full"})


@pytest.mark.parametrize(
    "field",
    [
        pytest.param({"cluster": "x" * 129}, id="a long cluster name"),
        pytest.param({"token": "x" * 257}, id="a long token"),
        pytest.param({"client": -1}, id="a negative client id"),
    ],
)
def test_a_hello_with_such_a_field_is_refused(field: dict[str, Any]) -> None:
    hello = msgspec.structs.replace(ClientHello(1, "demo", "bank", 7), **field)
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode(hello), type=Hello)
