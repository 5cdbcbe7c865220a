"""Golden encodings of all client and handshake messages.

Changing any of these bytes changes the protocol and requires a new `PROTOCOL_VERSION`.
"""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import DEPOSIT, TRANSFER, BankOp, BankResult
from paxos_twisted.apps.chat.state_machine import ChatMessage
from paxos_twisted.apps.kv.state_machine import Get
from paxos_twisted.cli.docgen import find_messages
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol import client, handshake
from paxos_twisted.protocol.client import (
    FINAL_REJECTIONS,
    Changes,
    EnableForwarding,
    Events,
    MembershipUpdate,
    NoLeader,
    OpenWatch,
    OpReply,
    OutcomeUnknown,
    ProtocolError,
    ReadRequest,
    ReadRequestBatch,
    Redirect,
    Reply,
    ReplyBatch,
    RequestBatch,
    RequestRejected,
    Subscribe,
    Unsubscribe,
    Watch,
    extract_run,
)
from paxos_twisted.protocol.command import NOOP, Command, KeyedCommand
from paxos_twisted.protocol.handshake import (
    PROTOCOL_VERSION,
    ClientHandshakeReply,
    ClientHello,
    ClientWelcome,
    HandshakeRejected,
    Hello,
    PeerHandshakeReply,
    PeerHello,
    PeerWelcome,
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
        OpReply(7, 3, BankResult(17, 100)),  # type: ignore[arg-type]
        OpReply[BankResult],
        "94 02 07 03 94 11 64 c0 c0",
        id="OpReply with a balance",
    ),
    pytest.param(
        RequestBatch((Command(7, 41, 3, 2, BankOp(TRANSFER, 17, 100, 18)), Command(8, 41, 1, 1, BankOp(0, 17)))),  # type: ignore[arg-type]
        RequestBatch[BankOp],
        "92 0d 92 96 01 07 29 03 02 94 03 11 64 12 96 01 08 29 01 01 94 00 11 00 00",
        id="RequestBatch of two commands",
    ),
    pytest.param(
        MembershipUpdate(("a:1",), (4,)), MembershipUpdate, "93 10 91 a3 61 3a 31 91 04", id="MembershipUpdate"
    ),
    pytest.param(
        ReplyBatch((OpReply(7, 3, BankResult(17, 100)), OpReply(8, 1, BankResult(17, 100)))),  # type: ignore[arg-type]
        ReplyBatch[BankResult],
        "92 0e 92 94 02 07 03 94 11 64 c0 c0 94 02 08 01 94 11 64 c0 c0",
        id="ReplyBatch of two replies",
    ),
    pytest.param(
        OpReply(7, 3, BankResult(17, 0, "no")),  # type: ignore[arg-type]
        OpReply[BankResult],
        "94 02 07 03 94 11 00 a26e6f c0",
        id="OpReply with an error",
    ),
    pytest.param(
        OpReply(7, 3, BankResult(17, 0, None, 100)),  # type: ignore[arg-type]
        OpReply[BankResult],
        "94 02 07 03 94 11 00 c0 64",
        id="OpReply with both balances of a transfer",
    ),
    pytest.param(
        RequestRejected(7, 3, "stale", "t"),  # type: ignore[arg-type]
        Reply,
        "95 03 07 03 a57374616c65 a174",
        id="RequestRejected",
    ),
    pytest.param(
        Redirect(7, 0, 2, "127.0.0.1:7102"),  # type: ignore[arg-type]
        Reply,
        "95 04 07 00 02 ae3132372e302e302e313a37313032",
        id="Redirect",
    ),
    pytest.param(NoLeader(7, 3, 50, "t"), Reply, "95 05 07 03 32 a174", id="NoLeader"),  # type: ignore[arg-type]
    pytest.param(OutcomeUnknown(7, 3, "t"), Reply, "95 06 07 03 a174 c2", id="OutcomeUnknown"),  # type: ignore[arg-type]
    pytest.param(ProtocolError("t"), Reply | ProtocolError, "92 07 a174", id="ProtocolError"),
    pytest.param(
        ReadRequestBatch(-1, (ReadRequest(7, 3, Get("a")),)),  # type: ignore[arg-type]
        ReadRequestBatch[Get],
        "93 0f ff 91 93 07 03 92 00 a161",
        id="ReadRequestBatch",
    ),
    pytest.param(Subscribe("hall", -10, 2), Subscribe | Unsubscribe, "94 08 a468616c6c f6 02", id="Subscribe"),
    pytest.param(Unsubscribe("hall", 2), Subscribe | Unsubscribe, "93 09 a468616c6c 02", id="Unsubscribe"),
    pytest.param(
        KeyedCommand(7, 41, 1, 1, BankOp(DEPOSIT, 17, 100), "k"),
        KeyedCommand[BankOp],
        "97 19 07 29 01 01 94 01 11 64 00 a1 6b",
        id="KeyedCommand",
    ),
    pytest.param(EnableForwarding(), EnableForwarding, "91 14", id="EnableForwarding"),
    pytest.param(Watch(1, b"a", b"", (5, 0)), Watch, "95 15 01 c4 01 61 c4 00 92 05 00", id="Watch"),
    pytest.param(OpenWatch(1, b"a", b"", (5, 0)), OpenWatch, "95 17 01 c4 01 61 c4 00 92 05 00", id="OpenWatch"),
    pytest.param(
        Changes(1, (6, 0), ((b"a", None, 5),), start=(5, 0)),
        Changes,
        "98 16 01 92 06 00 91 93 c4 01 61 c0 05 a0 a0 92 05 00 c2",
        id="Changes",
    ),
    pytest.param(
        Events("hall", 17, 3, (ChatMessage(bytes(16), 5, "a", "b"),), 2, 1),
        Events[ChatMessage],
        "97 0a a468616c6c 11 03 91 94 c410 00000000000000000000000000000000 05 a161 a162 02 01",
        id="Events of a room",
    ),
    pytest.param(
        ClientHello(1, "demo", "bank", 7, "c"),
        Hello,
        "97 64 01 a464656d6f a462616e6b 07 a163 a0",
        id="ClientHello",
    ),
    pytest.param(
        ClientWelcome(1, "demo", 2, 41, 16384),  # type: ignore[arg-type]
        ClientHandshakeReply,
        "9a 65 01 a464656d6f 02 29 cd4000 c2 a0 00 c0",
        id="ClientWelcome",
    ),
    pytest.param(
        UserWelcome(1, "demo", 2, 41, 16384, True, "i", 100, 3),  # type: ignore[arg-type]
        ClientHandshakeReply,
        "9b 69 01 a464656d6f 02 29 cd4000 c3 a169 64 03 c0",
        id="UserWelcome",
    ),
    pytest.param(
        PeerHello(1, "demo", 1, 2, {"k": "v"}),  # type: ignore[arg-type]
        Hello,
        "9b 66 01 a464656d6f 01 02 81a16ba176 00 a0 82 a66e756d626572 01 ab66696e6765727072696e74 a0 a0 a0",
        id="PeerHello",
    ),
    pytest.param(PeerWelcome(1, 2), PeerHandshakeReply, "93 67 01 02", id="PeerWelcome"),  # type: ignore[arg-type]
    pytest.param(
        HandshakeRejected("full", "t"),
        ClientHandshakeReply,
        "93 68 a466756c6c a174",
        id="HandshakeRejected to a client",
    ),
    pytest.param(
        HandshakeRejected("full", "t"), PeerHandshakeReply, "93 68 a466756c6c a174", id="HandshakeRejected to a peer"
    ),
]


