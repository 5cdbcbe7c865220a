"""Conversion of a Jepsen history file to a `History`. See "Jepsen histories" in `docs/linearizability.md`."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from paxos_twisted.checker.history import History, HistoryError
from paxos_twisted.checker.jepsen.edn import EntryError, format_element, is_sequence, parse_entries
from paxos_twisted.checker.jepsen.model import NIL, Function, MicroOp, Transaction
from paxos_twisted.common.sanitize import escape_control_chars

FILE_BYTES_MAX = 256 * 1024 * 1024
"""Maximum file size. The lexer needs the entire text in memory."""

TRANSACTION_NOTE: Final = "transactions are checked for strict serializability"

_EVENT_TYPES: Final = (":invoke", ":ok", ":fail", ":info")
_FUNCTIONS: Final[dict[str, Function]] = {
    ":read": "read",
    ":get": "read",
    ":r": "read",
    ":write": "write",
    ":put": "write",
    ":w": "write",
    ":cas": "cas",
    ":append": "append",
}


class _Event(NamedTuple):
    """A client's invocation or completion."""

    line: int
    type: str
    process: int
    function: str
    key: str
    """The `:key` field, or an empty string if there is none."""
    value: Any
    time: int
    error: str


def read_jepsen_history(path: Path | str) -> History[Transaction, Transaction]:
    """Read a history for `RegisterModel`. As in Jepsen, the order of the entries takes precedence over `:time`.

    Raises:
        HistoryError: The file is malformed, too large or has no client operations. If an entry is at fault, the message
            starts with `file:line`.
        OSError: The file cannot be read.
    """
    history: History[Transaction, Transaction] = History()
    history.sources.append(str(path))
    try:
        text = _read_text(Path(path))
        is_independent = _has_independent_keys(_parse_events(text))
        for event in _parse_events(text):
            try:
                _record(event, history, is_independent=is_independent)
            except HistoryError as error:
                raise EntryError(event.line, str(error)) from error
    except EntryError as error:
        raise HistoryError(f"{path}:{error.line}: {error}") from error
    if not history.operations:
        raise HistoryError(f"{path}: the history contains no client operations")
    if any(len(operation.op) > 1 for operation in history.operations):
        history.warnings.append(TRANSACTION_NOTE)
    return history


def _read_text(path: Path) -> str:
    with path.open("rb") as file:
        data = file.read(FILE_BYTES_MAX + 1)
    if len(data) > FILE_BYTES_MAX:
        raise HistoryError(f"{path}: the file is larger than {FILE_BYTES_MAX} bytes; check each key separately")
    try:
        return data.decode().removeprefix("\N{BYTE ORDER MARK}").replace("\r\n", "\n")
    except UnicodeDecodeError as error:
        raise EntryError(data.count(b"\n", 0, error.start) + 1, "the line is not valid UTF-8") from error


def _parse_events(text: str) -> Iterator[_Event]:
    """Yield the client events with nondecreasing timestamps, skipping those of the nemesis."""
    latest_time = 0
    for line, entry in parse_entries(text):
        if not isinstance(entry, Mapping):
            raise EntryError(line, f"expected an operation map, got {_preview(entry)}")
        fields = {str(name): value for name, value in entry.items()}
        event_type, process, time = str(fields.get(":type")), fields.get(":process"), fields.get(":time") or 0
        if str(process) == ":nemesis":
            continue
        if event_type not in _EVENT_TYPES:
            raise EntryError(
                line, f":type must be one of {', '.join(_EVENT_TYPES)}, got {_preview(fields.get(':type'))}"
            )
        if type(process) is not int:
            raise EntryError(line, f":process must be an integer or :nemesis, got {_preview(process)}")
        if type(time) is not int or time.bit_length() > 64:
            raise EntryError(line, f":time must be a 64-bit integer, got {_preview(time)}")
        latest_time = max(latest_time, time)
        value = fields.get(":value")
        if ":f" not in fields and not is_sequence(value):  # Elle allows transactions to omit it.
            raise EntryError(line, "the operation has no :f")
        function = _preview(fields[":f"]) if ":f" in fields else ":txn"
        needs_value = event_type == ":ok" or (event_type == ":invoke" and _FUNCTIONS.get(function) != "read")
        if needs_value and function in _FUNCTIONS and ":value" not in fields:
            raise EntryError(line, "the operation has no :value")
        key = format_element(fields[":key"]) if ":key" in fields else ""
        error = _preview(fields[":error"]) if ":error" in fields else ""
        yield _Event(line, event_type, process, function, key, value, latest_time, error)


