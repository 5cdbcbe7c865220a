"""The signals that would otherwise end a node without a word. The reactor handles SIGTERM and SIGINT."""

import os
import signal
from collections.abc import Callable
from typing import Any

from twisted.logger import Logger, LogLevel

from paxos_twisted.server.daemon.log_output import LogFile

log = Logger()


def install_handlers(reactor: Any, log_file: LogFile | None) -> None:
    """Handle SIGUSR1, SIGUSR2 and SIGHUP. Call this after the process has become a daemon, if it is to be one."""
    # Under nohup, the node is meant to outlive its terminal.
    ends_with_terminal = _has_terminal() and signal.getsignal(signal.SIGHUP) != signal.SIG_IGN

    def on_rotation_request() -> None:
        if log_file is None:
            _report("received SIGUSR1, but there is no log file to rotate")
        else:
            log_file.request_rotation()
            _report("received SIGUSR1, which asks for a new log file")

    def on_hangup() -> None:
        # logrotate sends the same signal as a terminal that closes.
        if ends_with_terminal and not _has_terminal():
            _report("received SIGHUP; stopping because the terminal has closed")
            signal.raise_signal(signal.SIGTERM)
        else:
            _report("received SIGHUP; the node keeps running and does not reload its configuration")

    def handle(number: signal.Signals, handler: Callable[[], None]) -> None:
        signal.signal(number, lambda *_: reactor.callFromThread(handler))

    handle(signal.SIGUSR1, on_rotation_request)
    handle(signal.SIGHUP, on_hangup)
    handle(signal.SIGUSR2, lambda: _report("received SIGUSR2, which has no effect without twistd's --debug"))


def _report(text: str) -> None:
    """Log a line, which also makes a log file that was renamed start anew."""
    log.emit(LogLevel.warn, text, is_record=True)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True
