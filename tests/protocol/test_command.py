"""Tests for the encoding of commands and runs."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from paxos_twisted.apps.bank.state_machine import DEPOSIT, BankOp
from paxos_twisted.common.types import ClientId
from paxos_twisted.protocol.command import CLIENT_ID_MAX, NOOP, Command, cut_run, is_valid_run, split_run, wrap_in_array

BankCommand = Command[BankOp]

encode = msgspec.msgpack.encode
decode_command = msgspec.msgpack.Decoder(BankCommand).decode

commands = st.one_of(
    st.just(NOOP),
    st.builds(
        BankCommand,
        client=st.integers(0, CLIENT_ID_MAX).map(ClientId),
        session_start=st.integers(-1, 2**62),
        seq=st.integers(1, 2**62),
        ack=st.integers(1, 2**62),
        op=st.builds(BankOp, st.integers(0, 3), st.integers(0, 1000), st.integers(0, 10_000), st.integers(0, 1000)),
    ).map(encode),
)


def encode_deposit(seq: int = 1) -> bytes:
    return encode(BankCommand(client=ClientId(7), session_start=-1, seq=seq, ack=1, op=BankOp(DEPOSIT, 17, 100)))


@given(st.lists(commands, min_size=1, max_size=40))
def test_split_run_returns_original_commands(parts: list[bytes]) -> None:
    assert split_run(b"".join(parts), len(parts)) == parts


@given(st.lists(commands, min_size=2, max_size=40), st.data())
def test_cut_run_preserves_commands(parts: list[bytes], data: st.DataObject) -> None:
    index = data.draw(st.integers(1, len(parts) - 1))
    head, tail = cut_run(b"".join(parts), len(parts), index)
    assert split_run(head, index) == parts[:index]
    assert split_run(tail, len(parts) - index) == parts[index:]


@given(st.lists(commands, min_size=0, max_size=40))
def test_wrapped_run_decodes_noops_as_none(parts: list[bytes]) -> None:
    decoded = msgspec.msgpack.decode(wrap_in_array(b"".join(parts), len(parts)), type=list[BankCommand | None])
    assert [NOOP if command is None else encode(command) for command in decoded] == parts


@pytest.mark.parametrize(
    ("body", "count"),
    [
        pytest.param(encode_deposit() + encode_deposit(), 1, id="count too low"),
        pytest.param(encode_deposit() + encode_deposit(), 3, id="count too high"),
        pytest.param(encode_deposit() + encode_deposit(), 2**32 - 1, id="count far too high"),
        pytest.param(encode_deposit() + encode_deposit()[:-1], 2, id="last command truncated"),
        pytest.param(encode_deposit()[:-1], 1, id="only command truncated"),
        pytest.param(encode_deposit() + b"\xc1", 2, id="invalid msgpack byte"),
        pytest.param(b"", 1, id="empty body"),
        pytest.param(encode_deposit(), 0, id="zero count"),
    ],
)
def test_malformed_run_is_rejected(body: bytes, count: int) -> None:
    with pytest.raises(msgspec.DecodeError):
        split_run(body, count)


@pytest.mark.parametrize("index", [0, 2, 3, -1])
def test_cut_run_requires_interior_index(index: int) -> None:
    with pytest.raises(AssertionError):
        cut_run(encode_deposit() + encode_deposit(), 2, index)


def test_command_round_trips() -> None:
    command = BankCommand(client=ClientId(CLIENT_ID_MAX), session_start=5, seq=9, ack=8, op=BankOp(DEPOSIT, 17, 100))
    assert decode_command(encode(command)) == command


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param([1, -1, -1, 1, 1, [1, 17, 100, 0]], id="negative client ID"),
        pytest.param([1, 7, -2, 1, 1, [1, 17, 100, 0]], id="session start below -1"),
        pytest.param([1, 7, -1, 0, 1, [1, 17, 100, 0]], id="seq 0"),
        pytest.param([1, 7, -1, 1, 0, [1, 17, 100, 0]], id="ack 0"),
        pytest.param([2, 7, -1, 1, 1, [1, 17, 100, 0]], id="wrong tag"),
        pytest.param([1, 7, -1, 1, 1], id="no operation"),
        pytest.param([1, 7, -1, 1, 1, None], id="nil as the operation"),
        pytest.param([1, 7, -1, 1, 1, [1, -1, 100, 0]], id="negative account"),
        pytest.param([1, 7, -1, 1, 1, [1, 2**53, 100, 0]], id="account out of range"),
        pytest.param([1, 7, -1, 1, 1, [1, 17, 1.5, 0]], id="fractional amount"),
        pytest.param([1, 7, -1, 1, 1, ["deposit", 17, 100, 0]], id="operation name instead of code"),
        pytest.param(None, id="no-op"),
    ],
)
def test_invalid_command_is_rejected(fields: object) -> None:
    with pytest.raises(msgspec.ValidationError):
        decode_command(encode(fields))


@given(st.lists(st.none() | st.integers(0, 300) | st.lists(st.none(), max_size=3), min_size=1, max_size=12))
def test_run_validation_handles_trailing_nil_bytes(values: list[object]) -> None:
    body = b"".join(map(msgspec.msgpack.encode, values))
    assert [count for count in range(len(body) + 2) if is_valid_run(body, count)] == [len(values)]
    assert not is_valid_run(body + b"\xc1", len(values) + 1), "invalid msgpack byte"
    assert not is_valid_run(b"\xc1" + body, len(values) + 1)
