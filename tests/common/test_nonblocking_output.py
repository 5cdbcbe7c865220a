"""Tests that a stalled reader or a full disk never blocks output."""

import errno
import os
import threading
import time
from collections.abc import Callable

import pytest

from paxos_twisted.common import nonblocking_output as module
from paxos_twisted.common.limits import OUTPUT_BYTES_MAX, OUTPUT_TAIL_LINES
from paxos_twisted.common.nonblocking_output import FileDescriptorWriter, NonBlockingWriter


class BlockingReader:
    """Fake destination whose writes block until `unblocked` is set."""

    def __init__(self) -> None:
        self.unblocked = threading.Event()
        self.errors: list[OSError] = []
        self.text = ""

    def write(self, data: bytes) -> None:
        assert self.unblocked.wait(10)
        if self.errors:
            raise self.errors.pop()
        self.text += data.decode()

    def lines(self) -> list[str]:
        return self.text.splitlines()


@pytest.fixture
def reader() -> BlockingReader:
    return BlockingReader()


@pytest.fixture
def output(reader: BlockingReader) -> NonBlockingWriter:
    return NonBlockingWriter(reader.write, lambda count: f"{count} lost\n")


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 10
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.001)


def test_overflow_keeps_first_and_last_lines(reader: BlockingReader, output: NonBlockingWriter) -> None:
    output.write("0\n")
    wait_until(lambda: output._is_writing and not output._head)
    length = 1000
    count = 3 * OUTPUT_BYTES_MAX // length
    for number in range(1, count):
        output.write(f"{number:0{length - 1}}\n")  # Must return although the reader is stalled.
    reader.unblocked.set()
    wait_until(lambda: reader.text.endswith(f"{count - 1}\n"))
    head_count = -(-OUTPUT_BYTES_MAX // length)
    dropped_count = count - 1 - head_count - OUTPUT_TAIL_LINES
    assert output.dropped == dropped_count
    assert reader.lines()[head_count + 1] == f"{dropped_count} lost"
    numbers = [int(line) for line in reader.lines() if "lost" not in line]
    assert numbers == [*range(head_count + 1), *range(count - OUTPUT_TAIL_LINES, count)]
    output.write("resumed\n")
    wait_until(lambda: reader.text.endswith("resumed\n"))


def test_lines_lost_to_full_disk_are_reported(reader: BlockingReader, output: NonBlockingWriter) -> None:
    reader.errors = [OSError(errno.ENOSPC, "no space left")] * 2
    reader.unblocked.set()
    for number in range(2):
        output.write(f"{number}\n")
        wait_until(lambda index=number: output.dropped == index + 1)  # type: ignore[misc]
    output.write("2\n")
    wait_until(lambda: reader.lines() == ["2 lost", "2"])


def test_finish_waits_for_reader_until_timeout(
    reader: BlockingReader, output: NonBlockingWriter, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "FLUSH_TIMEOUT_S", 0.2)
    output.write("fatal error\n")
    started_at = time.monotonic()
    output.finish()
    output.write("stopped\n")
    output.finish()
    assert time.monotonic() - started_at > 0.1  # It waited, and then timed out.
    reader.unblocked.set()
    wait_until(lambda: reader.lines() == ["fatal error", "stopped"])


def test_writes_are_synchronous_after_finish(reader: BlockingReader, output: NonBlockingWriter) -> None:
    reader.unblocked.set()
    output.finish()
    for number in range(10):
        output.write(f"{number}\n")
        assert reader.lines()[-1] == str(number)


def test_writer_works_in_forked_child(output: NonBlockingWriter, reader: BlockingReader) -> None:
    read_fd, write_fd = os.pipe()
    pipe_writer = NonBlockingWriter(FileDescriptorWriter(write_fd).write, str)
    pipe_writer.write("before\n")
    wait_until(lambda: not (pipe_writer._head or pipe_writer._is_writing))
    child = os.fork()
    if not child:
        pipe_writer.write("after\n")
        pipe_writer.finish()
        os._exit(0)
    os.waitpid(child, 0)
    os.close(write_fd)
    with open(read_fd) as file:
        assert file.read() == "before\nafter\n"


def test_nonblocking_descriptor_receives_all_data() -> None:
    read_fd, write_fd = os.pipe()
    os.set_blocking(write_fd, False)
    data = b"".join(b"%06d\n" % number for number in range(50_000))
    thread = threading.Thread(target=lambda: (FileDescriptorWriter(write_fd).write(data), os.close(write_fd)))
    thread.start()
    with open(read_fd, "rb") as file:
        assert file.read() == data
    thread.join()


def test_torn_line_is_terminated_before_next_line(monkeypatch: pytest.MonkeyPatch) -> None:
    written = b""
    free_bytes = [3]

    def write(fd: int, data: memoryview) -> int:
        nonlocal written
        if not free_bytes[0]:
            raise OSError(errno.ENOSPC, "no space left")
        part = bytes(data[: free_bytes[0]])
        free_bytes[0] -= len(part)
        written += part
        return len(part)

    monkeypatch.setattr(os, "write", write)
    file = FileDescriptorWriter(1)
    with pytest.raises(OSError, match="no space"):
        file.write(b"first\n")
    free_bytes[0] = 100
    file.write(b"second\n")
    file.write(b"third\n")
    assert written == b"fir\nsecond\nthird\n"
