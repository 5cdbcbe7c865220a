"""The declared type of a row, a key, an argument, a result or an event.

A value arrives as its own class, or it is refused. The encoding alone cannot ensure that, because it is the same for a
`UUID` and its text, for a list and a tuple, and for any two classes with fields of the same types.
"""

from collections.abc import Callable, Container
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property
from operator import attrgetter
from types import BuiltinFunctionType, NoneType
from typing import Any, Final
from uuid import UUID

import msgspec

from paxos_twisted.common.limits import VALUE_NESTING_MAX
from paxos_twisted.statemachine.failures import LimitError
from paxos_twisted.statemachine.values import wire_types
from paxos_twisted.statemachine.values.annotations import UnsupportedTypeError, take_apart
from paxos_twisted.statemachine.values.normalizers import (
    TOO_DEEP,
    UNSTABLE_HOOK,
    Normalizer,
    make_normalizer,
    make_strict_normalizer,
)
from paxos_twisted.statemachine.values.parts import (
    Alternatives,
    Entries,
    Fields,
    Items,
    Part,
    Positions,
    Scalar,
    Untyped,
    walk,
)

INVALID_VALUE_ERRORS: Final = (TypeError, ValueError, OverflowError, msgspec.ValidationError)
"""What a normalizer raises."""

IMMUTABLE_SCALARS: Final = (NoneType, bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta)
_OTHER_SCALARS: Final = (bytearray, memoryview, msgspec.Raw, msgspec.msgpack.Ext)

_encode = msgspec.msgpack.Encoder().encode


class ValueType:
    """A type that can be replicated.

    Args:
        annotation: The type.
        name: What error messages call a value of it, such as "row" or the name of a parameter.

    Raises:
        UnsupportedTypeError: Its values cannot be encoded, or not in the same way on all replicas.
    """

    def __init__(self, annotation: Any, name: str) -> None:
        self.part = take_apart(annotation, name)
        self.name = name
        parts = list(walk(self.part, name))
        for path, part in parts:
            _check_part(path, part)
        for path, part in reversed(parts):  # The innermost part that msgspec refuses is the one at fault.
            _check_decodable(path, part)
        self.wire_type = wire_types.make_wire_type(self.part)
        """The type with which msgspec decodes the values."""
        self.is_native = wire_types.is_native(self.part)
        """Whether `pack` and `unpack` return their argument."""
        self.is_plainly_valid = _make_shortcut(self.part)
        """Return True for most valid values of simple types, several times faster than `check`."""

    def check(self, value: Any, extensions: Container[type] = ()) -> None:
        """Check the class of a value and of everything in it.

        Args:
            value: The value.
            extensions: Subclasses that may stand for their base class.

        Raises:
            TypeError: Something has another class than the declared one.
            LimitError: The value is nested too deeply.
        """
        if not self.is_plainly_valid(value) and (found := _find_mismatch(self.part, value, extensions, 0)):
            raise TypeError(f"`{self.name}{found[0]}` {found[1]}")

    def pack(self, value: Any) -> Any:
        """Convert a value that has passed `check` to the wire type."""
        return value if self.is_native else wire_types.pack(self.part, value)

    def unpack(self, value: Any) -> Any:
        """Convert a decoded value to the declared type."""
        return value if self.is_native else wire_types.unpack(self.part, value)

    def unpack_for_storage(self, value: Any) -> Any:
        """Like `unpack`, but raise `ValueError` if a snapshot would restore yet another value."""
        unpacked = self.unpack(value)
        if self._unpacks_with_hook and _encode(self.unpack(self.pack(unpacked))) != _encode(unpacked):
            raise ValueError(UNSTABLE_HOOK)
        return unpacked

    @cached_property
    def _unpacks_with_hook(self) -> bool:
        return not self.is_native and any(hasattr(part.cls, "__post_init__") for _, part in walk(self.part))

    @cached_property
    def normalize(self) -> Normalizer:
        """The result of `make_normalizer` for the wire type."""
        return make_normalizer(self.wire_type)

    @cached_property
    def normalize_strictly(self) -> Normalizer:
        """The result of `make_strict_normalizer` for the wire type."""
        return make_strict_normalizer(self.wire_type)

    def explain(self, value: Any) -> str:
        """Name the innermost field of a value that a normalizer refuses, and say why. Return "" if it accepts all."""
        found = _find_invalid_item(self.part, value)
        return f"`{self.name}{found[0]}`: {found[1]}" if found else ""


_VALUE_TYPES: Final[dict[tuple[Any, str, str], ValueType]] = {}


def get_value_type(annotation: Any, name: str) -> ValueType:
    """Return a `ValueType`, which is created once, because every snapshot that is loaded creates its tables again."""
    key = annotation, repr(annotation), name  # Equal types can differ in the order of their alternatives.
    try:
        value_type = _VALUE_TYPES.get(key)
    except TypeError:  # `Annotated` has metadata without a hash.
        return ValueType(annotation, name)
    return value_type or _VALUE_TYPES.setdefault(key, ValueType(annotation, name))


