"""The fallback operation generator, which derives random operations from an application's types."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from msgspec import inspect

from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.statemachine.application import Application

EXTRA_ITEMS_MAX: Final = 2
"""Maximum number of items in a generated sequence beyond its minimum length."""

Choose = Callable[[int], int]
"""A function that picks a non-negative integer below its argument."""

Factory = Callable[[Choose, int], Any]
"""A function that builds a value, given the number of distinct values to use for each number or string."""


class TypeDrivenGenerator(OpGenerator):
    """A generator that draws every field from a few values, so that operations often conflict.

    Raises:
        LookupError: An operation has a field whose values cannot be derived from its type.
    """

    def __init__(self, application: Application) -> None:
        self._make_op = _make_factory(inspect.type_info(application.op_type))
        self._read_factories = [_make_factory(inspect.type_info(read)) for read in application.read_types]

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> Any:
        return self._make_op(lambda count: int(rand() * count), profile.accounts)

    def make_final_reads(self, keys: int) -> Sequence[Any]:
        def make_reads(index: int) -> list[Any]:
            return [make_read(lambda count: index % count, keys) for make_read in self._read_factories]

        return [read for index in range(keys) for read in make_reads(index)]


def _make_factory(info: inspect.Type) -> Factory:
    match info:
        case inspect.Metadata():
            return _make_factory(info.type)
        case inspect.UnionType():
            members = [_make_factory(member) for member in info.types]
            return lambda choose, keys: members[choose(len(members))](choose, keys)
        case inspect.StructType():
            fields = {field.name: _make_factory(field.type) for field in info.fields}
            return lambda choose, keys: info.cls(**{name: make(choose, keys) for name, make in fields.items()})
        case inspect.TupleType():
            items = [_make_factory(item) for item in info.item_types]
            return lambda choose, keys: tuple(make(choose, keys) for make in items)
        case inspect.VarTupleType() | inspect.ListType():
            return _make_sequence_factory(info)
        case _:
            return _make_scalar_factory(info)


def _make_sequence_factory(info: inspect.VarTupleType | inspect.ListType) -> Factory:
    make_item = _make_factory(info.item_type)

    def make_sequence(choose: Choose, keys: int) -> Sequence[Any]:
        length = (info.min_length or 0) + choose(EXTRA_ITEMS_MAX + 1)
        items = [make_item(choose, keys) for _ in range(length)][: info.max_length]
        return items if isinstance(info, inspect.ListType) else tuple(items)

    return make_sequence


def _make_scalar_factory(info: inspect.Type) -> Factory:
    values: Sequence[Any]
    match info:
        case inspect.StrType(pattern=None):
            return lambda choose, keys: str(choose(keys)).zfill(info.min_length or 0)[: info.max_length]
        case inspect.BytesType():
            return lambda choose, keys: (b"%d" % choose(keys)).zfill(info.min_length or 0)[: info.max_length]
        case inspect.IntType(multiple_of=None):
            lowest = info.ge if info.gt is None else info.gt + 1
            highest = info.le if info.lt is None else info.lt - 1
            first = max(lowest or 0, 0)
            return lambda choose, keys: min(first + choose(keys), first + keys if highest is None else highest)
        case inspect.NoneType():
            values = (None,)
        case inspect.BoolType():
            values = (False, True)
        case inspect.LiteralType():
            values = info.values
        case inspect.EnumType():
            values = list(info.cls)
        case _:
            raise LookupError(f"cannot generate random values of {info}; define a subclass of OpGenerator")
    return lambda choose, keys: values[choose(len(values))]
