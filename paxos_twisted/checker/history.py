"""Client histories: timestamped invocations and completions, recorded in memory or read from JSON Lines.

Each line is one event, as described in `docs/linearizability.md`. The bundled clients write every field::

    {"type": "invoke", "time": 17, "process": 0, "client": 5, "seq": 1, "op": {"kind": "deposit", …}}
    {"type": "ok", "time": 21, "process": 0, "client": 5, "seq": 1, "op": {…}, "result": {…}}

An operation completes as *ok* (it returned a result), *fail* (it was definitely not applied) or *unknown* (it may take
effect at any time, or never). An operation that never completes, for example because its client crashed, is treated as
unknown.

The first and the last event of a recorded file show whether it is whole. See `paxos_twisted.common.history_marks`.
"""

import os
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec import UNSET

from paxos_twisted.apps.model import CheckerModel, Operation, Outcome
from paxos_twisted.checker.event_line import LINE_CHARS_MAX, EventLine, TruncatedEventError, parse_event
from paxos_twisted.checker.event_line import HistoryError as HistoryError  # noqa: PLC0414 - raised by this module too
from paxos_twisted.common.history_marks import mark_first, mark_last
from paxos_twisted.common.text_input import FileError, decode_lines, open_input

OPERATIONS_MAX = 5_000_000
"""Maximum number of operations in a history. Each takes about 1 KB of memory."""

MEMORY_MIB = 768
"""Default limit on the estimated memory for checking the files of a history. It keeps the process below 1 GB."""

LINE_OVERHEAD_BYTES = 100
OPERATION_OVERHEAD_BYTES = 450
"""The memory that a check needs for each line and each operation, in addition to the length of the lines."""


class History[Op, Result]:
    """A recorded sequence of operations.

    Events must be recorded in the order in which they occurred, which breaks ties between equal timestamps. Within each
    source file, `operations` is in invocation order.
    """

    def __init__(self) -> None:
        self.operations: list[Operation[Op, Result]] = []
        self.sources: list[str] = []
        """Names of the source files."""
        self.last_seq: dict[int, int] = {}
        """Sequence number of the latest request, by client ID."""
        self.warnings: list[str] = []
        """Warnings about non-fatal problems in the input."""
        self.incomplete_sources: list[str] = []
        """Names of the source files that are known to lack events."""
        self._index: dict[tuple[int, int], int] = {}
        self._timed_events: list[tuple[int, int, int]] = []
        """`(time, source, i)` for the invocation of operation i, and `(time, source, ~i)` for its completion."""

    def invoke(
        self, process: int, client: int, seq: int, op: Op, time: int, *, source: int = 0, line: int = 0
    ) -> Operation[Op, Result]:
        """Record that request `seq` of `client` is about to be sent for the first time.

        Retries are not new invocations.

        Raises:
            HistoryError: The request was already invoked, or the history is full.
        """
        existing = self._index.get((client, seq))
        if existing is not None:
            raise HistoryError(
                f"request {seq} of client {client} is invoked twice"
                f"{_describe_first_invocation(self.operations[existing], source)}"
            )
        if len(self.operations) >= OPERATIONS_MAX:
            raise HistoryError(
                f"history has more than {OPERATIONS_MAX} operations; split it and check the parts separately"
            )
        operation: Operation[Op, Result] = Operation(process, client, seq, op, time, source=source, call_line=line)
        index = len(self.operations)
        self._index[client, seq] = index
        self.last_seq[client] = seq
        self._timed_events.append((time, source, index))
        self.operations.append(operation)
        return operation

    def ok(self, process: int, client: int, seq: int, result: Result, time: int, *, line: int = 0) -> None:
        """Record that the request returned `result`.

        Raises:
            HistoryError: The request was never invoked, was invoked by another process or after `time`, or has already
                completed. `fail` and `unknown` raise in the same cases.
        """
        self._complete(process, client, seq, "ok", time, line).result = result

    def fail(self, process: int, client: int, seq: int, reason: str, time: int, *, line: int = 0) -> None:
        """Record that the request was not applied and never will be."""
        self._complete(process, client, seq, "fail", time, line).reason = reason

    def unknown(self, process: int, client: int, seq: int, reason: str, time: int, *, line: int = 0) -> None:
        """Record that the client gave up on the request, which may or may not take effect."""
        self._complete(process, client, seq, "unknown", time, line).reason = reason

    def find(self, client: int, seq: int) -> Operation[Op, Result] | None:
        """Return the operation for a request, or None if it was never invoked."""
        index = self._index.get((client, seq))
        return None if index is None else self.operations[index]

    def events(self) -> list[int]:
        """Return the events in time order, as i for the invocation of operation i and ~i for its response.

        Failed operations are omitted, and unknown operations have no response. Simultaneous events from different files
        have no known order, so their invocations are sorted first, which makes the operations concurrent.
        """
        operations = self.operations
        ordered: list[int] = []
        ties: list[tuple[int, int, int]] = []
        # The sentinel flushes the last group of ties.
        for timed_event in [*sorted(self._timed_events, key=_event_time), (-1, 0, 0)]:
            if ties and timed_event[0] != ties[0][0]:
                if len(ties) > 1 and len({source for _, source, _ in ties}) > 1:
                    ties.sort(key=_is_completion)
                ordered.extend(event for _, _, event in ties)
                ties.clear()
            ties.append(timed_event)
        return [
            event
            for event in ordered
            if (operations[event].outcome != "fail" if event >= 0 else operations[~event].outcome == "ok")
        ]

    def count(self, outcome: Outcome) -> int:
        """Return the number of operations with the given outcome."""
        return sum(operation.outcome == outcome for operation in self.operations)

    def _complete(
        self, process: int, client: int, seq: int, outcome: Outcome, time: int, line: int
    ) -> Operation[Op, Result]:
        index = self._index.get((client, seq))
        if index is None:
            raise _never_invoked(client, seq, outcome)
        operation = self.operations[index]
        if operation.outcome != "open":
            location = f" in line {operation.end_line}" if operation.end_line else ""
            raise HistoryError(
                f"request {seq} of client {client} completes twice: {outcome}, after {operation.outcome}{location}"
            )
        if operation.process != process:
            raise HistoryError(
                f"request {seq} of client {client} was invoked by process {operation.process}, "
                f"but completes in process {process}"
            )
        if time < operation.call:
            raise HistoryError(
                f"request {seq} of client {client} completes at {time}, before its invocation at {operation.call}"
            )
        operation.outcome = outcome
        operation.end = time
        operation.end_line = line
        self._timed_events.append((time, operation.source, ~index))
        return operation


