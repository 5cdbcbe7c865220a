"""The options that precede `paxosnode` on twistd's command line."""

import os
import pwd
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from twisted.python import util
from twisted.python.usage import UsageError

from paxos_twisted.common.portability import USES_SELECT

_APPLICATION_FILE_DEFAULTS: Final = {"python": None, "source": None, "file": "twistd.tap", "encrypted": False}
"""The options that load an application from a file. twistd ignores them if it runs a plugin."""

_REACTORS: Final = ("default", "asyncio", *(("select", "kqueue") if USES_SELECT else ("epoll", "poll")))
"""The usable reactors. Where the default has no such limit, a node opens more connections than select(2) can watch."""


def is_daemon(twistd: Mapping[str, Any]) -> bool:
    """Return whether twistd will detach from the command that started it."""
    return not (twistd["nodaemon"] or twistd["debug"])


def check_supported(twistd: Mapping[str, Any]) -> None:
    """Refuse the options that twistd would ignore, or that would make the node fail after it has started.

    Raises:
        UsageError: An option cannot work.
    """
    if sys.gettrace() is util.spewer:
        sys.settrace(None)
        raise UsageError("twistd's --spew makes a node too slow to keep its timers; use --log-level debug")
    if twistd["chroot"]:
        raise UsageError("twistd's --chroot is not supported, because a running node imports modules and reads files")
    for option, default in _APPLICATION_FILE_DEFAULTS.items():
        if twistd[option] != default:
            raise UsageError(f"twistd's --{option} is for an application file, and cannot be used with a plugin")
    if (reactor := twistd.get("reactor", "default")) not in _REACTORS:
        raise UsageError(f"twistd's --reactor {reactor} is not supported; choose from {', '.join(_REACTORS)}")
    if twistd["syslog"] and twistd["logfile"]:
        raise UsageError("twistd's --syslog and --logfile are mutually exclusive")
    if not os.path.isdir(twistd["rundir"]):
        raise UsageError(f"twistd's --rundir: {twistd['rundir']} is not a directory")
    if twistd["pidfile"]:
        _check_writable("pidfile", Path(twistd["pidfile"]))
    if twistd["profile"]:
        _check_writable("profile", Path(twistd["rundir"], twistd["profile"]))
    _check_account(twistd["uid"], twistd["gid"])


def _check_writable(option: str, path: Path) -> None:
    target = path if os.path.exists(path) else path.parent
    if os.path.isdir(path) or not os.access(target, os.W_OK):
        raise UsageError(f"twistd's --{option}: cannot write {path}")


def _check_account(uid: int | None, gid: int | None) -> None:
    if uid is not None:
        try:
            account = pwd.getpwuid(uid)
        except KeyError:
            raise UsageError(f"twistd's --uid: there is no account with the ID {uid}") from None
        gid = account.pw_gid if gid is None else gid
    if os.geteuid() != 0 and (uid not in (None, os.getuid()) or gid not in (None, os.getgid())):
        raise UsageError("only root can change the account with twistd's --uid and --gid")
