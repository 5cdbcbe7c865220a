"""Handling of Ctrl-C and closed pipes in the console scripts."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest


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