# Types


def _check_part(path: str, part: Part) -> None:
    if isinstance(part, Items) and part.cls is set:
        raise UnsupportedTypeError(path, "the order of a set differs between replicas; use a sorted tuple")
    if type(part) is Scalar and not (part.cls in (*IMMUTABLE_SCALARS, *_OTHER_SCALARS) or issubclass(part.cls, Enum)):
        raise UnsupportedTypeError(path, f"{part.name} cannot be encoded; use a frozen dataclass or a built-in type")
    if isinstance(part, Alternatives):
        names = [member.name for member in part.members if isinstance(member, Fields)]
        if not wire_types.is_native(part) and (repeated := [name for name in names if names.count(name) > 1]):
            raise UnsupportedTypeError(path, f"two alternatives are named {repeated[0]}; use a subclass for each")
    for field in part.fields if isinstance(part, Fields) else ():
        check_default(f"{path}.{field.name}", field.default, field.default_factory)


def check_default(path: str, default: Any, factory: Any = None) -> None:
    """Raise `UnsupportedTypeError` unless all replicas can encode the default of a field or a parameter alike."""
    if isinstance(factory, BuiltinFunctionType):  # Such as `time.time` or `datetime.now`.
        raise UnsupportedTypeError(path, "its default can differ between replicas; pass the value explicitly")
    try:
        _encode(None if default is msgspec.NODEFAULT or default is msgspec.UNSET else default)
    except (TypeError, ValueError, OverflowError) as error:
        raise UnsupportedTypeError(path, f"its default cannot be encoded: {error}") from None


def _check_decodable(path: str, part: Part) -> None:
    try:
        msgspec.msgpack.Decoder(wire_types.make_wire_type(part))
    except TypeError as error:
        problem = str(error)
        if isinstance(part, Alternatives):
            problem = (
                f"the encodings of {part.name} look alike; put each alternative into a frozen dataclass of its own"
            )
        elif isinstance(part, Untyped):
            problem = "in a union with Any, the encodings of all alternatives look alike; remove Any"
        raise UnsupportedTypeError(path, problem) from None


# Values


def _make_shortcut(part: Part) -> Callable[[Any], bool]:
    cls = part.cls
    if type(part) is Scalar:
        return lambda value: type(value) is cls
    inner = list(part.list_parts())
    if type(part) not in (Fields, Positions) or len(inner) < 2 or any(type(each) is not Scalar for _, each in inner):
        return lambda value: False
    classes = tuple(each.cls for _, each in inner)
    get_items = tuple if type(part) is Positions else attrgetter(*(name for name, _ in inner))
    return lambda value: type(value) is cls and tuple(map(type, get_items(value))) == classes


def _find_mismatch(part: Part, value: Any, extensions: Container[type], depth: int) -> tuple[str, str] | None:
    """Return the path to an item of the wrong class and a description of it, or None."""
    if type(part) is Alternatives:
        part = part.select(value, extensions) or part
    if not part.accepts(value, extensions):
        return "", _describe_mismatch(part, value)
    if depth > VALUE_NESTING_MAX:
        raise LimitError(TOO_DEEP)
    for name, inner, item in part.split(value):
        if type(item) is inner.cls and type(inner) is Scalar:
            continue
        if found := _find_mismatch(inner, item, extensions, depth + 1):
            return _format_step(name) + found[0], found[1]
    return None


def _describe_mismatch(part: Part, value: Any) -> str:
    actual = "None" if value is None else type(value).__name__
    if type(value) is tuple and part.cls is tuple:
        actual = f"tuple of {len(value)}"
    problem = f"is {actual}, but must be {part.name}"
    if isinstance(value, set | frozenset):
        return f"{problem}; the order of a set differs between replicas, so sort it"
    if isinstance(part, Untyped):
        return f"{problem}; declare its type"
    if isinstance(part, Fields) and part.cls in type(value).__mro__:
        return f"{problem}, as which it would arrive; to allow it, declare the union {part.name} | {actual}"
    if isinstance(part, Items | Entries) and isinstance(
        value, list | tuple if isinstance(part, Items) else dict | frozendict
    ):
        return f"{problem}; convert it with {part.name}()"
    return problem


def _find_invalid_item(part: Part, value: Any) -> tuple[str, str] | None:
    """Return the path to the innermost item that its type's normalizer refuses and the reason, or None."""
    if isinstance(part, Alternatives):
        part = part.select(value) or part
    try:
        get_value_type(part.annotation, "").normalize(wire_types.pack(part, value))
    except INVALID_VALUE_ERRORS as error:
        for name, inner, item in part.split(value) if part.accepts(value) else ():
            if found := _find_invalid_item(inner, item):
                return _format_step(name) + found[0], found[1]
        return "", str(error)
    return None


def _format_step(name: str | int) -> str:
    return f"[{name}]" if isinstance(name, int) else f".{name}"
