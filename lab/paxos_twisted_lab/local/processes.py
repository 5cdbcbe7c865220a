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

GONE, RUNNING, FROZEN = "gone", "running", "frozen"

_STATES: Final[dict[str, str]] = {
    psutil.STATUS_ZOMBIE: GONE,
    psutil.STATUS_DEAD: GONE,
    psutil.STATUS_STOPPED: FROZEN,
    psutil.STATUS_TRACING_STOP: FROZEN,
}
_EXIT_POLL_INTERVAL_S: Final = 0.005


class Process(msgspec.Struct, frozen=True):
    """A serializable reference to a process that does not match later processes with the same ID."""

    pid: int
    started: int
    """psutil's hash of the process ID and start time. Unlike `create_time()`, it survives changes to the wall clock."""
    boot: str
    """The boot ID on Linux, where start times are relative to the boot. Empty elsewhere."""

    @property
    def state(self) -> str:
        """GONE (including zombies), FROZEN (stopped by a signal) or RUNNING."""
        try:
            return _STATES.get(self._resolve().status(), RUNNING)
        except psutil.NoSuchProcess:
            return GONE

    def send(self, number: signal.Signals) -> bool:
        """Send a signal to the process. Return False if it has already exited."""
        if self.state == GONE:
            return False
        try:
            self._resolve().send_signal(number)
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
            while self.state != GONE or (psutil.LINUX and self._resolve().num_threads() > 1):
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


def spawn(arguments: Sequence[str], output: Path, *, dies_with_us: bool) -> "tuple[subprocess.Popen[bytes], Process]":
    """Start a Python module as a process of its own session: a ctrl-C in our terminal does not reach it.

    Args:
        arguments: what follows `python -m`.
        output: file to which stdout and stderr are appended.
        dies_with_us: kill it when the calling process (on Linux, the calling thread) ends for any reason.

    Raises:
        OSError: it cannot be started.
    """
    launcher = ["paxos_twisted_lab.local.child", str(os.getpid())] if dies_with_us else []
    with output.open("ab") as file:
        started = subprocess.Popen(
            [sys.executable, "-m", *launcher, *arguments],
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
    process = identify(started.pid)
    assert process is not None, "a child stays in the table of processes until somebody waits for it"
    return started, process
