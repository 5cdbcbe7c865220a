"""Sessions between the controller and a service, with a local shell in place of SSH."""

import os
import secrets
import socket
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from paxos_twisted_lab.machines import channel
from paxos_twisted_lab.machines.backend import Service

NOISY_LOGIN = ["sh", "-c", 'echo "{Welcome}"; printf "No mail."; eval "$0"']


def test_session_skips_the_login_output_and_sends_heartbeats(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel, "HEARTBEAT_INTERVAL_S", 0.001)
    name, request = secrets.token_hex(), {"text": "x" * 2_000_000}
    with ThreadPoolExecutor() as threads:
        connecting = threads.submit(Service(NOISY_LOGIN, sys.executable, name).connect, 60)
        for connection in channel.accept_controllers(name, os.getuid()):
            session = connecting.result()
            assert connection.recv(1) == b"\n"
            reply, requests = threads.submit(session.call, request), channel.read_requests(connection)
            channel.send_reply(connection, next(requests))
            assert reply.result() == request
            session.close()
            assert list(requests) == []
            break


def test_failed_login_is_explained() -> None:
    with pytest.raises(OSError, match="Permission denied"):
        channel.Session(["sh", "-c", "echo Permission denied >&2"], ["true"], 60)


def test_late_reply_is_not_taken_for_the_next_one() -> None:
    session = channel.Session(["sh", "-c"], ["sh", "-c", f"echo {channel.READY}; cat >/dev/null; echo {{}}"], 0.01)
    for reason in ("timed out", "has ended"):
        with pytest.raises(OSError, match=reason):
            session.call({})


def test_service_ignores_other_users_and_exits_when_idle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel, "IDLE_TIMEOUT_S", 0.3)
    name = secrets.token_hex()
    with ThreadPoolExecutor() as threads, socket.socket(socket.AF_UNIX) as stranger:
        accepted = threads.submit(lambda: list(channel.accept_controllers(name, os.getuid() + 1)))
        while stranger.connect_ex(f"\0{name}") and not accepted.done():
            pass
        assert accepted.result() == []


def test_session_refuses_the_service_of_another_user(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel, "_get_peer_uid", lambda _: os.getuid() + 1)
    name = secrets.token_hex()
    with socket.socket(socket.AF_UNIX) as impostor:
        impostor.bind(f"\0{name}")
        impostor.listen()
        with pytest.raises(SystemExit, match="neither the SSH user nor root"):
            channel.main(name)
