"""The key and row types that a table accepts."""

import dataclasses
from collections.abc import Callable, Iterator
from datetime import date, datetime, timezone
from itertools import repeat
from math import isnan
from types import BuiltinFunctionType, FunctionType
from typing import Any, Final, get_type_hints
from uuid import UUID

import msgspec
from msgspec import inspect

from paxos_twisted.common.caching import cache_by_class
from paxos_twisted.common.limits import VALUE_NESTING_MAX
from paxos_twisted.protocol.command import check_nesting
from paxos_twisted.statemachine.failures import LimitError
from paxos_twisted.statemachine.tables.shapes import find_excess

_PYTHON_TYPES: Final[dict[type, type]] = {
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.StrType: str,
    inspect.BytesType: bytes,
    inspect.UUIDType: UUID,
    inspect.DateType: date,
}
_SORTABLE_TYPES: Final = (*_PYTHON_TYPES, inspect.DateTimeType, inspect.TupleType, inspect.VarTupleType)
_IMMUTABLE_TYPES: Final = (
    *_SORTABLE_TYPES,
    inspect.NoneType,
    inspect.FloatType,
    inspect.DecimalType,
    inspect.TimeType,
    inspect.TimeDeltaType,
    inspect.EnumType,
    inspect.LiteralType,
    inspect.UnionType,
    inspect.NamedTupleType,
)
"""Frozen sets are excluded because the order of their encoding differs between processes."""

_MESSAGE_TYPES: Final = (
    *_IMMUTABLE_TYPES,
    inspect.AnyType,
    inspect.ByteArrayType,
    inspect.MemoryViewType,
    inspect.ExtType,
    inspect.RawType,
    inspect.ListType,
    inspect.DictType,
    inspect.TypedDictType,
    inspect.DataclassType,
    inspect.StructType,
)
"""The types that arguments, results and events may contain.

msgspec learns new types over time, such as the `frozendict` of Python 3.15. The schema and the checks of values would
not look inside such a container, and would miss swapped or dropped fields there. Whatever is not listed is therefore
refused.
"""

_encode = msgspec.msgpack.Encoder().encode


@cache_by_class
def check_row_types(table: str, key_type: Any, value_type: Any) -> None:
    """Check the types of a table.

    Raises:
        TypeError: The keys have no total order, or some part of a row can be modified in place.
    """
    for part in _walk(inspect.type_info(key_type), set()):
        if not isinstance(part, _SORTABLE_TYPES):
            raise TypeError(
                f"the keys of table {table!r} cannot contain {_describe(part)}; use int, str, bytes, bool, UUID, date, "
                "datetime or a tuple of those"
            )
    for part in _walk(inspect.type_info(value_type), set()):
        if not (_is_frozen_class(getattr(part, "cls", None)) or isinstance(part, _IMMUTABLE_TYPES)):
            raise TypeError(
                f"the rows of table {table!r} cannot contain {_describe(part)}: they must be immutable and have a "
                "fixed encoding; use a tuple, a frozen dataclass, a Record or another table"
            )
    check_message_type(value_type)


def _is_frozen_class(cls: Any) -> bool:
    if dataclasses.is_dataclass(cls):
        return bool(cls.__dataclass_params__.frozen)  # type: ignore[union-attr]
    return isinstance(cls, type) and issubclass(cls, msgspec.Struct) and cls.__struct_config__.frozen


@cache_by_class
def make_normalizer(annotation: Any) -> Callable[[Any], tuple[Any, int]]:
    """Return a function that converts a value to what a snapshot would restore, and also returns its encoded size.

    The function raises `msgspec.ValidationError`, `TypeError`, `ValueError` or `OverflowError` for an invalid value.
    """
    parts = list(_walk(inspect.type_info(annotation), set()))
    # A set passes for a tuple, so it must be sorted. That would also reorder the items of a dictionary.
    has_dict = any(isinstance(part, inspect.DictType | inspect.TypedDictType | inspect.AnyType) for part in parts)
    encode = msgspec.msgpack.Encoder(order=None if has_dict else "deterministic").encode
    decode = msgspec.msgpack.Decoder(annotation).decode
    # Decoding inserts defaults without converting them, such as 0 for a `Decimal`.
    has_inexact_default = any(
        type(field.default) is not _PYTHON_TYPES.get(type(field.type)) for field in _list_optional_fields(parts)
    )

    def normalize(value: Any) -> tuple[Any, int]:
        encoded = encode(value)
        return decode(encode(decode(encoded)) if has_inexact_default else encoded), len(encoded)

    def normalize_and_check(value: Any) -> tuple[Any, int]:
        normalized, size = normalize(value)
        _check_fixed_encoding(value if has_dict else normalized)
        if has_hook and encode(normalize(normalized)[0]) != encode(normalized):
            raise ValueError("__post_init__ must not change a value again each time that it is decoded")
        return normalized, size

    has_hook = any(hasattr(getattr(part, "cls", None), "__post_init__") for part in parts)
    has_float = any(isinstance(part, inspect.FloatType) for part in parts)
    return normalize_and_check if has_dict or has_hook or has_float else normalize


