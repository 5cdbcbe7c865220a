"""Decoding of untrusted protobuf requests and encoding of large responses, in bounded time and memory.

An empty submessage takes two bytes on the wire, so a request within the size limit can expand into a million objects.
The fields of a large request are therefore counted before it is decoded.
"""

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message import DecodeError, Message

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.server.etcd.calls import LazyMessage

FIELDS_MAX: Final = 16_384
"""Maximum number of fields in a request, including nested ones. The largest valid transaction has fewer."""

_VARINT = 0
_LENGTH_DELIMITED = 2
_FIXED_SIZES: Final = {1: 8, 5: 4}
"""The size of a value by wire type."""


def decode_request(message_type: type[Message], data: bytes) -> Message:
    """Decode a request.

    Raises:
        RpcError: The input is malformed or has too many fields.
    """
    try:
        if len(data) > 2 * FIELDS_MAX:
            _check_field_count(message_type.DESCRIPTOR, data)
        return message_type.FromString(data)
    except (DecodeError, UnicodeDecodeError) as error:
        raise RpcError(Code.INTERNAL, f"grpc: error unmarshalling request: {error}") from None


def encode_in_steps(message: LazyMessage) -> Iterator[bytes]:
    """Yield a message's encoding in pieces, which may be empty. Concatenated messages decode as their union."""
    for part in message.generate_parts():
        if not isinstance(part, tuple):
            yield b"" if part is None else part().SerializeToString()
            continue
        name, child = part
        if child.size is None:
            total = 0
            for size in map(len, encode_in_steps(child)):
                total += size
                yield b""
            child.size = total
        number = message.message_type.DESCRIPTOR.fields_by_name[name].number
        yield _encode_varint(8 * number + _LENGTH_DELIMITED) + _encode_varint(child.size)
        yield from encode_in_steps(child)


def _encode_varint(value: int) -> bytes:
    return bytes((value,)) if value < 0x80 else bytes((value & 0x7F | 0x80,)) + _encode_varint(value >> 7)


def _check_field_count(root: Any, data: bytes) -> None:
    count = 0
    messages = [(root, 0, len(data))]
    while messages:
        descriptor, offset, end = messages.pop()
        while offset < end:
            if (count := count + 1) > FIELDS_MAX:
                raise RpcError(Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
            tag, offset = _read_varint(data, offset)
            number, wire_type = divmod(tag & 0xFFFF_FFFF, 8)
            if wire_type == _VARINT:
                _, offset = _read_varint(data, offset)
            elif wire_type == _LENGTH_DELIMITED:
                size, offset = _read_varint(data, offset)
                field = descriptor.fields_by_number.get(number)
                if field is not None and field.message_type is not None:
                    messages.append((field.message_type, offset, offset + size))
                offset += size
            else:
                offset += _FIXED_SIZES.get(wire_type, 0)


def _read_varint(data: bytes, offset: int) -> tuple[int, int]:
    """Return the integer at `offset`, and the offset after it."""
    value = 0
    for index, byte in enumerate(data[offset : offset + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, offset + index + 1
    raise DecodeError("invalid integer")
