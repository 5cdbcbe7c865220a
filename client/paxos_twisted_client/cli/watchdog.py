"""The process that kills a job before its lease can expire, whatever becomes of the program that holds the lock.

That program cannot be trusted with this. After SIGKILL or SIGSTOP, it would renew nothing, and its job would continue
beside the next holder. The watchdog therefore reads deadlines from its standard input, and kills the job when the
latest one passes.

A job is a session. A process group would not do, because `timeout` and shells with job control start their own.
"""

import os
import select
import signal
import struct
from contextlib import suppress
from typing import Final

from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted.common.portability import list_process_ids

MESSAGE: Final = struct.Struct("qq")
"""The ID of the job's session, and a time on the lease clock in nanoseconds."""

CHECK_INTERVAL_S: Final = 0.1
"""The longest sleep. A timeout does not count a system suspend."""

_STDIN: Final = 0
_STDOUT: Final = 1


def signal_session(session_id: int, number: int) -> None:
    """Send a signal to every process group in a session, as far as this user may."""
    signaled: set[int] = set()
    groups = {session_id}
    while groups:
        for group_id in groups:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(group_id, number)
        signaled |= groups
        groups = _list_groups(session_id) - signaled  # A process may have started a new one meanwhile.


def _list_groups(session_id: int) -> set[int]:
    groups = set()
    for pid in list_process_ids():
        with suppress(OSError):  # It has exited.
            if os.getsid(pid) == session_id:
                groups.add(os.getpgid(pid))
    return groups


def main() -> None:
    """Run the watchdog. It reports that it is ready by closing its standard output."""
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:  # A service manager sends these to all processes.
        signal.signal(number, signal.SIG_IGN)
    os.close(_STDOUT)
    if not (message := os.read(_STDIN, MESSAGE.size)):
        return
    session_id, deadline_ns = MESSAGE.unpack(message)
    inputs = [_STDIN]
    while True:
        remaining_s = (deadline_ns - boot_time_ns()) / 1e9
        if not select.select(inputs, [], [], max(0, min(remaining_s, CHECK_INTERVAL_S)))[0]:
            if remaining_s <= 0 or not (inputs or _list_groups(session_id)):
                break
        elif message := os.read(_STDIN, MESSAGE.size):
            _, deadline_ns = MESSAGE.unpack(message)
        else:  # The holder has died. The job may use the rest of the lease to clean up.
            inputs.clear()
            signal_session(session_id, signal.SIGTERM)
    signal_session(session_id, signal.SIGKILL)


if __name__ == "__main__":
    main()
