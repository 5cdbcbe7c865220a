"""Random types with values that belong to them, and an application that passes a value through every position."""

import dataclasses
import types
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from itertools import count
from random import Random
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, TypeAliasType, TypedDict, TypeVar, Union
from uuid import UUID

import msgspec

from paxos_twisted.api import Application, Message, Meta, Record, Table, Topic, command


class Color(Enum):
    RED = "red"


class Size(StrEnum):
    SMALL = "small"


class Level(IntEnum):
    LOW = 1


SCALARS = {
    type(None): [None],
    bool: [True, False],
    int: [0, 1, -(2**63)],
    float: [1.0, -2.5],
    str: ["", "1", "red", "2027-01-09", str(UUID(int=1))],
    bytes: [b"", b"0123456789abcdef"],
    Decimal: [Decimal(1), Decimal("2.50")],
    UUID: [UUID(int=1)],
    date: [date(2027, 1, 9)],
    datetime: [datetime(2027, 1, 9), datetime(2027, 1, 9, tzinfo=UTC)],
    time: [time(9, 30)],
    timedelta: [timedelta(seconds=90)],
    Color: [Color.RED],
    Size: [Size.SMALL],
    Level: [Level.LOW],
    Literal["red", 1]: ["red", 1],
    Any: [None, 1, "a", [1, {"a": b""}]],
}

T = TypeVar("T")
U = TypeVar("U")
NUMBERS = count()


class Generated(NamedTuple):
    annotation: Any
    make: Callable[[], Any]


class TypeGenerator:
    """A source of types. With `error_rate`, a value or one of its items is sometimes of a similar but wrong class."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.error_rate = 0.0

    def generate(self, depth: int) -> Generated:
        kinds = [self._scalar]
        if depth:
            kinds += [self._sequence, self._pair, self._mapping, self._wrapper, self._generic]
            kinds += [self._union, self._class, self._union_of_classes] * 2
        annotation, make = self.rng.choice(kinds)(depth - 1)
        return Generated(annotation, lambda: self._spoil(make()) if self.rng.random() < self.error_rate else make())

    def _spoil(self, value: Any) -> Any:
        cls = type(value)
        if cls in (list, tuple, dict, frozendict):
            return {list: tuple, tuple: list, dict: frozendict, frozendict: dict}[cls](value)
        if (fields := get_fields(value)) is not None:
            return types.new_class("Sub", (cls,))(**fields)
        return self.rng.choice(self.rng.choice(list(SCALARS.values())))

    def _scalar(self, depth: int) -> Generated:
        annotation = self.rng.choice(list(SCALARS))
        return Generated(annotation, lambda: self.rng.choice(SCALARS[annotation]))

    def _sequence(self, depth: int) -> Generated:
        item, make = self.generate(depth)
        annotation, cls = self.rng.choice([(list[item], list), (tuple[item, ...], tuple), (tuple[item, ...], tuple)])
        return Generated(annotation, lambda: cls(make() for _ in range(self.rng.randrange(3))))

    def _pair(self, depth: int) -> Generated:
        first, second = self.generate(depth), self.generate(depth)
        swapped = TypeAliasType("Swapped", tuple[U, T], type_params=(T, U))
        choices = tuple[first.annotation, second.annotation], swapped[second.annotation, first.annotation]
        return Generated(self.rng.choice(choices), lambda: (first.make(), second.make()))

    def _mapping(self, depth: int) -> Generated:
        key = self.rng.choice([str, int, UUID, Color])
        value, make = self.generate(depth)
        cls = self.rng.choice([dict, frozendict, frozendict])
        return Generated(cls[key, value], lambda: cls({each: make() for each in SCALARS[key]}))

    def _wrapper(self, depth: int) -> Generated:
        inner, make = self.generate(depth)
        choices = Annotated[inner, "note"], Annotated[inner, Meta(title="a")], TypeAliasType("Alias", inner)
        return Generated(self.rng.choice([*choices, NewType("New", inner)]), make)

    def _union(self, depth: int, make_member: Any = None) -> Generated:
        members = [(make_member or self.generate)(depth) for _ in range(self.rng.randint(2, 3))]
        return Generated(Union[*(each.annotation for each in members)], lambda: self.rng.choice(members).make())

    def _union_of_classes(self, depth: int) -> Generated:
        return self._union(depth, self._class)

    def _class(self, depth: int) -> Generated:
        fields = {name: self.generate(depth) for name in ("kind", "b")[: self.rng.randrange(3)]}
        annotations = [(name, field.annotation) for name, field in fields.items()]
        name = f"Class{next(NUMBERS)}"
        cls = self.rng.choice(
            [
                dataclasses.make_dataclass(name, annotations, frozen=True),
                dataclasses.make_dataclass(name, annotations, frozen=True, slots=True),
                msgspec.defstruct(name, annotations, bases=(Record,)),
                msgspec.defstruct(name, annotations, bases=(Message,)),
                NamedTuple(name, annotations),
                TypedDict(name, dict(annotations)),
            ]
        )
        return Generated(cls, lambda: cls(**{name: field.make() for name, field in fields.items()}))

    def _generic(self, depth: int) -> Generated:
        inner, make = self.generate(depth)
        box = dataclasses.make_dataclass(f"Box{next(NUMBERS)}", [("item", T)], bases=(Generic[T],), frozen=True)
        derived = types.new_class(f"Derived{next(NUMBERS)}", (box[inner],))
        annotation, cls = self.rng.choice([(box[inner], box), (derived, derived)])
        return Generated(annotation, lambda: cls(make()))


def get_fields(value: Any) -> dict[str, Any] | None:
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.asdict(value)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    return value._asdict() if hasattr(value, "_asdict") else None


def is_identical(given: Any, received: Any) -> bool:
    """Return whether two values are equal and have the same classes throughout. An integer may be widened."""
    if type(given) is int and type(received) in (float, Decimal):
        return bool(given == received)
    if type(given) is not type(received):
        return False
    if (fields := get_fields(given)) is not None:
        return is_identical(fields, get_fields(received))
    if isinstance(given, dict | frozendict):
        return len(given) == len(received) and all(is_identical(given[key], received[key]) for key in given)
    if isinstance(given, list | tuple):
        return len(given) == len(received) and all(map(is_identical, given, received, strict=True))
    return bool(given == received)


def define_echo(annotation: Any, values: list[Any], *, is_stored: bool) -> Any:
    """Return an application that receives a value, or takes it from `values` and returns, stores or publishes it."""

    class Echo(Application):
        def __init__(self) -> None:
            if is_stored:
                self.rows = Table("rows", int, annotation)
                self.feed = Topic("feed", annotation)

        @command
        def receive(self, value: annotation) -> None:
            values.append(value)

        @command
        def give(self) -> annotation:
            return values[0]

        @command
        def store(self) -> None:
            self.rows[0] = values[0]

        @command
        def publish(self) -> None:
            self.feed.publish(values[0])

    return Echo
