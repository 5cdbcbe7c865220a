"""Client histories: timestamped invocations and completions, recorded in memory or read from JSON Lines.

Each line is one event, as described in `docs/linearizability.md`. The bundled clients write every field::

    {"type": "invoke", "time": 17, "process": 0, "client": 5, "seq": 1, "op": {"kind": "deposit", …}}
    {"type": "ok", "time": 21, "process": 0, "client": 5, "seq": 1, "op": {…}, "result": {…}}

An operation completes as *ok* (it returned a result), *fail* (it was definitely not applied) or *unknown* (it may take
effect at any time, or never). An operation that never completes, for example because its client crashed, is treated as
unknown.

The first and the last event of a recorded file show whether it is whole. See `paxos_twisted.common.history_marks`.
"""

from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Annotated, BinaryIO, Generic, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from paxos_twisted.apps.model import CheckerModel, Op, Operation, Outcome, Result
from paxos_twisted.common.history_marks import mark_first, mark_last

LINE_BYTES_MAX = 1024 * 1024
"""Maximum line length. Valid events are shorter, because commands are limited to `NATIVE_COMMAND_BYTES_MAX`."""

OPERATIONS_MAX = 5_000_000
"""Maximum number of operations in a history. Each takes about 1 KB of memory."""

EventType = Literal["invoke", "ok", "fail", "unknown"]


class HistoryError(Exception):
    """The history is malformed or inconsistent."""


class History(Generic[Op, Result]):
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
            raise HistoryError(f"request {seq} of client {client} completes ({outcome}) but was never invoked")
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


class _EventRecord(msgspec.Struct):
    type: EventType
    process: int
    time: Annotated[int, Meta(ge=0)] | None = None
    """Timestamp in nanoseconds. If omitted, events are ordered by line number."""
    client: Annotated[int, Meta(ge=0)] | None = None
    """Client ID. Defaults to `process`."""
    seq: Annotated[int, Meta(ge=1)] | None = None
    """Sequence number. If omitted, the client is assumed to have one request in flight at a time."""
    op: msgspec.Raw | UnsetType = UNSET
    result: msgspec.Raw | UnsetType = UNSET
    reason: str = ""
    first: bool = False
    events: Annotated[int, Meta(ge=0)] = 0


_decode = msgspec.json.Decoder(_EventRecord).decode


def read_history(paths: Sequence[Path | str], model: CheckerModel[Op, Result]) -> History[Op, Result]:
    """Merge files whose timestamps come from the same clock into one history.

    A killed client can leave a truncated last line, which is skipped with a warning. A file that lacks events is read
    as far as it goes, and is listed in `History.incomplete_sources`.

    Raises:
        HistoryError: A line is malformed or contradicts an earlier one. The message starts with `file:line`.
        OSError: A file cannot be read.
    """
    history: History[Op, Result] = History()
    for source, path in enumerate(paths):
        history.sources.append(str(path))
        with Path(path).open("rb") as file:
            _read_file(file, history, model, source)
    return history


def write_history(history: History[Op, Result], model: CheckerModel[Op, Result]) -> Iterator[bytes]:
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


def _read_file(file: BinaryIO, history: History[Op, Result], model: CheckerModel[Op, Result], source: int) -> None:
    name = history.sources[source]
    event_count = first_count = last_count = expected_count = 0  # The file may be a concatenation of several.
    for line_number, raw in enumerate(_iter_lines(file), 1):
        try:
            if len(raw) > LINE_BYTES_MAX:
                raise HistoryError(f"the line is longer than {LINE_BYTES_MAX} bytes")
            if raw.isspace():
                continue
            try:
                record = _decode(raw)
                _add_record(record, history, model, source, line_number)
            except (msgspec.DecodeError, UnicodeDecodeError) as error:
                if not raw.endswith(b"\n") and not isinstance(error, msgspec.ValidationError):
                    history.warnings.append(f"{name}:{line_number}: skipped truncated last line")
                    continue
                raise HistoryError(str(error)) from error
        except HistoryError as error:
            raise HistoryError(f"{name}:{line_number}: {error}") from error
        event_count += 1
        first_count += record.first
        last_count += record.events > 0
        expected_count += record.events
    if problem := _describe_missing_events(event_count, first_count, last_count, expected_count):
        history.incomplete_sources.append(name)
        history.warnings.append(f"{name} is incomplete: {problem}")
    elif not first_count:
        history.warnings.append(f"{name} does not mark its first and last event, so it may be incomplete")


def _describe_missing_events(event_count: int, first_count: int, last_count: int, expected_count: int) -> str:
    if not event_count:
        return "it has no events"
    if first_count != last_count:
        return f"its {'last' if first_count > last_count else 'first'} event is missing"
    return f"it has {event_count:,} of {expected_count:,} events" if event_count < expected_count else ""


def _iter_lines(file: BinaryIO) -> Iterable[bytes]:
    return iter(lambda: file.readline(LINE_BYTES_MAX + 1), b"")


def _add_record(
    record: _EventRecord, history: History[Op, Result], model: CheckerModel[Op, Result], source: int, line_number: int
) -> None:
    process, time = record.process, record.time
    if time is None:
        if source > 0:
            raise HistoryError('merging several files requires a "time" field on every line')
        time = 0
    client = process if record.client is None else record.client
    seq = record.seq or history.last_seq.get(client, 0) + (record.type == "invoke")
    if record.type == "invoke":
        if record.op is UNSET:
            raise HistoryError('an "invoke" event requires an "op" field')
        history.invoke(process, client, seq, model.decode_op(bytes(record.op)), time, source=source, line=line_number)
        return
    operation = history.find(client, seq)
    if operation is not None:
        if operation.source != source:
            raise HistoryError(
                f"request {seq} of client {client} was invoked in {history.sources[operation.source]}:"
                f"{operation.call_line}; it must complete in the same file"
            )
        if record.op is not UNSET and model.decode_op(bytes(record.op)) != operation.op:
            raise HistoryError(
                f"request {seq} of client {client} completes with a different operation than was invoked "
                f"in line {operation.call_line}"
            )
    if record.type == "ok":
        if record.result is UNSET:
            raise HistoryError('an "ok" event requires a "result" field')
        history.ok(process, client, seq, model.decode_result(bytes(record.result)), time, line=line_number)
    elif record.type == "fail":
        history.fail(process, client, seq, record.reason, time, line=line_number)
    else:
        history.unknown(process, client, seq, record.reason, time, line=line_number)


def _describe_first_invocation(operation: Operation[Op, Result], source: int) -> str:
    if not operation.call_line:
        return ""
    location = "" if operation.source == source else "of another file"
    return f", first in line {operation.call_line} {location}".rstrip()


def _event_time(timed_event: tuple[int, int, int]) -> int:
    return timed_event[0]


def _is_completion(timed_event: tuple[int, int, int]) -> bool:
    return timed_event[2] < 0
