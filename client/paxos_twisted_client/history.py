"""Recording of requests and replies as JSON lines for the linearizability checker.

See `docs/linearizability.md` for the format.
"""

from collections.abc import Callable, Sequence
from typing import IO, Any

import msgspec

from paxos_twisted.apps.cli import AppCli
from paxos_twisted.common.history_marks import mark_first, mark_last
from paxos_twisted.common.sanitize import escape_json
from paxos_twisted_client.core.discovery_log import DiscoveryStep
from paxos_twisted_client.core.session import FAILED, OK, Request
from paxos_twisted_client.limits import HISTORY_BUFFER_BYTES

_encode = msgspec.json.Encoder().encode


class InvokeEntry(msgspec.Struct, tag_field="type", tag="invoke", gc=False):
    """A history entry for a request that is about to be sent."""

    time: int
    process: int
    client: int
    seq: int
    op: Any


class OkEntry(msgspec.Struct, tag_field="type", tag="ok", gc=False, omit_defaults=True):
    """A history entry for a request that returned a result."""

    time: int
    process: int
    client: int
    seq: int
    op: Any
    result: Any
    sent: int | None = None
    copies: int = 1
    steps: Sequence[DiscoveryStep] = ()


class FailEntry(msgspec.Struct, tag_field="type", tag="fail", gc=False, omit_defaults=True):
    """A history entry for a request that was definitely not applied."""

    time: int
    process: int
    client: int
    seq: int
    op: Any
    reason: str
    sent: int | None = None
    copies: int = 1
    steps: Sequence[DiscoveryStep] = ()


class UnknownEntry(FailEntry, tag_field="type", tag="unknown", gc=False, omit_defaults=True):
    """A history entry for a request that may have been applied, or may still be."""


class HistoryWriter:
    """A buffered history writer. Entries are written in call order, so their timestamps never decrease.

    The latest entry always stays in the buffer, so that `close` can mark it as the last one.
    """

    def __init__(self, file: IO[bytes], app_cli: AppCli) -> None:
        self._file = file
        self._op_to_json = app_cli.op_to_json
        self._result_to_json = app_cli.result_to_json
        self._lines: list[bytes] = []
        self._buffered_bytes = 0
        self._entry_count = 0
        self.failure = ""
        """The first write error, or "" if there was none. Entries after an error are dropped."""
        self.on_failure: Callable[[], object] = lambda: None
        """A callback invoked synchronously on the first write error."""

    def record_invocation(self, process: int, request: Request, now_ns: int) -> None:
        """Record the start of a request. This must be called before the request reaches the network."""
        self._write(InvokeEntry(now_ns, process, request.client, request.seq, self._op_to_json(request.op)))

    def record_completion(self, process: int, request: Request, steps: Sequence[DiscoveryStep] = ()) -> None:
        """Record the outcome of a completed request.

        Args:
            process: The client's index.
            request: The completed request.
            steps: The leader discovery steps taken while the request was pending.
        """
        steps = tuple(steps)  # An empty tuple equals the default and is omitted from the JSON.
        sent = request.sent_ns if request.attempts and (steps or request.attempts > 1) else None
        attempts = max(request.attempts, 1)
        call = request.finished_ns, process, request.client, request.seq, self._op_to_json(request.op)
        if request.outcome == OK:
            self._write(OkEntry(*call, self._result_to_json(request.result), sent, attempts, steps))
        else:
            entry_type = FailEntry if request.outcome == FAILED else UnknownEntry
            self._write(entry_type(*call, request.reason, sent, attempts, steps))

    def _flush(self) -> None:
        """Write all buffered entries to the file, without an fsync."""
        lines = b"".join(self._lines)
        self._lines.clear()
        self._buffered_bytes = 0
        if not self.failure:
            try:
                self._file.write(lines)
                self._file.flush()
            except OSError as error:
                self._fail(error)

    def close(self) -> None:
        """Mark the history as complete, and close the file."""
        if self._lines:
            self._lines[-1] = mark_last(self._lines[-1], self._entry_count)
        self._flush()
        try:
            self._file.close()
        except OSError as error:
            self._fail(error)

    def _fail(self, error: OSError) -> None:
        if not self.failure:
            self.failure = error.strerror or str(error)
            self.on_failure()

    def _write(self, entry: msgspec.Struct) -> None:
        if self._buffered_bytes >= HISTORY_BUFFER_BYTES:
            self._flush()
        text = escape_json(_encode(entry)) + b"\n"
        self._lines.append(text if self._entry_count else mark_first(text))
        self._entry_count += 1
        self._buffered_bytes += len(text)
