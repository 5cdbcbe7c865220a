"""The checker model for the key-value store.

One page of a listing is modeled as an atomic read of every key in its range. Keys in that range that occur elsewhere in
the history but not in the page must be absent at that point.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Sequence
from types import UnionType
from typing import Final, cast

from paxos_twisted.apps.kv.error_messages import format_kv_error
from paxos_twisted.apps.kv.json import (
    UnspecifiedCompareFailed,
    decode_op,
    decode_result,
    format_bytes,
    op_to_json,
    result_to_json,
)
from paxos_twisted.apps.kv.limits import KV_COUNTER_MAX, KV_COUNTER_MIN, KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    CompareFailed,
    Delete,
    Deleted,
    Get,
    Increment,
    Incremented,
    InvalidArgument,
    KeyValueStore,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Stored,
    Value,
)
from paxos_twisted.apps.model import CheckerModel, Operation, State

ABSENT: Final = None
"""The value of a key that does not exist."""

ANY: Final = "any"
"""The value of a key that has not been observed yet, when the initial state is unknown."""

EMPTY_RANGE_KEY: Final = ""
"""The placeholder key for a listing whose range contains no key in the history. The store rejects it as a key."""

VALUE_TOO_LONG: Final = InvalidArgument("value")
NOT_A_NUMBER: Final = InvalidArgument("number")
OVERFLOW: Final = InvalidArgument("overflow")

Projection = tuple[KvOp, KvResult | None]

_RESULT_TYPES: Final[dict[type, type | UnionType]] = {
    Get: Value,
    Put: Stored,
    Delete: Deleted,
    CompareAndSet: Stored | CompareFailed,
    List: Page,
    Increment: Incremented,
}

_PREVIEW_BYTES: Final = 40
"""The number of bytes of a value shown in checker output."""


class KvModel(CheckerModel[KvOp, KvResult]):
    """An independent specification of `KeyValueStore` that operates on one key at a time."""

    application = KeyValueStore

    def __init__(self, *, fresh: bool = True) -> None:
        super().__init__(fresh=fresh)
        self._all_keys: list[str] = []  # All keys in the history, sorted.

    def prepare(self, operations: Sequence[Operation[KvOp, KvResult]]) -> None:
        """Collect all keys, so that a key omitted from a listing can be checked for absence."""
        all_keys: set[str] = set()
        for operation in operations:
            if not isinstance(operation.op, List):
                all_keys.add(operation.op.key)
            if isinstance(operation.result, Page):
                all_keys.update(key for key, _ in operation.result.pairs)
        self._all_keys = sorted(all_keys)

    def keys(self, op: KvOp, result: KvResult | None) -> tuple[Hashable, ...]:
        """Return the key or, for a listing, every known key in the range that the page covers."""
        if not isinstance(op, List):
            return (op.key,)
        all_keys = self._all_keys
        if isinstance(result, Page) and result.more and result.pairs:
            stop = bisect_right(all_keys, result.pairs[-1][0])
        else:
            stop = len(all_keys)
        start = max(bisect_left(all_keys, op.prefix), bisect_right(all_keys, op.after) if op.after else 0)
        in_range: list[str] = []
        for key in all_keys[start:stop]:
            if not key.startswith(op.prefix):
                break
            in_range.append(key)
        return tuple(in_range) or (EMPTY_RANGE_KEY,)

    def initial_value(self, key: Hashable) -> Hashable:
        return ABSENT if self.fresh or key == EMPTY_RANGE_KEY else ANY

    def step(self, state: State, op: KvOp, result: KvResult | None) -> State | None:
        if isinstance(op, List):
            return self._step_list(state, op, result)
        current = state[0]
        if current is ANY:
            return self._step_from_any(state, op, result)
        after, actual = _execute(cast(bytes | None, current), op)
        if isinstance(result, UnspecifiedCompareFailed):
            return state if isinstance(actual, CompareFailed) else None
        return None if result is not None and actual != result else (after,)

    def is_read(self, op: KvOp, result: KvResult | None) -> bool:
        """Treat queries, rejected writes and deletions of missing keys as reads."""
        if isinstance(op, Get | List) or isinstance(result, CompareFailed | InvalidArgument):
            return True
        if isinstance(result, Deleted):
            return not result.existed
        return result is None and _validate_op(op) is not None

    def is_overwrite(self, op: KvOp, result: KvResult | None) -> bool:
        """Return whether `op` is a valid put, or a deletion that has not told whether the key existed."""
        if isinstance(op, Put):
            return (result is None or isinstance(result, Stored)) and _validate_op(op) is None
        return isinstance(op, Delete) and result is None and _validate_op(op) is None

    def decompose(self, op: KvOp, result: KvResult | None) -> Sequence[Projection]:
        """Split a listing into one `Get` for each key in its range."""
        if not isinstance(op, List):
            return ((op, result),)
        if not isinstance(result, Page):
            return ()
        listed = dict(result.pairs)
        return [(Get(str(key)), Value(listed.get(str(key)))) for key in self.keys(op, result) if key != EMPTY_RANGE_KEY]

    def validate_result(self, op: KvOp, result: KvResult) -> str | None:
        problem = _validate_result(op, result)
        return problem and f"returned {self.format_result(op, result)}: {problem}"

    def _step_list(self, state: State, op: List, result: KvResult | None) -> State | None:
        if not isinstance(result, Page):
            return state if result is None or _validate_result(op, result) is None else None
        listed = dict(result.pairs)
        after = []
        for key, current in zip(self.keys(op, result), state, strict=True):
            observed = listed.get(str(key))
            if current is not ANY and current != observed:
                return None
            after.append(observed)
        return tuple(after)

    def _step_from_any(self, state: State, op: KvOp, result: KvResult | None) -> State | None:
        """Apply `op` to a key with an unknown value, inferring the new value where possible."""
        if result is not None and _validate_result(op, result) is not None:
            return None
        if self.is_read(op, result):
            if isinstance(result, Value):
                return (result.value,)
            missing = isinstance(result, Deleted | CompareFailed) and not result.existed
            return (ABSENT,) if missing else state
        if isinstance(result, Incremented):
            return (str(result.total).encode(),)
        if isinstance(op, Put) or isinstance(result, Stored):
            assert isinstance(op, Put | CompareAndSet)
            return (op.value,)
        return (ABSENT,) if isinstance(op, Delete) else state

    # JSON conversion and formatting

    def decode_op(self, raw: bytes) -> KvOp:
        return decode_op(raw)

    def decode_result(self, raw: bytes) -> KvResult:
        return decode_result(raw)

    def op_to_json(self, op: KvOp) -> dict[str, object]:
        return op_to_json(op)

    def result_to_json(self, result: KvResult) -> dict[str, object]:
        return result_to_json(result)

    def format_op(self, op: KvOp) -> str:
        match op:
            case Get(key):
                return f"get {key}"
            case Put(key, value):
                return f"put {key} {_abbreviate(value)}"
            case Delete(key):
                return f"delete {key}"
            case CompareAndSet(key, None, value):
                return f"create {key} {_abbreviate(value)}"
            case CompareAndSet(key, expected, value):
                assert expected is not None
                return f"cas {key} {_abbreviate(expected)} {_abbreviate(value)}"
            case Increment(key, amount):
                return f"increment {key} {amount}"
            case List(prefix, after, _):
                return " ".join(token for token in ("list", prefix, after) if token)

    def format_result(self, op: KvOp, result: KvResult) -> str:
        match result:
            case Stored():
                return "done"
            case Value(None):
                return "nothing"
            case Value(value):
                assert value is not None
                return _abbreviate(value)
            case Incremented(total):
                return str(total)
            case Deleted(existed):
                return "deleted" if existed else "did not exist"
            case UnspecifiedCompareFailed():
                return "not set"
            case CompareFailed(existed):
                return "not set: value differs" if existed else "not set: key not found"
            case Page(pairs, more):
                entries = _format_entries(f"{key}={_abbreviate(value)}" for key, value in pairs)
                return f"{entries} and more" if more else entries
            case InvalidArgument():
                return f"rejected: {format_kv_error(op, result)}"

    def format_value(self, key: Hashable, value: Hashable) -> str:
        if value is ANY:
            return f"{key} is unknown"
        return f"{key} does not exist" if value is ABSENT else f"{key} is {_abbreviate(value)}"  # type: ignore[arg-type]


def _execute(
    current: bytes | None, op: Get | Put | Delete | CompareAndSet | Increment
) -> tuple[bytes | None, KvResult]:
    """Return the key's new value and the result of `op`."""
    rejection = _validate_op(op)
    if rejection is not None:
        return current, rejection
    match op:
        case Get():
            return current, Value(current)
        case Delete():
            return ABSENT, Deleted(current is not ABSENT)
        case Increment(amount=amount):
            text = b"0" if current is None else current
            digits = text.removeprefix(b"-")
            valid = range(KV_COUNTER_MIN, KV_COUNTER_MAX + 1)
            if not digits.isdigit() or len(digits) > len(str(KV_COUNTER_MAX)) or int(text) not in valid:
                return current, NOT_A_NUMBER
            total = int(text) + amount
            return (str(total).encode(), Incremented(total)) if total in valid else (current, OVERFLOW)
        case CompareAndSet(expected=expected) if current != expected:
            return current, CompareFailed(current is not ABSENT)
        case Put(value=value) | CompareAndSet(value=value):
            return (current, VALUE_TOO_LONG) if len(value) > KV_VALUE_BYTES_MAX else (value, Stored())


