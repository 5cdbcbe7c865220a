"""Programs whose standard streams are closed, full or broken, or have another alphabet: one line, and no traceback."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from tests import relaxed_timeouts

pytestmark = pytest.mark.integration

PROGRAMS = ("bankclient", "kvclient", "chatclient", "auctionclient")
NOWHERE = "--nodes 127.0.0.1:1 --identity clear"
FULL = "the output could not be written: No space left on device\n"


def shell(home: Path, line: str, **more: str) -> tuple[int, str, str]:
    """Exit code, stdout and stderr of a line of bash, in which the client programs have their names."""
    names = "".join(f'{name}() {{ {shlex.join(relaxed_timeouts.program(name))} "$@"; }}\n' for name in PROGRAMS)
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("PAXOS_", "XDG_", "PYTHONIO"))}
    done = subprocess.run(
        ["bash", "-o", "pipefail", "-c", names + line],
        stdin=subprocess.DEVNULL, capture_output=True, timeout=60, cwd=home, check=False,
        env=kept | {"HOME": str(home), "NO_COLOR": "1", "COLUMNS": "80"} | more,
    )  # fmt: skip
    return done.returncode, done.stdout.decode("latin-1"), done.stderr.decode()


@pytest.mark.parametrize("program", PROGRAMS)
def test_a_help_that_cannot_be_written(program: str, tmp_path: Path) -> None:
    assert shell(tmp_path, f"{program} --help >/dev/full") == (5, "", FULL)


@pytest.mark.parametrize(
    ("line", "code", "err"),
    [
        pytest.param("bankclient --version >/dev/full", 5, FULL, id="a full disk"),
        pytest.param(
            "bankclient --version >&-", 5, "the output could not be written: Bad file descriptor\n", id="closed"
        ),
        pytest.param("bankclient --help | true", 5, "", id="a reader that has gone is no news"),
        pytest.param("bankclient --nonsense 2>&-", 2, "", id="nowhere to complain"),
        pytest.param("bankclient --nonsense 2>/dev/full", 2, "", id="complaints that do not fit"),
        pytest.param(f"bankclient {NOWHERE} <&-", 0, "", id="closed stdin is the end of the lines"),
        pytest.param(f"chatclient {NOWHERE} <&-", 0, "", id="of the messages, too"),
    ],
)
def test_streams_that_are_closed_or_full(line: str, code: int, err: str, tmp_path: Path) -> None:
    assert shell(tmp_path, line) == (code, "", err)


def test_a_closed_stdin_is_no_value(tmp_path: Path) -> None:
    code, _, err = shell(tmp_path, f"kvclient put x {NOWHERE} <&-")
    assert code == 2
    assert err.endswith("Missing argument 'VALUE'; it may also come through a pipe.\n")


def test_an_empty_pipe_is_no_value(tmp_path: Path) -> None:
    """As where the variable of a script is unset."""
    code, _, err = shell(tmp_path, f"kvclient put x $UNSET {NOWHERE}")
    assert code == 2
    assert err.endswith("Missing argument 'VALUE', and the pipe is empty; write '' if it is to be.\n")


def test_an_alphabet_without_our_characters(tmp_path: Path) -> None:
    code, out, err = shell(tmp_path, "bankclient --help", PYTHONIOENCODING="latin-1")
    assert (code, err) == (0, "")
    assert "--nodes HOST:PORT,?" in out
