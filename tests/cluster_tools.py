"""Helpers that run the console scripts as subprocesses."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

from tests import relaxed_timeouts

PATIENCE_S = 240.0
"""The timeout for one command, generous enough for a busy host."""


def start(
    program: str, *words: object, cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> "subprocess.Popen[str]":
    """Start a console script with piped standard streams. `env` extends the environment."""
    clean = {name: value for name, value in os.environ.items() if not name.startswith("PAXOS_") or "TEST" in name}
    return subprocess.Popen(
        [*relaxed_timeouts.program(program), *map(str, words)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=clean | {"COLUMNS": "120"} | dict(env or {}),
        cwd=cwd,
    )


def run(
    program: str, *words: object, text: str = "", cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> "subprocess.CompletedProcess[str]":
    """Run a console script to completion, with `text` as its standard input."""
    process = start(program, *words, cwd=cwd, env=env)
    try:
        out, err = process.communicate(text, timeout=PATIENCE_S)
    finally:
        process.kill()
        process.wait()
    return subprocess.CompletedProcess(process.args, process.returncode, out, err)


def succeed(
    program: str, *words: object, text: str = "", cwd: Path | None = None, env: Mapping[str, str] | None = None
) -> str:
    """Run a console script, assert that it succeeds and return its standard output."""
    done = run(program, *words, text=text, cwd=cwd, env=env)
    assert done.returncode == 0, f"{program} {words} ended with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    return done.stdout
