"""The fallback operation generator, which derives random operations from an application's types."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from msgspec import inspect

from paxos_twisted.apps.generator import OpGenerator, WorkloadProfile
from paxos_twisted.statemachine.optional import get_client_operations
from paxos_twisted.statemachine.state_machine import StateMachine

EXTRA_ITEMS_MAX: Final = 2
"""Maximum number of items in a generated sequence beyond its minimum length."""

ATTEMPTS_MAX: Final = 1000
"""Maximum number of attempts to draw a valid operation."""

_CONVERSIONS: Final[dict[type, Callable[[int], Any]]] = {
    inspect.AnyType: int,
    inspect.DecimalType: Decimal,
    inspect.UUIDType: lambda number: UUID(int=number),
    inspect.DateType: lambda number: date(2000, 1, 1) + timedelta(number),
    inspect.TimeDeltaType: lambda number: timedelta(seconds=number),
}
"""Functions that turn a small number into a value of each type."""

Choose = Callable[[int], int]
"""A function that picks a non-negative integer below its argument."""

Factory = Callable[[Choose, int], Any]
"""A function that builds a value, given the number of distinct values to use for each number or string."""


class TypeDrivenGenerator(OpGenerator):
    """A generator that draws every field from a few values, so that operations often conflict.

    It picks a method, and then one of the signatures that the method has had in any version. The earlier ones stand for
    clients that have not been upgraded. They are also all that a cluster accepts until an upgrade is finalized, so
    without them, the test load of `upgrade.yml` might get no result at all.

    Raises:
        LookupError: An operation has a field whose values cannot be derived from its type.
    """

    def __init__(self, application: StateMachine) -> None:
        methods = get_client_operations(application).values()
        try:
            factories = {op: _make_factory(inspect.type_info(op)) for op_types in methods for op in op_types}
        except RecursionError:
            raise LookupError("cannot generate values of a recursive type; define a subclass of OpGenerator") from None
        method_factories = [_make_union_factory([factories[op] for op in op_types]) for op_types in methods]
        self._make_op = _make_union_factory(method_factories)
        self._read_factories = [factory for op, factory in factories.items() if op in application.read_types]

    def generate(self, rand: Callable[[], float], profile: WorkloadProfile, client: int) -> Any:
        for _ in range(ATTEMPTS_MAX):
            with suppress(Exception):  # An argument may validate itself.
                return self._make_op(lambda count: int(rand() * count), profile.accounts)
        raise LookupError("cannot generate arguments that pass __post_init__; define a subclass of OpGenerator")

    def make_final_reads(self, keys: int) -> Sequence[Any]:
        def make_reads(index: int) -> Iterator[Any]:
            for make_read in self._read_factories:
                with suppress(Exception):
                    yield make_read(lambda count: index % count, keys)

        return [read for index in range(keys) for read in make_reads(index)]


def _make_factory(info: inspect.Type) -> Factory:
    match info:
        case inspect.Metadata():
            return _make_factory(info.type)
        case inspect.UnionType():
            return _make_union_factory([_make_factory(member) for member in info.types])
        case inspect.DictType() | inspect.FrozenDictType():
            make_key = _make_factory(info.key_type)
            make_value = _make_factory(info.value_type)
            cls = dict if isinstance(info, inspect.DictType) else frozendict
            return lambda choose, keys: cls({make_key(choose, keys): make_value(choose, keys)})
        case inspect.StructType() | inspect.NamedTupleType() | inspect.DataclassType() | inspect.TypedDictType():
            fields = {field.name: _make_factory(field.type) for field in info.fields}
            return lambda choose, keys: info.cls(**{name: make(choose, keys) for name, make in fields.items()})
        case inspect.TupleType():
            items = [_make_factory(item) for item in info.item_types]
            return lambda choose, keys: tuple(make(choose, keys) for make in items)
        case inspect.VarTupleType() | inspect.ListType():
            return _make_sequence_factory(info)
        case _:
            return _make_scalar_factory(info)


def _make_union_factory(members: Sequence[Factory]) -> Factory:
    return members[0] if len(members) == 1 else lambda choose, keys: members[choose(len(members))](choose, keys)


def _make_sequence_factory(info: inspect.VarTupleType | inspect.ListType) -> Factory:
    make_item = _make_factory(info.item_type)

    def make_sequence(choose: Choose, keys: int) -> Sequence[Any]:
        length = (info.min_length or 0) + choose(EXTRA_ITEMS_MAX + 1)
        items = [make_item(choose, keys) for _ in range(length)][: info.max_length]
        return items if isinstance(info, inspect.ListType) else tuple(items)

    return make_sequence


def _make_number_factory(info: inspect.IntType | inspect.FloatType) -> Factory:
    step = 1 if isinstance(info, inspect.IntType) else 2**-10
    lowest = info.ge if info.gt is None else info.gt + step
    highest = info.le if info.lt is None else info.lt - step
    first = max(lowest or 0, 0)
    convert = type(step)
    return lambda choose, keys: convert(min(first + choose(keys), first + keys if highest is None else highest))


def _make_scalar_factory(info: inspect.Type) -> Factory:
    values: Sequence[Any]
    match info:
        case inspect.StrType(pattern=None):
            return lambda choose, keys: str(choose(keys)).zfill(info.min_length or 0)[: info.max_length]
        case inspect.BytesType():
            return lambda choose, keys: (b"%d" % choose(keys)).zfill(info.min_length or 0)[: info.max_length]
        case inspect.IntType(multiple_of=None) | inspect.FloatType(multiple_of=None):
            return _make_number_factory(info)
        case _ if type(info) in _CONVERSIONS:
            return lambda choose, keys: _CONVERSIONS[type(info)](choose(keys))
        case inspect.DateTimeType():
            return lambda choose, keys: datetime(2000, 1, 1, tzinfo=UTC if info.tz else None) + timedelta(choose(keys))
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
