"""The execution of a child process under a lock."""

import logging
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from types import FrameType
from typing import Final, NamedTuple, NoReturn

import click

from paxos_twisted.apps.cli import load_app_cli
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted_client.adapters.blocking import BlockingRunner
from paxos_twisted_client.adapters.clock import lease_clock_ns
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


def run_under_lock(settings: ClientSettings, request: LockRequest, command: Sequence[str]) -> int:
    """Acquire the lock, run a command, and return the exit code."""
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
    try:
        # The watchdog starts first, so that its startup does not count as part of the hold.
        with ProcessGroup() as group, acquisition as lock:
            if lock is None:
                if settings.is_verbose:
                    click.echo(f"{name!r} has already been started in this period", err=True)
                return 0
            try:
                return _supervise(group, lock, ttl, command)
            finally:
                group.kill()  # No process may outlive the lock.
    except LockLostError:  # The client has logged the reason.
        return EXIT_LOST
    except PaxosError as error:
        click.echo(str(error).removeprefix("not applied: "), err=True)
        if isinstance(error, LockTimeoutError):
            return EXIT_TAKEN
        return EXIT_UNAVAILABLE if isinstance(error, UnavailableError) else EXIT_REJECTED
    finally:
        store.close()


class ProcessGroup:
    """A process group for the job, which a watchdog leads."""

    def __enter__(self) -> "ProcessGroup":
        self._watchdog = subprocess.Popen(
            [sys.executable, "-P", "-m", watchdog.__name__],
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            process_group=0,
        )
        self.id = self._watchdog.pid
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        # Until the watchdog is reaped here, its ID cannot be reused, so no signal can reach another group.
        self._watchdog.communicate()

    def wait_until_ready(self) -> None:
        """Wait until the watchdog ignores the signals that are sent to its group."""
        assert self._watchdog.stdout is not None
        self._watchdog.stdout.read()
        assert self._watchdog.stdin is not None
        os.set_blocking(self._watchdog.stdin.fileno(), False)  # A stopped watchdog must not stop this process too.

    def set_deadline(self, deadline_ns: int) -> bool:
        """Tell the watchdog when to kill the group, and return whether it is still alive."""
        assert self._watchdog.stdin is not None
        try:
            self._watchdog.stdin.write(watchdog.DEADLINE.pack(deadline_ns))
        except BrokenPipeError:
            return False
        return True

    def send_signal(self, number: int) -> None:
        """Send a signal to all processes in the group."""
        with suppress(ProcessLookupError, PermissionError):  # They have exited. macOS then reports the latter error.
            os.killpg(self.id, number)

    def kill(self) -> None:
        """Kill all processes in the group."""
        self.send_signal(signal.SIGKILL)


def _supervise(group: ProcessGroup, lock: Lock, ttl: int, command: Sequence[str]) -> int:
    """Run the job until it exits or is killed, and return its exit code."""

    def extend_deadline() -> bool:
        """Return whether the job may still run."""
        now_ns = lease_clock_ns()  # This comes first, so that a pause in between makes the deadline earlier.
        remaining_s = lock.expires_in - KILL_MARGIN * ttl
        return group.set_deadline(now_ns + int(remaining_s * NS_PER_S)) and remaining_s > 0

    group.wait_until_ready()
    lock.check()
    if not extend_deadline():
        raise PaxosError("the watchdog process has failed")
    with _lend_terminal(group.id):
        try:
            job = _start_job(group, lock, command)
        except OSError as error:
            click.echo(f"{command[0]}: {error.strerror}", err=True)
            return EXIT_NOT_FOUND if isinstance(error, FileNotFoundError) else EXIT_NOT_EXECUTABLE
        _handle_stop_signals(lambda number, _: group.send_signal(number))
        is_terminating = False
        while extend_deadline() and job.poll() is None:
            if not lock.is_held and not is_terminating:
                is_terminating = True
                group.send_signal(signal.SIGTERM)
            with suppress(subprocess.TimeoutExpired):
                job.wait(POLL_INTERVAL_S)
        group.kill()
        status = job.wait()
    return status if status >= 0 else EXIT_SIGNAL_BASE - status


def _start_job(group: ProcessGroup, lock: Lock, command: Sequence[str]) -> "subprocess.Popen[bytes]":
    variables = {"PAXOS_LOCK_TOKEN": str(lock.token), "PAXOS_LOCK_KEY": str(lock.key)}
    if isinstance(lock, Run):
        variables["PAXOS_LOCK_PERIOD"] = str(int(lock.period.timestamp()))
    # The job inherits this. After Ctrl-Z, it would hold the lock forever, and the shell would not get its terminal.
    signal.signal(signal.SIGTSTP, signal.SIG_IGN)
    return subprocess.Popen(command, env=os.environ | variables, process_group=group.id, close_fds=False)


@contextmanager
def _lend_terminal(group_id: int) -> Iterator[None]:
    """Make a group the foreground of this process's terminal, if it has one. Only that group may read from it."""
    stdin = 0
    try:
        is_foreground = os.tcgetpgrp(stdin) == os.getpgrp()
    except OSError:
        is_foreground = False
    if not is_foreground:
        yield
        return
    os.tcsetpgrp(stdin, group_id)
    try:
        yield
    finally:
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # This process is in the background now.
        with suppress(OSError):
            os.tcsetpgrp(stdin, os.getpgrp())


def _handle_stop_signals(handler: "signal._HANDLER") -> None:
    for number in STOP_SIGNALS:
        if signal.getsignal(number) is not signal.SIG_IGN:  # As under `nohup`.
            signal.signal(number, handler)


def _exit_on_signal(number: int, _: FrameType | None) -> NoReturn:
    sys.exit(EXIT_SIGNAL_BASE + number)
