"""JSON in which every record has its field names, for people to read and to write.

A `Record` is encoded as an array, such as `["ann", "EUR", "-102.99"]`. These functions convert between that and an
object with the same values. They work on parsed JSON, and leave alone whatever does not match the type, so that
decoding it afterward gives the error.
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec
from msgspec import NODEFAULT, inspect

from paxos_twisted.statemachine.values.shapes import MAPPING_TYPES, can_hold, find_excess, is_positional

_Converter = Callable[[inspect.Type, Any], Any]

_CONTAINERS: Final = frozenset((list, dict))


def add_field_names(info: inspect.Type, value: Any) -> Any:
    """Replace each array that stands for a record with an object."""
    if type(value) not in _CONTAINERS:
        return value
    info = _select(info, value)
    if not (is_positional(info) and isinstance(value, list)):
        return _convert_parts(info, value, add_field_names)
    record: Any = info
    named = {} if getattr(record, "tag", None) is None else {record.tag_field: record.tag}
    for field, item in zip(record.fields, value[len(named) :], strict=False):
        named[field.name] = add_field_names(field.type, item)
    return named


def remove_field_names(info: inspect.Type, value: Any) -> Any:
    """Undo `add_field_names`. A record may also be given as an array already.

    Raises:
        ValueError: An object has a field that its record lacks, or lacks one that precedes another.
    """
    if type(value) not in _CONTAINERS:
        return value
    info = _select(info, value)
    if not is_positional(info):
        return _convert_parts(info, value, remove_field_names)
    record: Any = info
    tag = [] if getattr(record, "tag", None) is None else [record.tag]
    if isinstance(value, dict):
        value = tag + _order_fields(record, value)
    if not isinstance(value, list):
        return value
    items = [
        remove_field_names(field.type, item) for field, item in zip(record.fields, value[len(tag) :], strict=False)
    ]
    return value[: len(tag)] + items + value[len(tag) + len(items) :]


def decode_named(text: bytes, annotation: Any, info: inspect.Type) -> Any:
    """Decode JSON in which records may have their field names.

    Args:
        text: The JSON.
        annotation: Its type.
        info: The result of `inspect.type_info` for that type.

    Raises:
        msgspec.DecodeError: The JSON does not match the type, or has a field that would be dropped.
    """
    if b"{" in text:
        value = msgspec.json.decode(text)
        try:
            positional = remove_field_names(info, value)
        except ValueError as error:
            raise msgspec.ValidationError(str(error)) from None
        if positional != value:  # Otherwise, converting the numbers twice could only round them.
            text = msgspec.json.encode(positional)
    decoded = msgspec.json.decode(text, type=annotation)
    # The search for a dropped field is slow, and pointless if the value encodes to the same text again.
    if msgspec.json.encode(decoded) != text and (problem := find_excess(info, msgspec.json.decode(text))):
        raise msgspec.ValidationError(problem)
    return decoded


def _order_fields(record: Any, named: dict[str, Any]) -> list[Any]:
    names = [field.name for field in record.fields]
    if list(named) == names:
        return list(named.values())
    if unknown := [name for name in named if name not in (*names, getattr(record, "tag_field", None))]:
        raise ValueError(f"{record.cls.__name__} has no field {unknown[0]!r}")
    while names and names[-1] not in named:  # Decoding supplies these defaults, or reports that there are none.
        names.pop()
    for field in record.fields[: len(names)]:
        if field.name not in named and field.default is NODEFAULT:
            raise ValueError(f"the field {field.name!r} of {record.cls.__name__} is missing")
    return [named.get(field.name, field.default) for field in record.fields[: len(names)]]


def _select(info: inspect.Type, value: Any) -> inspect.Type:
    """Return the type itself, or the alternative of a union to which an array or an object belongs."""
    if isinstance(info, inspect.Metadata):
        return _select(info.type, value)
    if not (isinstance(info, inspect.UnionType) and isinstance(value, list | dict)):
        return info
    containers = [part for part in (_select(part, value) for part in info.types) if not can_hold(part, None)]
    for part in containers:
        if can_hold(part, value):
            return part
    for part in filter(is_positional, containers):
        if isinstance(value, dict) and value.get(getattr(part, "tag_field", None)) == getattr(part, "tag", None):
            return part
    return info


def _convert_parts(info: inspect.Type, value: Any, convert: _Converter) -> Any:
    if isinstance(value, list) and isinstance(info, inspect.CollectionType):
        return [convert(info.item_type, item) for item in value]
    if isinstance(value, list) and isinstance(info, inspect.TupleType) and len(value) == len(info.item_types):
        return list(map(convert, info.item_types, value, strict=True))
    if isinstance(value, dict) and isinstance(info, MAPPING_TYPES):
        return {key: convert(info.value_type, item) for key, item in value.items()}
    if isinstance(value, dict) and (types := {field.encode_name: field.type for field in getattr(info, "fields", ())}):
        return {name: convert(types[name], item) if name in types else item for name, item in value.items()}
    return value
