"""JSON conversion of tagged structs for histories and reports.

The class name becomes the `kind` field, and bytes are encoded in hexadecimal::

    Post("hall", b"…", "ann", "hi")
    {"kind": "post", "room": "hall", "id": "0f…", "author": "ann", "body": "hi"}
"""

from collections.abc import Callable, Container
from functools import cache
from types import UnionType
from typing import Any, Generic, TypeVar, get_args, get_origin, get_type_hints

import msgspec

Value = TypeVar("Value", bound=msgspec.Struct)

Json = dict[str, object]

_get_hints: Callable[[type], dict[str, Any]] = cache(get_type_hints)


def to_json(value: msgspec.Struct, exclude: Container[str] = ()) -> Json:
    """Convert a struct to a JSON object, omitting the fields in `exclude`."""
    return {"kind": get_kind(type(value))} | _encode_fields(value, exclude)


def get_kind(struct: type) -> str:
    """Return a struct's class name in kebab case, such as "auction-status" for `AuctionStatus`."""
    name = struct.__name__
    return "".join(f"-{letter.lower()}" if letter.isupper() and i else letter.lower() for i, letter in enumerate(name))


class StructDecoder(Generic[Value]):
    """A decoder for the output of `to_json`."""

    def __init__(self, *structs: type[Value]) -> None:
        self._structs = {get_kind(struct): struct for struct in structs}

    def read(self, raw: bytes) -> Value:
        """Decode a JSON object into the struct named by its `kind`.

        Raises:
            msgspec.DecodeError: The object does not match any of the structs.
        """
        return self.convert(msgspec.json.decode(raw, type=dict[str, object]))

    def convert(self, fields: Json) -> Value:
        """Convert a parsed JSON object into the struct named by its `kind`, consuming its fields."""
        kind = fields.pop("kind", None)
        struct = self._structs.get(kind) if isinstance(kind, str) else None
        if struct is None:
            raise msgspec.ValidationError(f"unknown kind {kind!r}; expected one of {', '.join(self._structs)}")
        value: Value = _decode_struct(fields, struct)
        return value


def _encode_fields(value: msgspec.Struct, exclude: Container[str]) -> Json:
    hints = _get_hints(type(value))
    return {
        name: _encode_value(getattr(value, name), hints[name], exclude)
        for name in value.__struct_fields__
        if name not in exclude
    }


def _list_structs(hint: Any) -> list[type[msgspec.Struct]]:
    """Return the struct types that a type or a union of types allows."""
    members = get_args(hint) if isinstance(hint, UnionType) else (hint,)
    return [member for member in members if isinstance(member, type) and issubclass(member, msgspec.Struct)]


def _encode_value(value: Any, hint: Any, exclude: Container[str]) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, msgspec.Struct):
        return to_json(value, exclude) if len(_list_structs(hint)) > 1 else _encode_fields(value, exclude)
    if isinstance(value, tuple):
        item_type = next(iter(get_args(hint)), None)
        return [_encode_value(item, item_type, exclude) for item in value]
    return value


def _decode_struct(fields: Json, struct: type[Any]) -> Any:
    hints = _get_hints(struct)
    values = {}
    for field in msgspec.structs.fields(struct):
        if field.name in fields:
            values[field.name] = _decode_value(fields.pop(field.name), hints[field.name], field.type)
        elif field.required:
            raise msgspec.ValidationError(f"{get_kind(struct)} requires field {field.name!r}")
    if fields:
        raise msgspec.ValidationError(f"{get_kind(struct)} has no field {', '.join(map(repr, fields))}")
    return struct(**values)


def _decode_value(value: object, hint: Any, annotated_type: Any) -> Any:
    if hint is bytes:
        try:
            value = bytes.fromhex(value) if isinstance(value, str) else value
        except ValueError as error:
            raise msgspec.ValidationError(f"{value!r} is not hexadecimal: {error}") from None
    elif isinstance(value, dict) and (structs := _list_structs(hint)):
        return StructDecoder(*structs).convert(value) if len(structs) > 1 else _decode_struct(value, structs[0])
    elif get_origin(hint) is tuple and isinstance(value, list):
        item_type = get_args(hint)[0]
        if _list_structs(item_type):
            if not all(isinstance(fields, dict) for fields in value):
                raise msgspec.ValidationError(f"each of {value!r} must be an object")
            return tuple(_decode_value(fields, item_type, item_type) for fields in value)
    return msgspec.convert(value, annotated_type)