def _validate_op(op: KvOp) -> InvalidArgument | None:
    """Return the rejection that `op` gets regardless of the state, or None if there is none."""
    if isinstance(op, List):
        return next(
            (
                InvalidArgument(name)
                for name in ("prefix", "after")
                if _utf8_length(getattr(op, name)) > KV_KEY_BYTES_MAX
            ),
            None,
        )
    if not 0 < _utf8_length(op.key) <= KV_KEY_BYTES_MAX:
        return InvalidArgument("key")
    return VALUE_TOO_LONG if isinstance(op, Put) and len(op.value) > KV_VALUE_BYTES_MAX else None


def _utf8_length(text: str) -> int:
    return len(text.encode())


def _validate_result(op: KvOp, result: KvResult) -> str | None:
    rejection = _validate_op(op)
    if rejection is not None:
        return None if result == rejection else f"expected a rejection: {format_kv_error(op, rejection)}"
    if isinstance(op, Increment) and result in (NOT_A_NUMBER, OVERFLOW):
        return None
    if isinstance(result, InvalidArgument):
        is_too_long = isinstance(op, CompareAndSet) and len(op.value) > KV_VALUE_BYTES_MAX
        return None if is_too_long and result == VALUE_TOO_LONG else "the operation cannot be rejected this way"
    if not isinstance(result, _RESULT_TYPES[type(op)]):
        return "the result belongs to a different request"
    if isinstance(op, List) and isinstance(result, Page):
        keys = [key for key, _ in result.pairs]
        if keys != sorted(set(keys)) or not all(key.startswith(op.prefix) and key > op.after for key in keys):
            return "the keys are unsorted or outside the requested range"
        if len(keys) > op.limit or (result.more and not keys):
            return "the page length is invalid"
    if (
        isinstance(op, CompareAndSet)
        and isinstance(result, CompareFailed)
        and op.expected is None
        and not result.existed
    ):
        return "creating a missing key cannot fail the comparison"
    return None


def _abbreviate(value: bytes) -> str:
    preview = format_bytes(value[:_PREVIEW_BYTES])
    return preview if len(value) <= _PREVIEW_BYTES else f"{preview}… ({len(value)} bytes)"


def _format_entries(entries: Iterable[str]) -> str:
    items = list(entries)
    if not items:
        return "nothing"
    return ", ".join(items[:8]) + (f" … ({len(items)} keys)" if len(items) > 8 else "")