def read_history[Op, Result](
    paths: Sequence[Path | str],
    model: CheckerModel[Op, Result] | Callable[[bytes], CheckerModel[Op, Result]],
    memory_mib: int = MEMORY_MIB,
) -> History[Op, Result]:
    """Merge files whose timestamps come from the same clock into one history. Each is read once, so it may be a pipe.

    A file that lacks events, or whose last line a killed client left truncated, is read as far as it goes, and is
    listed in `History.incomplete_sources`.

    Args:
        paths: The files.
        model: The application's model, or a function that selects it, given the JSON of the first operation.
        memory_mib: The limit on the estimated memory for checking the history.

    Raises:
        HistoryError: A file is unreadable or too large, or a line is malformed or contradicts an earlier one. The
            message has the form `FILE:LINE: cause`.
    """
    reader = _HistoryReader(model, memory_mib, is_merging=len(paths) > 1)
    try:
        for path in paths:
            reader.read_file(path)
    except FileError as error:
        raise HistoryError(str(error)) from error
    return reader.history


def write_history[Op, Result](history: History[Op, Result], model: CheckerModel[Op, Result]) -> Iterator[bytes]:
    """Yield the events in time order, as newline-terminated lines that `read_history` accepts."""
    encode = msgspec.json.encode
    event_count = len(history._timed_events)
    for number, (time, _, event) in enumerate(sorted(history._timed_events, key=_event_time), 1):
        operation = history.operations[event if event >= 0 else ~event]
        line: dict[str, object] = {
            "type": "invoke" if event >= 0 else operation.outcome,
            "time": time,
            "process": operation.process,
            "client": operation.client,
            "seq": operation.seq,
            "op": model.op_to_json(operation.op),
        }
        if event < 0:
            if operation.result is not None:
                line["result"] = model.result_to_json(operation.result)
            else:
                line["reason"] = operation.reason
        text = encode(line) + b"\n"
        if number == 1:
            text = mark_first(text)
        yield mark_last(text, event_count) if number == event_count else text


