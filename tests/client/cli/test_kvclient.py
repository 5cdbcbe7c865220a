"""Tests for the parsing, formatting and usage errors of `kvclient`."""

from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from paxos_twisted.apps.cli import InputError
from paxos_twisted.apps.kv.cli import KV_CLI
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    CompareFailed,
    Delete,
    Deleted,
    Get,
    InvalidArgument,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Stored,
    Value,
)
from paxos_twisted_client.cli.command_parser import CommandBuilder
from paxos_twisted_client.cli.kvclient import cli


@pytest.fixture(autouse=True)
def isolated_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("PAXOS_ENDPOINTS", "PAXOS_CONFIG", "PAXOS_TIMEOUT", "PAXOS_OUTPUT"):
        monkeypatch.delenv(name, raising=False)


def run(*arguments: str) -> Result:
    return CliRunner().invoke(cli, arguments, prog_name="kvclient")


@pytest.mark.parametrize(
    ("line", "op"),
    [
        ("get a", Get("a")),
        ("g a", Get("a")),
        ("put a 1", Put("a", b"1")),
        ("put 'a b' \"two words\"", Put("a b", b"two words")),
        ("create a 1", CompareAndSet("a", None, b"1")),
        ("cas a 1 ''", CompareAndSet("a", b"1", b"")),
        ("delete a", Delete("a")),
        ("list", List()),
        ("list user/", List("user/")),
        ("list user/ user/7 10", List("user/", "user/7", 10)),
        ("put k caf\u00e9", Put("k", "caf\u00e9".encode())),
        ("put k \udcff", Put("k", b"\xff")),
    ],
)
def test_command_is_parsed(line: str, op: KvOp) -> None:
    builder = CommandBuilder.from_tokens(KV_CLI, KV_CLI.split(line))
    assert builder.next_missing() is None
    assert builder.build_op() == op


@pytest.mark.parametrize(
    ("line", "responses", "op"),
    [
        ("", [("kind", "put"), ("key", "a b"), ("value", " 1 ")], Put("a b", b" 1 ")),
        ("cas a", [("expected", "1"), ("value", "2")], CompareAndSet("a", b"1", b"2")),
        ("", [("kind", "list")], List()),
    ],
)
def test_missing_arguments_are_prompted_for(line: str, responses: list[tuple[str, str]], op: KvOp) -> None:
    builder = CommandBuilder.from_tokens(KV_CLI, KV_CLI.split(line))
    for field, text in responses:
        assert builder.next_missing() == field
        builder.fill(field, text)
    assert builder.next_missing() is None
    assert builder.build_op() == op


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("putt a 1", "unknown command 'putt'; did you mean put"),
        ("c a 1", "unknown command 'c'"),
        ("put a 1 2", "too many arguments; usage: put KEY VALUE"),
        ("list a b 1 2", r"too many arguments; usage: list \[PREFIX\] \[AFTER\] \[LIMIT\]"),
        ("list a b x", "limit: 'x' is not a number from 1 to 1000"),
        ("list a b 1001", "limit: '1001' is not a number"),
        ("put 'a", "unclosed quote"),
        ("get \udcff", "key: must be valid UTF-8"),
    ],
)
def test_invalid_command_is_rejected(line: str, message: str) -> None:
    with pytest.raises(InputError, match=message):
        CommandBuilder.from_tokens(KV_CLI, KV_CLI.split(line))


