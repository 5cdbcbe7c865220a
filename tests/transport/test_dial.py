"""A name may mean several machines' addresses, of both families, or none: everybody who dials one does the same."""

import socket
from collections.abc import Callable, Iterator
from threading import Thread
from time import monotonic
from typing import Any

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.internet.error import ConnectionRefusedError, NoRouteError
from twisted.internet.protocol import ClientFactory, Factory, Protocol
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from paxos_twisted.common import address as module
from paxos_twisted.common.address import KNOWN_S, Address, Found, Unresolved, connect, look_up, resolve
from paxos_twisted.transport import dial as dial_module
from paxos_twisted.transport.dial import STEP_S, Dial, why
from paxos_twisted.transport.transport import Sockets, TcpEndpoint
from paxos_twisted_lab.local.ports import free_ports

NAME = Address("db_1.example", 7101)
SIX, FOUR = "fd00::1", "10.0.0.1"
NO_ANSWER_S = 10.0


class Connecting:
    """An attempt that the test decides on."""

    def __init__(self, host: str, factory: Any) -> None:
        self.host, self.factory = host, factory
        self.is_given_up = False

    def disconnect(self) -> None:
        self.is_given_up = True
        self.fail(RuntimeError("given up"))

    def fail(self, error: Exception) -> None:
        self.factory.clientConnectionFailed(self, Failure(error))


