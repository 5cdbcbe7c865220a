"""The parts of a type, as `annotations.take_apart` finds them. Each knows which values belong to it.

A container can `split` a value into its items and `join` them again. Checking a value, converting it and finding the
field that is at fault are all traversals with these two methods.
"""

import dataclasses
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from itertools import chain, count, repeat
from typing import Any, Final, NamedTuple

import msgspec

_FLOAT_INTEGER_MAX: Final = 2**53
"""The largest integer up to which a `float` represents all of them."""

Item = tuple[str | int, "Part", Any]
"""The name or position of an item within a value, its type and the item itself."""


@dataclass(eq=False)
class Part:
    """A type. Types can contain themselves, so parts are compared by identity."""

    annotation: Any
    """The type as it was written, with its type variables replaced."""
    cls: Any = None
    """The class of the values after decoding, or None if there are several."""
    constraints: tuple[msgspec.Meta, ...] = dataclasses.field(default=(), kw_only=True)
    is_misread: bool = dataclasses.field(default=False, kw_only=True)
    """Whether msgspec would misunderstand `annotation`."""

    @property
    def name(self) -> str:
        """The type's name in messages."""
        return "None" if self.cls is type(None) else str(self.cls.__name__)

    def list_parts(self) -> Iterable[tuple[str, Part]]:
        """Return the types directly inside this one, each with the name of its field or ""."""
        return ()

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        """Return whether a value has this type's class, whatever its items are.

        Args:
            value: The value.
            extensions: Subclasses that may stand for their base class.
        """
        return type(value) is self.cls

    def split(self, value: Any) -> Iterable[Item]:
        """Return the items of a value that this type accepts."""
        return ()

    def join(self, items: list[tuple[str | int, Any]]) -> Any:
        """Build a value from items in the order of `split`, each with its name or position."""
        raise NotImplementedError


class Scalar(Part):
    """A type without items, such as `int` or an `Enum`."""

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        # An integer stands for the equal `float` or `Decimal`, as in a default of 0 or the sum of no numbers.
        if type(value) is int and self.cls in (float, Decimal):
            return self.cls is Decimal or abs(value) <= _FLOAT_INTEGER_MAX
        return type(value) is self.cls


@dataclass(eq=False, kw_only=True)
class Constants(Part):
    """A `Literal`."""

    values: tuple[Any, ...]

    @property
    def name(self) -> str:
        return " or ".join(map(repr, self.values))

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        return any(type(value) is type(constant) and value == constant for constant in self.values)


@dataclass(eq=False, kw_only=True)
class Untyped(Part):
    """`Any`, which can hold only the classes that MessagePack itself tells apart."""

    is_key: bool = False
    """Whether the value is the key of a mapping, where an array is decoded as a tuple instead of a list."""

    @property
    def name(self) -> str:
        array = "tuple" if self.is_key else "list, dict"
        return f"one that Any can hold (None, bool, int, float, str, bytes, {array} or an aware datetime)"

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        cls = type(value)
        if cls is datetime:
            return value.tzinfo is not None
        containers = (tuple,) if self.is_key else (list, dict)
        return cls in (type(None), bool, int, float, str, bytes, msgspec.msgpack.Ext, *containers)

    def split(self, value: Any) -> Iterable[Item]:
        if type(value) is dict:
            return _split_mapping(Untyped(Any, is_key=True), self, value)
        return zip(count(), repeat(self), value) if type(value) in (list, tuple) else ()


@dataclass(eq=False, kw_only=True)
class Alternatives(Part):
    """A union. Its members are never unions themselves."""

    members: tuple[Part, ...]

    @property
    def name(self) -> str:
        return " or ".join(member.name for member in self.members)

    def list_parts(self) -> Iterable[tuple[str, Part]]:
        return (("", member) for member in self.members)

    def select(self, value: Any, extensions: Container[type] = ()) -> Part | None:
        """Return the member to which a value belongs, or None."""
        for member in self.members:
            if type(value) is member.cls:
                return member
        members = self.members
        # msgspec would decode an integer as whichever of these it prefers, so it cannot stand for one of them.
        if (
            type(value) is int
            and sum(isinstance(each, Scalar) and issubclass(each.cls, float | Decimal | Enum) for each in members) > 1
        ):
            members = tuple(each for each in members if isinstance(each, Constants))
        return next((member for member in members if member.accepts(value, extensions)), None)

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        return self.select(value, extensions) is not None


@dataclass(eq=False, kw_only=True)
class Items(Part):
    """A list, a set or a tuple of any length."""

    item: Part
    is_abstract: bool = False
    """Whether it was declared as an interface such as `Sequence`, which promises no particular class."""

    def list_parts(self) -> Iterable[tuple[str, Part]]:
        return (("", self.item),)

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        return isinstance(value, list | tuple) if self.is_abstract else type(value) is self.cls

    def split(self, value: Any) -> Iterable[Item]:
        return zip(count(), repeat(self.item), value)

    def join(self, items: list[tuple[str | int, Any]]) -> Any:
        return self.cls(item for _, item in items)


@dataclass(eq=False, kw_only=True)
class Positions(Part):
    """A tuple of a fixed length."""

    items: tuple[Part, ...]

    @property
    def name(self) -> str:
        return f"tuple of {len(self.items)}"

    def list_parts(self) -> Iterable[tuple[str, Part]]:
        return (("", item) for item in self.items)

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        return type(value) is tuple and len(value) == len(self.items)

    def split(self, value: Any) -> Iterable[Item]:
        return zip(count(), self.items, value)

    def join(self, items: list[tuple[str | int, Any]]) -> Any:
        return tuple(item for _, item in items)


