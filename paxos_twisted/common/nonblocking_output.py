"""Lines on their way to somebody who may not read them: a terminal after ctrl-S, a full pipe, a disk that hangs.

Whoever writes a line hands it over and goes on; a thread of its own waits for the reader. What waits is bounded: then
the first lines stay (how the trouble began) and the last ones (how it ends), and between them stands how many are lost.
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
"""A process that ends waits so long for the reader of its last lines."""


class Output:
    """Takes lines from any thread, and never blocks or raises.

    Args:
        write: writes all of some bytes, however long that takes. Called in the output's own thread.
        lost: the line that says how many lines are missing in its place.
        bytes_max: what may wait, beside the last lines.
    """

    def __init__(
        self, write: Callable[[bytes], object], lost: Callable[[int], str], bytes_max: int = OUTPUT_BYTES_MAX
    ) -> None:
        self.dropped = 0
        """Lines that nobody will read."""
        self._write = write
        self._lost = lost
        self._bytes_max = bytes_max
        self._first: list[bytes] = []
        self._first_bytes = 0
        self._last: deque[bytes] = deque()  # what came when `_first` was full
        self._lost_before_first = 0
        self._lost_before_last = 0
        self._is_writing = False
        self._finished_by: float | None = None
        self._thread: Thread | None = None
        self._changed = Condition()
        # twistd writes its first lines before it becomes a daemon, which has no threads yet.
        os.register_at_fork(
            before=self._changed.acquire, after_in_parent=self._changed.release, after_in_child=self._after_fork
        )
        _outputs.append(self)

    def write(self, text: str) -> None:
        """Hand over a line."""
        self.write_bytes(text.encode(errors="backslashreplace"))

    def write_bytes(self, line: bytes) -> None:
        """Hand over a line, or several that count as one."""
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
        """The process is about to end: wait for what was written, and from now on for every line, FINISH_S in all."""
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
            except Exception:  # the disk is full, the reader has closed the pipe: the next lines may fare better
                with self._changed:
                    failed = len(lines) - bool(missing)
                    self.dropped += failed
                    self._lost_before_first += missing + failed

    def _after_fork(self) -> None:
        """In the child. What waited is left to the parent, which has the thread."""
        self._changed = Condition()
        self._thread = None
        self._is_writing = False
        self._first.clear()
        self._last.clear()
        self._first_bytes = 0


_outputs: list[Output] = []


def dropped_lines() -> int:
    """How many lines of this process nobody will read."""
    return sum(output.dropped for output in _outputs)


@atexit.register
def finish() -> None:
    """Let the last lines of this process out: to be called before it ends in a way that Python does not notice."""
    for output in _outputs:
        output.finish()


class FileNumber:
    """Writes to an open file, pipe or terminal by its number, as no buffer of Python's may hold lines at the end."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._is_torn = False  # a part of the last line was written, and the rest could not be

    def write(self, data: bytes) -> None:
        """Write all of it.

        Raises:
            OSError: a part of it, or nothing, was written.
        """
        left = memoryview(b"\n" + data if self._is_torn else data)
        while left:
            try:
                count = os.write(self._number, left)
            except BlockingIOError:  # a terminal is shared, and another program has made it so
                select.select([], [self._number], [])
                continue
            self._is_torn = left[count - 1] != ord("\n")
            left = left[count:]
