"""Removal of a stale PID file.

twistd refuses to start if its PID file is empty or names any running process. Both are normal after a power loss.
"""

import os
import re
from pathlib import Path
from typing import Final

from paxos_twisted.common.portability import find_command

DEFAULT_NAME: Final = "twistd.pid"

_CONTENT: Final = re.compile(rb"[\s\0]*(\d{0,10})[\s\0]*")
"""A PID file, which a power loss may have emptied or filled with zeros."""

_CONTENT_BYTES_MAX: Final = 32


def remove_if_stale(path: Path) -> None:
    """Remove a PID file unless the twistd that wrote it may still be running.

    A file with any other content is kept, because the option may have named the wrong file.

    Raises:
        OSError: The file cannot be read or removed.
    """
    if not path.is_file() or path.stat().st_size > _CONTENT_BYTES_MAX:
        return
    match = _CONTENT.fullmatch(path.read_bytes())
    if match and not (match[1] and _may_have_written(int(match[1]), path)):
        path.unlink(missing_ok=True)


def _may_have_written(pid: int, path: Path) -> bool:
    """Return whether the process `pid` is a twistd whose PID file is `path`, or whether that cannot be ruled out."""
    if pid in (os.getpid(), os.getppid()):  # In a container, every start gets the same PIDs.
        return False
    try:
        if (command := find_command(pid)) is None:
            return True
        directory, arguments = command
        if not any("twistd" in argument for argument in arguments[:3]):
            return False
        # After a reboot, the PID may belong to another node on this host, which has a PID file of its own.
        own_file = Path(_get_pid_file_option(arguments))
        if not own_file.is_absolute() and any(argument.startswith(("-d", "--ru")) for argument in arguments):
            return own_file.name == path.name  # With --rundir, it has left the directory that the name refers to.
        return (directory / own_file).samefile(path)
    except FileNotFoundError, ProcessLookupError:
        return False
    except PermissionError:
        return True


def _get_pid_file_option(arguments: list[str]) -> str:
    for argument, following in zip(arguments, [*arguments[1:], ""], strict=True):
        name, has_value, value = argument.partition("=")
        if name.startswith("--pi"):  # twistd accepts every unambiguous prefix of --pidfile.
            return value if has_value else following
    return DEFAULT_NAME
