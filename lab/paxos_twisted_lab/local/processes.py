"""Starting, signaling and waiting for the processes of a local cluster.

The system reuses process IDs, so a process is recorded together with its start time and the boot ID. Both are checked
immediately before a signal is sent.
"""

import contextlib
import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec
import psutil

from paxos_twisted.common.portability import read_boot_id

EXITED = "exited"
RUNNING = "running"
PAUSED = "paused"

_STATES: Final[dict[str, str]] = {
    psutil.STATUS_ZOMBIE: EXITED,
    psutil.STATUS_DEAD: EXITED,
    psutil.STATUS_STOPPED: PAUSED,
    psutil.STATUS_TRACING_STOP: PAUSED,
}
_EXIT_POLL_INTERVAL_S: Final = 0.005


class Process(msgspec.Struct, frozen=True):
    """A serializable reference to a process that does not match later processes with the same ID."""

    pid: int
    started: int
    """The psutil hash of the process ID and start time. Unlike `create_time()`, it survives wall-clock changes."""
    boot: str
    """The boot ID on Linux, where start times are relative to the boot. Empty elsewhere."""

    @property
    def state(self) -> str:
        """`EXITED` (including zombies), `PAUSED` (stopped by a signal) or `RUNNING`."""
        try:
            return _STATES.get(self._resolve().status(), RUNNING)
        except psutil.NoSuchProcess:
            return EXITED

    def send(self, signum: signal.Signals) -> bool:
        """Send a signal to the process. Return False if it has already exited."""
        if self.state == EXITED:
            return False
        try:
            self._resolve().send_signal(signum)
        except psutil.NoSuchProcess:
            return False
        except psutil.AccessDenied as error:
            raise PermissionError(errno.EPERM, f"not permitted to signal process {self.pid}") from error
        return True

    def wait(self, timeout_s: float) -> bool:
        """Wait until the process has exited and released its files and ports. Return False on timeout.

        Unlike `psutil.Process.wait`, this does not reap the process, so its parent can still read the exit status.
        """
        deadline = time.monotonic() + timeout_s
        with contextlib.suppress(psutil.NoSuchProcess):
            # Linux reports a zombie once the main thread has exited, while other threads may still hold files open.
            while self.state != EXITED or (psutil.LINUX and self._resolve().num_threads() > 1):
                if time.monotonic() >= deadline:
                    return False
                time.sleep(_EXIT_POLL_INTERVAL_S)
        return True

    def _resolve(self) -> psutil.Process:
        process = psutil.Process(self.pid)
        if hash(process) != self.started or read_boot_id() != self.boot:
            raise psutil.NoSuchProcess(self.pid)
        return process


def identify(pid: int) -> Process | None:
    """Return a reference to the process that currently has this ID, or None if there is none."""
    try:
        return Process(pid, hash(psutil.Process(pid)), read_boot_id())
    except psutil.NoSuchProcess:
        return None


def make_python_command() -> list[str]:
    """Return a command for an interpreter that imports from the working directory only if this one does.

    With -m or -c, Python prefers that directory to the standard library, even if it is a public one such as /tmp.
    """
    return [sys.executable] if {"", os.getcwd()} & set(sys.path) else [sys.executable, "-P"]


def spawn(arguments: Sequence[str], output: Path, *, die_with_parent: bool) -> tuple[subprocess.Popen[bytes], Process]:
    """Run a Python module in a new session, so that Ctrl-C in the terminal does not reach it.

    Args:
        arguments: The arguments that follow `python -m`.
        output: The file to which stdout and stderr are appended.
        die_with_parent: Whether to kill the child when the calling process (on Linux, the calling thread) exits.

    Raises:
        OSError: The process could not be started.
    """
    launcher = ["paxos_twisted_lab.local.child", str(os.getpid())] if die_with_parent else []
    with output.open("ab") as file:
        child = subprocess.Popen(
            [*make_python_command(), "-m", *launcher, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    process = identify(child.pid)
    assert process is not None, "a child stays in the process table until it is reaped"
    return child, process
