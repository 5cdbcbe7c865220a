"""The process that starts a job, and kills it before its lease can expire, whatever becomes of the lock's holder.

The holder cannot be trusted with this. After SIGKILL or SIGSTOP, it would renew nothing, and its job would continue
beside the next holder. The watchdog is the job's parent, because only an ancestor can find descendants that have
detached. If the watchdog is killed instead, they pass to the holder, which kills them.

The two processes exchange these messages:

    watchdog   None, once it is ready
    holder     the command, its environment, and a deadline on the lease clock in nanoseconds
    watchdog   the job's process ID, or the `OSError` that has kept it from starting
    holder     any number of times, a new deadline and a list of signals for the job
    watchdog   the job's status, once all of its processes are gone
"""

import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from typing import Final

from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted.common.portability import die_with_parent
from paxos_twisted_client.cli.lock.job_processes import JobProcesses

CHECK_INTERVAL_S: Final = 0.05
"""The longest sleep. A timeout does not count a system suspend."""

STOP_SIGNALS: Final = signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM
"""The signals that end the wait for the lock, and that are passed on once the job runs."""


def handle_stop_signals(handler: signal._HANDLER) -> None:
    """Install a handler for `STOP_SIGNALS`. Those that are ignored, as under `nohup`, remain so, also for the job."""
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)


def main() -> None:
    """Run the watchdog. Its argument is the file descriptor of its connection to the holder."""
    handle_stop_signals(lambda *_: None)  # A service manager sends these to all processes.
    holder = Connection(int(sys.argv[1]))
    os.set_inheritable(holder.fileno(), False)
    job = JobProcesses()
    _report(holder, None)
    try:
        command, environment, deadline_ns = holder.recv()
    except EOFError, OSError:
        return
    try:
        process = _start(command, environment, deadline_ns)
    except OSError as error:
        _report(holder, error)
        return
    job.pid = process.pid
    try:
        _report(holder, job.pid)
        _watch(holder, job, deadline_ns)
    finally:
        job.kill()
    process.returncode = -signal.SIGKILL if job.status is None else job.status
    _report(holder, process.returncode)


def _start(command: Sequence[str], environment: Mapping[str, str], deadline_ns: int) -> subprocess.Popen[bytes]:
    if boot_time_ns() >= deadline_ns:
        raise OSError(errno.ETIMEDOUT, "the lease ran out before the command could start")
    return subprocess.Popen(
        command,
        env=environment,
        close_fds=False,
        start_new_session=True,
        # This is for the case that both the holder and the watchdog are killed. Only Linux needs no helper for it.
        preexec_fn=partial(die_with_parent, os.getpid()) if sys.platform == "linux" else None,  # noqa: PLW1509
    )


def _watch(holder: Connection, job: JobProcesses, deadline_ns: int) -> None:
    """Return when the job has exited, or its deadline has passed."""
    try:
        while job.status is None:
            remaining_s = _get_remaining_s(deadline_ns)
            if holder.poll(min(remaining_s, CHECK_INTERVAL_S)):
                deadline_ns, signals = holder.recv()
                for number in signals:
                    job.send_signal(number)
            elif not remaining_s:
                return
            job.reap()
    except EOFError, OSError:  # The holder has died. The job may use the rest of the lease to clean up.
        job.send_signal(signal.SIGTERM)
        while job.is_running() and (remaining_s := _get_remaining_s(deadline_ns)):
            time.sleep(min(remaining_s, CHECK_INTERVAL_S))


def _get_remaining_s(deadline_ns: int) -> float:
    return max(deadline_ns - boot_time_ns(), 0) / 1e9


def _report(holder: Connection, message: OSError | int | None) -> None:
    with suppress(OSError):  # The next read shows that the holder has died.
        holder.send(message)


if __name__ == "__main__":
    main()
