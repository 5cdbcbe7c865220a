"""The execution of a child process under a lock."""

import logging
import os
import select
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from multiprocessing import Pipe
from types import FrameType
from typing import Any, Final, NamedTuple, NoReturn

import click

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.lock import watchdog
from paxos_twisted_client.cli.lock.job_processes import JobProcesses
from paxos_twisted_client.cli.pools import make_silent_pool_factory
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.incarnation import IncarnationTracker
from paxos_twisted_client.etcd import EtcdClient, Lock, Run
from paxos_twisted_client.etcd.coordination import Launch, check_lock_options
from paxos_twisted_client.exceptions import LockLostError, LockTimeoutError, PaxosError, UnavailableError

# The first two are from sysexits.h, and the others follow timeout(1). The usual codes would be mistaken for the job's.
EXIT_UNAVAILABLE: Final = 69
EXIT_TAKEN: Final = 75
EXIT_LOST: Final = 124
EXIT_REJECTED: Final = 125
EXIT_NOT_EXECUTABLE: Final = 126
EXIT_NOT_FOUND: Final = 127
EXIT_SIGNAL_BASE: Final = 128

KILL_MARGIN: Final = 0.05
"""The fraction of the TTL by which SIGKILL precedes the earliest expiry of the lease."""

POLL_INTERVAL_S: Final = 0.05

_WATCHDOG_EXITED: Final = "the watchdog process has exited, so the command cannot be allowed to run"


class LockRequest(NamedTuple):
    """The options of the lock."""

    name: str
    identifier: str | None
    ttl: int
    timeout_s: float | None
    period_s: float | None


def run_under_lock(settings: ClientSettings, request: LockRequest, command: Sequence[str]) -> NoReturn:
    """Acquire the lock, run a command, and exit."""
    try:
        code = _run(settings, request, command)
    except KeyboardInterrupt:
        code = EXIT_SIGNAL_BASE + signal.SIGINT
    if code == EXIT_SIGNAL_BASE + signal.SIGINT:  # A shell aborts its script only if this process dies of the signal.
        signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.raise_signal(signal.SIGINT)
    sys.exit(code)


def _run(settings: ClientSettings, request: LockRequest, command: Sequence[str]) -> int:
    logging.basicConfig(format="%(message)s")
    timeout_s = settings.get_timeouts().request_s
    runner = BlockingRunner(make_silent_pool_factory(load_app_cli(APPLICATIONS["etcd"]), settings), timeout_s)
    store = EtcdClient(runner, Codec("etcd"), IncarnationTracker(), timeout_s)
    name, identifier, ttl, wait_s, period_s = request
    launch = None
    if period_s is not None:
        launch = Launch(runner, check_lock_options(name, identifier, ttl, wait_s, timeout_s), period_s)
    acquisition = launch or store.lock(name, identifier, ttl=ttl, timeout=wait_s)
    watchdog.handle_stop_signals(_exit_on_signal)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If that is ignored, the kernel discards the job's exit status.
    try:
        # The watchdog starts first. A crash between recording a period and starting its job wastes that period.
        with Watchdog() as guard, acquisition as lock:
            if lock is None:
                if settings.is_verbose:
                    click.echo(f"{name!r} has already been started in this period", err=True)
                return 0
            return _supervise(guard, lock, ttl, command, launch)
    except LockLostError:  # The client has logged the reason.
        return EXIT_LOST
    except PaxosError as error:
        click.echo(str(error).removeprefix("not applied: "), err=True)
        if isinstance(error, LockTimeoutError):
            return EXIT_TAKEN
        return EXIT_UNAVAILABLE if isinstance(error, UnavailableError) else EXIT_REJECTED
    finally:
        store.close()


