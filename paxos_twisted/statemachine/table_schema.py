"""The key and row types that a table accepts."""

import dataclasses
from collections.abc import Callable, Iterator
from datetime import date, datetime
from itertools import repeat
from math import isnan
from types import BuiltinFunctionType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect

from paxos_twisted.common.caching import cache_by_class

_PYTHON_TYPES: Final[dict[type, type]] = {
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.StrType: str,
    inspect.BytesType: bytes,
    inspect.UUIDType: UUID,
    inspect.DateType: date,
}
_SORTABLE_TYPES: Final = (*_PYTHON_TYPES, inspect.TupleType, inspect.VarTupleType)
_IMMUTABLE_TYPES: Final = (
    *_SORTABLE_TYPES,
    inspect.NoneType,
    inspect.FloatType,
    inspect.DecimalType,
    inspect.DateTimeType,
    inspect.TimeType,
    inspect.TimeDeltaType,
    inspect.EnumType,
    inspect.LiteralType,
    inspect.UnionType,
    inspect.NamedTupleType,
)
"""Frozen sets are excluded because the order of their encoding differs between processes."""


@cache_by_class
def check_row_types(table: str, key_type: Any, value_type: Any) -> None:
    """Check the types of a table.

    Raises:
        TypeError: The keys have no total order, or some part of a row can be modified in place.
    """
    for part in _walk(inspect.type_info(key_type), set()):
        if not isinstance(part, _SORTABLE_TYPES):
            raise TypeError(
                f"the keys of table {table!r} cannot contain {_describe(part)}; use int, str, bytes or a tuple of those"
            )
    for part in _walk(inspect.type_info(value_type), set()):
        is_frozen_struct = isinstance(part, inspect.StructType) and part.cls.__struct_config__.frozen
        if not (is_frozen_struct or isinstance(part, _IMMUTABLE_TYPES)):
            raise TypeError(
                f"the rows of table {table!r} cannot contain {_describe(part)}: they must be immutable and have a "
                "fixed encoding; use a tuple, a Record or another table"
            )
    check_message_type(value_type)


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
            case dict():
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
        return isinstance(value, tuple) and all(map(_has_shape, items, value))
    return isinstance(value, _PYTHON_TYPES[type(info)]) and not isinstance(value, datetime)


def check_extension(old_type: Any, new_type: Any) -> None:
    """Check that rows of `old_type` decode as `new_type`, and then have the same encoding on all replicas.

    Raises:
        TypeError: `new_type` does not merely add fields to the `Record` `old_type`, or a default has the wrong type.
    """
    is_subclass = isinstance(old_type, type) and isinstance(new_type, type) and issubclass(new_type, old_type)
    if not (is_subclass and issubclass(old_type, msgspec.Struct) and new_type.__struct_config__.tag is None):
        raise TypeError(f"{new_type!r} must be a subclass of the Record {old_type!r}")
    if getattr(new_type, "__post_init__", None) is not getattr(old_type, "__post_init__", None):
        raise TypeError(f"{new_type.__name__} cannot have its own __post_init__, which existing rows might not pass")
    old_fields, encode = msgspec.structs.fields(old_type), msgspec.msgpack.encode
    if msgspec.structs.fields(new_type)[: len(old_fields)] != old_fields:
        raise TypeError(f"{new_type.__name__} must not redefine the fields of {old_type.__name__}")
    for field in msgspec.structs.fields(new_type)[len(old_fields) :]:
        try:
            encoded = encode(field.default)
            is_exact = encode(msgspec.msgpack.decode(encoded, type=field.type)) == encoded
        except (TypeError, msgspec.ValidationError):
            is_exact = False
        if not is_exact:
            raise TypeError(f"the new field {new_type.__name__}.{field.name} needs a default of exactly its type")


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
