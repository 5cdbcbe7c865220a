"""Checks that the programs import only what they need."""

import os
import subprocess
import sys
import tomllib
from pathlib import Path

import click
import pytest

from paxos_twisted_lab.commands.main import LAZY_COMMANDS, cli

ENTRY_POINTS = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]["scripts"]

NETWORKING = {"twisted", "ssl", "asyncio", "http.client", "http.server", "paxos_twisted_client.core.connection"}

SCRIPT = """
import pkgutil, sys
try:
    pkgutil.resolve_name(sys.argv.pop(1))()
finally:
    print("\\n", *sys.modules, file=sys.stderr)
"""


def list_imports(program: str, arguments: str, expected_output: str, **environ: str) -> set[str]:
    command = [sys.executable, "-c", SCRIPT, ENTRY_POINTS[program], *arguments.split()]
    result = subprocess.run(command, env=os.environ | environ, capture_output=True, text=True, check=False)
    assert expected_output in result.stdout, result.stderr
    modules = set(result.stderr.splitlines()[-1].split())
    assert "paxos_twisted" in modules, result.stderr
    return modules


@pytest.mark.parametrize("program", ENTRY_POINTS)
def test_help_version_and_completion_load_no_networking_code(program: str) -> None:
    assert not NETWORKING & list_imports(program, "--help", f"Usage: {program}")
    assert not NETWORKING & list_imports(program, "--version", f"{program}, version")
    if program not in ("paxosnode", "paxosclient"):  # These have no completion.
        environ = {f"_{program.upper()}_COMPLETE": "bash_complete", "COMP_WORDS": program, "COMP_CWORD": "1"}
        assert not NETWORKING & list_imports(program, "", "plain,completion", **environ)


def test_single_command_loads_no_framework() -> None:
    arguments = "--endpoints 127.0.0.1:1 --plaintext --timeout 1ms --json balance 1"
    assert not {"twisted", "asyncio", "rich"} & list_imports("bankclient", arguments, '"timeout"')


def test_summaries_of_lazy_commands_match_their_help() -> None:
    for name, (_, summary) in LAZY_COMMANDS.items():
        assert cli.get_command(click.Context(cli), name).get_short_help_str(200) == summary
