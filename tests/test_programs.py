"""The console scripts: ctrl-C ends them without a word, also before they have begun."""

import os
import signal
import subprocess
import sys
import time
import tomllib
from contextlib import suppress
from pathlib import Path

import pytest

SCRIPTS = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]["scripts"]

INTERRUPTED = """\
import atexit, os, signal, sys


def ctrl_c():
    os.kill(os.getpid(), signal.SIGINT)


class CtrlC:
    left = int(sys.argv.pop(1))

    def find_spec(self, name, path=None, target=None):
        self.left -= 1
        if not self.left:
            ctrl_c()


atexit.register(ctrl_c)
sys.meta_path.insert(0, CtrlC())
"""
"""Ctrl-C comes when the program imports its nth module, or at its end."""


@pytest.mark.integration
@pytest.mark.parametrize("module", [3, 50, sys.maxsize])
@pytest.mark.parametrize("script", SCRIPTS)
def test_ctrl_c_while_a_program_is_loaded_and_when_it_ends(script: str, module: int) -> None:
    place, function = SCRIPTS[script].split(":")
    start = f"{INTERRUPTED}from {place} import {function}; {function}()"
    command = [sys.executable, "-c", start, str(module), "--version"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (-signal.SIGINT, "")


@pytest.mark.integration
@pytest.mark.parametrize("script", SCRIPTS)
def test_ctrl_c_before_python_has_begun(script: str) -> None:
    """The scripts that `make` installs let it wait until the program can take it."""
    file = Path(sys.executable).with_name(script)
    assert file.read_text().startswith("#!/usr/bin/env -S --block-signal=INT /")

    def ctrl_c() -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        os.kill(os.getpid(), signal.SIGINT)

    done = subprocess.run([file], preexec_fn=ctrl_c, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (-signal.SIGINT, "", "")


def in_session(leader: int) -> int:
    """How many processes there are."""
    count = 0
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            count += os.getsid(int(entry.name)) == leader
    return count


@pytest.mark.integration
def test_ctrl_c_reaches_the_workers_of_a_swarm_too() -> None:
    command = [Path(sys.executable).with_name("paxossim"), "swarm", "--seeds", "100000", "--jobs", "2"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True) as swarm:
        while swarm.poll() is None and in_session(swarm.pid) < 3:
            time.sleep(0.01)
        os.killpg(swarm.pid, signal.SIGINT)
        said = swarm.communicate(timeout=60)[1]
    assert (swarm.returncode, said.splitlines()[-1:]) == (130, ["interrupted"])
    assert "Traceback" not in said


@pytest.mark.integration
@pytest.mark.parametrize("words", [("replay", "7"), ("scenario", "failover")])
def test_a_trace_that_nobody_reads_any_more_is_no_violation(words: tuple[str, str]) -> None:
    command = [Path(sys.executable).with_name("paxossim"), *words, "--trace"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        assert run.stderr is not None
        run.stdout.readline()
        run.stdout.close()
        assert "Traceback" not in run.stderr.read()
    assert run.returncode != 3
