"""JSON conversion of key-value operations and results.

A UTF-8 value becomes a JSON string, other bytes become `{"base64": "…"}`, and a missing value becomes null.
"""

from base64 import b64decode, b64encode
from typing import Any

import msgspec

from paxos_twisted.apps.kv.limits import KV_PAGE_KEYS_MAX
from paxos_twisted.apps.kv.state_machine import (
    CompareAndSet,
    CompareFailed,
    Delete,
    Deleted,
    Get,
    Increment,
    Incremented,
    InvalidArgument,
    KvOp,
    KvResult,
    List,
    Page,
    Put,
    Stored,
    Value,
)
from paxos_twisted.common.sanitize import escape_control_chars

Json = dict[str, object]


class UnspecifiedCompareFailed(CompareFailed, frozen=True):
    """A failed comparison in a history that does not record whether the key existed. The store never returns this."""

    existed: bool = True


class _Base64(msgspec.Struct, forbid_unknown_fields=True):
    base64: str


_JsonValue = str | _Base64 | None


# A misspelled field must not get its default, because the checker would then judge another operation.
class _OpJson(msgspec.Struct, forbid_unknown_fields=True):
    kind: str
    key: str | None = None
    value: _JsonValue = None
    expected: _JsonValue = None
    prefix: str = ""
    after: str = ""
    limit: int = KV_PAGE_KEYS_MAX
    amount: int = 1


class _ResultJson(msgspec.Struct, forbid_unknown_fields=True):
    error: str | None = None
    value: _JsonValue | msgspec.UnsetType = msgspec.UNSET
    done: bool | None = None
    existed: bool | None = None
    pairs: tuple[tuple[str, _JsonValue], ...] | None = None
    more: bool = False
    total: int | None = None


_decode_op_json = msgspec.json.Decoder(_OpJson).decode
_decode_result_json = msgspec.json.Decoder(_ResultJson).decode


def value_to_json(value: bytes | None) -> object:
    """Convert a value to a string, a base64 object or None."""
    if value is None:
        return None
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": b64encode(value).decode()}


def op_to_json(op: KvOp) -> Json:
    """Convert an operation to a JSON object that `decode_op` accepts."""
    match op:
        case Get(key):
            return {"kind": "get", "key": key}
        case Put(key, value):
            return {"kind": "put", "key": key, "value": value_to_json(value)}
        case Delete(key):
            return {"kind": "delete", "key": key}
        case CompareAndSet(key, expected, value):
            return {"kind": "cas", "key": key, "expected": value_to_json(expected), "value": value_to_json(value)}
        case Increment(key, amount):
            return {"kind": "increment", "key": key, "amount": amount}
        case List(prefix, after, limit):
            return {"kind": "list", "prefix": prefix, "after": after, "limit": limit}


def result_to_json(result: KvResult) -> Json:
    """Convert a result to a JSON object that `decode_result` accepts."""
    match result:
        case Stored():
            return {"done": True}
        case Value(value):
            return {"value": value_to_json(value)}
        case Deleted(existed):
            return {"existed": existed}
        case UnspecifiedCompareFailed():
            return {"done": False}
        case CompareFailed(existed):
            return {"done": False, "existed": existed}
        case Page(pairs, more):
            return {"pairs": [[key, value_to_json(value)] for key, value in pairs], "more": more}
        case Incremented(total):
            return {"total": total}
        case InvalidArgument(error):
            return {"error": error}


def decode_op(raw: bytes) -> KvOp:
    """Decode an operation from JSON.

    Raises:
        msgspec.DecodeError: `raw` is not a valid operation.
    """
    fields = _decode_op_json(raw)
    match fields.kind:
        case "get":
            return Get(_require_key(fields))
        case "put":
            return Put(_require_key(fields), _decode_required_value(fields.value))
        case "delete":
            return Delete(_require_key(fields))
        case "cas":
            return CompareAndSet(
                _require_key(fields), _decode_value(fields.expected), _decode_required_value(fields.value)
            )
        case "increment":
            return msgspec.convert((Increment.__struct_config__.tag, _require_key(fields), fields.amount), Increment)
        case "list":
            return msgspec.convert((4, fields.prefix, fields.after, fields.limit), List)
    raise msgspec.ValidationError(
        f"unknown operation kind {fields.kind!r}; expected one of get, put, delete, cas, list, increment"
    )


def decode_result(raw: bytes) -> KvResult:
    """Decode a result from JSON.

    Raises:
        msgspec.DecodeError: `raw` is not a valid result.
    """
    fields = _decode_result_json(raw)
    if fields.error is not None:
        return InvalidArgument(fields.error)
    if fields.total is not None:
        return Incremented(fields.total)
    if fields.pairs is not None:
        return Page(tuple((key, _decode_required_value(value)) for key, value in fields.pairs), fields.more)
    if not isinstance(fields.value, msgspec.UnsetType):
        return Value(_decode_value(fields.value))
    if fields.existed is not None:
        return Deleted(fields.existed) if fields.done is None else CompareFailed(fields.existed)
    if fields.done is not None:
        return Stored() if fields.done else UnspecifiedCompareFailed()
    raise msgspec.ValidationError("a result must have one of the fields error, value, done, existed, pairs, total")


def format_bytes(value: bytes) -> str:
    """Format a value as one line, with Python-style escapes for binary data and control characters."""
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return repr(value)[2:-1]
    return escape_control_chars(text)


def _require_key(fields: _OpJson) -> str:
    if fields.key is None:
        raise msgspec.ValidationError(f'the operation {fields.kind!r} requires a "key"')
    return fields.key


def _decode_value(value: Any) -> bytes | None:
    if value is None:
        return None
    if isinstance(value, str):
        return value.encode()
    try:
        return b64decode(value.base64, validate=True)
    except ValueError as error:
        raise msgspec.ValidationError(f"invalid base64 value: {error}") from None


def _decode_required_value(value: Any) -> bytes:
    decoded = _decode_value(value)
    if decoded is None:
        raise msgspec.ValidationError("a required value is missing")
    return decoded
