"""The destination of a node's log: standard output, syslog or a rotating file."""

import os
import stat
import sys
import syslog
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from twisted.logger import ILogObserver, Logger

from paxos_twisted.common.nonblocking_output import FileDescriptorWriter, NonBlockingWriter
from paxos_twisted.observability import logs

LOG_FILE_BYTES_MAX: Final = 1_000_000
"""The size at which a log file is rotated."""

ROTATED_LOGS_MAX: Final = 100
"""The number of old log files that a daemon keeps."""

log = Logger()


class LogFile:
    """A log file that rotates itself, and that a tool such as logrotate may rename or truncate at any time.

    Twisted's `LogFile` does not append, so a truncated file fills with zeros. It also stays closed if it cannot be
    reopened, and rotates `/dev/null` like any other file.

    Raises:
        OSError: The file cannot be opened.
    """

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()  # twistd changes the directory later.
        self._is_rotation_requested = False
        self._has_warned = False
        self._fd = self._open(0o666)
        self._writer = FileDescriptorWriter(self._fd)

    def request_rotation(self) -> None:
        """Have the next write start a new file. Any thread may call this."""
        self._is_rotation_requested = True

    def write(self, data: bytes) -> None:
        """Append to the file that now has the log's name, or else to the one that had it. This blocks."""
        try:
            self._rotate_if_due()
            self._has_warned = False
        except OSError as error:
            if not self._has_warned:
                self._has_warned = True
                log.warn("cannot start a new log file: {error}", error=str(error))
        self._writer.write(data)

    def _rotate_if_due(self) -> None:
        current = os.fstat(self._fd)
        if not stat.S_ISREG(current.st_mode):
            return
        is_requested, self._is_rotation_requested = self._is_rotation_requested, False
        if self._path.exists() and os.path.samestat(current, self._path.stat()):
            # A link such as /dev/stdout is not ours to rename.
            if self._path.is_symlink() or not (is_requested or current.st_size >= LOG_FILE_BYTES_MAX):
                return
            self._shift_files()
        fd = self._open(stat.S_IMODE(current.st_mode))
        os.dup2(fd, self._fd, inheritable=False)
        os.close(fd)

    def _shift_files(self) -> None:
        for number in range(ROTATED_LOGS_MAX - 1, 0, -1):
            with suppress(FileNotFoundError):
                os.replace(f"{self._path}.{number}", f"{self._path}.{number + 1}")
        os.replace(self._path, f"{self._path}.1")

    def _open(self, mode: int) -> int:
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, mode)


def open_syslog(prefix: str) -> Callable[[bytes], object]:
    """Return a function that writes log lines to syslog. It may block."""
    syslog.openlog(prefix)
    return lambda data: [syslog.syslog(line) for line in data.decode().splitlines()]


def open_stdout() -> Callable[[bytes], object]:
    """Return a function that writes log lines to standard output. It may block."""
    if sys.__stdout__ is None:  # Stdout is closed, and its descriptor may have been reused.
        return lambda data: None
    return FileDescriptorWriter(sys.__stdout__.fileno()).write


_observers: list[ILogObserver] = []


def register_observer(write: Callable[[bytes], object], formatter: logs.LogFormatter, level: str) -> str:
    """Create the node's log observer, and return the value of twistd's `--logger` option that selects it."""
    output = NonBlockingWriter(write, formatter.format_drop_notice)
    _observers[:] = [logs.make_log_observer(formatter, output.write, level=level)]
    return f"{__name__}.{get_observer.__name__}"


def get_observer() -> ILogObserver:
    """Return the registered observer. twistd looks this function up by name, and calls it without arguments."""
    return _observers[0]
