"""The checker model for Jepsen's register, append and transaction workloads.

Keys and values are canonical EDN text, so `1`, `1.0`, `true` and `"1"` are all different.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from paxos_twisted.apps.model import CheckerModel, Operation, State

NIL: Final = "nil"
"""The value of an empty register."""

Function = Literal["read", "write", "cas", "append"]

_PREVIEW_CHARS: Final = 80


class MicroOp(NamedTuple):
    """An access to one register."""

    function: Function
    key: str
    """The register's key, or an empty string if the history has a single register."""
    value: str = NIL
    """The value to write or append or, in a result, the value that was read."""
    expected: str = NIL


Transaction = tuple[MicroOp, ...]
"""Micro-operations that run atomically. As in Jepsen, the result is the same sequence with the reads filled in."""


@dataclass(frozen=True)
class _Unobserved:
    """A value that the history never observes, even after further appends.

    All such values behave alike, so they compare equal. Otherwise, n concurrent appends would produce n! states.
    """

    example: str = field(compare=False)


@dataclass(frozen=True)
class _UnknownPrefix:
    """An unknown initial value, followed by the text that was appended to it."""

    suffix: str = ""


class RegisterModel(CheckerModel[Transaction, Transaction]):
    """A map of registers that support reads, writes, compare-and-set and appends to a string or list."""

    def __init__(self, *, fresh: bool = True) -> None:
        super().__init__(fresh=fresh)
        self._observed: dict[str, list[str]] = {}
        """The values that are read or compared, sorted, by key."""
        self._list_keys: set[str] = set()
        """The keys on which an append adds a list element. On other keys, it concatenates strings."""

    def prepare(self, operations: Sequence[Operation[Transaction, Transaction]]) -> None:
        """Collect the observed values, and infer which keys hold lists."""
        observed = defaultdict(set)
        self._list_keys = set()
        for operation in operations:
            for function, key, value, expected in operation.result or operation.op:
                observed[key].add(value if function == "read" else expected)
                if "[" in (value[0], expected[0]) or (function == "append" and value[0] != '"'):
                    self._list_keys.add(key)
        self._observed = {key: sorted(values) for key, values in observed.items()}

    def keys(self, op: Transaction, result: Transaction | None) -> tuple[Hashable, ...]:
        return tuple(dict.fromkeys(micro_op.key for micro_op in op))

    def initial_value(self, key: Hashable) -> Hashable:
        return NIL if self.fresh else _UnknownPrefix()

    def step(self, state: State, op: Transaction, result: Transaction | None) -> State | None:
        if len(op) == 1:
            after = self._apply(state[0], (result or op)[0], has_result=result is not None)
            return None if after is None else (after,)
        values = dict(zip(self.keys(op, result), state, strict=True))
        for micro_op in result or op:
            after = self._apply(values[micro_op.key], micro_op, has_result=result is not None)
            if after is None:
                return None
            values[micro_op.key] = after
        return tuple(values.values())

    def is_read(self, op: Transaction, result: Transaction | None) -> bool:
        return all(micro_op.function == "read" for micro_op in op)

    def decompose(
        self, op: Transaction, result: Transaction | None
    ) -> Sequence[tuple[Transaction, Transaction | None]]:
        return [(_project(op, key), result and _project(result, key)) for key in self.keys(op, result)]

    def _apply(self, current: Hashable, micro_op: MicroOp, *, has_result: bool) -> Hashable | None:
        """Return the register's new value, or None if `micro_op` cannot take effect."""
        function, key, value, expected = micro_op
        match function:
            case "write":
                return value
            case "append":
                return self._append(key, current, value)
            case "cas":
                return value if _matches(current, expected) else None
            case "read":
                if not has_result:
                    return current
                return value if _matches(current, value) else None

    def _append(self, key: str, current: Hashable, element: str) -> Hashable | None:
        is_list = key in self._list_keys
        opening, closing = ("[", "]") if is_list else ('"', '"')
        addition = f" {element}" if is_list else element[1:-1]
        observed = self._observed[key]
        if not addition:
            return current
        if isinstance(current, _Unobserved):
            return _Unobserved(current.example[:-1] + addition + closing)
        if isinstance(current, _UnknownPrefix):
            suffix = current.suffix + addition
            if any(suffix.lstrip() in value for value in observed):
                return _UnknownPrefix(suffix)
            return _Unobserved(f"{opening}…{suffix}{closing}")
        assert isinstance(current, str)
        if current == NIL:
            prefix = opening + (element if is_list else addition)
        elif current.startswith(opening):
            prefix = current[:-1] + addition
        else:
            return None
        index = bisect_left(observed, prefix)
        if index < len(observed) and observed[index].startswith(prefix):
            return prefix + closing
        return _Unobserved(prefix + closing)

    # Formatting

    def format_op(self, op: Transaction) -> str:
        return ", ".join(map(_format_micro_op, op))

    def format_result(self, op: Transaction, result: Transaction) -> str:
        return ", ".join(_abbreviate(micro_op.value) for micro_op in result if micro_op.function == "read") or "ok"

    def format_value(self, key: Hashable, value: Hashable) -> str:
        register = f"key {key}" if key else "the register"
        if isinstance(value, _Unobserved):
            return f"{register} has a value that is never read, such as {_abbreviate(value.example)}"
        if isinstance(value, _UnknownPrefix):
            suffix = _abbreviate(value.suffix.lstrip())
            return f"{register} ends with {suffix}" if suffix else f"{register} is unknown"
        return f"{register} is {_abbreviate(str(value))}"


def _matches(current: Hashable, value: str) -> bool:
    if not isinstance(current, _UnknownPrefix):
        return current == value
    if value.startswith("["):  # In a suffix, a space precedes every list element.
        return f" {value[1:-1]}".endswith(current.suffix)
    return not current.suffix or (value.startswith('"') and value[1:-1].endswith(current.suffix))


def _project(transaction: Transaction, key: Hashable) -> Transaction:
    return tuple(micro_op for micro_op in transaction if micro_op.key == key)


def _format_micro_op(micro_op: MicroOp) -> str:
    function, key, value, expected = micro_op
    arguments = {"read": [], "cas": [expected, value]}.get(function, [value])
    return " ".join([function, *map(_abbreviate, arguments)]) + (f" at key {key}" if key else "")


def _abbreviate(value: str) -> str:
    """Shorten a value, keeping both ends because appends change only the end."""
    return value if len(value) <= _PREVIEW_CHARS else f"{value[:20]}…{value[20 - _PREVIEW_CHARS :]}"
