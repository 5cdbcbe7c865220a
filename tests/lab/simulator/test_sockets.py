"""Connections in memory do what TCP does."""

import random
from typing import Any

from twisted.internet.protocol import Factory, Protocol

from paxos_twisted_lab.simulator.scheduler import Scheduler
from paxos_twisted_lab.simulator.sockets import RETRY_MS, Endpoint, Socket


class Heard(Protocol):
    """Remembers what has happened to it."""

    def __init__(self) -> None:
        self.data = b""
        self.end = ""

    def dataReceived(self, data: bytes) -> None:
        self.data += data

    def connectionLost(self, reason: Any = None) -> None:
        self.end = reason.type.__name__


class World:
    """A client at one end, and a machine at the other."""

    def __init__(self) -> None:
        self.scheduler = Scheduler()
        self.is_running = True
        self.is_cut = False
        self.near, self.far = Heard(), Heard()
        self.sockets: list[Socket] = []

    def accept(self, socket: Socket) -> None:
        socket.protocol = self.far
        self.sockets.append(socket)

    def hand_over(self, action: Any) -> None:
        action()

    def dial(self) -> Any:
        factory = Factory.forProtocol(lambda: self.near)
        is_cut = lambda: self.is_cut  # noqa: E731
        way = Endpoint(self.scheduler, random.Random(1), self, is_cut=is_cut, is_cut_back=is_cut)
        done = way.connect(factory)
        self.run(10)
        return done

    def run(self, ms: int) -> None:
        self.scheduler.run(self.scheduler.now_ms + ms, 10_000)


def test_bytes_arrive_in_order() -> None:
    world = World()
    world.dial()
    for number in range(50):
        world.near.transport.write(bytes([number]))
        world.sockets[0].write(bytes([number]))
        world.run(number % 2)
    world.run(10)
    assert world.near.data == world.far.data == bytes(range(50))


def test_what_is_lost_is_sent_again() -> None:
    world = World()
    world.dial()
    world.is_cut = True
    world.near.transport.write(b"one")
    world.run(50)
    world.is_cut = False
    world.near.transport.write(b"two")
    world.run(50)
    assert not world.far.data
    world.run(RETRY_MS)
    assert world.far.data == b"onetwo"


def test_either_end_closes_behind_its_last_words() -> None:
    world = World()
    world.dial()
    world.near.transport.write(b"good bye")
    world.near.transport.loseConnection()
    world.run(10)
    assert (world.far.data, world.far.end, world.near.end) == (b"good bye", "ConnectionDone", "ConnectionDone")


def test_a_machine_that_has_restarted_resets_old_connections() -> None:
    world = World()
    world.dial()
    world.sockets[0].vanish(is_told=False)
    world.run(1000)
    assert not world.near.end
    world.near.transport.write(b"are you there?")
    world.run(10)
    assert (world.near.end, world.far.end) == ("ConnectionLost", "")


def test_nobody_listens() -> None:
    world = World()
    world.is_running = False
    failures: list[Any] = []
    world.dial().addErrback(failures.append)
    assert failures[0].type.__name__ == "ConnectionRefusedError"


def test_whoever_gives_up_dialling_hears_nothing_more() -> None:
    world = World()
    world.is_cut = True
    done = world.dial()
    done.addErrback(lambda _: None)
    done.cancel()
    world.is_cut = False
    world.run(1000)
    assert world.near.transport is None
    assert world.far.end == "ConnectionDone"
