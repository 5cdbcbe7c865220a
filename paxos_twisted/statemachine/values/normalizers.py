"""Functions that convert a value of a wire type to what decoding its encoding would give.

A replica that has applied a command must hold the same value as one that has loaded it from a snapshot.
"""

import dataclasses
from collections.abc import Callable, Iterator
from datetime import date
from math import isnan
from types import FunctionType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect

from paxos_twisted.common.limits import VALUE_NESTING_MAX
from paxos_twisted.protocol.command import check_nesting
from paxos_twisted.statemachine.failures import LimitError
from paxos_twisted.statemachine.values.annotations import take_apart
from paxos_twisted.statemachine.values.parts import Entries, Fields, Keywords, Part, Untyped, walk
from paxos_twisted.statemachine.values.shapes import find_excess

Normalizer = Callable[[Any], tuple[Any, int]]
"""Returns the converted value and its encoded size.

It raises `msgspec.ValidationError`, `TypeError`, `ValueError` or `OverflowError` for an invalid value.
"""

TOO_DEEP: Final = f"a value exceeded the limit of {VALUE_NESTING_MAX} levels of nesting"
UNSTABLE_HOOK: Final = "__post_init__ must not change a value again each time that it is decoded"

_EXACT_DEFAULTS: Final = (bool, int, str, bytes, UUID, date)
"""The classes whose instances are not changed by encoding and decoding them."""

_encode = msgspec.msgpack.Encoder().encode


def make_normalizer(wire_type: Any) -> Normalizer:
    """Return the normalizer of a type. It converts any value whose encoding fits."""
    parts = _list_parts(wire_type)
    # A set passes for a tuple, so it must be sorted. That would also reorder the items of a dictionary.
    has_dict = any(isinstance(part, Entries | Keywords | Untyped) for part in parts)
    encode = msgspec.msgpack.Encoder(order=None if has_dict else "deterministic").encode
    decode = msgspec.msgpack.Decoder(wire_type).decode
    # Decoding inserts defaults without converting them, such as 0 for a `Decimal`.
    has_inexact_default = any(
        field.is_optional and not (type(field.default) is field.part.cls and field.part.cls in _EXACT_DEFAULTS)
        for part in parts
        if isinstance(part, Fields)
        for field in part.fields
    )

    def normalize(value: Any) -> tuple[Any, int]:
        encoded = encode(value)
        return decode(encode(decode(encoded)) if has_inexact_default else encoded), len(encoded)

    def normalize_and_check(value: Any) -> tuple[Any, int]:
        normalized, size = normalize(value)
        _check_fixed_encoding(value if has_dict else normalized)
        if has_hook and encode(normalize(normalized)[0]) != encode(normalized):
            raise ValueError(UNSTABLE_HOOK)
        return normalized, size

    has_hook = any(hasattr(part.cls, "__post_init__") for part in parts)
    has_float = any(part.cls is float for part in parts)
    return normalize_and_check if has_dict or has_hook or has_float else normalize


def make_strict_normalizer(wire_type: Any, *, may_narrow: bool = False) -> Normalizer:
    """Like `make_normalizer`, but the function also refuses a value that it cannot restore completely or safely.

    It raises `LimitError` if the value is nested too deeply. Unless `may_narrow` is set, it raises `TypeError` for an
    instance of a subclass, whose additional fields the annotation lacks.
    """
    parts = _list_parts(wire_type)
    normalize = make_normalizer(wire_type)
    if any(isinstance(part, Untyped) or _contains_itself(part) for part in parts):
        normalize = _limit_nesting(normalize)
    if may_narrow or not any(isinstance(part, Fields) for part in parts):
        return normalize

    # Most values come back unchanged, which is cheap to check. A handwritten `__eq__` may ignore fields.
    has_own_equality = any(isinstance((part.cls or object).__eq__, FunctionType) for part in parts)
    is_unchanged = _has_same_encoding if has_own_equality else _is_equal
    info = inspect.type_info(wire_type)

    def normalize_completely(value: Any) -> tuple[Any, int]:
        normalized, size = normalize(value)
        if not is_unchanged(normalized, value) and (problem := find_excess(info, decode_untyped(_encode(value)))):
            raise TypeError(problem)
        return normalized, size

    return normalize_completely


def _list_parts(wire_type: Any) -> list[Part]:
    return [part for _, part in walk(take_apart(wire_type))]


def _contains_itself(part: Part) -> bool:
    return any(inner is part for _, child in part.list_parts() for _, inner in walk(child))


def _limit_nesting(normalize: Normalizer) -> Normalizer:
    def normalize_if_shallow(value: Any) -> tuple[Any, int]:
        if not _is_shallow(value):
            raise LimitError(TOO_DEEP)
        return normalize(value)

    return normalize_if_shallow


def _is_shallow(value: Any) -> bool:
    try:
        encoded = msgspec.msgpack.encode(value)
    except RecursionError:  # The depth at which this happens differs between replicas, but it is above the limit.
        return False
    try:
        check_nesting(encoded, VALUE_NESTING_MAX)
    except ValueError:
        return False
    return True


def _is_equal(a: Any, b: Any) -> bool:
    try:
        return bool(a == b)
    except ArithmeticError:  # A signaling NaN.
        return False


def _has_same_encoding(a: Any, b: Any) -> bool:
    return _encode(a) == _encode(b)


def decode_untyped(encoded: bytes) -> Any:
    """Decode a valid value without its type, or return None if that is impossible."""
    try:
        return msgspec.msgpack.decode(encoded)
    except TypeError, msgspec.DecodeError:  # A dictionary has dataclasses as its keys, which would become unhashable.
        return None


def _check_fixed_encoding(value: Any) -> None:
    """Raise `TypeError` or `ValueError` if an encodable value contains a set or NaN."""
    for leaf in list_leaves(value):
        if isinstance(leaf, set | frozenset):
            raise TypeError("the order of a set differs between replicas; use sorted()")
        if isinstance(leaf, float) and isnan(leaf):
            raise ValueError("the encoding of NaN differs between processors; use None")


def list_leaves(value: Any) -> Iterator[Any]:
    """Yield what an encodable value contains apart from containers, strings, integers and bytes. A set is a leaf."""
    pending = [value]
    while pending:
        match part := pending.pop():
            case str() | int() | bytes():
                pass
            case list() | tuple():
                pending += part
            case dict() | frozendict():
                pending += part.items()
            case msgspec.Struct():
                pending += msgspec.structs.astuple(part)
            case _ if dataclasses.is_dataclass(part):
                pending += (getattr(part, field.name) for field in dataclasses.fields(part))
            case _:
                yield part
