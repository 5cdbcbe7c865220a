"""The JSON form of protobuf messages in etcd's gateway, with a bound on the work per step.

Fields keep their original names, bytes are base64, 64-bit integers are strings, and default values are omitted.
"""

import json
import re
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Final

import msgspec
from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.common.sanitize import describe_parse_error
from paxos_twisted.server.etcd.calls import LazyMessage

VALUES_MAX: Final = 4096
"""Maximum number of JSON values in a request. A transaction with 128 entries in each list has about 2,500."""

_BASE64: Final = re.compile(r"[A-Za-z0-9+/_\r\n-]*+[=\r\n]*+")
_DECODER: Final = json.JSONDecoder()

_encode: Final = msgspec.json.Encoder().encode


def decode_request(message_type: type[Message], data: bytes | bytearray) -> Message:
    """Decode a JSON object. Empty input is an empty message, and unknown fields are ignored.

    Raises:
        RpcError: The input is malformed or too complex.
    """
    if sum(map(data.count, b",[{")) > VALUES_MAX:  # Base64 contains none of these characters.
        raise RpcError(Code.INVALID_ARGUMENT, f"the request has more than {VALUES_MAX} JSON values")
    try:
        fields = _prepare_fields(message_type.DESCRIPTOR, json.loads(data.strip() or b"{}", parse_int=_parse_int))
        return json_format.ParseDict(fields, message_type(), ignore_unknown_fields=True)
    except json_format.ParseError as error:  # Its message includes values without quotation marks.
        field = re.match(r"(?:Failed to parse (\w+) field: )+", str(error))
        detail = f"{field[1] if field else 'a field'} has an invalid value"
    except json.JSONDecodeError as error:  # Its message quotes only the expected syntax.
        detail = str(error)
    except (ValueError, TypeError, OverflowError, RecursionError) as error:
        detail = describe_parse_error(error)
    raise RpcError(Code.INVALID_ARGUMENT, f"invalid JSON request: {detail}")


def find_value_end(data: bytearray) -> int | None:
    """Return the length of the JSON value at the start of `data`, or None if it is incomplete or malformed."""
    try:
        return _DECODER.raw_decode(data.decode("latin-1"))[1]
    except ValueError, RecursionError:
        return None


def _parse_int(text: str) -> int:
    if len(text) > 20:  # Conversion takes quadratic time.
        raise ValueError("an integer is out of range")
    return int(text)


def _prepare_fields(descriptor: Any, fields: object) -> dict[str, Any]:
    """Return a message's fields in a form that `json_format` cannot misread.

    It skips invalid base64, and iterates over any value.

    Raises:
        ValueError: There is no such form.
    """
    if not isinstance(fields, dict):
        raise ValueError(f"{descriptor.name} must be an object")
    for name, value in fields.items():
        if not name.isascii() or name.startswith("["):
            raise ValueError(f"{descriptor.name} has an invalid field name")
        field = descriptor.fields_by_name.get(name) or descriptor.fields_by_camelcase_name.get(name)
        if field is None or value is None:
            continue
        if isinstance(value, list):
            fields[name] = [_prepare_value(field, name, item) for item in value]
        else:
            fields[name] = _prepare_value(field, name, value)
    return fields


def _prepare_value(field: Any, name: str, value: object) -> object:
    if field.message_type is not None:
        return _prepare_fields(field.message_type, value)
    if field.type == FieldDescriptor.TYPE_BYTES:
        if not (isinstance(value, str) and _BASE64.fullmatch(value)):
            raise ValueError(f"{name} must be a base64 string")
        # `json_format` decodes with the URL-safe alphabet. Python 3.15 warns that it will discard other characters.
        return value.replace("+", "-").replace("/", "_")
    if field.enum_type is not None and not (type(value) is int or (type(value) is str and value.isascii())):
        raise ValueError(f"{name} has an invalid value")  # A lone surrogate would raise SystemError.
    return value


def encode_response(message: Message) -> bytes:
    """Return the JSON of a small message."""
    return _encode(_to_dict(message))


def encode_in_steps(message: LazyMessage) -> Iterator[bytes]:
    """Yield a message's JSON in pieces, which may be empty."""
    previous: Any = None

    def start_field(field: Any) -> bytes:
        nonlocal previous
        if field == previous:
            return b","
        separator = b"{" if previous is None else b"]," if previous.is_repeated else b","
        previous = field
        return b'%s"%s":%s' % (separator, field.name.encode(), b"[" * field.is_repeated)

    for part in message.generate_parts():
        if part is None:
            yield b""
        elif isinstance(part, tuple):
            yield start_field(message.message_type.DESCRIPTOR.fields_by_name[part[0]])
            yield from encode_in_steps(part[1])
        else:
            yield b"".join([start_field(field) + _encode_field(field, value) for field, value in part().ListFields()])
    yield b"{}" if previous is None else b"]}" if previous.is_repeated else b"}"


def _encode_field(field: Any, value: Any) -> bytes:
    """Encode a field's value, or the elements of a repeated field without their brackets."""
    encoded = _encode(_get_conversion(field)[1](value))
    return encoded[1:-1] if field.is_repeated else encoded


def _to_dict(message: Message) -> dict[str, Any]:
    fields = {}
    for field, value in message.ListFields():
        name, convert = _get_conversion(field)
        fields[name] = convert(value)
    return fields


@cache
def _get_conversion(field: Any) -> tuple[str, Callable[[Any], Any]]:
    """Return a field's name, and the function that prepares its value for msgspec, which encodes bytes as base64."""
    convert: Callable[[Any], Any]
    if field.message_type is not None:
        convert = _to_dict
    elif field.enum_type is not None:
        convert = {value.number: value.name for value in field.enum_type.values}.__getitem__
    else:
        convert = {FieldDescriptor.TYPE_BYTES: bytes, FieldDescriptor.TYPE_BOOL: bool}.get(field.type, str)
    return field.name, (lambda items: list(map(convert, items))) if field.is_repeated else convert
