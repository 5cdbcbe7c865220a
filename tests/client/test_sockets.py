"""Tests of the standard library transport on real sockets."""

import os
import socket
from unittest.mock import Mock

import pytest

from paxos_twisted.common.address import Address
from paxos_twisted_client.adapters.poll_loop import PollLoop
from paxos_twisted_client.adapters.sockets import SocketTransport

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("has_poll", [True, False])
def test_transport_tries_each_address_and_applies_backpressure(monkeypatch: pytest.MonkeyPatch, has_poll: bool) -> None:
    if not has_poll:
        monkeypatch.delattr("select.poll")
    monkeypatch.setattr("paxos_twisted.common.resolver.look_up", lambda host: ["::1", "127.0.0.1"])
    loop, observer, data, received = PollLoop(), Mock(), os.urandom(16 << 20), bytearray()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        transport = SocketTransport(loop, Address("dual.invalid", listener.getsockname()[1]), None, observer)
        transport.connect()
        while not observer.mock_calls:
            loop.run_once(0.01)
        observer.on_connected.assert_called_once()
        with listener.accept()[0] as server:
            server.settimeout(30)
            transport.write(data)
            while len(received) < len(data):
                received += server.recv(1 << 20)
                loop.run_once(0)
    loop.run_once(1)
    loop.run_once(0)
    assert received == data
    assert [call[0] for call in observer.mock_calls] == ["on_connected", "on_pause", "on_resume", "on_disconnected"]