class Watchdog:
    """The handle of the watchdog process. Its methods raise `PaxosError` if that has exited."""

    def __enter__(self) -> Watchdog:
        self._job = JobProcesses()
        self._has_job_ended = False
        self._connection, remote = Pipe()
        with remote:
            os.set_inheritable(remote.fileno(), True)
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", watchdog.__name__, str(remote.fileno())],
                close_fds=False,  # They are for the job.
                start_new_session=True,  # Signals for this process's group or terminal must not reach it.
            )
        self._receive()
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        self._connection.close()

    def check(self) -> None:
        """Check that the watchdog is ready to start the job."""
        if self._process.poll() is not None:
            raise PaxosError(_WATCHDOG_EXITED)

    def start_job(self, command: Sequence[str], environment: dict[str, str], deadline_ns: int) -> OSError | None:
        """Start the job, or return the reason that this is impossible."""
        self._send((command, environment, deadline_ns))
        reply = self._receive()
        if isinstance(reply, OSError):
            self._has_job_ended = True
            return reply
        self._job.pid = reply
        return None

    def update(self, deadline_ns: int, signals: list[int]) -> None:
        """Set the time at which the job is killed, and send it the signals, which are removed from the list."""
        if select.select([], [self._connection], [], 0)[1]:  # A stopped watchdog must not stop this process too.
            self._send((deadline_ns, [signals.pop(0) for _ in range(len(signals))]))

    def wait(self, timeout_s: float) -> int | None:
        """Return the job's status, if all of its processes are gone in time."""
        if not self._connection.poll(timeout_s):
            return None
        status: int = self._receive()
        self._has_job_ended = True
        return status

    def kill_job(self) -> None:
        """Kill what remains of the job, without relying on the watchdog."""
        if not self._has_job_ended:
            self._process.kill()
            self._process.wait()  # Its children are now those of this process.
            self._job.kill()

    def _send(self, message: object) -> None:
        with suppress(OSError):  # The watchdog may have reported a status before it exited.
            self._connection.send(message)

    def _receive(self) -> Any:
        try:
            return self._connection.recv()
        except EOFError, OSError:
            raise PaxosError(_WATCHDOG_EXITED) from None


def _supervise(guard: Watchdog, lock: Lock, ttl: int, command: Sequence[str], launch: Launch[Any] | None) -> int:
    """Run the job until it exits or is killed, and return its exit code."""

    def get_deadline_ns() -> int:
        now_ns = boot_time_ns()  # This comes first, so that a pause in between makes the deadline earlier.
        return now_ns + int((lock.expires_in - KILL_MARGIN * ttl) * NS_PER_S)

    def start() -> OSError | None:
        return guard.start_job(command, os.environ | _make_variables(lock), get_deadline_ns())

    guard.check()
    lock.check()
    # Signals are passed on by the loop below. An exception from a handler could leave a job that nobody supervises.
    received: list[int] = []
    watchdog.handle_stop_signals(lambda number, _: received.append(number))
    signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # Ctrl-Z would stop the renewals, but not the job.
    is_terminating = False
    try:
        if error := start() if launch is None else launch.start_job(start):
            is_missing = isinstance(error, FileNotFoundError)
            # The kernel reports a missing interpreter as if the script itself were missing.
            reason = "its interpreter was not found" if is_missing and shutil.which(command[0]) else error.strerror
            click.echo(f"{command[0]}: {reason}", err=True)
            return EXIT_NOT_FOUND if is_missing else EXIT_NOT_EXECUTABLE
        while (deadline_ns := get_deadline_ns()) > boot_time_ns():
            if not lock.is_held and not is_terminating:
                is_terminating = True
                received.append(signal.SIGTERM)
            guard.update(deadline_ns, received)
            if (status := guard.wait(POLL_INTERVAL_S)) is not None:
                return status if status >= 0 else EXIT_SIGNAL_BASE - status
    finally:
        guard.kill_job()  # No process may outlive the lock.
    return EXIT_LOST


def _make_variables(lock: Lock) -> dict[str, str]:
    variables = {"PAXOS_LOCK_TOKEN": str(lock.token), "PAXOS_LOCK_KEY": str(lock.key)}
    if isinstance(lock, Run):
        variables["PAXOS_LOCK_PERIOD"] = str(int(lock.period.timestamp()))
    return variables


def _exit_on_signal(number: int, _: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(EXIT_SIGNAL_BASE + number)
