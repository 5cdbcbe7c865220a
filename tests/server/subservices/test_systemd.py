"""Tests for systemd notifications and the reactor lag probe."""

import os
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from twisted.internet.task import Clock

from paxos_twisted.server.subservices.systemd import LAG_INTERVAL_S, LagProbe, SystemdNotifier, Watchdog


class FakeSystemd:
    """The receiving end of a notification socket."""

    def __init__(self, address: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self.socket.bind(address)

    def read_messages(self) -> list[str]:
        """Return the messages received since the last call."""
        messages = []
        while True:
            try:
                messages.append(self.socket.recv(4096).decode())
            except BlockingIOError:
                return messages


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[FakeSystemd, str]]:
    name = str(tmp_path / "notify") if request.param == "path" else f"@paxos-test-{os.getpid()}"
    systemd = FakeSystemd(name.replace("@", "\0"))
    yield systemd, name
    systemd.socket.close()


def test_notifications_are_delivered(manager: tuple[FakeSystemd, str]) -> None:
    systemd, name = manager
    notifier = SystemdNotifier({"NOTIFY_SOCKET": name})
    assert notifier.notify_ready("leading")
    assert notifier.notify_status("two\nlines")
    assert notifier.ping_watchdog()
    assert systemd.read_messages() == ["READY=1\nSTATUS=leading", "STATUS=two lines", "WATCHDOG=1"]


@pytest.mark.parametrize(
    "environ",
    [
        pytest.param({}, id="unset"),
        pytest.param({"NOTIFY_SOCKET": ""}, id="empty"),
        pytest.param({"NOTIFY_SOCKET": "vsock:2:1234"}, id="unsupported address type"),
        pytest.param({"NOTIFY_SOCKET": "/nowhere/notify"}, id="missing socket"),
        pytest.param({"NOTIFY_SOCKET": "/" + "x" * 200}, id="path too long"),
    ],
)
def test_unusable_socket_is_ignored(environ: dict[str, str]) -> None:
    assert not SystemdNotifier(environ).notify_ready("leading")


def test_full_socket_does_not_block(tmp_path: Path) -> None:
    systemd = FakeSystemd(str(tmp_path / "notify"))
    notifier = SystemdNotifier({"NOTIFY_SOCKET": str(tmp_path / "notify")})
    sent = [notifier.ping_watchdog() for _ in range(5000)]
    assert sent[0]
    assert not sent[-1]
    systemd.socket.close()


@pytest.mark.parametrize(
    ("environ", "seconds"),
    [
        pytest.param({"WATCHDOG_USEC": "2000000"}, 2.0, id="no PID"),
        pytest.param({"WATCHDOG_USEC": "2000000", "WATCHDOG_PID": str(os.getpid())}, 2.0, id="own PID"),
        pytest.param({"WATCHDOG_USEC": "2000000", "WATCHDOG_PID": "1"}, None, id="other PID"),
        pytest.param({"WATCHDOG_USEC": "0"}, None, id="off"),
        pytest.param({"WATCHDOG_USEC": "soon"}, None, id="invalid"),
        pytest.param({}, None, id="unset"),
    ],
)
def test_watchdog_timeout_is_read_from_environment(environ: dict[str, str], seconds: float | None) -> None:
    assert SystemdNotifier(environ).watchdog_s == seconds


def make_watchdog(manager: tuple[FakeSystemd, str], **environ: str) -> tuple[Watchdog, Clock, list[str | None]]:
    clock, reasons = Clock(), list[str | None](["the node is recovering its log"])
    notifier = SystemdNotifier({"NOTIFY_SOCKET": manager[1], **environ})
    return Watchdog(clock, notifier, lambda: reasons[-1]), clock, reasons


def test_status_follows_readiness(manager: tuple[FakeSystemd, str]) -> None:
    service, clock, reasons = make_watchdog(manager)
    service.startService()
    clock.pump([0.25] * 4)
    reasons.append("no leader is known")
    clock.pump([0.25] * 4)
    reasons.append(None)
    clock.pump([0.25] * 4)
    reasons.append("no leader is known")
    clock.pump([0.25] * 4)
    service.stopService()
    assert manager[0].read_messages() == [
        "STATUS=the node is recovering its log",
        "STATUS=no leader is known",
        "READY=1\nSTATUS=serving",
        "STATUS=no leader is known",
    ]  # STOPPING=1 is never sent.
    assert clock.getDelayedCalls() == []


def test_watchdog_is_pinged_twice_per_timeout_before_ready(manager: tuple[FakeSystemd, str]) -> None:
    service, clock, _ = make_watchdog(manager, WATCHDOG_USEC="400000")
    service.startService()
    ping_count = 0
    for _ in range(10):
        ping_count += manager[0].read_messages().count("WATCHDOG=1")
        clock.advance(0.2)
    service.stopService()
    assert ping_count == 10


def test_ready_notification_is_retried(manager: tuple[FakeSystemd, str]) -> None:
    service, clock, reasons = make_watchdog(manager)
    while service.notifier.ping_watchdog():
        pass  # Fill the socket's queue.
    reasons.append(None)
    service.startService()
    assert not service.is_ready
    manager[0].read_messages()
    clock.advance(0.25)
    assert service.is_ready
    assert manager[0].read_messages() == ["READY=1\nSTATUS=serving"]
    service.stopService()


def test_watchdog_schedules_nothing_without_systemd() -> None:
    clock = Clock()
    service = Watchdog(clock, SystemdNotifier({}), lambda: None)
    service.startService()
    assert clock.getDelayedCalls() == []
    service.stopService()


def test_lag_probe_measures_timer_lateness() -> None:
    clock, lags = Clock(), list[float]()
    probe = LagProbe(clock, lags.append)
    probe.startService()
    clock.advance(LAG_INTERVAL_S)
    clock.advance(LAG_INTERVAL_S + 0.030)
    assert lags == pytest.approx([0.0, 0.030])
    clock.advance(LAG_INTERVAL_S - 0.030)  # Back on schedule.
    clock.advance(2.5)  # A reactor stall.
    clock.advance(LAG_INTERVAL_S / 2)
    assert lags[2:4] == pytest.approx([0.0, 2.5 - LAG_INTERVAL_S])
    probe.stopService()
    assert clock.getDelayedCalls() == []


def test_lag_probe_does_not_drift() -> None:
    clock, lags = Clock(), list[float]()
    probe = LagProbe(clock, lags.append)
    probe.startService()
    clock.pump([LAG_INTERVAL_S] * 20_000)
    assert len(lags) >= 19_990
    assert max(lags) < 0.001
    probe.stopService()
