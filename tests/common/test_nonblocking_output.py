"""Output never blocks a node: whoever reads it may stand still, and the disk may be full or hang."""

import errno
import os
import threading
import time
from collections.abc import Callable

import pytest

from paxos_twisted.common import nonblocking_output as module
from paxos_twisted.common.limits import OUTPUT_BYTES_MAX, OUTPUT_LAST_LINES
from paxos_twisted.common.nonblocking_output import FileNumber, Output


class Reader:
    """Takes bytes only while it is `awake`."""

    def __init__(self) -> None:
        self.awake = threading.Event()
        self.errors: list[OSError] = []
        self.text = ""

    def write(self, data: bytes) -> None:
        assert self.awake.wait(10)
        if self.errors:
            raise self.errors.pop()
        self.text += data.decode()

    def lines(self) -> list[str]:
        return self.text.splitlines()


@pytest.fixture
def reader() -> Reader:
    return Reader()


@pytest.fixture
def output(reader: Reader) -> Output:
    return Output(reader.write, lambda count: f"{count} lost\n")


def until(is_so: Callable[[], object]) -> None:
    deadline = time.monotonic() + 10
    while not is_so():
        assert time.monotonic() < deadline
        time.sleep(0.001)


def test_the_first_and_the_last_lines_outlive_a_reader_who_stands_still(reader: Reader, output: Output) -> None:
    output.write("0\n")
    until(lambda: output._is_writing and not output._first)
    length = 1000
    count = 3 * OUTPUT_BYTES_MAX // length
    for number in range(1, count):
        output.write(f"{number:0{length - 1}}\n")  # returns, though nobody reads
    reader.awake.set()
    until(lambda: reader.text.endswith(f"{count - 1}\n"))
    kept = -(-OUTPUT_BYTES_MAX // length)
    lost = count - 1 - kept - OUTPUT_LAST_LINES
    assert output.dropped == lost
    assert reader.lines()[kept + 1] == f"{lost} lost"
    numbers = [int(line) for line in reader.lines() if "lost" not in line]
    assert numbers == [*range(kept + 1), *range(count - OUTPUT_LAST_LINES, count)]
    output.write("and on\n")
    until(lambda: reader.text.endswith("and on\n"))


def test_a_full_disk_loses_lines_and_says_so_when_there_is_room_again(reader: Reader, output: Output) -> None:
    reader.errors = [OSError(errno.ENOSPC, "no space left")] * 2
    reader.awake.set()
    for number in range(2):
        output.write(f"{number}\n")
        until(lambda seen=number: output.dropped == seen + 1)  # type: ignore[misc]
    output.write("2\n")
    until(lambda: reader.lines() == ["2 lost", "2"])


def test_a_process_that_ends_waits_for_its_last_lines_but_not_for_ever(
    reader: Reader, output: Output, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FINISH_S", 0.2)
    output.write("why it died\n")
    began = time.monotonic()
    output.finish()
    output.write("stopped\n")
    output.finish()
    assert time.monotonic() - began > 0.1  # and it has come back, though nobody reads
    reader.awake.set()
    until(lambda: reader.lines() == ["why it died", "stopped"])


def test_after_the_end_has_begun_each_line_is_out_when_write_returns(reader: Reader, output: Output) -> None:
    reader.awake.set()
    output.finish()
    for number in range(10):
        output.write(f"{number}\n")
        assert reader.lines()[-1] == str(number)


def test_a_daemon_goes_on_where_the_process_that_made_it_stops(output: Output, reader: Reader) -> None:
    ours, theirs = os.pipe()
    piped = Output(FileNumber(theirs).write, str)
    piped.write("before\n")
    until(lambda: not (piped._first or piped._is_writing))
    child = os.fork()
    if not child:
        piped.write("after\n")
        piped.finish()
        os._exit(0)
    os.waitpid(child, 0)
    os.close(theirs)
    with open(ours) as file:
        assert file.read() == "before\nafter\n"


def test_a_terminal_that_somebody_made_non_blocking_gets_all_of_it() -> None:
    ours, theirs = os.pipe()
    os.set_blocking(theirs, False)
    data = b"".join(b"%06d\n" % number for number in range(50_000))
    writing = threading.Thread(target=lambda: (FileNumber(theirs).write(data), os.close(theirs)))
    writing.start()
    with open(ours, "rb") as file:
        assert file.read() == data
    writing.join()


def test_a_torn_line_ends_before_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    written = b""
    room = [3]

    def write(number: int, data: memoryview) -> int:
        nonlocal written
        if not room[0]:
            raise OSError(errno.ENOSPC, "no space left")
        part = bytes(data[: room[0]])
        room[0] -= len(part)
        written += part
        return len(part)

    monkeypatch.setattr(os, "write", write)
    file = FileNumber(1)
    with pytest.raises(OSError, match="no space"):
        file.write(b"first\n")
    room[0] = 100
    file.write(b"second\n")
    file.write(b"third\n")
    assert written == b"fir\nsecond\nthird\n"