class Dialled:
    """A dial of NAME, and what came of it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock: Any = Clock()
        self.clock.callFromThread = lambda function, *arguments: function(*arguments)
        self.attempts: list[Connecting] = []
        self.told: list[object] = []
        self.asked: list[Callable[[Found], object]] = []
        monkeypatch.setattr(dial_module, "look_up", lambda host, tell: self.asked.append(tell))
        self.dial = Dial(self.clock, self._connect, NAME, self, NO_ANSWER_S)

    def _connect(self, host: str, port: int, factory: Any, timeout_s: float) -> Connecting:
        assert port == NAME.port
        self.attempts.append(Connecting(host, factory))
        return self.attempts[-1]

    def buildProtocol(self, address: object) -> str:
        self.told.append("connected")
        return "protocol"

    def clientConnectionFailed(self, connector: object, reason: Failure) -> None:
        self.told.append(why(reason))


@pytest.fixture
def dialled(monkeypatch: pytest.MonkeyPatch) -> Iterator[Dialled]:
    made = Dialled(monkeypatch)
    yield made
    assert not made.clock.getDelayedCalls(), "a timer is left"


def test_the_next_address_is_tried_when_one_fails(dialled: Dialled) -> None:
    dialled.asked[0]([SIX, FOUR])
    assert [attempt.host for attempt in dialled.attempts] == [SIX]
    dialled.attempts[0].fail(NoRouteError())
    assert [attempt.host for attempt in dialled.attempts] == [SIX, FOUR]
    assert dialled.attempts[1].factory.buildProtocol(None) == "protocol"
    assert dialled.told == ["connected"]


def test_the_next_address_is_tried_when_one_is_silent_and_the_first_that_connects_wins(dialled: Dialled) -> None:
    dialled.asked[0]([SIX, FOUR])
    dialled.clock.advance(STEP_S)
    first, second = dialled.attempts
    assert second.factory.buildProtocol(None) == "protocol"
    assert first.is_given_up
    assert first.factory.buildProtocol(None) is None, "it came at the same moment"
    assert dialled.told == ["connected"]


@pytest.mark.parametrize(
    ("errors", "reason"),
    [
        pytest.param([ConnectionRefusedError(), ConnectionRefusedError()], "connection refused", id="all refuse"),
        pytest.param([NoRouteError(), ConnectionRefusedError()], "connection refused", id="no IPv6 here"),
        pytest.param([ConnectionRefusedError(), OSError("odd")], "odd", id="only one refuses"),
    ],
)
def test_the_reason_that_says_most_is_told(dialled: Dialled, errors: list[Exception], reason: str) -> None:
    dialled.asked[0]([SIX, FOUR])
    for index, error in enumerate(errors):
        assert dialled.told == []
        dialled.attempts[index].fail(error)
    assert dialled.told == [reason]


def test_a_name_that_nobody_knows_is_told(dialled: Dialled) -> None:
    dialled.asked[0](Unresolved("db_1.example cannot be resolved: Name or service not known"))
    assert dialled.told == ["db_1.example cannot be resolved: Name or service not known"]


def test_a_name_server_that_is_silent_does_not_keep_anybody(dialled: Dialled) -> None:
    dialled.clock.advance(NO_ANSWER_S)
    assert dialled.told == ["db_1.example cannot be resolved: no name server has answered for 10 s"]
    dialled.asked[0]([FOUR])
    assert not dialled.attempts


def test_a_machine_that_is_silent_is_told(dialled: Dialled) -> None:
    dialled.asked[0]([FOUR])
    dialled.clock.advance(NO_ANSWER_S)
    assert dialled.told == ["no answer"]


def test_nothing_is_told_after_giving_up(dialled: Dialled) -> None:
    dialled.asked[0]([SIX, FOUR])
    dialled.dial.disconnect()
    assert dialled.attempts[0].is_given_up
    assert dialled.told == []


def test_spellings_of_one_address_are_one_place() -> None:
    assert Address("0:0::1", 1).place == Address("::1", 1).place != Address("::1", 2).place
    assert Address("DB_1", 1).place == Address("db_1", 1).place
    assert Address("0::0", 1).is_wildcard


# On sockets


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> dict[str, list[str]]:
    """What names mean in this test."""
    known: dict[str, list[str]] = {"db_1.example": ["::1", "127.0.0.1"]}

    def getaddrinfo(host: str, port: int | None, *_: int, **__: int) -> list[Any]:
        if host in known:
            return [(0, 0, 0, "", (place, port)) for place in known[host]]
        return real(host, port, *_, **__) if host[0].isdigit() or ":" in host else unknown()

    def unknown() -> list[Any]:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    real = socket.getaddrinfo
    monkeypatch.setattr(module.socket, "getaddrinfo", getaddrinfo)
    return known


@pytest.mark.usefixtures("names")
@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_a_listener_of_either_family_is_found_by_its_name(
    host: str, reactor: EPollReactor, pump: Callable[[Callable[[], object]], None]
) -> None:
    sockets = Sockets(reactor)  # type: ignore[arg-type]
    port = sockets.listen(Address(host, 0), Factory.forProtocol(Protocol))
    where = Address("db_1.example", port.getHost().port)
    connect(where, 5).close()  # as paxosctl does
    made: list[Protocol] = []

    class Peer(ClientFactory[Protocol]):
        def buildProtocol(self, addr: object) -> Protocol:
            made.append(Protocol())
            return made[-1]

    sockets.connect(where, Peer())  # as nodes do
    TcpEndpoint(reactor, where).connect(Factory.forProtocol(Protocol)).addCallback(made.append)  # as clients do
    pump(lambda: len(made) == 2 and all(protocol.transport for protocol in made))
    for protocol in made:
        protocol.transport.abortConnection()  # type: ignore[union-attr]
    port.stopListening()


def test_a_name_is_listened_on_at_all_its_addresses_that_are_here(
    reactor: EPollReactor, pump: Callable[[Callable[[], object]], None]
) -> None:
    own: dict[str, Found] = {"me": ["127.0.0.1", "192.0.2.1", "127.0.0.2"], "nobody": Unresolved("nobody here")}
    sockets = Sockets(reactor, own)  # type: ignore[arg-type]
    (number,) = free_ports(1)
    port = sockets.listen(Address("me", number), Factory.forProtocol(Protocol))
    for host in "127.0.0.1", "127.0.0.2":
        socket.create_connection((host, number), 5).close()
    stopped: list[object] = []
    port.stopListening().addCallback(stopped.append)
    pump(lambda: stopped)
    with pytest.raises(Exception, match="nobody here"):
        sockets.listen(Address("nobody", number), Factory.forProtocol(Protocol))


def test_an_unknown_name_is_told_with_its_reason(names: dict[str, list[str]]) -> None:
    assert resolve("db_1.example", 5) == ["::1", "127.0.0.1"]
    with pytest.raises(Unresolved, match="db3 cannot be resolved: Name or service not known"):
        resolve("db3", 5)


def test_one_question_to_the_name_server_is_enough_for_all(monkeypatch: pytest.MonkeyPatch) -> None:
    questions: list[Any] = []
    monkeypatch.setattr(module, "Thread", lambda target, args, **_: questions.append((target, args)) or Clock())
    monkeypatch.setattr(Clock, "start", lambda self: None, raising=False)
    monkeypatch.setattr(module.socket, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", ("10.0.0.1", 0))])
    told: list[Found] = []
    for _ in range(100):
        look_up("db", told.append)
    ((target, arguments),) = questions
    target(*arguments)
    assert told == [["10.0.0.1"]] * 100
    look_up("db", told.append)
    assert len(told) == 101, "it is still known"
    monkeypatch.setattr(module, "monotonic", lambda: monotonic() + KNOWN_S + 1)
    look_up("db", told.append)
    assert len(questions) == 2
    target(*arguments)


def test_a_name_is_found_again_when_there_are_threads_again(
    names: dict[str, list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    names["other"] = ["10.0.0.9"]

    def fail(_: Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(Thread, "start", fail)
        with pytest.raises(Unresolved, match="can't start new thread"):
            resolve("other", 5)
    assert resolve("other", 5) == ["10.0.0.9"]


def test_a_name_server_that_hangs_makes_tools_wait_only_so_long(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "look_up", lambda host, tell: None)
    with pytest.raises(Unresolved, match="no name server has answered"):
        resolve("db", 0.01)