@cache_by_class
def make_strict_normalizer(annotation: Any, *, may_narrow: bool = False) -> Callable[[Any], tuple[Any, int]]:
    """Like `make_normalizer`, but the function also refuses a value that it cannot restore completely or safely.

    It raises `LimitError` if the value is nested too deeply. Unless `may_narrow` is set, it raises `TypeError` for an
    instance of a subclass, whose additional fields the annotation lacks.
    """
    info = inspect.type_info(annotation)
    parts = list(_walk(info, set()))
    normalize = make_normalizer(annotation)
    if any(isinstance(part, inspect.AnyType) or _contains_itself(part) for part in parts):
        normalize = _limit_nesting(normalize)
    if may_narrow or not any(hasattr(part, "fields") for part in parts):
        return normalize

    # Most values come back unchanged, which is cheap to check. A handwritten `__eq__` may ignore fields.
    has_own_equality = any(isinstance(getattr(part, "cls", object).__eq__, FunctionType) for part in parts)
    is_unchanged = _has_same_encoding if has_own_equality else _is_equal

    def normalize_completely(value: Any) -> tuple[Any, int]:
        normalized, size = normalize(value)
        if not is_unchanged(normalized, value) and (problem := find_excess(info, decode_untyped(_encode(value)))):
            raise TypeError(problem)
        return normalized, size

    return normalize_completely


def _limit_nesting(normalize: Callable[[Any], tuple[Any, int]]) -> Callable[[Any], tuple[Any, int]]:
    def normalize_if_shallow(value: Any) -> tuple[Any, int]:
        if not _is_shallow(value):
            raise LimitError(f"a value exceeded the limit of {VALUE_NESTING_MAX} levels of nesting")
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


def _contains_itself(info: inspect.Type) -> bool:
    return any(part is info for field in getattr(info, "fields", ()) for part in _walk(field.type, set()))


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


def check_exact_key(given: Any, stored: Any) -> None:
    """Raise `TypeError` unless looking up the key that was given finds the key that is stored."""
    if stored != given or hash(stored) != hash(given):
        raise TypeError(f"the key {given!r} would be stored as {stored!r}, and a lookup would not find it")


def has_datetime(key_type: Any) -> bool:
    """Return whether keys of a type can contain a `datetime`."""
    return any(isinstance(part, inspect.DateTimeType) for part in _walk(_get_type_info(key_type), set()))


def check_time_zones(key: Any) -> None:
    """Raise `TypeError` if a key contains a `datetime` without a fixed offset from UTC.

    A naive one cannot be compared with the others. One with a `ZoneInfo` is unequal to its own value in UTC, which is
    what the table stores, during the hour in which the clocks are set back.
    """
    for part in key if isinstance(key, tuple) else ():
        check_time_zones(part)
    if isinstance(key, datetime) and not isinstance(key.tzinfo, timezone):
        raise TypeError(f"a datetime in a key needs a fixed time zone, as from astimezone(UTC): {key!r}")


def _check_fixed_encoding(value: Any) -> None:
    """Raise `TypeError` or `ValueError` if an encodable value contains a set or NaN."""
    pending = [value]
    while pending:
        match part := pending.pop():
            case str() | int() | bytes():
                pass
            case set() | frozenset():
                raise TypeError("the order of a set differs between replicas; use sorted()")
            case float() if isnan(part):
                raise ValueError("the encoding of NaN differs between processors; use None")
            case list() | tuple():
                pending += part
            case dict() | frozendict():
                pending += part.items()
            case msgspec.Struct():
                pending += msgspec.structs.astuple(part)
            case _ if dataclasses.is_dataclass(part):
                pending += (getattr(part, field.name) for field in dataclasses.fields(part))


def _list_optional_fields(parts: list[inspect.Type]) -> list[inspect.Field]:
    return [field for part in parts for field in getattr(part, "fields", ()) if not field.required]


def is_comparable(key_type: Any, bound: Any) -> bool:
    """Return whether `bound` can be compared with every key. It may be a prefix of a tuple."""
    return _has_shape(_get_type_info(key_type), bound)


_get_type_info = cache_by_class(inspect.type_info)


def _has_shape(info: inspect.Type, value: Any) -> bool:
    if isinstance(info, inspect.Metadata):
        return _has_shape(info.type, value)
    if isinstance(info, inspect.TupleType | inspect.VarTupleType):
        items = info.item_types if isinstance(info, inspect.TupleType) else repeat(info.item_type)
        return isinstance(value, tuple) and all(map(_has_shape, items, value, strict=False))
    if isinstance(info, inspect.DateTimeType):
        return isinstance(value, datetime) and value.utcoffset() is not None
    return isinstance(value, _PYTHON_TYPES[type(info)]) and not isinstance(value, datetime)


