"""Tests for how manual mode tells its own commands from the application's."""

import pytest

from paxos_twisted.api import Application, command
from paxos_twisted.apps.auction.cli import SLASH_COMMANDS as AUCTION_COMMANDS
from paxos_twisted.apps.bank.cli import BANK_CLI
from paxos_twisted.apps.chat.cli import SLASH_COMMANDS as CHAT_COMMANDS
from paxos_twisted.apps.cli import InputError, load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS, App
from paxos_twisted_client.cli.manual.slash_commands import split_slash_command
from tests.client.cli.piped_session import run_piped


class Garage(Application):
    @command
    def exit(self, car: str) -> str:
        return f"{car} left"

    @command
    def status(self, car: str = "everyone") -> str:
        """Find a car."""
        return f"{car} is parked"

    @command
    def help(self, car: str) -> str:
        return f"{car} is towed"


@pytest.fixture
def garage(monkeypatch):
    monkeypatch.setitem(APPLICATIONS, "garage", App("garage", __name__, "garage"))
    return load_app_cli(APPLICATIONS["garage"])


def test_command_of_the_application_takes_precedence(garage):
    session = run_piped(garage, "status a", "EXIT a", "help b", "status", "quit", "exit c")
    assert (session.status, session.stdout) == (0, "a is parked\na left\nb is towed\neveryone is parked\n")


def test_command_of_the_application_without_its_argument_does_not_quit(garage):
    session = run_piped(garage, "exit", "exit a")
    assert (session.status, session.stdout) == (2, "a left\n")
    assert "missing argument CAR" in session.stderr


def test_help_lists_only_the_names_that_work(garage):
    names = [line.split()[0] for line in run_piped(garage, "?").stdout.splitlines()]
    assert sorted(names) == ["?", "exit", "help", "quit", "status"]
    assert garage.completions["status"] == "Find a car."


@pytest.mark.parametrize("line", ["exit now please", "quit 1", "status 17", "help deposit", "? x", "Quit ''"])
def test_builtin_refuses_arguments(line):
    session = run_piped(BANK_CLI, line, "deposit 1 5")
    assert (session.status, len(session.ops)) == (2, 1)
    assert f"{line.split()[0]} takes no argument" in session.stderr


@pytest.mark.parametrize("commands", [AUCTION_COMMANDS, CHAT_COMMANDS], ids=["auction", "chat"])
@pytest.mark.parametrize("name", ["/quit", "/exit", "/help"])
def test_slash_command_refuses_arguments(commands, name):
    with pytest.raises(InputError, match=f"{name} takes no argument"):
        split_slash_command(f"{name} now", commands, with_argument=["/join"])
