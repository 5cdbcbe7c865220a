"""Our own client protocol as the load generator writes it, held against the types that nodes decode it with."""

import msgspec
import pytest

from benchmarks.compiled import ragged
from benchmarks.load import LoadError, Moved
from benchmarks.systems.paxos_protocol import PaxosSession, SeriesSession, deposits, puts, series
from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp, BankResult, BankSeries
from paxos_twisted.apps.kv.state_machine import Done, Put
from paxos_twisted.common.types import ClientId, NodeId, Slot
from paxos_twisted.protocol.client import Answer, AnswerBundle, Answers, Bundle, Redirect, Refused
from paxos_twisted.protocol.command import Command, Series
from paxos_twisted.protocol.frames import FrameReader, frame
from paxos_twisted.protocol.handshake import PROTOCOL_VERSION, ClientWelcome
from tests.benchmarks.fake_socket import plug
from tests.benchmarks.protocol_helpers import taken, written

BIG = 2**62 - 1
RESULTS = [
    BankResult(70_000, 2**40),
    BankResult(1, -1, "not enough funds: 1 is less than 2, and that is why nothing has changed at all", 5),
    BankResult(1, -(2**40), "no", None),
]


def encode(message: object) -> bytes:
    """As nodes do it."""
    return frame(msgspec.msgpack.encode(message))


def greeted(
    monkeypatch: pytest.MonkeyPatch, kind: type[PaxosSession] = PaxosSession, rest: bytes = b""
) -> PaxosSession:
    """A session whose node has said welcome, and perhaps more."""
    fake = plug(monkeypatch)
    session = kind(("h", 1), 1.0, "c", "bank", ragged([b"?"]), 0)
    session._client = ClientId(BIG)
    fake.arriving = [encode(ClientWelcome(PROTOCOL_VERSION, "c", NodeId(1), Slot(300), 100)) + rest]
    session.greet()
    return session


def payloads(data: bytes) -> list[bytes]:
    """Of each frame."""
    return list(FrameReader(2**20).feed(data))


def test_one_request_is_a_command(monkeypatch: pytest.MonkeyPatch) -> None:
    session = greeted(monkeypatch)
    (payload,) = payloads(written(session.wire, session.head, deposits([1000, 1001]), first=6, count=1, open_=3))
    command = msgspec.msgpack.decode(payload, type=Command[BankOp])
    assert command == Command(ClientId(BIG), 300, 7, 5, BankOp(DEPOSIT, 1000, 1))


def test_several_requests_are_a_bundle(monkeypatch: pytest.MonkeyPatch) -> None:
    session = greeted(monkeypatch)
    (payload,) = payloads(written(session.wire, session.head, puts(["a", "b"], b"v"), first=0, count=300, open_=300))
    commands = msgspec.msgpack.decode(payload, type=Bundle[Put]).commands
    assert [command.seq for command in commands] == list(range(1, 301))
    assert {command.ack for command in commands} == {1}
    assert [command.op.key for command in commands[:3]] == ["a", "b", "a"]


def test_a_batch_is_a_series(monkeypatch: pytest.MonkeyPatch) -> None:
    session = greeted(monkeypatch, SeriesSession)
    bodies = [series(range(1000, 1400))]
    (payload,) = payloads(written(session.wire, session.head, bodies, first=4, count=1))
    sent = msgspec.msgpack.decode(payload, type=Series[BankSeries])
    assert (sent.seq, sent.ack, len(sent.ops), sent.ops[399]) == (5, 5, 400, BankOp(DEPOSIT, 1399, 1))


@pytest.mark.parametrize(
    ("data", "numbers"),
    [
        pytest.param(
            [Answer(ClientId(BIG), seq, result) for seq, result in enumerate(RESULTS, 1)], [0, 1, 2], id="bank"
        ),
        pytest.param([Answer(ClientId(7), seq, Done()) for seq in (9, 300, 70_000)], [8, 299, 69_999], id="kv"),
        pytest.param([Answers(ClientId(7), 3, (*RESULTS, 2**40, 0, 17) * 20)], [2], id="a series"),
        pytest.param(
            [AnswerBundle(tuple(Answer(ClientId(7), seq, RESULTS[0]) for seq in range(1, n))) for n in (4, 40)],
            [*range(3), *range(39)],
            id="bundles, a short and a long one",
        ),
    ],
)
def test_answers_are_found(data: list[object], numbers: list[int]) -> None:
    stream = b"".join(map(encode, data))
    assert taken(PaxosSession.wire, stream + stream[:9]) == (numbers, stream[:9], b"")


def test_a_refusal_is_no_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    refused = encode(Refused(ClientId(7), 1, "overloaded", "too much"))
    assert taken(PaxosSession.wire, refused) is None
    error = greeted(monkeypatch).refusal(refused)
    assert type(error) is LoadError
    assert "too much" in str(error)


def test_a_node_that_does_not_lead_names_the_one_that_does(monkeypatch: pytest.MonkeyPatch) -> None:
    redirect = encode(Redirect(ClientId(0), 0, NodeId(2), "host:7"))
    session = greeted(monkeypatch, rest=redirect)
    assert session.rest == redirect
    assert taken(session.wire, redirect) is None
    error = session.refusal(redirect)
    assert isinstance(error, Moved)
    assert error.address == ("host", 7)
