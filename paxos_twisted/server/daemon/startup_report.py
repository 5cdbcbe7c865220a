"""The way from a daemon back to the command that started it.

twistd reports success before the reactor runs, and so before the node has opened its log or its ports. A node that
then failed would leave the command with exit status 0. The command therefore stays behind until the daemon reports.
"""

import os
import sys
from contextlib import suppress
from typing import NoReturn

from paxos_twisted.common.process import EXIT_FAILED


class StartupReport:
    """The daemon's end of a pipe to the waiting command, which receives an exit status and a message."""

    def __init__(self, fd: int) -> None:
        self._fd: int | None = fd

    def succeed(self) -> None:
        """Let the command exit with 0, unless a result has been reported."""
        if (fd := self._send(0, "")) is not None:
            os.close(fd)

    def fail(self, status: int, message: str) -> None:
        """Have the command fail, unless a result has been reported.

        The pipe stays open, so the command returns only when the daemon has exited and released its directory.
        """
        self._send(status, f"{message}\n")

    def _send(self, status: int, message: str) -> int | None:
        fd, self._fd = self._fd, None
        if fd is not None:
            with suppress(BrokenPipeError):  # The user has interrupted the command.
                os.write(fd, bytes([status]) + message.encode(errors="backslashreplace"))
        return fd


def fork_waiting_command() -> StartupReport:
    """Fork, and return in the child, which twistd will turn into the daemon. The parent waits and then exits."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()
    read_fd, write_fd = os.pipe()
    if child := os.fork():
        os.close(write_fd)
        _wait_and_exit(child, read_fd)
    os.close(read_fd)
    return StartupReport(write_fd)


def _wait_and_exit(child: int, read_fd: int) -> NoReturn:
    try:
        with open(read_fd, "rb") as pipe:
            report = pipe.read()
    except KeyboardInterrupt:
        report = bytes([130]) + b"Interrupted. The node may still be starting in the background.\n"
    os.waitpid(child, 0)
    report = report or bytes([EXIT_FAILED]) + b"The node exited before it had started; see its log.\n"
    os.write(2, report[1:])
    os._exit(report[0])
