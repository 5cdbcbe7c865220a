"""Checks that the programs import only what they need."""

import subprocess
import sys
import tomllib
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from paxos_twisted.cli.main import cli as paxosctl
from paxos_twisted.common.types import ENGINE_NAMES
from paxos_twisted.consensus.registry import ENGINES
from paxos_twisted_lab.commands.main import cli as paxoscluster

pytestmark = pytest.mark.stage("checks")

ENTRY_POINTS = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]["scripts"]

NETWORKING = {"twisted", "ssl", "asyncio", "http.client", "http.server", "paxos_twisted_client.core.connection"}

RUN = """
import pkgutil, sys
try:
    pkgutil.resolve_name(sys.argv.pop(1))()
finally:
    print("\\n", *sys.modules, file=sys.stderr)
"""

WALK = r"""
import os, pkgutil, re, sys, tempfile
_, entry_point, program = sys.argv
stdout = os.dup(1)

def run(*arguments):
    sys.argv = [program, *arguments]
    with tempfile.TemporaryFile("w+") as output:
        os.dup2(output.fileno(), 1)  # The programs bypass `sys.stdout`.
        try:
            pkgutil.resolve_name(entry_point)()
        except SystemExit as error:
            assert not error.code, arguments
        sys.stdout.flush()
        os.dup2(stdout, 1)
        output.seek(0)
        return output.read()

def complete(*words):
    variable = f"_{program.upper()}_COMPLETE"
    os.environ.update({variable: "bash_complete"}, COMP_WORDS=" ".join([program, *words]), COMP_CWORD=str(len(words)))
    output = run()
    del os.environ[variable]
    return re.findall("plain,(.+)", output)

def walk(*path):
    text = run(*path, "--help")
    assert text.startswith(" ".join(["Usage:", program, *path])), text
    if program not in ("paxosnode", "paxosclient"):  # These have no completion and no commands of their own.
        assert "--help" in complete(*path, "--h"), path
        names = complete(*path, "")
        if not path or "Commands:" in text:
            assert names, path
            for name in names:
                walk(*path, name)

walk()
print(run("--version"))
print(*sys.modules, file=sys.stderr)
"""
"""Requests the help and the completions of every command of a program, and then its version."""


def list_imports(program: str, arguments: str, expected_output: str, script: str = RUN, stdin: str = "") -> set[str]:
    command = [sys.executable, "-c", script, ENTRY_POINTS[program], *arguments.split()]
    result = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False)
    assert expected_output in result.stdout, result.stderr
    modules = set(result.stderr.splitlines()[-1].split())
    assert "paxos_twisted" in modules, result.stderr
    return modules


@pytest.mark.parametrize("program", ENTRY_POINTS)
def test_help_version_and_completion_load_no_networking_code(program: str) -> None:
    assert not NETWORKING & list_imports(program, program, f"{program}, version", WALK)


def test_node_help_and_version_load_no_networking_code_after_other_options() -> None:
    assert not NETWORKING & list_imports("paxosnode", "-c x --help", "Usage: paxosnode")
    assert not NETWORKING & list_imports("paxosnode", "-c x -V", "paxosnode, version")


def test_single_command_loads_no_framework() -> None:
    arguments = "--endpoints 127.0.0.1:1 --plaintext --timeout 1ms --json balance 1"
    assert not {"twisted", "asyncio", "rich"} & list_imports("bankclient", arguments, '"timeout"')


@pytest.mark.parametrize("program", ["bankclient", "kvclient"])
def test_piped_input_loads_no_line_editor(program: str) -> None:
    assert "prompt_toolkit" not in list_imports(program, "--endpoints 127.0.0.1:1 --plaintext", "help", stdin="help\n")


@pytest.mark.parametrize("program", ["paxosctl", "paxoscluster", "paxossim", "paxosclient"])
def test_help_loads_no_state_machine_or_engine(program: str) -> None:
    unneeded = {"paxos_twisted.statemachine", "paxos_twisted.consensus", "sqlite3", "rich"}
    assert not unneeded & list_imports(program, "--help", f"Usage: {program}")


def test_engine_names_match_the_registry() -> None:
    assert tuple(ENGINES) == ENGINE_NAMES


@pytest.mark.parametrize(
    ("cli", "typo", "name"), [(paxosctl, "bakup", "backup"), (paxoscluster, "failovr", "failover")]
)
def test_lazy_command_is_suggested_for_a_typo(cli, typo: str, name: str) -> None:
    assert f"'{name}'" in CliRunner().invoke(cli, [typo]).output


@pytest.mark.parametrize("cli", [paxosctl, paxoscluster])
def test_summaries_of_lazy_commands_match_their_help(cli) -> None:
    for name, (_, summary) in cli.lazy_commands.items():
        assert cli.get_command(click.Context(cli), name).get_short_help_str(200) == summary
