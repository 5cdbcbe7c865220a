"""The encoding of wire types as msgspec describes it: its `Shape`, and checks of values that have no classes."""

from collections.abc import Collection, Iterator
from enum import Enum
from typing import Any, Final

from msgspec import inspect

from paxos_twisted.protocol.schema import ENUM, OBJECT, RECORD, UNION, Shape
from paxos_twisted.statemachine.enums import is_among

_CONSTRAINTS: Final = ("gt", "ge", "lt", "le", "multiple_of", "pattern", "min_length", "max_length", "tz")

MAPPING_TYPES: Final = (inspect.DictType, inspect.FrozenDictType)
_CLASS_TYPES: Final = (inspect.StructType, inspect.NamedTupleType, inspect.DataclassType, inspect.TypedDictType)


def describe_type(annotation: Any, later_members: Collection[Enum] = ()) -> Shape:
    """Return the shape of a type. It depends only on what is encoded, not on the names of classes.

    Args:
        annotation: The type.
        later_members: The `Enum` members to omit.
    """
    return _describe(inspect.type_info(annotation), later_members, [])


def _describe(
    info: inspect.Type, later_members: Collection[Enum], ancestors: list[int], field: inspect.Field | None = None
) -> Shape:
    info = _unwrap(info)
    kind = type(info).__name__.removesuffix("Type").lower()
    parts: list[Shape] = []

    def describe(part: inspect.Type, field: inspect.Field | None = None) -> Shape:
        return _describe(part, later_members, [*ancestors, id(info)], field)

    if id(info) in ancestors:
        kind = f"the type {len(ancestors) - ancestors.index(id(info))} levels up"
    elif isinstance(info, _CLASS_TYPES):
        tag = getattr(info, "tag", None)
        kind = (RECORD if is_positional(info) else OBJECT) + ("" if tag is None else f" {tag}")
        parts = [describe(part.type, part) for part in info.fields]
    elif isinstance(info, inspect.EnumType):
        kind = ENUM
        members = [member for member in info.cls if not is_among(member, later_members)]
        parts = [Shape(ascii(member.value), member.name) for member in sorted(members, key=lambda member: member.name)]
    elif isinstance(info, inspect.LiteralType):
        kind = ENUM
        parts = [Shape(value) for value in sorted(map(ascii, info.values))]
    elif isinstance(info, inspect.UnionType):
        kind = UNION
        parts = sorted(map(describe, info.types), key=lambda shape: shape.kind)
    elif isinstance(info, inspect.CollectionType):
        kind = "list"
        parts = [describe(info.item_type)]
    elif isinstance(info, inspect.TupleType):
        parts = list(map(describe, info.item_types))
    elif isinstance(info, MAPPING_TYPES):
        parts = [describe(info.key_type), describe(info.value_type)]
    limits = {name: getattr(info, name, None) for name in _CONSTRAINTS}
    constraints = " ".join(f"{name}={limit!a}" for name, limit in limits.items() if limit is not None)
    if field is None:
        return Shape(kind, "", tuple(parts), False, constraints)
    return Shape(kind, field.encode_name, tuple(parts), not field.required, constraints)


def find_excess(info: inspect.Type, value: Any) -> str:
    """Describe a field that decoding a value would drop silently, or return "" if there is none.

    Args:
        info: The type with which the value is decoded.
        value: The same value, decoded without a type.
    """
    for path, part_info, part in _walk(info, value, ""):
        if isinstance(part_info, _CLASS_TYPES):
            place = f"`{path}`" if path else "it"
            name = part_info.cls.__name__
            if isinstance(part, dict):
                known = {getattr(part_info, "tag_field", None), *(field.encode_name for field in part_info.fields)}
                if unknown := [key for key in part if key not in known]:
                    return f"{place} has the field {unknown[0]!r:.60}, which {name} would drop"
            elif len(_strip_tag(part_info, part)) > len(part_info.fields):
                last = f" after `{part_info.fields[-1].name}`" if part_info.fields else ""
                return f"{place} has further fields{last}, which {name} would drop"
    return ""


def find_member(info: inspect.Type, value: Any, members: Collection[Enum]) -> str:
    """Describe where a value contains one of `members`, or return "". The arguments are as for `find_excess`."""
    for path, part_info, part in _walk(info, value, ""):
        for member in members:
            if isinstance(part_info, inspect.EnumType) and part_info.cls is type(member) and part == member.value:
                return f"`{path}` is {type(member).__name__}.{member.name}, which belongs to a later version"
    return ""


def _walk(info: inspect.Type, value: Any, path: str) -> Iterator[tuple[str, inspect.Type, Any]]:
    """Yield the path, the type and the untyped value of a valid value and of all its parts."""
    info = _unwrap(info)
    if isinstance(info, inspect.UnionType):
        for alternative in info.types:
            yield from _walk(alternative, value, path)
        return
    if not can_hold(info, value):  # It belongs to another alternative of a union.
        return
    yield path, info, value
    if isinstance(info, _CLASS_TYPES):
        names = [field.encode_name for field in info.fields]
        by_name = value if isinstance(value, dict) else dict(zip(names, _strip_tag(info, value), strict=False))
        for field in info.fields:
            if field.encode_name in by_name:
                yield from _walk(field.type, by_name[field.encode_name], f"{path}.{field.name}".lstrip("."))
    elif isinstance(info, MAPPING_TYPES):
        for key, item in value.items():
            yield from _walk(info.key_type, key, path)
            yield from _walk(info.value_type, item, path)
    elif isinstance(info, inspect.TupleType):
        for item_info, item in zip(info.item_types, value, strict=False):
            yield from _walk(item_info, item, path)
    elif isinstance(info, inspect.CollectionType):
        for item in value:
            yield from _walk(info.item_type, item, path)


def can_hold(info: inspect.Type, value: Any) -> bool:
    """Return whether an untyped value has the form of a type that is a container. Any other type may hold anything."""
    tag = getattr(info, "tag", None)
    if is_positional(info) or isinstance(info, inspect.TupleType | inspect.CollectionType):
        return isinstance(value, list | tuple) and (tag is None or (bool(value) and value[0] == tag))
    if isinstance(info, (*_CLASS_TYPES, *MAPPING_TYPES)):
        return isinstance(value, dict) and (tag is None or value.get(getattr(info, "tag_field", None), tag) == tag)
    return True


def is_positional(info: inspect.Type) -> bool:
    """Return whether a type is a class whose fields are encoded as an array."""
    return isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False)


def _strip_tag(info: inspect.Type, items: list[Any]) -> list[Any]:
    return items if getattr(info, "tag", None) is None else items[1:]


def _unwrap(info: inspect.Type) -> inspect.Type:
    return info.type if isinstance(info, inspect.Metadata) else info