@pytest.mark.parametrize(
    ("op", "result", "output", "succeeded"),
    [
        (Get("a"), Value(b"1"), "1", True),
        (Get("a"), Value(b"\x00"), "$'\\x00'", True),
        (Get("a"), Value(None), "a does not exist", False),
        (Put("a", b""), Stored(), "done", True),
        (Delete("a"), Deleted(True), "deleted", True),
        (Delete("a"), Deleted(False), "did not exist", True),
        (CompareAndSet("a", None, b""), CompareFailed(True), "not applied: a already exists", False),
        (CompareAndSet("a", b"1", b""), CompareFailed(True), "not applied: a has a different value", False),
        (CompareAndSet("a", b"1", b""), CompareFailed(False), "not applied: a does not exist", False),
        (Get(""), InvalidArgument("key"), "rejected: key must not be empty", False),
        (List(), Page((("a", b"1"), ("b", b"2")), False), "a\t1\nb\t2", True),
        (List(), Page((), False), "no matching keys", True),
    ],
)
def test_result_formatting(op: KvOp, result: KvResult, output: str, succeeded: bool) -> None:
    assert KV_CLI.format_result(op, result) == output
    assert KV_CLI.succeeded(op, result) is succeeded


def test_truncated_listing_shows_next_page_command() -> None:
    page = Page((("user 7", b""),), True)
    assert KV_CLI.format_note(List("user"), page) == "next page: list user 'user 7'"
    assert KV_CLI.format_note(List("user", limit=5), page) == "next page: list user 'user 7' 5"
    assert KV_CLI.format_note(List(), Page((), False)) == ""


def test_piped_output_is_raw() -> None:
    assert KV_CLI.format_raw(Get("a"), Value(b"\xff\n")) == b"\xff\n"
    assert KV_CLI.format_raw(List(), Page((("a", b"1"),), False)) == b"a\t1\n"
    assert KV_CLI.format_raw(Put("a", b""), Stored()) is None


def test_help() -> None:
    output = run("--help").stdout
    for expected in (
        "put",
        "cas",
        "list",
        "--target",
        "--conflicts",
        "--distribution",
        "--mix",
        "1    rejected by the store",
    ):
        assert expected in output
    assert "list [OPTIONS] [PREFIX] [AFTER] [LIMIT]" in run("list", "--help").stdout


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--reads", "50", "--mix", "get=100"), "--reads and --mix are mutually exclusive"),
        (("--mix", "get=50"), "must add up to 100%, got 50%"),
        (("--mix", "get=50,steal=50"), "entry 'steal=50'; expected KIND=PERCENT, where KIND is one of get, put"),
        (("--mix", "get=50,get=50"), "repeated entry 'get=50'"),
        (("--mix", "get"), "entry 'get'"),
        (("--mix", "get=nan"), "entry 'get=nan'"),
        (("--skew", "1"), "--skew requires --distribution zipf"),
        (("--conflicts", "2", "--distribution", "zipf"), "--conflicts cannot be combined with --distribution"),
        (("--value-size", "65537"), "65537 is not in the range"),
        (("--keys", "0"), "0 is not in the range"),
        (("--target", "farthest"), "'farthest' is not one of"),
    ],
)
def test_invalid_bench_options(arguments: tuple[str, ...], message: str) -> None:
    result = run("--bench", "--endpoints", "a:1", *arguments)
    assert result.exit_code == 2
    assert message in " ".join(result.stderr.split())


def test_key_cannot_come_from_stdin() -> None:
    result = CliRunner().invoke(cli, ["put"], input="value")
    assert result.exit_code == 2
    assert "Missing argument 'KEY'" in result.stderr


READ_HEAVY, WRITE_ONLY = {"mix": {"get": 90.0, "put": 10.0}}, {"mix": {"put": 100.0}}


@pytest.mark.parametrize(
    ("options", "output"),
    [
        (READ_HEAVY | {"distribution": "uniform"}, "get 90%, put 10%, 5 test keys, uniform, 3 bytes"),
        (WRITE_ONLY | {"distribution": "zipf", "skew": 0.99}, "put 100%, 5 test keys, zipf 0.99, 3 bytes"),
        (WRITE_ONLY | {"conflicts": 2.0}, "put 100%, 5 test keys, conflicts 2%, 3 bytes"),
    ],
)
def test_workload_description(options: dict[str, Any], output: str) -> None:
    assert KV_CLI.describe_workload(options | {"keys": 5, "value_size": 3}) == output