def check_extension(old_type: Any, new_type: Any) -> None:
    """Check that rows of `old_type` decode as `new_type`, and then have the same encoding on all replicas.

    Raises:
        TypeError: `new_type` does not merely add fields to `old_type`, or a default has the wrong type.
    """
    is_subclass = isinstance(old_type, type) and isinstance(new_type, type) and issubclass(new_type, old_type)
    has_tag = getattr(getattr(new_type, "__struct_config__", None), "tag", None) is not None
    if not (is_subclass and (issubclass(old_type, msgspec.Struct) or dataclasses.is_dataclass(old_type))) or has_tag:
        raise TypeError(f"{new_type!r} must be a subclass of the Record or dataclass {old_type!r}")
    if getattr(new_type, "__post_init__", None) is not getattr(old_type, "__post_init__", None):
        raise TypeError(f"{new_type.__name__} cannot have its own __post_init__, which existing rows might not pass")
    old_fields = _list_fields(old_type)
    new_fields = _list_fields(new_type)
    if new_fields[: len(old_fields)] != old_fields:
        raise TypeError(f"{new_type.__name__} must not redefine the fields of {old_type.__name__}")
    encode = msgspec.msgpack.encode
    for field in new_fields[len(old_fields) :]:
        try:
            encoded = encode(field.default)
            is_exact = encode(msgspec.msgpack.decode(encoded, type=field.type)) == encoded
        except TypeError, msgspec.ValidationError:
            is_exact = False
        if not is_exact:
            raise TypeError(f"the new field {new_type.__name__}.{field.name} needs a default of exactly its type")


def _list_fields(cls: Any) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Return the fields of a struct or a dataclass, with their annotations."""
    if not dataclasses.is_dataclass(cls):
        return msgspec.structs.fields(cls)
    hints = get_type_hints(cls, include_extras=True)
    return tuple(
        msgspec.structs.FieldInfo(
            field.name,
            field.name,
            hints[field.name],
            msgspec.NODEFAULT if field.default is dataclasses.MISSING else field.default,
        )
        for field in dataclasses.fields(cls)
    )


def check_message_type(annotation: Any) -> None:
    """Raise `TypeError` if values of a type cannot be encoded, or not in the same way on all replicas."""
    parts = list(_walk(inspect.type_info(annotation), set()))
    for field in _list_optional_fields(parts):
        if isinstance(field.default_factory, BuiltinFunctionType):  # Such as `time.time` or `datetime.now`.
            raise TypeError(f"the default of {field.name} can differ between replicas; pass the value explicitly")
        try:
            msgspec.msgpack.encode(None if field.default is msgspec.NODEFAULT else field.default)
        except (TypeError, ValueError, OverflowError) as error:
            raise TypeError(f"the default of {field.name} cannot be encoded: {error}") from None
    for part in parts:
        if isinstance(part, inspect.SetType | inspect.FrozenSetType):
            raise TypeError("the order of a set differs between replicas; use a tuple or a list")
        if isinstance(part, inspect.CustomType):
            raise TypeError(f"{_describe(part)} cannot be encoded; use a Record, a dataclass or a built-in type")
        if not isinstance(part, _MESSAGE_TYPES):
            raise TypeError(f"{_describe(part)} is not supported; use a dict, a list, a tuple, a Record or a dataclass")


def is_flat(annotation: Any) -> bool:
    """Return whether all values of a type are immutable, and are nested no deeper than the type itself."""
    parts = _walk(inspect.type_info(annotation), set())
    return all(isinstance(part, _IMMUTABLE_TYPES) and not isinstance(part, inspect.NamedTupleType) for part in parts)


def _walk(info: inspect.Type, visited: set[int]) -> Iterator[inspect.Type]:
    """Yield a type and the types nested in it."""
    if isinstance(info, inspect.Metadata):
        info = info.type
    if id(info) in visited:
        return
    visited.add(id(info))
    yield info
    parts: tuple[inspect.Type, ...] = ()
    match info:
        case inspect.TupleType():
            parts = info.item_types
        case inspect.CollectionType():
            parts = (info.item_type,)
        case inspect.DictType():
            parts = (info.key_type, info.value_type)
        case inspect.UnionType():
            parts = info.types
        case inspect.StructType() | inspect.NamedTupleType() | inspect.DataclassType() | inspect.TypedDictType():
            parts = tuple(field.type for field in info.fields)
    for part in parts:
        yield from _walk(part, visited)


def _describe(info: inspect.Type) -> str:
    return str(info.cls.__name__) if hasattr(info, "cls") else type(info).__name__.removesuffix("Type").lower()
