"""Tests for the help, completion and usage errors of `bankclient`."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from paxos_twisted import __version__
from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted_client.cli import single_command
from paxos_twisted_client.cli.bankclient import cli
from paxos_twisted_client.cli.benchmark import command as bench_command
from paxos_twisted_client.limits import BENCH_REQUESTS_MAX

COMMAND_ARGUMENTS = {
    command.name: tuple(argument.name for argument in command.arguments) for command in BANK_CLI.commands
}


@pytest.fixture(autouse=True)
def isolated_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("PAXOS_ENDPOINTS", "PAXOS_CONFIG", "PAXOS_TIMEOUT", "PAXOS_OUTPUT"):
        monkeypatch.delenv(name, raising=False)


def run(*arguments: str) -> Result:
    return CliRunner().invoke(cli, arguments, prog_name="bankclient")


def test_help_lists_commands_and_exit_codes() -> None:
    result = run("--help")
    assert result.exit_code == 0
    for expected in (*COMMAND_ARGUMENTS, "--bench", "--history", "--seed", "PAXOS_ENDPOINTS", "Exit codes:"):
        assert expected in result.stdout


@pytest.mark.parametrize("kind", COMMAND_ARGUMENTS)
def test_subcommand_help_shows_arguments(kind: str) -> None:
    result = run(kind, "--help")
    assert result.exit_code == 0
    assert " ".join(argument.upper() for argument in COMMAND_ARGUMENTS[kind]) in result.stdout


@pytest.mark.parametrize("command", [(), ("deposit",), ("bench",)])
def test_help_command_equals_help_option(command: tuple[str, ...]) -> None:
    result = run("help", *command)
    assert (result.exit_code, result.stdout) == (0, run(*command, "--help").stdout)


@pytest.mark.parametrize(
    ("line", "is_json"),
    [
        ("balance 1", False),
        ("--json balance 1", True),
        ("balance 1 --json", True),
        ("-o json balance 1", True),
        ("balance -o json 1", True),
        ("--json balance 1 --output table", False),
    ],
)
def test_output_spellings(monkeypatch: pytest.MonkeyPatch, line: str, is_json: bool) -> None:
    calls = []
    monkeypatch.setattr(single_command, "run_command", lambda app_cli, settings, *args: calls.append(settings.is_json))
    run("--endpoints", "a:1", "--plaintext", *line.split())
    assert calls == [is_json]


@pytest.mark.parametrize(
    ("line", "requests", "duration"),
    [
        ("bench", 500, None),
        ("--cluster bench -v bench -n 7", 7, None),
        ("--bench --duration 10s", BENCH_REQUESTS_MAX, 10),
        ("bench --duration 1m -n 7", 7, 60),
    ],
)
def test_bench_spellings(monkeypatch: pytest.MonkeyPatch, line: str, requests: int, duration: float | None) -> None:
    calls = []
    monkeypatch.setattr(bench_command, "run_bench", lambda *args, **params: calls.append(params))
    run(*line.split())
    assert [(params["requests"], params["duration"]) for params in calls] == [(requests, duration)]


def test_version() -> None:
    assert run("--version").stdout == f"bankclient, version {__version__}\n"


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_scripts(shell: str) -> None:
    result = run("completion", shell)
    assert result.exit_code == 0
    assert "_BANKCLIENT_COMPLETE" in result.stdout


def test_subcommand_is_completed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COMP_WORDS", "bankclient dep")
    monkeypatch.setenv("COMP_CWORD", "1")
    monkeypatch.setenv("_BANKCLIENT_COMPLETE", "bash_complete")
    assert "deposit" in run().stdout


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        pytest.param(("balance", "17"), "no cluster.yml found", id="no cluster for a command"),
        pytest.param((), "no cluster.yml found", id="no cluster for manual mode"),
        pytest.param(("--bench",), "no cluster.yml found", id="no cluster for a benchmark"),
        pytest.param(
            ("balance", "17", "--endpoints", "x"),
            '--endpoints: "x" has no port; expected host:port',
            id="an address is wrong",
        ),
        pytest.param(
            ("balance", "17", "--config", "no.yml"), "no.yml: cannot be read: No such file", id="there is no such file"
        ),
        pytest.param(("balanse", "17"), "No such command 'balanse'", id="a command is mistyped"),
        pytest.param(("help", "balanse"), "No such command 'balanse'", id="help for a mistyped command"),
        pytest.param(("balance",), "Missing argument 'ACCOUNT'", id="no account"),
        pytest.param(("deposit", "17"), "Missing argument 'AMOUNT'", id="no amount"),
        pytest.param(("deposit", "17", "1", "2"), "unexpected extra argument", id="extra argument"),
        pytest.param(("deposit", "x", "1", "--endpoints", "a:1"), "account: 'x' is not an integer", id="not a number"),
        pytest.param(
            ("balance", "-1", "--endpoints", "a:1"), "account: -1 is not an account number", id="a wrong account"
        ),
        pytest.param(("balance", "1", "--timeout", "5"), "'5' is not a duration", id="a duration without a unit"),
        pytest.param(
            ("--bench", "balance", "1"), "--bench and balance are mutually exclusive", id="bench with a command"
        ),
        pytest.param(
            ("--plaintext", "balance", "1", "--endpoints", "a:1", "--identity", "ann.crt"),
            "--identity and --plaintext are mutually exclusive",
            id="plaintext with identity",
        ),
        pytest.param(
            ("--node", "1", "balance", "1", "--endpoints", "a:1"), "--node and --endpoints are", id="node and endpoints"
        ),
        pytest.param(("--bench", "--node", "1", "--target", "nearest"), "--node and --target", id="node and target"),
        pytest.param(("-n", "5"), "-n requires --bench", id="count without bench"),
        pytest.param(
            ("--shared-connection", "balance", "1"), "--shared-connection requires --bench", id="bench option"
        ),
        pytest.param(("--bench", "-n", "0"), "0 is not in the range", id="no requests"),
        pytest.param(("--bench", "--rate", "0"), "0.0 is not in the range", id="no rate"),
        pytest.param(
            ("--bench", "--at", "5", "--endpoints", "a:1"), "--at and --run must be paired", id="incomplete trigger"
        ),
        pytest.param(
            ("--bench", "--endpoints", "a:1", "--plaintext", "--history", "no/such/directory"),
            "--history no/such/directory: No such file",
            id="a history that cannot be written",
        ),
    ],
)
def test_invalid_arguments(arguments: tuple[str, ...], message: str) -> None:
    result = run(*arguments)
    assert result.exit_code == 2
    assert result.stdout == ""
    assert message in " ".join(result.stderr.split())


def test_invalid_environment_variable_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PAXOS_TIMEOUT", "soon")
    result = run("balance", "1", "--endpoints", "a:1", "--plaintext")
    assert result.exit_code == 2
    assert "PAXOS_TIMEOUT: 'soon' is not a duration" in result.stderr
