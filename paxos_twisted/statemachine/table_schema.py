"""The key and row types that a table accepts."""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final

import msgspec
from msgspec import inspect

_SORTABLE_TYPES: Final = (
    inspect.BoolType,
    inspect.IntType,
    inspect.StrType,
    inspect.BytesType,
    inspect.UUIDType,
    inspect.DateType,
    inspect.TupleType,
    inspect.VarTupleType,
)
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


@cache
def make_row_decoder(table: str, key_type: Any, value_type: Any) -> Callable[[bytes], Any]:
    """Return a decoder for a table's `(key, row)` pairs.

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
    return msgspec.msgpack.Decoder(tuple[key_type, value_type]).decode


def contains_set(annotation: Any) -> bool:
    """Return whether a type has a set or frozen set at any depth."""
    parts = _walk(inspect.type_info(annotation), set())
    return any(isinstance(part, inspect.SetType | inspect.FrozenSetType) for part in parts)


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
