"""Helpers that run the console scripts as subprocesses."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests import relaxed_timeouts

COMMAND_TIMEOUT_S = 240.0
"""The timeout for one command, generous enough for a busy host."""


def start(
    program: str, *args: object, cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> subprocess.Popen[str]:
    """Start a console script with piped standard streams. `env` extends the environment."""
    base_env = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_") or "TEST" in name}
    return subprocess.Popen(
        [*relaxed_timeouts.program_argv(program), *map(str, args)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=base_env | {"COLUMNS": "120"} | dict(env or {}),
        cwd=cwd,
    )


def run(
    program: str, *args: object, text: str = "", cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a console script to completion, with `text` as its standard input."""
    with start(program, *args, cwd=cwd, env=env) as process:
        try:
            out, err = process.communicate(text, timeout=COMMAND_TIMEOUT_S)
        finally:
            process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


def check_output(
    program: str, *args: object, text: str = "", cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> str:
    """Run a console script, assert that it succeeds and return its standard output."""
    result = run(program, *args, text=text, cwd=cwd, env=env)
    assert result.returncode == 0, (
        f"{program} {args} exited with {result.returncode}:\n{result.stdout}\n{result.stderr}"
    )
    return result.stdout