class _HistoryReader[Op, Result]:
    def __init__(
        self,
        model: CheckerModel[Op, Result] | Callable[[bytes], CheckerModel[Op, Result]],
        memory_mib: int,
        *,
        is_merging: bool,
    ) -> None:
        self.history: History[Op, Result] = History()
        self._model = model
        self._memory_mib = memory_mib
        self._free_bytes = memory_mib * 2**20
        self._is_merging = is_merging
        self._has_times: bool | None = None

    def read_file(self, path: Path | str) -> None:
        history = self.history
        name = str(path)
        history.sources.append(name)
        event_count = first_count = last_count = expected_count = 0  # The file may be a concatenation of several.
        is_torn = False
        for number, line in self._read_lines(path):
            try:
                event = parse_event(line)
                self._add_event(event, number)
            except (HistoryError, msgspec.DecodeError) as error:
                # A killed writer leaves the beginning of a valid line. Any other error is a mistake in the file.
                is_torn = isinstance(error, TruncatedEventError) and not line.endswith("\n")
                if not is_torn:
                    raise FileError(name, number, str(error)) from error
                history.warnings.append(f"{name}:{number}: skipped truncated last line")
                break
            event_count += 1
            first_count += event.first
            last_count += event.events > 0
            expected_count += event.events
        problem = _describe_missing_events(event_count, first_count, last_count, expected_count)
        if problem or is_torn:  # The skipped line may be the very reply that shows a violation.
            history.incomplete_sources.append(name)
            history.warnings.append(f"{name} is incomplete: {problem or 'its last line ends inside a JSON object'}")
        elif not first_count:
            history.warnings.append(f"{name} does not mark its first and last event, so it may be incomplete")

    def _read_lines(self, path: Path | str) -> Iterator[tuple[int, str]]:
        """Yield the lines that are not blank, within the memory limit."""
        too_large = f"the history exceeds the limit of {self._memory_mib} MiB of memory; raise --max-memory"
        with open_input(path) as file:
            if os.fstat(file.fileno()).st_size > self._free_bytes:  # A pipe reveals its size only as it is read.
                raise FileError(path, None, too_large)
            for number, line in decode_lines(file, path, LINE_CHARS_MAX, may_be_torn=True):
                self._free_bytes -= LINE_OVERHEAD_BYTES + (len(line) if line.isascii() else len(line.encode()))
                if self._free_bytes < OPERATION_OVERHEAD_BYTES * len(self.history.operations):
                    raise FileError(path, number, too_large)
                if not line.isspace():
                    yield number, line

    def _add_event(self, event: EventLine, line: int) -> None:
        history = self.history
        process = event.process
        source = len(history.sources) - 1
        time = self._get_time(event)
        client = process if event.client is None else event.client
        seq = event.seq or history.last_seq.get(client, 0) + (event.type == "invoke")
        if event.type == "invoke":
            if event.op is UNSET:
                raise HistoryError('an "invoke" event requires an "op" field')
            if not isinstance(self._model, CheckerModel):
                self._model = self._model(bytes(event.op))
            history.invoke(process, client, seq, self._model.decode_op(bytes(event.op)), time, source=source, line=line)
            return
        operation = history.find(client, seq)
        if operation is None:
            raise _never_invoked(client, seq, event.type)
        model = self._model
        assert isinstance(model, CheckerModel), "the first invocation selects the model"
        if operation.source != source:
            raise HistoryError(
                f"request {seq} of client {client} was invoked in {history.sources[operation.source]}:"
                f"{operation.call_line}; it must complete in the same file"
            )
        if event.op is not UNSET and model.decode_op(bytes(event.op)) != operation.op:
            raise HistoryError(
                f"request {seq} of client {client} completes with a different operation than was invoked "
                f"in line {operation.call_line}"
            )
        if event.type == "ok":
            if event.result is UNSET:
                raise HistoryError('an "ok" event requires a "result" field')
            history.ok(process, client, seq, model.decode_result(bytes(event.result)), time, line=line)
        elif event.type == "fail":
            history.fail(process, client, seq, event.reason, time, line=line)
        else:
            history.unknown(process, client, seq, event.reason, time, line=line)

    def _get_time(self, event: EventLine) -> int:
        # An event without a time would be sorted before all that have one, which can hide a stale read.
        has_time = event.time is not None
        if self._is_merging and not has_time:
            raise HistoryError('merging several files requires a "time" field on every line')
        if self._has_times is None:
            self._has_times = has_time
        elif has_time != self._has_times:
            raise HistoryError('"time" must be on every line or on none')
        return event.time or 0


def _describe_missing_events(event_count: int, first_count: int, last_count: int, expected_count: int) -> str:
    if not event_count:
        return "it has no events"
    if first_count != last_count:
        return f"its {'last' if first_count > last_count else 'first'} event is missing"
    return f"it has {event_count:,} of {expected_count:,} events" if event_count < expected_count else ""


def _never_invoked(client: int, seq: int, outcome: Outcome) -> HistoryError:
    return HistoryError(f"request {seq} of client {client} completes ({outcome}) but was never invoked")


def _describe_first_invocation[Op, Result](operation: Operation[Op, Result], source: int) -> str:
    if not operation.call_line:
        return ""
    location = "" if operation.source == source else "of another file"
    return f", first in line {operation.call_line} {location}".rstrip()


def _event_time(timed_event: tuple[int, int, int]) -> int:
    return timed_event[0]


def _is_completion(timed_event: tuple[int, int, int]) -> bool:
    return timed_event[2] < 0
