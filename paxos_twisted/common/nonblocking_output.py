"""Non-blocking line output for destinations that can stall, such as a paused terminal or a full pipe.

Callers enqueue lines and a background thread writes them. When the bounded buffer overflows, the oldest and newest
lines are kept, since they show how an incident began and ended. A notice between them gives the number of dropped
lines.
"""

import atexit
import os
import select
from collections import deque
from collections.abc import Callable
from threading import Condition, Thread
from time import monotonic
from typing import Final

from paxos_twisted.common.limits import OUTPUT_BYTES_MAX, OUTPUT_TAIL_LINES

FLUSH_TIMEOUT_S: Final = 1.0
"""Maximum time that an exiting process waits for buffered lines to be written."""


class NonBlockingWriter:
    """Thread-safe line writer that drops lines instead of blocking or raising.

    Args:
        write: Writes all the given bytes. It runs in the background thread and may block.
        format_drop_notice: Returns the line that replaces a given number of dropped lines.
        bytes_max: Buffer size, not counting the last `OUTPUT_TAIL_LINES` lines.
    """

    def __init__(
        self,
        write: Callable[[bytes], object],
        format_drop_notice: Callable[[int], str],
        bytes_max: int = OUTPUT_BYTES_MAX,
    ) -> None:
        self.dropped = 0
        """Number of lines lost to overflow or write errors."""
        self._write = write
        self._format_drop_notice = format_drop_notice
        self._bytes_max = bytes_max
        self._head: list[bytes] = []
        self._head_bytes = 0
        self._tail: deque[bytes] = deque()  # Lines that arrived while `_head` was full.
        self._dropped_before_head = 0
        self._dropped_before_tail = 0
        self._is_writing = False
        self._flush_deadline: float | None = None
        self._thread: Thread | None = None
        self._condition = Condition()
        # twistd logs before it daemonizes, and the writer thread does not survive the fork.
        os.register_at_fork(
            before=self._condition.acquire, after_in_parent=self._condition.release, after_in_child=self._after_fork
        )
        _writers.append(self)

    def write(self, text: str) -> None:
        """Enqueue a line of text."""
        self.write_bytes(text.encode(errors="backslashreplace"))

    def write_bytes(self, line: bytes) -> None:
        """Enqueue encoded output, which counts as one line even if it contains several."""
        with self._condition:
            if not self._tail and self._head_bytes < self._bytes_max:
                self._head.append(line)
                self._head_bytes += len(line)
            else:
                self._tail.append(line)
                if len(self._tail) > OUTPUT_TAIL_LINES:
                    self._tail.popleft()
                    self._dropped_before_tail += 1
                    self.dropped += 1
            if self._thread is None:
                self._thread = Thread(target=self._run, name="output", daemon=True)
                self._thread.start()
            self._condition.notify_all()
            if self._flush_deadline is not None:
                self._wait(self._flush_deadline)

    def finish(self) -> None:
        """Flush before exit and make later writes synchronous, waiting at most `FLUSH_TIMEOUT_S` in total."""
        with self._condition:
            if self._flush_deadline is None:
                self._flush_deadline = monotonic() + FLUSH_TIMEOUT_S
            self._wait(self._flush_deadline)

    def _wait(self, deadline: float) -> None:
        self._condition.wait_for(lambda: not (self._head or self._is_writing), max(deadline - monotonic(), 0))

    def _run(self) -> None:
        while True:
            with self._condition:
                self._is_writing = False
                self._condition.notify_all()
                self._condition.wait_for(lambda: self._head)
                self._is_writing = True
                lines = self._head
                dropped_count = self._dropped_before_head
                self._head = list(self._tail)
                self._dropped_before_head = self._dropped_before_tail
                self._head_bytes = sum(map(len, self._head))
                self._tail.clear()
                self._dropped_before_tail = 0
            try:
                if dropped_count:
                    lines.insert(0, self._format_drop_notice(dropped_count).encode())
                self._write(b"".join(lines))
            except Exception:  # A full disk or closed pipe must not end the thread; later writes may succeed.
                with self._condition:
                    failed_count = len(lines) - bool(dropped_count)
                    self.dropped += failed_count
                    self._dropped_before_head += dropped_count + failed_count

    def _after_fork(self) -> None:
        """Reset the state in a forked child. The parent's thread writes the buffered lines."""
        self._condition = Condition()
        self._thread = None
        self._is_writing = False
        self._head.clear()
        self._tail.clear()
        self._head_bytes = 0


_writers: list[NonBlockingWriter] = []


def count_dropped_lines() -> int:
    """Return the number of lines dropped by all writers in this process."""
    return sum(writer.dropped for writer in _writers)


@atexit.register
def flush_all_writers() -> None:
    """Flush all writers. Call this before exiting in a way that skips `atexit` handlers."""
    for writer in _writers:
        writer.finish()


class FileDescriptorWriter:
    """Unbuffered writer for a file descriptor, so that no output is left in Python's buffers at exit."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self._is_torn = False  # The last line was only partially written.

    def write(self, data: bytes) -> None:
        """Write all of `data`, blocking if necessary.

        Raises:
            OSError: The write failed, possibly after writing part of the data.
        """
        remaining = memoryview(b"\n" + data if self._is_torn else data)
        while remaining:
            try:
                count = os.write(self._fd, remaining)
            except BlockingIOError:  # Another process has set a shared terminal to non-blocking mode.
                select.select([], [self._fd], [])
                continue
            self._is_torn = remaining[count - 1] != ord("\n")
            remaining = remaining[count:]
