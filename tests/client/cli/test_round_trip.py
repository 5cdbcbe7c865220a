"""Tests that a value survives the way from a command line or stdin to the output, and back.

The commands run on a real state machine in this process, in place of a cluster.
"""

import io
import json
import os
import shlex
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Literal, NamedTuple
from unittest.mock import patch
from uuid import UUID

import msgspec
import pytest
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st

from paxos_twisted.api import Application, Message, Record, command
from paxos_twisted.apps.chat.cli import ChatCli
from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.kv.cli import KV_CLI
from paxos_twisted.apps.registry import APPLICATIONS, App
from paxos_twisted.common.limits import NATIVE_COMMAND_BYTES_MAX
from paxos_twisted.common.words import format_command
from paxos_twisted_client.cli import main, pools, single_command
from paxos_twisted_client.cli.arguments import parse_prompt_tokens
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.core.session import OK, Request
from tests.client.cli.piped_session import run_piped


class Color(Enum):
    RED = "red"
    NULL = "null"


class Level(IntEnum):
    LOW = -1
    HIGH = 2


class Point(NamedTuple):
    x: float
    label: bytes


class Leg(Record):
    kind: str
    memo: bytes


class Opened(Message):
    kind: str
    leg: Leg | None


class Closed(Message):
    at: date


@dataclass(frozen=True)
class Parcel:
    id: UUID
    price: Decimal
    point: Point
    events: list[Opened | Closed]


TRICKY = ["null", '"null"', '"\\"null\\""', "5", "007", "True", "inf", "[", '"a"', "hex:00", "-v", "--", "#", "a\n", ""]
INVISIBLE = ["x\ty", "\u0645\u06cc\u200c\u0631\u0648\u0645", "\U0001f468\u200d\U0001f467", "$'x'"]
TEXT = st.sampled_from(TRICKY + INVISIBLE) | st.text(st.characters(codec="utf-8"))
BYTES = TEXT.map(str.encode) | st.binary()
INTEGERS = st.integers(-(2**63), 2**64 - 1)
FLOATS = st.floats(allow_nan=False)
DECIMALS = st.decimals(allow_nan=False)
LEGS = st.builds(Leg, TEXT, BYTES)
EVENTS = st.builds(Opened, TEXT, st.none() | LEGS) | st.builds(Closed, st.dates())
CASES = {
    "str": (str, TEXT),
    "int": (int, INTEGERS),
    "float": (float, FLOATS),
    "bool": (bool, st.booleans()),
    "bytes": (bytes, BYTES),
    "uuid": (UUID, st.uuids()),
    "datetime": (datetime, st.datetimes(timezones=st.sampled_from([None, UTC]))),
    "date": (date, st.dates()),
    "time": (time, st.times()),
    "timedelta": (timedelta, st.timedeltas()),
    "decimal": (Decimal, DECIMALS),
    "enum": (Color | Level | None, st.sampled_from([*Color, *Level, None])),
    "literal": (Literal["1", 1, "a"], st.sampled_from(["1", 1, "a"])),
    "optional-str": (str | None, st.none() | TEXT),
    "optional-bytes": (bytes | None, st.none() | BYTES),
    "union": (int | float | bool | str | list[str], INTEGERS | FLOATS | st.booleans() | TEXT | st.lists(TEXT)),
    "any": (Any, st.none() | INTEGERS | TEXT | st.lists(TEXT)),
    "amount": (int | Decimal, INTEGERS | DECIMALS),
    "list": (list[bytes | float], st.lists(BYTES | FLOATS)),
    "dict": (dict[bytes, Leg], st.dictionaries(BYTES, LEGS)),
    "tuple-keys": (dict[tuple[int, str], bool], st.dictionaries(st.tuples(INTEGERS, TEXT), st.booleans())),
    "record": (Leg, LEGS),
    "messages": (list[Opened | Closed], st.lists(EVENTS)),
    "dataclass": (Parcel, st.builds(Parcel, st.uuids(), DECIMALS, st.builds(Point, FLOATS, BYTES), st.lists(EVENTS))),
}


def make_echo(annotation):
    def echo(self, value):
        return value

    echo.__annotations__ = {"value": annotation, "return": annotation}
    return command(echo)


Echo = type(
    "Echo",
    (Application,),
    {"__module__": __name__} | {f"echo_{name.replace('-', '_')}": make_echo(case[0]) for name, case in CASES.items()},
)


class Client:
    def __init__(self, app_cli):
        self.app_cli = app_cli
        self.cli = main.build_cli(app_cli)
        self.machine = APPLICATIONS[app_cli.application].state_machine()
        self.op = None

    def run(self, *args, stdin=b""):
        self.op = None
        with patch.object(pools, "make_pool_factory"), patch.object(single_command, "run_command", self._execute):
            return CliRunner().invoke(self.cli, args, input=stdin, catch_exceptions=False)

    def _execute(self, app_cli, client_settings, make_pool, op, idempotency_key):
        self.op = op
        if app_cli.application == "chat":
            return 0
        request = Request(1, 1, op, 0, None)
        request.outcome = OK
        request.result = self.machine.apply(op, 0)
        return single_command._report(app_cli, request, "node", is_json=client_settings.is_json)


@pytest.fixture(scope="module")
def echo():
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setitem(APPLICATIONS, "echo", App("echo", __name__, "echo"))
        yield Client(load_app_cli(APPLICATIONS["echo"]))


