"""JSON conversion of tagged structs for histories and reports.

The class name becomes `kind`, a field of that name becomes `kind_`, and bytes are encoded in hexadecimal::

    Post("hall", b"…", "ann", "hi")
    {"kind": "post", "room": "hall", "id": "0f…", "author": "ann", "body": "hi"}
"""

from collections.abc import Callable, Container, Iterator
from functools import cache
from itertools import cycle
from math import inf, isinf
from typing import Any, Union, get_args, get_origin, get_type_hints

import msgspec

Json = dict[str, object]

_get_hints: Callable[[type], dict[str, Any]] = cache(get_type_hints)

_Encoder = Callable[[Any], object]


def to_json(value: msgspec.Struct, exclude: Container[str] = (), encode_other: _Encoder | None = None) -> Json:
    """Convert a struct to a JSON object, omitting the fields in `exclude`.

    If `encode_other` is given, it converts the values other than structs, sequences and infinities.
    """
    return {"kind": get_kind(type(value))} | _encode_fields(value, exclude, encode_other)


def get_kind(struct: type) -> str:
    """Return a struct's class name in kebab case, such as "auction-status" for `AuctionStatus`."""
    return to_kebab_case(struct.__name__)


def to_kebab_case(name: str) -> str:
    """Convert a name from CamelCase."""
    return "".join(f"-{letter.lower()}" if letter.isupper() and i else letter.lower() for i, letter in enumerate(name))


class StructDecoder[Value: msgspec.Struct]:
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


def _encode_fields(value: msgspec.Struct, exclude: Container[str], encode_other: _Encoder | None) -> Json:
    hints = _get_hints(type(value))
    return {
        escape_field(name): _encode_value(getattr(value, name), hints[name], exclude, encode_other)
        for name in value.__struct_fields__
        if name not in exclude
    }


def escape_field(field: str) -> str:
    """Return the key of a field, which must differ from the key `kind` that names the class."""
    return f"{field}_" if field.rstrip("_") == "kind" else field


def _list_members(hint: Any) -> tuple[Any, ...]:
    if hasattr(hint, "__supertype__"):  # A `NewType`.
        return _list_members(hint.__supertype__)
    is_union = get_origin(hint) is Union
    return tuple(member for part in get_args(hint) for member in _list_members(part)) if is_union else (hint,)


def _list_structs(hint: Any) -> list[type[msgspec.Struct]]:
    """Return the struct types that a type or a union of types allows."""
    return [member for member in _list_members(hint) if isinstance(member, type) and issubclass(member, msgspec.Struct)]


def _find_item_hints(hint: Any) -> Iterator[Any]:
    """Yield the type of each item of a tuple or list, without end."""
    sequence = next((member for member in _list_members(hint) if get_origin(member) in (tuple, list)), None)
    items = [item for item in get_args(sequence) if item is not Ellipsis]
    return cycle(items or [Any])


def _encode_value(value: Any, hint: Any, exclude: Container[str], encode_other: _Encoder | None) -> object:
    if isinstance(value, bytes) and hint is not Any and encode_other is None:
        return value.hex()
    if isinstance(value, msgspec.Struct) and (structs := _list_structs(hint)):
        return (to_json if len(structs) > 1 else _encode_fields)(value, exclude, encode_other)
    if type(value) is float and isinf(value) and hint is not Any:
        return {"float": str(value)}
    if type(value) in (tuple, list):
        return [
            _encode_value(*pair, exclude, encode_other) for pair in zip(value, _find_item_hints(hint), strict=False)
        ]
    return msgspec.to_builtins(value, str_keys=True) if encode_other is None else encode_other(value)


def _decode_struct(fields: Json, struct: type[Any]) -> Any:
    hints = _get_hints(struct)
    values = {}
    for field in msgspec.structs.fields(struct):
        if escape_field(field.name) in fields:
            value = _decode_value(fields.pop(escape_field(field.name)), hints[field.name])
            values[field.name] = msgspec.convert(value, field.type, str_keys=True)
        elif field.required:
            raise msgspec.ValidationError(f"{get_kind(struct)} requires field {field.name!r}")
    if fields:
        raise msgspec.ValidationError(f"{get_kind(struct)} has no field {', '.join(map(repr, fields))}")
    return struct(**values)


def _decode_value(value: object, hint: Any) -> Any:
    """Decode the bytes and structs in a value, and leave the rest to `msgspec.convert`."""
    if isinstance(value, str) and bytes in _list_members(hint):
        try:
            return bytes.fromhex(value)
        except ValueError as error:
            raise msgspec.ValidationError(f"{value!r} is not hexadecimal: {error}") from None
    if float in _list_members(hint) and value in ({"float": "inf"}, {"float": "-inf"}):
        return inf if value == {"float": "inf"} else -inf
    if structs := _list_structs(hint):
        if isinstance(value, dict):
            return StructDecoder(*structs).convert(value) if len(structs) > 1 else _decode_struct(value, structs[0])
        if isinstance(value, list):
            raise msgspec.ValidationError(f"{value!r} must be an object")
    if isinstance(value, list):
        return [_decode_value(*pair) for pair in zip(value, _find_item_hints(hint), strict=False)]
    return value
