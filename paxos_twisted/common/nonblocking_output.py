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

from paxos_twisted.common.limits import OUTPUT_BYTES_MAX, OUTPUT_LAST_LINES

FINISH_S: Final = 1.0
"""Maximum time that an exiting process waits for buffered lines to be written."""


class Output:
    """Thread-safe line writer that drops lines instead of blocking or raising.

    Args:
        write: Writes all the given bytes. It runs in the background thread and may block.
        format_drop_notice: Returns the line that replaces a given number of dropped lines.
        bytes_max: Buffer size, not counting the last `OUTPUT_TAIL_LINES` lines.
    """

    def __init__(
        self, write: Callable[[bytes], object], lost: Callable[[int], str], bytes_max: int = OUTPUT_BYTES_MAX
    ) -> None:
        self.dropped = 0
        """Number of lines lost to overflow or write errors."""
        self._write = write
        self._lost = lost
        self._bytes_max = bytes_max
        self._first: list[bytes] = []
        self._first_bytes = 0
        self._last: deque[bytes] = deque()  # Lines that arrived while `_head` was full.
        self._lost_before_first = 0
        self._lost_before_last = 0
        self._is_writing = False
        self._finished_by: float | None = None
        self._thread: Thread | None = None
        self._changed = Condition()
        # twistd logs before it daemonizes, and the writer thread does not survive the fork.
        os.register_at_fork(
            before=self._changed.acquire, after_in_parent=self._changed.release, after_in_child=self._after_fork
        )
        _outputs.append(self)

    def write(self, text: str) -> None:
        """Enqueue a line of text."""
        self.write_bytes(text.encode(errors="backslashreplace"))

    def write_bytes(self, line: bytes) -> None:
        """Enqueue encoded output, which counts as one line even if it contains several."""
        with self._changed:
            if not self._last and self._first_bytes < self._bytes_max:
                self._first.append(line)
                self._first_bytes += len(line)
            else:
                self._last.append(line)
                if len(self._last) > OUTPUT_LAST_LINES:
                    self._last.popleft()
                    self._lost_before_last += 1
                    self.dropped += 1
            if self._thread is None:
                self._thread = Thread(target=self._run, name="output", daemon=True)
                self._thread.start()
            self._changed.notify_all()
            if self._finished_by is not None:
                self._wait(self._finished_by)

    def finish(self) -> None:
        """Flush before exit and make later writes synchronous, waiting at most `FLUSH_TIMEOUT_S` in total."""
        with self._changed:
            if self._finished_by is None:
                self._finished_by = monotonic() + FINISH_S
            self._wait(self._finished_by)

    def _wait(self, until: float) -> None:
        self._changed.wait_for(lambda: not (self._first or self._is_writing), max(until - monotonic(), 0))

    def _run(self) -> None:
        while True:
            with self._changed:
                self._is_writing = False
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._first)
                self._is_writing = True
                lines, missing = self._first, self._lost_before_first
                self._first, self._lost_before_first = list(self._last), self._lost_before_last
                self._first_bytes = sum(map(len, self._first))
                self._last.clear()
                self._lost_before_last = 0
            try:
                if missing:
                    lines.insert(0, self._lost(missing).encode())
                self._write(b"".join(lines))
            except Exception:  # A full disk or closed pipe must not end the thread; later writes may succeed.
                with self._changed:
                    failed = len(lines) - bool(missing)
                    self.dropped += failed
                    self._lost_before_first += missing + failed

    def _after_fork(self) -> None:
        """Reset the state in a forked child. The parent's thread writes the buffered lines."""
        self._changed = Condition()
        self._thread = None
        self._is_writing = False
        self._first.clear()
        self._last.clear()
        self._first_bytes = 0


_outputs: list[Output] = []


def dropped_lines() -> int:
    """Return the number of lines dropped by all writers in this process."""
    return sum(output.dropped for output in _outputs)


@atexit.register
def finish() -> None:
    """Flush all writers. Call this before exiting in a way that skips `atexit` handlers."""
    for output in _outputs:
        output.finish()


class FileNumber:
    """Unbuffered writer for a file descriptor, so that no output is left in Python's buffers at exit."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._is_torn = False  # The last line was only partially written.

    def write(self, data: bytes) -> None:
        """Write all of `data`, blocking if necessary.

        Raises:
            OSError: The write failed, possibly after writing part of the data.
        """
        left = memoryview(b"\n" + data if self._is_torn else data)
        while left:
            try:
                count = os.write(self._number, left)
            except BlockingIOError:  # Another process has set a shared terminal to non-blocking mode.
                select.select([], [self._number], [])
                continue
            self._is_torn = left[count - 1] != ord("\n")
            left = left[count:]
