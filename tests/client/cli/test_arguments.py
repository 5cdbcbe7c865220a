"""Tests that unknown options are rejected instead of being treated as data."""

import subprocess
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from paxos_twisted_client.cli import kvclient
from paxos_twisted_client.cli.arguments import parse_prompt_tokens, parse_slash_command
from paxos_twisted_client.cli.lock.command import lock_command
from tests.relaxed_timeouts import program_argv

PROGRAMS = [
    *(f"paxos_twisted_client.cli.{name}client" for name in ("bank", "kv", "chat", "auction", "paxos")),
    *(f"{name}.main" for name in ("paxos_twisted.cli", "paxos_twisted_lab.commands", "paxos_twisted_lab.simulator")),
]


def make_context(command: click.Command, parent: click.Context | None = None) -> click.Context:
    return click.Context(command, parent, **command.context_settings)


def walk_commands(context: click.Context) -> Iterator[click.Context]:
    yield context
    if isinstance(context.command, click.Group):
        for name in context.command.list_commands(context):
            child = context.command.get_command(context, name)
            assert child is not None
            yield from walk_commands(make_context(child, context))


@pytest.mark.parametrize("module", PROGRAMS)
@pytest.mark.parametrize("option", ["--bogus", "--bogus=10", "-Z"])
def test_every_command_rejects_unknown_options(module: str, option: str) -> None:
    for context in walk_commands(make_context(import_module(module).cli)):
        with pytest.raises(click.NoSuchOption):
            context.command.parse_args(context, [option])


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("put k --bogus=10", "No such option"),
        ("put --bogus -- k", "No such option"),
        ("put k v --config", "requires an argument"),
    ],
)
def test_invalid_option_between_arguments_exits_with_2(line: str, message: str) -> None:
    result = CliRunner().invoke(kvclient.cli, line, input="hello")
    assert result.exit_code == 2
    assert message in result.output


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("put -1 -2.5e3 --timeout 1s", {"key": "-1", "value": "-2.5e3", "timeout": 1}),
        ("put k -", {"value": "-"}),
        ("put k -- --timeout", {"value": "--timeout", "timeout": None}),
        ("put -- -k --", {"key": "-k", "value": "--"}),
        ("get -1", {"key": "-1"}),
    ],
)
def test_values_may_start_with_a_dash(line: str, expected: dict[str, object]) -> None:
    name, *args = line.split()
    params = kvclient.cli.commands[name].make_context(name, args, make_context(kvclient.cli)).params
    assert {key: params[key] for key in expected} == expected


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("report --ttl 5 grep -v keep f", "grep -v keep f"),
        ("--ttl=5 report -- job --ttl 7 --help", "job --ttl 7 --help"),
        ("--ttl 5 -vc cluster.yml report git log -- f --", "git log -- f --"),
    ],
)
def test_child_command_keeps_its_options(line: str, command: str) -> None:
    params = lock_command.make_context("lock", line.split()).params
    assert (params["name"], params["ttl"], params["command"]) == ("report", 5, tuple(command.split()))


def test_prompt_values_may_start_with_a_dash() -> None:
    assert parse_prompt_tokens(["cas", "-1", "--", "--all", "--"]) == ["cas", "-1", "--all", "--"]
    assert parse_slash_command("/join -- --all") == ("/join", "--all")
    assert parse_slash_command("try --help") == ("try", "--help")


@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "command"),
    [("kvclient", "put k"), ("bankclient", "balance"), ("chatclient", "/join"), ("auctionclient", "/join")],
)
def test_prompt_rejects_unknown_options(name: str, command: str, tmp_path: Path) -> None:
    result = subprocess.run(
        [*program_argv(name), "--endpoints", "127.0.0.1:1", "--plaintext"],
        input=f"{command} --bogus\n",
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert result.returncode == 2
    assert "unknown option '--bogus'" in result.stderr