@pytest.mark.parametrize(("message", "type_", "golden"), GOLDEN)
def test_message_matches_golden_encoding(message: Any, type_: Any, golden: str) -> None:
    data = bytes.fromhex(golden)
    assert msgspec.msgpack.encode(message).hex(" ") == data.hex(" ")
    assert msgspec.msgpack.decode(data, type=type_) == message


@given(st.lists(st.integers(0, 2**63 - 1), min_size=1, max_size=40))
def test_extract_run_accepts_short_and_long_array_headers(clients: list[int]) -> None:
    commands = tuple(Command(ClientId(client_id), 41, 3, 2, BankOp(TRANSFER, 17, 100, 18)) for client_id in clients)
    body = b"".join(map(msgspec.msgpack.encode, commands))
    with_long_header = b"\x92\x0d\xdc" + len(commands).to_bytes(2, "big") + body
    for payload in (msgspec.msgpack.encode(RequestBatch(commands)), with_long_header):
        assert msgspec.msgpack.decode(payload, type=RequestBatch[BankOp]) == RequestBatch(commands)
        assert extract_run(payload) == body


def test_extract_run_rejects_noncanonical_prefix() -> None:
    payload = bytes.fromhex("dc0002 0d 91 96 01 07 29 03 02 94 03 11 64 12")
    assert msgspec.msgpack.decode(payload, type=RequestBatch[BankOp]).commands[0].seq == 3
    with pytest.raises(ValueError, match="92 0d"):
        extract_run(payload)


def test_noop_is_msgpack_nil() -> None:
    assert NOOP == msgspec.msgpack.encode(None) == b"\xc0"


def test_protocol_version_is_2() -> None:
    assert PROTOCOL_VERSION == 2


def test_every_message_has_golden_bytes() -> None:
    covered = {type(parameters.values[0]) for parameters in GOLDEN}
    assert {Command, *find_messages(client), *find_messages(handshake)} <= covered


def test_message_tags_are_unique() -> None:
    messages: list[type[msgspec.Struct]] = [Command, *find_messages(client), *find_messages(handshake)]
    assert len({message.__struct_config__.tag for message in messages}) == len(messages)


def test_transient_rejections_are_not_final() -> None:
    assert FINAL_REJECTIONS.isdisjoint({"overloaded", "disk-full"})


@pytest.mark.parametrize(
    "field",
    [
        pytest.param({"cluster": "x" * 129}, id="a long cluster name"),
        pytest.param({"token": "x" * 257}, id="a long token"),
        pytest.param({"client": -1}, id="a negative client id"),
    ],
)
def test_hello_with_invalid_field_is_rejected(field: dict[str, Any]) -> None:
    hello = msgspec.structs.replace(ClientHello(1, "demo", "bank", 7), **field)
    with pytest.raises(msgspec.ValidationError):
        msgspec.msgpack.decode(msgspec.msgpack.encode(hello), type=Hello)


def test_user_keeps_its_index_when_fields_are_appended() -> None:
    payload = msgspec.msgpack.encode([105, 2, "demo", 1, 41, 1024, True, "i", 100, 3, None, "future"])
    assert msgspec.msgpack.decode(payload, type=UserWelcome).user == 3
    assert not issubclass(UserWelcome, ClientWelcome)
