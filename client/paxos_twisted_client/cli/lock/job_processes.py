"""The processes of a locked job: its descendants, and the members of its session.

A daemon leaves both its session and its parent. On Linux, it then becomes a child of the nearest subreaper, which is
this process. Elsewhere, the session at least covers `timeout` and shells with job control, which start new groups.
"""

import os
import signal
import time
from contextlib import suppress
from typing import Final

import psutil

from paxos_twisted.common.portability import adopt_orphans

KILL_INTERVAL_S: Final = 0.005


class JobProcesses:
    """The processes of a job that this process, or a child of it, is about to start in a new session."""

    def __init__(self) -> None:
        adopt_orphans()
        self.pid = 0
        """The ID of the job's first process and of its session, once that is known."""
        self.status: int | None = None
        """The result of that process, as in `Popen.returncode`, once `reap` has found it."""
        # A process can inherit children that are not the job's, as from the shell's `> >(logger)`.
        self._other_sessions = {os.getsid(0), *map(_find_session, _list_descendants())}

    def send_signal(self, number: int) -> bool:
        """Send a signal to all processes, as far as this user may, and return whether any of those was running."""
        was_running = False
        groups = set()  # Unlike a signal for a process, one for its group also reaches a child that is just forked.
        for pid in self._list():
            with suppress(OSError, psutil.Error):  # It has exited, or belongs to another user.
                groups.add(os.getpgid(pid))
                os.kill(pid, 0)
                process = psutil.Process(pid)
                was_running |= process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
        for group_id in groups:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(group_id, number)
        return was_running

    def reap(self) -> bool:
        """Collect the children that have exited, and return whether there were any."""
        has_reaped = False
        with suppress(ChildProcessError):
            while (child := os.waitpid(-1, os.WNOHANG))[0]:
                has_reaped = True
                if child[0] == self.pid:
                    self.status = os.waitstatus_to_exitcode(child[1])
        return has_reaped

    def is_running(self) -> bool:
        """Return whether a process may remain that this user can kill."""
        return self._probe(0)

    def kill(self) -> None:
        """Kill all processes that this user can kill, and wait until they are gone."""
        while self._probe(signal.SIGKILL):
            time.sleep(KILL_INTERVAL_S)

    def _probe(self, number: int) -> bool:
        # A listing misses a process that is forked meanwhile. However, some ancestor of that process is a child of this
        # one, and is either found running or reaped afterward.
        was_running = self.send_signal(number)
        return self.reap() or was_running

    def _list(self) -> set[int]:
        members = {pid for pid in psutil.pids() if self.pid and _find_session(pid) == self.pid}
        return members | {pid for pid in _list_descendants() if _find_session(pid) not in self._other_sessions}


def _list_descendants() -> list[int]:
    return [process.pid for process in psutil.Process().children(recursive=True)]


def _find_session(pid: int) -> int | None:
    try:
        return os.getsid(pid)
    except OSError:  # It has exited.
        return None
