"""Tests that in-memory client connections behave like TCP."""

import random
from typing import Any

from twisted.internet.protocol import Factory, Protocol

from paxos_twisted_lab.simulator.devices.scheduler import Scheduler
from paxos_twisted_lab.simulator.devices.sockets import RETRANSMIT_MS, SimEndpoint, SimSocket


class RecordingProtocol(Protocol):
    """A protocol that records the data that it receives and the reason that it was closed."""

    def __init__(self) -> None:
        self.data = b""
        self.close_reason = ""

    def dataReceived(self, data: bytes) -> None:
        self.data += data

    def connectionLost(self, reason: Any = None) -> None:
        self.close_reason = reason.type.__name__


class SocketHarness:
    """A client and a fake server host."""

    def __init__(self) -> None:
        self.scheduler = Scheduler()
        self.is_running = True
        self.is_cut = False
        self.client, self.server = RecordingProtocol(), RecordingProtocol()
        self.sockets: list[SimSocket] = []

    def accept(self, socket: SimSocket) -> None:
        socket.protocol = self.server
        self.sockets.append(socket)

    def dispatch(self, action: Any) -> None:
        action()

    def dial(self) -> Any:
        factory = Factory.forProtocol(lambda: self.client)
        is_cut = lambda: self.is_cut  # noqa: E731
        endpoint = SimEndpoint(self.scheduler, random.Random(1), self, is_cut=is_cut, is_reverse_cut=is_cut)
        connected = endpoint.connect(factory)
        self.run(10)
        return connected

    def run(self, ms: int) -> None:
        self.scheduler.run(self.scheduler.now_ms + ms, 10_000)


def test_bytes_arrive_in_order() -> None:
    harness = SocketHarness()
    harness.dial()
    for number in range(50):
        harness.client.transport.write(bytes([number]))
        harness.sockets[0].write(bytes([number]))
        harness.run(number % 2)
    harness.run(10)
    assert harness.client.data == harness.server.data == bytes(range(50))


def test_lost_data_is_retransmitted() -> None:
    harness = SocketHarness()
    harness.dial()
    harness.is_cut = True
    harness.client.transport.write(b"one")
    harness.run(50)
    harness.is_cut = False
    harness.client.transport.write(b"two")
    harness.run(50)
    assert not harness.server.data
    harness.run(RETRANSMIT_MS)
    assert harness.server.data == b"onetwo"


def test_close_delivers_pending_data_first() -> None:
    harness = SocketHarness()
    harness.dial()
    harness.client.transport.write(b"good bye")
    harness.client.transport.loseConnection()
    harness.run(10)
    assert (harness.server.data, harness.server.close_reason, harness.client.close_reason) == (
        b"good bye",
        "ConnectionDone",
        "ConnectionDone",
    )


def test_rebooted_host_resets_old_connection() -> None:
    harness = SocketHarness()
    harness.dial()
    harness.sockets[0].abandon(notify_peer=False)
    harness.run(1000)
    assert not harness.client.close_reason
    harness.client.transport.write(b"are you there?")
    harness.run(10)
    assert (harness.client.close_reason, harness.server.close_reason) == ("ConnectionLost", "")


def test_connection_to_stopped_process_is_refused() -> None:
    harness = SocketHarness()
    harness.is_running = False
    failures: list[Any] = []
    harness.dial().addErrback(failures.append)
    assert failures[0].type.__name__ == "ConnectionRefusedError"


def test_canceled_connect_closes_server_side() -> None:
    harness = SocketHarness()
    harness.is_cut = True
    connected = harness.dial()
    connected.addErrback(lambda _: None)
    connected.cancel()
    harness.is_cut = False
    harness.run(1000)
    assert harness.client.transport is None
    assert harness.server.close_reason == "ConnectionDone"
