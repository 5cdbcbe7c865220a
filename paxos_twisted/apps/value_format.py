"""Printing of an application's values in the forms that `argument_parser` reads."""

import dataclasses
import math
from contextlib import suppress
from typing import Any, Final

import msgspec

from paxos_twisted.apps.argument_parser import HEX_PREFIX, parse_argument
from paxos_twisted.apps.struct_json import Json, escape_field, get_kind, to_json
from paxos_twisted.common.sanitize import escape_control_chars

_BYTES: Final = (bytes, bytearray, memoryview)


def format_word(value: Any, annotation: Any) -> str:
    """Return the argument that stands for a value of a type. Control characters are not escaped.

    A string has no quotes, unless it would then be read as another value, as "null" would for `str | None`.
    """
    shown = str(value) if isinstance(value, float) and not math.isfinite(value) else _to_display(value)
    if isinstance(shown, str):
        with suppress(ValueError):
            if _to_display(parse_argument(annotation, shown)) == _to_display(value):
                return shown
    return format_json(value)


def format_json(value: Any) -> str:
    """Return a value as one line of JSON, in which records have their field names."""
    return escape_control_chars(msgspec.json.format(msgspec.json.encode(_to_display(value)), indent=0).decode())


def format_fields(message: msgspec.Struct) -> str:
    """Return the class and the fields of a message, such as "total: value=42"."""
    fields = msgspec.structs.asdict(message).items()
    values = [f"{name}={msgspec.json.encode(_to_display(value)).decode()}" for name, value in fields]
    return escape_control_chars(f"{get_kind(type(message))}: {' '.join(values)}".removesuffix(": "))


def to_output_json(message: msgspec.Struct) -> Json:
    """Convert an operation or a result for `--json`. It differs from a history in how bytes are written."""
    return to_json(message, encode_other=lambda value: _to_display(msgspec.to_builtins(value, builtin_types=_BYTES)))


def _to_display(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        fields = msgspec.structs.asdict(value)
        if value.__struct_config__.tag is not None:
            fields = {"kind": get_kind(type(value))} | {escape_field(name): item for name, item in fields.items()}
        value = fields
    elif dataclasses.is_dataclass(value):
        value = {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    elif hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, dict | frozendict):
        keys = (_to_display(key) for key in value)
        names = (key if isinstance(key, str) else msgspec.json.encode(key).decode() for key in keys)
        return dict(zip(names, map(_to_display, value.values()), strict=True))
    if isinstance(value, list | tuple):
        return list(map(_to_display, value))
    if isinstance(value, float) and not math.isfinite(value):
        return {"float": str(value)}
    return _format_bytes(bytes(value)) if isinstance(value, _BYTES) else msgspec.to_builtins(value)


def _format_bytes(value: bytes) -> str:
    with suppress(UnicodeDecodeError):
        text = value.decode()
        if text == escape_control_chars(text) and not text.startswith(HEX_PREFIX):
            return text
    return HEX_PREFIX + value.hex()
