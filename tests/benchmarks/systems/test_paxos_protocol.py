"""Tests that check the load generator's hand-written codec against the production message types."""

import msgspec
import pytest

from benchmarks.compiled import pack_ragged
from benchmarks.load import LoadError
from benchmarks.systems.paxos_protocol import (
    PaxosSession,
    encode_deposits,
)
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp, BankResult
from paxos_twisted.apps.kv.state_machine import Put, Stored
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.protocol.client import OpReply, Redirect, ReplyBatch, RequestBatch, RequestRejected
from paxos_twisted.protocol.command import Command
from paxos_twisted.protocol.frames import FrameReader, encode_frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientWelcome
from tests.benchmarks.fake_socket import install_fake_socket
from tests.benchmarks.protocol_helpers import encode_requests, parse_replies

LARGE_CLIENT_ID = 2**62 - 1
RESULTS = [
    BankResult(70_000, 2**40),
    BankResult(1, -1, "not enough funds: 1 is less than 2, and that is why nothing has changed at all", 5),
    BankResult(1, -(2**40), "no", None),
]


def encode(message: object) -> bytes:
    """Encode and frame a message as a node does."""
    return encode_frame(msgspec.msgpack.encode(message))


def open_session(monkeypatch: pytest.MonkeyPatch, trailing: bytes = b"") -> PaxosSession:
    """Return a session that has completed its handshake and also received `trailing`."""
    fake = install_fake_socket(monkeypatch)
    session = PaxosSession(("h", 1), 1.0, "c", "bank", pack_ragged([b"?"]), 0)
    session._client = ClientId(LARGE_CLIENT_ID)
    fake.incoming = [encode(ClientWelcome(PROTOCOL_VERSION, "c", NodeId(1), Slot(300), 100)) + trailing]
    session.finish_handshake()
    return session


def split_frames(data: bytes) -> list[bytes]:
    """Return the payload of each frame in `data`."""
    return list(FrameReader(2**20).feed(data))


def test_single_request_decodes_as_command(monkeypatch: pytest.MonkeyPatch) -> None:
    session = open_session(monkeypatch)
    (payload,) = split_frames(
        encode_requests(session.codec, session.header, encode_deposits([1000, 1001]), first=6, count=1, outstanding=3)
    )
    command = msgspec.msgpack.decode(payload, type=Command[BankOp])
    assert command == Command(ClientId(LARGE_CLIENT_ID), 300, 7, 5, BankOp(DEPOSIT, 1000, 1))


def test_multiple_requests_share_one_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    session = open_session(monkeypatch)
    (payload,) = split_frames(
        encode_requests(
            session.codec,
            session.header,
            [msgspec.msgpack.encode(Put(key, b"v")) for key in "ab"],
            first=0,
            count=300,
            outstanding=300,
        )
    )
    commands = msgspec.msgpack.decode(payload, type=RequestBatch[Put]).commands
    assert [command.seq for command in commands] == list(range(1, 301))
    assert {command.ack for command in commands} == {1}
    assert [command.op.key for command in commands[:3]] == ["a", "b", "a"]


@pytest.mark.parametrize(
    ("data", "request_ids"),
    [
        pytest.param(
            [OpReply(ClientId(LARGE_CLIENT_ID), seq, result) for seq, result in enumerate(RESULTS, 1)],
            [0, 1, 2],
            id="bank",
        ),
        pytest.param([OpReply(ClientId(7), seq, Stored()) for seq in (9, 300, 70_000)], [8, 299, 69_999], id="kv"),
        pytest.param(
            [ReplyBatch(tuple(OpReply(ClientId(7), seq, RESULTS[0]) for seq in range(1, n))) for n in (4, 40)],
            [*range(3), *range(39)],
            id="short and long reply batches",
        ),
    ],
)
def test_replies_are_parsed(data: list[object], request_ids: list[int]) -> None:
    stream = b"".join(map(encode, data))
    assert parse_replies(PaxosSession.codec, stream + stream[:9]) == (request_ids, stream[:9], b"")


def test_rejection_is_reported_as_load_error(monkeypatch: pytest.MonkeyPatch) -> None:
    rejection = encode(RequestRejected(ClientId(7), 1, "overloaded", "too much"))
    assert parse_replies(PaxosSession.codec, rejection) is None
    error = open_session(monkeypatch).decode_error(rejection)
    assert type(error) is LoadError
    assert "too much" in str(error)


def test_redirect_reports_leader_address(monkeypatch: pytest.MonkeyPatch) -> None:
    redirect = encode(Redirect(ClientId(0), 0, NodeId(2), "host:7"))
    session = open_session(monkeypatch, trailing=redirect)
    assert session.unparsed == redirect
    assert parse_replies(session.codec, redirect) is None
    assert "host:7" in str(session.decode_error(redirect))
