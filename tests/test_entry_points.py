"""Handling of Ctrl-C and closed pipes in the console scripts."""

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest


def count_session_processes(leader: int) -> int:
    count = 0
    for entry in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            count += os.getsid(int(entry.name)) == leader
    return count


@pytest.mark.integration
def test_ctrl_c_stops_swarm_workers() -> None:
    command = [Path(sys.executable).with_name("paxossim"), "swarm", "--seeds", "100000", "--jobs", "2"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True) as swarm:
        while swarm.poll() is None and count_session_processes(swarm.pid) < 3:
            time.sleep(0.01)
        os.killpg(swarm.pid, signal.SIGINT)
        stderr = swarm.communicate(timeout=60)[1]
    assert (swarm.returncode, stderr.splitlines()[-1:]) == (130, ["interrupted"])
    assert "Traceback" not in stderr


@pytest.mark.integration
@pytest.mark.parametrize("args", [("replay", "7"), ("scenario", "failover")])
def test_broken_pipe_is_not_reported_as_violation(args: tuple[str, str]) -> None:
    command = [Path(sys.executable).with_name("paxossim"), *args, "--trace"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdout.readline()
        process.stdout.close()
        assert "Traceback" not in process.stderr.read()
    assert process.returncode != 3