@pytest.mark.parametrize("name", CASES)
@settings(max_examples=40)
@given(data=st.data())
def test_printed_value_can_be_passed_back(echo, name, data):
    value = data.draw(CASES[name][1])
    spec = next(spec for spec in echo.app_cli.commands if spec.name == f"echo-{name}")
    op = spec.make_op(value)
    expected = msgspec.msgpack.encode(op)  # Unlike ==, this tells 1 from 1.0 and from True.
    word = echo.app_cli.format_raw(op, echo.machine.apply(op, 0)).decode().removesuffix("\n")

    assert echo.run(spec.name, "--", word).stdout_bytes == f"{word}\n".encode()
    assert msgspec.msgpack.encode(echo.op) == expected

    tokens = parse_prompt_tokens(echo.app_cli.split(format_command(spec.name, [word])))
    assert msgspec.msgpack.encode(CommandBuilder.from_tokens(echo.app_cli, tokens).build_op()) == expected

    output = json.loads(echo.run(spec.name, "--json", "--", word).stdout)
    shown = output["result"]["value"]
    assert output["op"]["value"] == shown
    is_bare = isinstance(shown, str) and shown == word  # As `jq -r` prints it. Otherwise, it needs its quotes.
    echo.run(spec.name, "--", shown if is_bare else json.dumps(shown))
    assert msgspec.msgpack.encode(echo.op) == expected


@pytest.mark.parametrize("name", CASES)
@settings(max_examples=25)
@given(data=st.data())
def test_value_printed_in_a_piped_session_can_be_passed_back(echo, name, data):
    spec = next(spec for spec in echo.app_cli.commands if spec.name == f"echo-{name}")
    op = spec.make_op(data.draw(CASES[name][1]))
    word = echo.app_cli.format_raw(op, echo.machine.apply(op, 0)).decode().removesuffix("\n")
    printed = run_piped(echo.app_cli, format_command(spec.name, [word])).stdout.removesuffix("\n")

    retyped = printed if printed.startswith("$'") else shlex.quote(printed)
    session = run_piped(echo.app_cli, f"{spec.name} -- {retyped}")
    assert msgspec.msgpack.encode(session.ops) == msgspec.msgpack.encode([op])


@pytest.mark.parametrize("text", INVISIBLE)
def test_invisible_characters_are_printed_as_a_word(echo, text):
    printed = run_piped(echo.app_cli, format_command("echo-str", [text])).stdout.removesuffix("\n")
    assert run_piped(echo.app_cli, f"echo-str {printed}").ops[0].value == text


@pytest.mark.parametrize("text", ["02134", "True", "+5"])
def test_advice_on_an_ambiguous_word_works(echo, text):
    advised = run_piped(echo.app_cli, f"echo-any {text}").stderr.split()[-1]
    assert [op.value for op in run_piped(echo.app_cli, f"echo-any {advised}").ops] == [text]


@given(TEXT)
def test_string_is_printed_as_it_was_passed(echo, text):
    assert echo.run("echo-str", "--", text).stdout_bytes == f"{text}\n".encode()


def test_terminal_gets_no_control_characters(echo):
    echo.run("echo-str", "\x1b[2J")
    assert echo.app_cli.format_result(echo.op, echo.machine.apply(echo.op, 0)) == r"$'\x1b[2J'"


@given(BYTES.filter(bool))
def test_value_from_stdin_is_unchanged(value):
    client = Client(KV_CLI)
    assert client.run("put", "k", stdin=value).exit_code == 0
    assert client.run("get", "k").stdout_bytes == value


@pytest.mark.parametrize("data", [b"a\n b ", b"a\n b \n", b"\xef\xbb\xbfa\r\n b \r\n"])
def test_message_from_stdin_is_a_text_file(data):
    client = Client(ChatCli())
    client.run("post", "hall", stdin=data)
    assert client.op.body == "a\n b "


@pytest.mark.parametrize(
    ("app_cli", "name", "data", "cause"),
    [
        (KV_CLI, "put", b"x" * (NATIVE_COMMAND_BYTES_MAX + 2), "stdin exceeds the limit"),
        (ChatCli(), "post", "hi".encode("utf-16"), "stdin:1: not UTF-8"),
    ],
    ids=["large", "utf-16"],
)
def test_stdin_is_refused_instead_of_changed(app_cli, name, data, cause):
    client = Client(app_cli)
    result = client.run(name, "k", stdin=data)
    assert (result.exit_code, client.op) == (2, None)
    assert cause in result.stderr


def test_non_blocking_stdin_is_read_to_its_end(monkeypatch):
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    os.write(writer, b"first ")

    def write_rest(*args):
        os.write(writer, b"second")
        os.close(writer)

    with io.TextIOWrapper(os.fdopen(reader, "rb")) as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        monkeypatch.setattr("select.select", write_rest)
        assert main._read_stdin(KV_CLI.commands[1].arguments[1]) == "first second"


@pytest.mark.parametrize("word", ["-v", "-h", "--help", "--json", "-ojson", "-c is a flag", "--timeout=1s", "--"])
@pytest.mark.parametrize(("application", "name"), [("kv", "put"), ("etcd", "put"), ("chat", "post")])
def test_value_that_looks_like_an_option_is_not_swallowed(application, name, word):
    client = Client(load_app_cli(APPLICATIONS[application]))
    result = client.run(name, "k", word, stdin=b"other")
    assert (result.exit_code, client.op) == (2, None)
    assert "could be an option or an argument" in result.stderr
    client.run(name, "--", "k", word)
    assert word.encode() in msgspec.msgpack.encode(client.op)


@pytest.mark.parametrize(
    "line", ["put k v --json", "put --json -- k", "--json put k", "put k -o json", "list --json", "increment k --json"]
)
def test_option_that_cannot_be_the_value_of_a_write_is_accepted(line):
    assert json.loads(Client(KV_CLI).run(*line.split(), stdin=b"v").stdout)["outcome"] == OK
