"""A fake socket for testing sessions without a network."""

import socket

import pytest


class FakeSocket:
    """A socket that records sent data and returns scripted chunks from `recv`."""

    def __init__(self) -> None:
        self.sent = b""
        self.incoming: list[bytes] = []

    def setsockopt(self, *option: int) -> None:
        """Ignore socket options."""

    def sendall(self, data: bytes) -> None:
        self.sent += data

    def recv(self, _: int) -> bytes:
        return self.incoming.pop(0) if self.incoming else b""


def install_fake_socket(monkeypatch: pytest.MonkeyPatch) -> FakeSocket:
    """Make `socket.create_connection` return a fake socket, and return that socket."""
    fake = FakeSocket()
    monkeypatch.setattr(socket, "create_connection", lambda *_, **__: fake)
    return fake
