"""Parsing of a command-line argument by its declared type. It reads whatever `value_format` prints.

A word first becomes a JSON value: the word itself as a string, a literal such as `42`, or a document. The type then
says how each part of that value is read, and msgspec checks the constraints and builds the classes.
"""

import json
import math
import re
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import NODEFAULT, inspect

from paxos_twisted.apps.struct_json import escape_field, get_kind
from paxos_twisted.common.limits import NESTING_MAX
from paxos_twisted.common.sanitize import quote_value
from paxos_twisted.common.strict_json import make_object
from paxos_twisted.statemachine.values.shapes import MAPPING_TYPES, is_positional

HEX_PREFIX: Final = "hex:"
"""The start of bytes that are written in hexadecimal instead of as text."""

_INTEGER: Final = re.compile(r"[-+]?[0-9]+")
_NUMBER: Final = re.compile(r"[-+]?(([0-9]+(\.[0-9]*)?|\.[0-9]+)(e[-+]?[0-9]+)?|inf|infinity|nan)", re.IGNORECASE)
_JSON_LITERAL: Final = re.compile(r"null|true|false|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_INTEGER_RANGE: Final = range(-(2**63), 2**64)
_TOO_DEEP: Final = f"it is nested more than {NESTING_MAX} levels deep"

_BYTES: Final = (inspect.BytesType, inspect.ByteArrayType, inspect.MemoryViewType)
_FREE_TEXT: Final = (inspect.StrType, *_BYTES)
_RECORDS: Final = (inspect.StructType, inspect.DataclassType, inspect.NamedTupleType, inspect.TypedDictType)
_ARRAYS: Final = (inspect.CollectionType, inspect.TupleType)
_CONTAINERS: Final = (*_RECORDS, *_ARRAYS, *MAPPING_TYPES)

_FORMATTED: Final[dict[type, tuple[type, str]]] = {
    inspect.UUIDType: (UUID, "a UUID such as 123e4567-e89b-12d3-a456-426614174000"),
    inspect.DateTimeType: (datetime, "a date and time such as 2027-01-08T09:30:00Z"),
    inspect.DateType: (date, "a date such as 2027-01-08"),
    inspect.TimeType: (time, "a time such as 09:30:00"),
    inspect.TimeDeltaType: (timedelta, "a duration such as PT90S or P1DT12H"),
}
_DESCRIPTIONS: Final[dict[type, str]] = {
    inspect.NoneType: "null",
    inspect.BoolType: "true or false",
    inspect.IntType: "an integer",
    inspect.FloatType: "a number such as 10.5",
    inspect.DecimalType: "a number such as 10.50",
    **dict.fromkeys(MAPPING_TYPES, "a JSON object"),
    **dict.fromkeys(_FREE_TEXT, "a string"),
    **{info: description for info, (_, description) in _FORMATTED.items()},
}
_ANY_MEMBERS: Final = list(inspect.multi_type_info([int, str, list[Any], dict[str, Any], float, bool, type(None)]))


@dataclass(frozen=True)
class _Number:
    """A number as it was written, so that it is not rounded before its type is known."""

    text: str


class _MismatchError(ValueError):
    """A value does not have the form of a type, but may belong to another alternative of a union."""


def parse_argument(annotation: Any, text: str) -> Any:
    """Return the value of type `annotation` that a word stands for.

    Raises:
        ValueError: The word is invalid or ambiguous. The message gives the cause.
    """
    try:
        value = msgspec.convert(_read_word(inspect.type_info(annotation), text, 0), annotation)
        msgspec.msgpack.encode(value)
    except UnicodeError:
        cause = "it is not valid UTF-8"
    except (ValueError, TypeError, OverflowError, msgspec.ValidationError) as error:
        cause = str(error)
    else:
        return value
    shown = text if len(text) <= 60 else f"{text[:57]}..."
    raise ValueError(f"invalid value {shown!r}: {cause}")


# Words


def _read_word(info: inspect.Type, text: str, depth: int) -> Any:
    """Read an argument or the key of a dictionary, in which a string needs no quotes."""
    members = _list_members(info)
    if any(isinstance(member, _FREE_TEXT) for member in members):
        return _read(info, _interpret_free_text(members, text, is_key=depth > 0), depth)
    if _is_document(members, text):
        return _read(info, _load_json(text), depth)
    if text in ("0", "1") and {type(member) for member in members} - {inspect.NoneType} == {inspect.BoolType}:
        return text == "1"
    for value in (*_list_literals(text.strip()), text):
        with suppress(_MismatchError):
            return _read(info, value, depth)
    quoted = _unquote(text)
    return _read(info, text if quoted is None else quoted, depth)


def _interpret_free_text(members: list[inspect.Type], text: str, *, is_key: bool) -> Any:
    """Return the JSON value of a word whose type allows any text, and perhaps other values.

    With `str | None`, the word `null` is None, so the text "null" needs quotes. They are removed only where they are
    needed in this way. Any other text keeps its quotes.
    """
    if _is_document(members, text):
        return _load_json(text)
    for literal in _list_other_values(members, text):
        if not _JSON_LITERAL.fullmatch(text):
            # A shell, a piped line and a JSON key each remove one pair of quotes.
            place, word = ("a key", json.dumps(f'"{text}"')) if is_key else ("a command", f"'\"{text}\"'")
            raise ValueError(
                f"it is ambiguous; write the value as in JSON. Text needs double quotes, so in {place} write {word}"
            )
        return literal
    inner = quoted = _unquote(text)
    while inner is not None:
        if _is_document(members, inner) or _list_other_values(members, inner):
            return quoted
        inner = _unquote(inner)
    return text


def _list_other_values(members: list[inspect.Type], text: str) -> list[Any]:
    """Return the literal that a word spells, if one of the types accepts it."""
    for literal in _list_literals(text):
        for member in members:
            with suppress(_MismatchError):
                with suppress(OverflowError):  # A number that is out of range is an error, not text.
                    _read_scalar(member, literal)
                return [literal]
    return []


def _list_literals(text: str) -> list[Any]:
    """Return the null, Boolean or number that a word spells, or nothing."""
    if text == "null":
        return [None]
    if text.lower() in ("true", "false"):
        return [text.lower() == "true"]
    return [_Number(text)] if _NUMBER.fullmatch(text) else []


def _is_document(members: list[inspect.Type], text: str) -> bool:
    if text.startswith('{"float"') and any(isinstance(member, inspect.FloatType) for member in members):
        return True
    return text.lstrip().startswith(("[", "{")) and any(isinstance(member, _CONTAINERS) for member in members)


def _unquote(text: str) -> str | None:
    """Return the content of a word that is a JSON string."""
    if text.startswith('"') and text.endswith('"'):
        with suppress(ValueError):
            return str(json.loads(text))
    return None


def _load_json(text: str) -> Any:
    # Unlike msgspec, the standard library can report duplicate keys and keep the digits of a number.
    try:
        return json.loads(
            text, parse_int=_Number, parse_float=_Number, parse_constant=_Number, object_pairs_hook=make_object
        )
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    except json.JSONDecodeError as error:
        raise ValueError(f"it is not valid JSON: {error}") from None


# JSON values


def _list_members(info: inspect.Type) -> list[inspect.Type]:
    """Return the alternatives of a type. An integer comes first, so that `int | float` reads 1 as an integer."""
    if isinstance(info, inspect.Metadata):
        return _list_members(info.type)
    if isinstance(info, inspect.AnyType):
        return _ANY_MEMBERS
    if not isinstance(info, inspect.UnionType):
        return [info]
    members = [member for part in info.types for member in _list_members(part)]
    return sorted(
        members, key=lambda part: (isinstance(part, inspect.DecimalType), isinstance(part, inspect.FloatType))
    )


def _read(info: inspect.Type, value: Any, depth: int) -> Any:
    """Convert a JSON value to the input of `msgspec.convert`."""
    if isinstance(value, list | dict) and depth >= NESTING_MAX:
        raise ValueError(_TOO_DEEP)
    members = _list_members(info)
    for member in members:
        with suppress(_MismatchError):
            if isinstance(member, _CONTAINERS):
                return _read_container(member, value, depth + 1, is_only=sum(map(_is_record, members)) == 1)
            return _read_scalar(member, value)
    raise _MismatchError(f"expected {', or '.join(map(_describe, members))}")


def _read_part(info: inspect.Type, value: Any, depth: int, place: str | int) -> Any:
    """Read an item or a field. Its error is final, because the container has already matched."""
    try:
        return _read(info, value, depth)
    except _MismatchError as error:
        name = f"item {place + 1}" if isinstance(place, int) else quote_value(place)
        raise ValueError(f"for {name}, {error}") from None


def _read_scalar(info: inspect.Type, value: Any) -> Any:
    match info, value:
        case (inspect.NoneType(), None) | (inspect.BoolType(), bool()) | (inspect.StrType(), str()):
            return value
        case inspect.IntType(), _Number(text) if _INTEGER.fullmatch(text):
            if len(text) > 100 or int(text) not in _INTEGER_RANGE:
                raise OverflowError("an integer must fit in 64 bits")
            return int(text)
        case (inspect.FloatType(), _Number(text)) | (inspect.FloatType(), {"float": "inf" | "-inf" | "nan" as text}):
            if math.isinf(float(text)) and "inf" not in text.lower():
                raise OverflowError("the number is too large for a float")
            return float(text)
        case (inspect.DecimalType(), _Number(text)) | (inspect.DecimalType(), str(text)) if _NUMBER.fullmatch(text):
            try:
                return Decimal(text)
            except ArithmeticError:
                raise OverflowError("the exponent is too large") from None
        case inspect.EnumType() | inspect.LiteralType(), _:
            return _read_choice(info, value)
        case _, str() if isinstance(info, _BYTES):
            return _read_bytes(value)
        case _, str() if type(info) in _FORMATTED:
            with suppress(msgspec.ValidationError):
                return msgspec.convert(value.strip(), _FORMATTED[type(info)][0])
    raise _MismatchError


def _read_choice(info: Any, value: Any) -> Any:
    if isinstance(value, _Number):
        value = _read_scalar(inspect.IntType(), value)
    if isinstance(info, inspect.EnumType):
        with suppress(msgspec.ValidationError):  # This also accepts a combination of flags.
            return msgspec.convert(value, info.cls)
    elif any(type(choice) is type(value) and choice == value for choice in info.values):
        return value
    raise _MismatchError


def _read_bytes(text: str) -> bytes:
    if not text.startswith(HEX_PREFIX):
        return text.encode("utf-8", "surrogateescape")  # A command line may contain arbitrary bytes.
    try:
        return bytes.fromhex(text.removeprefix(HEX_PREFIX))
    except ValueError:
        raise ValueError(f"expected pairs of hexadecimal digits after {HEX_PREFIX}") from None


def _read_container(info: Any, value: Any, depth: int, *, is_only: bool) -> Any:
    """Read an array or an object. `is_only` tells that the union has no other record, so `kind` may be omitted."""
    match info, value:
        case inspect.CollectionType(), list():
            items = [_read_part(info.item_type, item, depth, index) for index, item in enumerate(value)]
            return items if isinstance(info, inspect.ListType) else tuple(items)  # A tuple may be a key.
        case inspect.TupleType(), list():
            if len(value) != len(info.item_types):
                raise ValueError(f"expected an array of {len(info.item_types)} items, got {len(value)}")
            return tuple(_read_part(info.item_types[index], item, depth, index) for index, item in enumerate(value))
        case inspect.DictType() | inspect.FrozenDictType(), dict():
            return make_object(list(_read_entries(info, value, depth)))
        case _, list() if is_positional(info):
            return _read_record(info, _name_items(info, value), depth)
        case _, dict() if _is_record(info):
            return _read_record(info, _name_fields(info, value, is_only=is_only), depth)
    raise _MismatchError


def _read_entries(
    info: inspect.DictType | inspect.FrozenDictType, value: dict[str, Any], depth: int
) -> Iterator[tuple[Any, Any]]:
    is_untyped = isinstance(info.key_type, inspect.AnyType)
    for text, item in value.items():
        try:
            key = text if is_untyped else _read_word(info.key_type, text, depth)
        except _MismatchError as error:
            raise ValueError(f"for the key {quote_value(text)}, {error}") from None
        yield key, _read_part(info.value_type, item, depth, text)


# Records


def _is_record(info: inspect.Type) -> bool:
    return isinstance(info, _RECORDS)


def _name_items(info: Any, items: list[Any]) -> dict[str, Any]:
    """Return the fields of a record that is written as an array, by name."""
    if getattr(info, "tag", None) is not None:
        if not items or not _is_tag(info, items[0]):
            raise _MismatchError
        items = items[1:]
    if len(items) > len(info.fields):
        raise ValueError(f"{info.cls.__name__} has {len(info.fields)} fields, got {len(items)}")
    return {field.name: item for field, item in zip(info.fields, items, strict=False)}


def _name_fields(info: Any, value: dict[str, Any], *, is_only: bool) -> dict[str, Any]:
    """Return the fields of a record that is written as an object, by name and without the name of its class."""
    value = dict(value)
    names = {escape_field(field.name): field.name for field in info.fields}
    if getattr(info, "tag", None) is not None and info.tag_field in value and info.tag_field not in names:
        if not _is_tag(info, value.pop(info.tag_field)):
            raise _MismatchError
    elif "kind" in value and ("kind_" in value or "kind_" not in names):  # Otherwise, it is the field `kind`.
        if value.pop("kind") != get_kind(info.cls):
            raise _MismatchError
    elif not is_only:
        raise _MismatchError
    own_names = {name: field.name for field in info.fields for name in (field.encode_name, field.name)}
    names = own_names | names if "kind" not in value else names | own_names
    if unknown := [name for name in value if name not in names]:
        raise ValueError(f"{info.cls.__name__} has no field {unknown[0]!r:.60}")
    return make_object([(names[name], item) for name, item in value.items()])


def _is_tag(info: Any, value: Any) -> bool:
    return bool(value == (info.tag if isinstance(info.tag, str) else _Number(str(info.tag))))


def _read_record(info: Any, given: dict[str, Any], depth: int) -> Any:
    values = {}
    last = max((index for index, field in enumerate(info.fields) if field.name in given), default=0)
    for index, field in enumerate(info.fields):
        if field.name in given:
            values[field.encode_name] = _read_part(field.type, given[field.name], depth, field.name)
        elif field.required:
            raise ValueError(f"the field {field.name!r} of {info.cls.__name__} is missing")
        elif is_positional(info) and index < last:  # An array cannot skip a field.
            values[field.encode_name] = field.default_factory() if field.default is NODEFAULT else field.default
    tag = {} if getattr(info, "tag", None) is None else {info.tag_field: info.tag}
    return (*tag.values(), *values.values()) if is_positional(info) else tag | values


def _describe(info: Any) -> str:
    if isinstance(info, inspect.EnumType | inspect.LiteralType):
        choices = info.values if isinstance(info, inspect.LiteralType) else [member.value for member in info.cls]
        return f"one of {', '.join(map(quote_value, choices))}"
    if getattr(info, "tag", None) is not None:
        return f'a JSON object with "kind": "{get_kind(info.cls)}"'
    if _is_record(info):
        return f"a JSON object with the fields {', '.join(field.name for field in info.fields)}"
    if isinstance(info, _ARRAYS):
        return "a JSON array"
    return _DESCRIPTIONS.get(type(info), "a type that a command line cannot express")