def _has_independent_keys(events: Iterable[_Event]) -> bool:
    """Return whether values are the `[key value]` tuples of `jepsen.independent`.

    A write cannot show this, because a single register may hold pairs. The first read decides: it is invoked with
    `[key nil]` instead of `nil`. Without reads, the shape of a compare-and-set decides.
    """
    is_independent = False
    for event in events:
        if event.key or event.function not in _FUNCTIONS:
            return False
        if event.type == ":invoke":
            is_pair = is_sequence(event.value) and len(event.value) == 2
            if _FUNCTIONS[event.function] == "read":
                return is_pair
            if event.function == ":cas" and is_pair and event.value[0] is not None:
                is_independent |= is_sequence(event.value[1]) and not is_sequence(event.value[0])
    return is_independent


def _record(event: _Event, history: History[Transaction, Transaction], *, is_independent: bool) -> None:
    process = event.process
    seq = history.last_seq.get(process, 0)
    latest = history.find(process, seq)
    pending = latest if latest is not None and latest.outcome == "open" else None
    if event.type == ":invoke":
        if pending is not None:
            raise HistoryError(f"process {process} has not completed its operation from line {pending.call_line}")
        op = _clear_reads(_decode_transaction(event, is_independent=is_independent))
        history.invoke(process, process, seq + 1, op, event.time, line=event.line)
    elif pending is None:
        raise HistoryError(f"process {process} completes an operation that it has not invoked")
    elif event.type == ":ok":
        result = _decode_transaction(event, is_independent=is_independent)
        if _clear_reads(result) != pending.op:
            raise _make_mismatch_error(process, pending.call_line)
        history.ok(process, process, seq, result, event.time, line=event.line)
    else:  # The value is not decoded, because some tests replace it with an error such as :timed-out.
        if _FUNCTIONS.get(event.function) not in (None, pending.op[0].function):
            raise _make_mismatch_error(process, pending.call_line)
        complete = history.fail if event.type == ":fail" else history.unknown
        complete(process, process, seq, event.error, event.time, line=event.line)


def _make_mismatch_error(process: int, call_line: int) -> HistoryError:
    return HistoryError(f"process {process} completes a different operation than it invoked in line {call_line}")


def _decode_transaction(event: _Event, *, is_independent: bool) -> Transaction:
    key, value = event.key, event.value
    if event.function == ":txn":
        if not is_sequence(value) or not value:
            raise HistoryError(f"expected a nonempty vector of [f key value], got {_preview(value)}")
        triples = (_unpack(element, "f", "key", "value") for element in value)
        return tuple(_decode_micro_op(_preview(f), format_element(k), v) for f, k, v in triples)
    if is_independent:
        key_element, value = _unpack(value, "key", "value")
        key = format_element(key_element)
    return (_decode_micro_op(event.function, key, value),)


def _decode_micro_op(name: str, key: str, value: object) -> MicroOp:
    function = _FUNCTIONS.get(name)
    if function is None:
        raise HistoryError(f"unsupported function {name}; expected one of {', '.join(_FUNCTIONS)}, or a :txn of them")
    if function == "cas":
        expected, value = _unpack(value, "expected", "new")
        return MicroOp(function, key, _decode_value(value), _decode_value(expected))
    return MicroOp(function, key, format_element(value) if function == "append" else _decode_value(value))


def _decode_value(element: object) -> str:
    """Return a register's value. Clients report an unwritten key as nil, an empty string or an empty list."""
    text = format_element(element)
    return NIL if text in ('""', "[]") else text


def _clear_reads(transaction: Transaction) -> Transaction:
    return tuple(MicroOp("read", micro_op.key) if micro_op.function == "read" else micro_op for micro_op in transaction)


def _unpack(element: object, *names: str) -> Sequence[Any]:
    if not is_sequence(element) or len(element) != len(names):
        raise HistoryError(f"expected [{' '.join(names)}], got {_preview(element)}")
    return element


def _preview(element: object) -> str:
    return escape_control_chars(format_element(element)[:100])
