"""Tests that clients handle closed, full, broken and non-UTF-8 standard streams without a traceback."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from tests import relaxed_timeouts

pytestmark = pytest.mark.integration

PROGRAMS = ("bankclient", "kvclient", "chatclient", "auctionclient")
UNREACHABLE_CLUSTER = "--endpoints 127.0.0.1:1 --plaintext"
CLOSED_STDIN_MESSAGE = "<stdin>: cannot be read: Bad file descriptor; stopped reading\n"
DISK_FULL_MESSAGE = "the output could not be written: No space left on device\n"


def run_in_bash(home: Path, line: str, **extra_env: str) -> tuple[int, str, str]:
    """Run a Bash command line in which the clients are defined, and return (exit code, stdout, stderr)."""
    functions = "".join(
        f'{name}() {{ {shlex.join(relaxed_timeouts.program_argv(name))} "$@"; }}\n' for name in PROGRAMS
    )
    base_env = {
        name: value for name, value in os.environ.items() if not name.startswith(("PAXOS_", "XDG_", "PYTHONIO"))
    }
    result = subprocess.run(
        ["bash", "-o", "pipefail", "-c", functions + line],
        stdin=subprocess.DEVNULL, capture_output=True, timeout=60, cwd=home, check=False,
        env=base_env | {"HOME": str(home), "NO_COLOR": "1", "COLUMNS": "80"} | extra_env,
    )  # fmt: skip
    return result.returncode, result.stdout.decode("latin-1"), result.stderr.decode()


@pytest.mark.parametrize("program", PROGRAMS)
def test_help_output_error_is_reported(program: str, tmp_path: Path) -> None:
    assert run_in_bash(tmp_path, f"{program} --help >/dev/full") == (5, "", DISK_FULL_MESSAGE)


@pytest.mark.parametrize(
    ("line", "code", "err"),
    [
        pytest.param("bankclient --version >/dev/full", 5, DISK_FULL_MESSAGE, id="a full disk"),
        pytest.param(
            "bankclient --version >&-", 5, "the output could not be written: Bad file descriptor\n", id="closed"
        ),
        pytest.param("bankclient --help | true", 5, "", id="broken pipe"),
        pytest.param("bankclient --nonsense 2>&-", 2, "", id="closed stderr"),
        pytest.param("bankclient --nonsense 2>/dev/full", 2, "", id="full stderr"),
        pytest.param(f"bankclient {UNREACHABLE_CLUSTER} <&-", 2, CLOSED_STDIN_MESSAGE, id="closed stdin in the REPL"),
        pytest.param(f"chatclient {UNREACHABLE_CLUSTER} <&-", 2, CLOSED_STDIN_MESSAGE, id="closed stdin in the chat"),
    ],
)
def test_closed_or_full_stream(line: str, code: int, err: str, tmp_path: Path) -> None:
    assert run_in_bash(tmp_path, line) == (code, "", err)


def test_closed_stdin_is_not_a_value(tmp_path: Path) -> None:
    code, _, err = run_in_bash(tmp_path, f"kvclient {UNREACHABLE_CLUSTER} put x <&-")
    assert code == 2
    assert err.endswith("Missing argument 'VALUE'; pass it on the command line or on stdin.\n")


def test_empty_stdin_is_not_a_value(tmp_path: Path) -> None:
    """An unset variable in a script must not store an empty value."""
    code, _, err = run_in_bash(tmp_path, f"kvclient {UNREACHABLE_CLUSTER} put x $UNSET")
    assert code == 2
    assert err.endswith("Missing argument 'VALUE', and stdin is empty; pass '' for an empty value.\n")


def test_unencodable_characters_are_replaced(tmp_path: Path) -> None:
    code, out, err = run_in_bash(tmp_path, "bankclient --help", PYTHONIOENCODING="latin-1")
    assert (code, err) == (0, "")
    assert "--endpoints HOST:PORT,?" in out
