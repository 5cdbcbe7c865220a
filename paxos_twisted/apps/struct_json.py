"""JSON conversion of tagged structs for histories and reports.

The class name becomes the `kind` field, and bytes are encoded in hexadecimal::

    Post("hall", b"…", "ann", "hi")
    {"kind": "post", "room": "hall", "id": "0f…", "author": "ann", "body": "hi"}
"""

from collections.abc import Container
from typing import Any, Generic, TypeVar, get_args, get_origin, get_type_hints

import msgspec

Value = TypeVar("Value", bound=msgspec.Struct)

Json = dict[str, object]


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
        fields = msgspec.json.decode(raw, type=dict[str, object])
        kind = fields.pop("kind", None)
        struct = self._structs.get(kind) if isinstance(kind, str) else None
        if struct is None:
            raise msgspec.ValidationError(f"unknown kind {kind!r}; expected one of {', '.join(self._structs)}")
        value: Value = _decode_struct(fields, struct)
        return value


def _encode_fields(value: msgspec.Struct, exclude: Container[str]) -> Json:
    return {
        name: _encode_value(getattr(value, name), exclude) for name in value.__struct_fields__ if name not in exclude
    }


def _encode_value(value: Any, exclude: Container[str]) -> object:
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, msgspec.Struct):
        return _encode_fields(value, exclude)
    if isinstance(value, tuple):
        return [_encode_value(item, exclude) for item in value]
    return value


def _decode_struct(fields: Json, struct: type[Any]) -> Any:
    hints = get_type_hints(struct)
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
    elif get_origin(hint) is tuple and isinstance(value, list):
        item_type = get_args(hint)[0]
        if isinstance(item_type, type) and issubclass(item_type, msgspec.Struct):
            if not all(isinstance(fields, dict) for fields in value):
                raise msgspec.ValidationError(f"each of {value!r} must be an object")
            return tuple(_decode_struct(dict(fields), item_type) for fields in value)
    return msgspec.convert(value, annotated_type)
