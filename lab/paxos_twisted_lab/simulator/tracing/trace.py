"""The raw trace of a simulation run, with one line per event."""

import hashlib
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from paxos_twisted.observability.traces.trace_types import TraceLine


class RecordingOptions(NamedTuple):
    """Options for recording a run for the web UI."""

    title: str
    include_heartbeats: bool = True


class Trace:
    """Collector that hashes trace lines. A seed gives the same digest in any process and under any hash seed."""

    def __init__(
        self,
        tail_length: int = 200,
        listener: Callable[[str], None] | None = None,
        on_line: Callable[[TraceLine], object] | None = None,
        recording: RecordingOptions | None = None,
    ) -> None:
        """Create an empty trace.

        Args:
            tail_length: The number of recent lines to retain.
            listener: Receives every raw line.
            on_line: Receives the human-readable message trace.
            recording: If given, the run is recorded for replay. This takes precedence over `on_line`.
        """
        self.tail: deque[str] = deque(maxlen=tail_length)
        """The most recent lines, for failure reports."""
        self.lines = 0
        self._hash = hashlib.sha256()
        self._listener = listener
        self.on_line = on_line
        self.recording = recording

    def add(self, now_ms: int, line: str) -> None:
        """Record `line` at virtual time `now_ms`."""
        text = f"{now_ms:>7} {line}"
        self.lines += 1
        self._hash.update(text.encode())
        self._hash.update(b"\n")
        self.tail.append(text)
        if self._listener is not None:
            self._listener(text)

    def digest(self) -> str:
        """Return the SHA-256 digest of all lines so far."""
        return self._hash.hexdigest()