@dataclass(eq=False, kw_only=True)
class Entries(Part):
    """A `dict` or a `frozendict`."""

    key: Part
    value: Part
    is_abstract: bool = False
    """Whether it was declared as an interface such as `Mapping`, which promises no particular class."""

    def list_parts(self) -> Iterable[tuple[str, Part]]:
        return ("", self.key), ("", self.value)

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        return isinstance(value, dict | frozendict) if self.is_abstract else type(value) is self.cls

    def split(self, value: Any) -> Iterable[Item]:
        return _split_mapping(self.key, self.value, value)

    def join(self, items: list[tuple[str | int, Any]]) -> Any:
        flat = [item for _, item in items]
        return self.cls(zip(flat[::2], flat[1::2], strict=True))


def _split_mapping(key: Part, value: Part, mapping: Mapping[Any, Any]) -> Iterator[Item]:
    """Yield keys and values in turn. They are not named by their keys, which may be another user's data."""
    return chain.from_iterable((("key", key, k), ("value", value, v)) for k, v in mapping.items())


class Field(NamedTuple):
    """A field of a class."""

    name: str
    part: Part
    default: Any = msgspec.NODEFAULT
    default_factory: Callable[[], Any] | None = None

    @property
    def is_optional(self) -> bool:
        """Whether the field has a default."""
        return self.default is not msgspec.NODEFAULT or self.default_factory is not None


@dataclass(eq=False)
class Fields(Part):
    """A dataclass, a `Record`, a `Message`, a named tuple or a class of attrs."""

    fields: Sequence[Field] = ()

    @property
    def is_frozen(self) -> bool:
        """Whether a value cannot be changed in place."""
        if dataclasses.is_dataclass(self.cls):
            return bool(self.cls.__dataclass_params__.frozen)  # type: ignore[union-attr]
        return issubclass(self.cls, tuple) or (
            issubclass(self.cls, msgspec.Struct) and self.cls.__struct_config__.frozen
        )

    @property
    def is_positional(self) -> bool:
        """Whether a value is encoded as an array."""
        return issubclass(self.cls, tuple) or (
            issubclass(self.cls, msgspec.Struct) and self.cls.__struct_config__.array_like
        )

    @property
    def tag(self) -> str | int | None:
        """What the encoding contains to name the class, if anything."""
        return self.cls.__struct_config__.tag if issubclass(self.cls, msgspec.Struct) else None

    def list_parts(self) -> Iterable[tuple[str, Part]]:
        return ((field.name, field.part) for field in self.fields)

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        return type(value) is self.cls or (type(value) in extensions and isinstance(value, self.cls))

    def split(self, value: Any) -> Iterable[Item]:
        return [
            (name, part, item)
            for name, part, _, _ in self.fields
            if (item := getattr(value, name, msgspec.UNSET)) is not msgspec.UNSET
        ]

    def join(self, items: list[tuple[str | int, Any]]) -> Any:
        if not dataclasses.is_dataclass(self.cls):
            prefix = "_" if hasattr(self.cls, "__attrs_attrs__") else ""  # attrs strips it from its parameters.
            return self.cls(**{str(name).lstrip(prefix): item for name, item in items})
        # This is how msgspec builds a dataclass. Its `__init__` may be handwritten, or lack some of the fields.
        value: Any = object.__new__(self.cls)  # type: ignore[arg-type]
        for name, item in items:
            object.__setattr__(value, str(name), item)
        if hasattr(value, "__post_init__"):
            value.__post_init__()
        return value


class Keywords(Fields):
    """A `TypedDict`. An optional key has the default `UNSET`."""

    def accepts(self, value: Any, extensions: Container[type] = ()) -> bool:
        required = {field.name for field in self.fields if not field.is_optional}
        return type(value) is dict and required <= value.keys() <= {field.name for field in self.fields}

    def split(self, value: Any) -> Iterable[Item]:
        if type(value) is not dict:  # It is a stand-in.
            return super().split(value)
        return [(name, part, value[name]) for name, part, _, _ in self.fields if name in value]


def walk(part: Part, path: str = "") -> Iterator[tuple[str, Part]]:
    """Yield a type and each type inside it once, with the names of the fields that lead there, as in "owner.name"."""
    visited = set()
    pending = [(path, part)]
    while pending:
        path, part = pending.pop()
        if part not in visited:
            visited.add(part)
            yield path, part
            pending += reversed([(f"{path}.{name}".strip("."), inner) for name, inner in part.list_parts()])


def is_equivalent(a: Part, b: Part, assumed: frozenset[tuple[Part, Part]] = frozenset()) -> bool:
    """Return whether two types are the same to a type checker, which ignores aliases, constraints and order in unions.

    Args:
        a: One type.
        b: The other one.
        assumed: The pairs whose comparison is in progress, because a type can contain itself.
    """
    if (a, b) in assumed:
        return True
    assumed |= {(a, b)}
    ours, theirs = ([inner for _, inner in part.list_parts()] for part in (a, b))
    if (type(a), a.cls, len(ours)) != (type(b), b.cls, len(theirs)):
        return False
    if isinstance(a, Constants) and isinstance(b, Constants):
        return {*a.values} == {*b.values}
    if isinstance(a, Alternatives):
        return all(any(is_equivalent(member, other, assumed) for other in theirs) for member in ours)
    return all(is_equivalent(*pair, assumed) for pair in zip(ours, theirs, strict=True))
