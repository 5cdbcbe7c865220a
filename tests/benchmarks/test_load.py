"""The closed loop, with an echo at the other end of a pair of sockets; and what an outage is."""

import socket
import threading
from collections.abc import Iterator

import pytest

from benchmarks.compiled import Bytes, Numbers, compiled, number_at, put_number, ragged
from benchmarks.load import LoadError, Session, run_load
from benchmarks.load_loop import REFUSED, Wire
from benchmarks.outage import gap_s
from benchmarks.usage import usage_of

THANKS = 0x2B2B2B2B
NO = 0x6E6F6E6F


@compiled
def write_numbers(out: Bytes, at: int, _: Bytes, bodies: Bytes, first: int, count: int, turn: int, __: int) -> int:
    """Every request is its number."""
    for number in range(first, first + count):
        put_number(out, at, number)
        at += 4
    return at


@compiled
def take_numbers(data: Bytes, end: int, numbers: Numbers, owed: Bytes, owing: int) -> tuple[int, int, int]:
    """And so is every answer, which we thank for."""
    answers = at = 0
    while end - at >= 4:
        if number_at(data, at) == NO:
            return REFUSED, at, owing
        numbers[answers] = number_at(data, at)
        put_number(owed, owing, THANKS)
        answers, at, owing = answers + 1, at + 4, owing + 4
    return answers, at, owing


class EchoSession(Session):
    """Talks to an `Echo`."""

    wire = Wire(write_numbers, take_numbers)

    def greet(self) -> None:
        assert self.receive() == b"!"

    def refusal(self, data: bytes) -> LoadError:
        return LoadError(f"the echo says {data!r}")


class Echo:
    """Listens, and gives back what it gets, until it has had enough."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.threads: list[threading.Thread] = []
        self.heard: list[bytes] = []
        self.answers_max: int | None = None
        self.last_word = b""

    def dial(self) -> Session:
        session = EchoSession(self.listener.getsockname(), 5.0, ragged([b"?"]), 0)
        end, _ = self.listener.accept()
        thread = threading.Thread(target=self._serve, args=(end,))
        thread.start()
        self.threads.append(thread)
        return session

    def _serve(self, end: socket.socket) -> None:
        answered = 0
        with end:
            end.sendall(b"!")
            while data := end.recv(4096):  # always whole numbers, few as there are at a time
                self.heard.append(data)
                data = data.replace(b"++++", b"")
                if self.answers_max is not None and answered + len(data) // 4 > self.answers_max:
                    end.sendall(self.last_word)
                    return
                end.sendall(data)
                answered += len(data) // 4


@pytest.fixture
def echo() -> Iterator[Echo]:
    """An echo whose threads end with their connections."""
    made = Echo()
    yield made
    made.listener.close()
    for thread in made.threads:
        thread.join(5)
        assert not thread.is_alive()


def numbers(*values: int) -> bytes:
    """As they travel."""
    return b"".join(value.to_bytes(4, "big") for value in values)


def test_a_load_keeps_so_many_requests_open_and_waits_for_all(echo: Echo) -> None:
    moments: list[str] = []
    sample = run_load(
        echo.dial, 1, 4, 0.02, at_start=lambda: moments.append("start"), at_end=lambda: moments.append("end")
    )
    assert moments == ["start", "end"]
    assert sample.commands == len(sample.rtts_s) >= 4
    assert sample.seconds >= 0.02
    assert all(0 < rtt <= sample.seconds for rtt in sample.rtts_s)
    asked = b"".join(echo.heard).replace(b"++++", b"")
    assert asked == numbers(*range(sample.commands)), "every request once, in order"
    assert echo.heard[0] == numbers(0, 1, 2, 3), "four at once, and then one for each answer"


def test_what_is_owed_goes_with_the_next_request(echo: Echo) -> None:
    run_load(echo.dial, 1, 1, 0.01)
    assert echo.heard == [numbers(0), *(numbers(THANKS, number) for number in range(1, len(echo.heard)))]


def test_several_connections_share_the_loop(echo: Echo) -> None:
    assert run_load(echo.dial, 3, 2, 0.01).commands == len(b"".join(echo.heard).replace(b"++++", b"")) // 4


@pytest.mark.parametrize(
    ("last_word", "problem"),
    [
        pytest.param(b"", "closed a connection, 1 requests are open", id="hangs up"),
        pytest.param(b"nonono", "the echo says b'nonono'", id="refuses"),
    ],
)
def test_a_load_that_is_not_served_is_an_error(echo: Echo, last_word: bytes, problem: str) -> None:
    echo.answers_max, echo.last_word = 10, last_word
    with pytest.raises(LoadError, match=problem):
        run_load(echo.dial, 1, 1, 60.0)


def test_patience_ends() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        session = EchoSession(silent.getsockname(), 5.0, ragged([b"?"]), 0)
        with pytest.raises(LoadError, match=r"no answer for 0\.01 s, 1 requests are open"):
            session.ask(0.01)
        session.close()


@pytest.mark.parametrize(
    ("answered_at", "expected"),
    [
        pytest.param([1.0, 2.0, 3.5, 3.6], 1.5, id="from the last answer before the death to the first one after it"),
        pytest.param([1.0, 2.0, 2.1, 5.1, 5.2], 3.0, id="an answer that was under way does not end the gap"),
        pytest.param([0.1, 1.9, 2.3, 2.4], 0.4, id="waits before the death do not count"),
        pytest.param([1.5], 8.5, id="nobody answers any more: until the end"),
        pytest.param([], 8.0, id="nobody ever answered: from the death to the end"),
    ],
)
def test_gap(answered_at: list[float], expected: float) -> None:
    assert gap_s(answered_at, died_at=2.0, ended_at=10.0) == pytest.approx(expected)


def test_usage_of_a_process_that_does_not_live_is_an_error() -> None:
    with pytest.raises(OSError):
        usage_of([2**22 + 1])  # above the highest process id that Linux gives


def test_usage_of_nobody_is_nothing() -> None:
    assert usage_of([]) == (0, 0, 0)
