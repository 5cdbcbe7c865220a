"""The execution of a child process under a lock."""

import logging
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from types import FrameType
from typing import Final, NamedTuple, NoReturn

import click

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.common.clock import boot_time_ns
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.cli import watchdog
from paxos_twisted_client.cli.cli_options import ClientSettings
from paxos_twisted_client.cli.pools import make_silent_pool_factory
from paxos_twisted_client.core.codec import Codec
from paxos_twisted_client.core.connection import NS_PER_S
from paxos_twisted_client.core.incarnation import IncarnationTracker
from paxos_twisted_client.etcd import EtcdClient, Lock, Run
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

STOP_SIGNALS: Final = signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM
"""The signals that end the wait for the lock, and that are passed on once the job runs."""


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
    acquisition = (
        store.lock(name, identifier, ttl=ttl, timeout=wait_s)
        if period_s is None
        else store.once(name, identifier, every=period_s, ttl=ttl, timeout=wait_s)
    )
    _handle_stop_signals(_exit_on_signal)
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If that is ignored, the kernel discards the job's exit status.
    try:
        # The watchdog starts first. A fault between recording a period and starting its job wastes that period.
        with Watchdog() as guard, acquisition as lock:
            if lock is None:
                if settings.is_verbose:
                    click.echo(f"{name!r} has already been started in this period", err=True)
                return 0
            return _supervise(guard, lock, ttl, command)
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
    """The handle of the watchdog process."""

    def __enter__(self) -> Watchdog:
        self._process = subprocess.Popen(
            [sys.executable, "-P", "-m", watchdog.__name__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            start_new_session=True,  # Signals for this process's group or terminal must not reach it.
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin.fileno()
        os.set_blocking(self._pipe, False)  # A stopped watchdog must not stop this process too.
        assert self._process.stdout is not None
        self._process.stdout.read()  # It closes that once it is ready.
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.communicate()

    def check(self) -> None:
        """Raise `PaxosError` if the watchdog has exited."""
        if self._process.poll() is not None:
            raise PaxosError("the watchdog process has exited, so the command cannot be allowed to run")

    def set_deadline(self, session_id: int, deadline_ns: int) -> None:
        """Tell the watchdog when to kill a session."""
        with suppress(BrokenPipeError, BlockingIOError):
            os.write(self._pipe, watchdog.MESSAGE.pack(session_id, deadline_ns))


def _supervise(guard: Watchdog, lock: Lock, ttl: int, command: Sequence[str]) -> int:
    """Run the job until it exits or is killed, and return its exit code."""

    def get_deadline_ns() -> int:
        now_ns = boot_time_ns()  # This comes first, so that a pause in between makes the deadline earlier.
        return now_ns + int((lock.expires_in - KILL_MARGIN * ttl) * NS_PER_S)

    guard.check()
    lock.check()
    # Signals are passed on by the loop below. An exception from a handler could leave a job that nobody supervises.
    received: list[int] = []
    _handle_stop_signals(lambda number, _: received.append(number))
    try:
        job = _start_job(guard, lock, command, get_deadline_ns())
    except OSError as error:
        click.echo(f"{command[0]}: {error.strerror}", err=True)
        return EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_NOT_EXECUTABLE
    signal.signal(signal.SIGTSTP, signal.SIG_IGN)  # Ctrl-Z would stop the renewals, but not the job.
    is_terminating = False
    try:
        while (deadline_ns := get_deadline_ns()) > boot_time_ns():
            guard.set_deadline(job.pid, deadline_ns)
            if not lock.is_held and not is_terminating:
                is_terminating = True
                received.append(signal.SIGTERM)
            while received:
                watchdog.signal_session(job.pid, received.pop(0))
            with suppress(subprocess.TimeoutExpired):
                job.wait(POLL_INTERVAL_S)
                break
            guard.check()
    finally:
        watchdog.signal_session(job.pid, signal.SIGKILL)  # No process may outlive the lock.
        status = job.wait()
    return status if status >= 0 else EXIT_SIGNAL_BASE - status


def _start_job(guard: Watchdog, lock: Lock, command: Sequence[str], deadline_ns: int) -> subprocess.Popen[bytes]:
    variables = {"PAXOS_LOCK_TOKEN": str(lock.token), "PAXOS_LOCK_KEY": str(lock.key)}
    if isinstance(lock, Run):
        variables["PAXOS_LOCK_PERIOD"] = str(int(lock.period.timestamp()))
    return subprocess.Popen(
        command,
        env=os.environ | variables,
        close_fds=False,
        start_new_session=True,
        # The child registers itself, because this process can be killed right after it has forked.
        preexec_fn=lambda: guard.set_deadline(os.getpid(), deadline_ns),  # noqa: PLW1509 - it takes no locks
    )


def _handle_stop_signals(handler: signal._HANDLER) -> None:
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:  # As under `nohup`.
            signal.signal(number, handler)


def _exit_on_signal(number: int, _: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(EXIT_SIGNAL_BASE + number)
