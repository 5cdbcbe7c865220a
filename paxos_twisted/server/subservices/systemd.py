"""Readiness and watchdog notifications for systemd, and reactor lag measurement.

This implements sd_notify(3): datagrams of KEY=value lines sent to `NOTIFY_SOCKET`. If that variable is unset, nothing
is sent. Watchdog pings come from the reactor thread, so systemd restarts a node whose reactor is blocked.
"""
# mypy: disallow-untyped-calls=False
# twisted.application is unannotated.

import os
import socket
from collections.abc import Callable, Mapping

from twisted.application.service import Service
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import LoopingCall
from twisted.logger import Logger

from paxos_twisted.common.sanitize import escape_control_chars

log = Logger()

LAG_INTERVAL_S = 0.1
"""Time between lag measurements, short enough to detect any stall that a client would notice."""


class SystemdNotifier:
    """Client for the sd_notify protocol."""

    def __init__(self, environ: Mapping[str, str]) -> None:
        path = environ.get("NOTIFY_SOCKET", "")
        # "@" denotes a Linux abstract socket. Other address types, such as vsock, are not supported.
        self.address = "\0" + path[1:] if path.startswith("@") else path if path.startswith("/") else ""
        self.watchdog_s = _read_watchdog_timeout(environ)
        """The watchdog timeout, or None if the watchdog is disabled for this process."""

    def send(self, *lines: str) -> bool:
        """Send KEY=value lines without blocking, and return whether they were sent."""
        if not self.address:
            return False
        try:
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
                sock.setblocking(False)
                sock.sendto("\n".join(lines).encode(), self.address)
        except OSError:
            return False
        return True

    def notify_ready(self, status: str) -> bool:
        """Report that startup is complete."""
        return self.send("READY=1", f"STATUS={_to_single_line(status)}")

    def notify_status(self, text: str) -> bool:
        """Set the status line shown by `systemctl status`."""
        return self.send(f"STATUS={_to_single_line(text)}")

    def ping_watchdog(self) -> bool:
        """Reset the watchdog timer."""
        return self.send("WATCHDOG=1")


class Watchdog(Service):
    """Service that pings the systemd watchdog and sends READY=1 when the node first becomes ready.

    The status line keeps following the node's readiness after that.
    """

    name = "watchdog"

    def __init__(
        self,
        clock: IReactorTime,
        notifier: SystemdNotifier,
        not_ready_reason: Callable[[], str | None],
        interval_s: float = 0.25,
    ) -> None:
        timeout_s = notifier.watchdog_s
        self.notifier = notifier
        self.not_ready_reason = not_ready_reason
        self.interval_s = min(interval_s, timeout_s / 2) if timeout_s else interval_s
        self.is_ready = False
        self._reason: str | None = None
        self._loop = LoopingCall(self._tick)
        self._loop.clock = clock
        self._loop_done: Deferred[LoopingCall] | None = None

    def startService(self) -> None:
        """Start sending notifications if the process runs under systemd."""
        super().startService()
        if self.notifier.address:
            self._loop_done = self._loop.start(self.interval_s)
            self._loop_done.addErrback(lambda failure: log.failure("watchdog loop failed", failure=failure))

    def stopService(self) -> None:
        """Stop sending notifications.

        STOPPING=1 is not sent, because systemd would then kill a process that outlives this service.
        """
        super().stopService()
        if self._loop.running:
            self._loop.stop()

    def _tick(self) -> None:
        if self.notifier.watchdog_s:
            self.notifier.ping_watchdog()
        reason = self.not_ready_reason()
        # A notification is retried on the next tick if the socket's queue is full.
        if reason is None and not self.is_ready:
            self.is_ready = self.notifier.notify_ready("serving")
            self._reason = None
        elif reason != self._reason and self.notifier.notify_status(reason or "serving"):
            self._reason = reason


class LagProbe(Service):
    """Service that measures how late the reactor runs a periodic timer."""

    name = "lag probe"

    def __init__(self, clock: IReactorTime, observe: Callable[[float], object]) -> None:
        self.clock = clock
        self.observe = observe
        """Callback that receives each lag measurement, in seconds."""
        self._due_at = 0.0
        self._loop = LoopingCall(self._tick)
        self._loop.clock = clock

    def startService(self) -> None:
        """Start measuring."""
        super().startService()
        self._due_at = self.clock.seconds() + LAG_INTERVAL_S
        loop_done = self._loop.start(LAG_INTERVAL_S, now=False)
        loop_done.addErrback(lambda failure: log.failure("lag probe failed", failure=failure))

    def stopService(self) -> None:
        """Stop measuring."""
        super().stopService()
        if self._loop.running:
            self._loop.stop()

    def _tick(self) -> None:
        now = self.clock.seconds()
        self.observe(max(0.0, now - self._due_at))
        # `LoopingCall` skips missed intervals and keeps its phase, so the expected time must do the same.
        missed = int((now - self._due_at) / LAG_INTERVAL_S)
        self._due_at += (missed + 1) * LAG_INTERVAL_S


def _read_watchdog_timeout(environ: Mapping[str, str]) -> float | None:
    if environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
        return None
    microseconds = environ.get("WATCHDOG_USEC", "")
    return int(microseconds) / 1e6 if microseconds.isascii() and microseconds.isdigit() and int(microseconds) else None


def _to_single_line(text: str) -> str:
    return escape_control_chars(" ".join(text.split()))
