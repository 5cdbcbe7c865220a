"""Ranges of keys, and a total order for the values of a row's field."""

from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import inspect


class _Top:
    """A value that is greater than every other. Appended to a tuple, it ends the range of that prefix."""

    def __lt__(self, other: object) -> bool:
        return False

    def __gt__(self, other: object) -> bool:
        return other is not self


_TOP: Final = _Top()


class KeyRange(NamedTuple):
    """The keys from `start` up to, but excluding, `stop`. None is no bound."""

    start: Any = None
    stop: Any = None

    def within(self, prefix: tuple[Any, ...]) -> KeyRange:
        """Return the part of this range whose keys start with `prefix`."""
        if not prefix:
            return self
        end = (*prefix, _TOP)
        return KeyRange(
            prefix if self.start is None else max(self.start, prefix), end if self.stop is None else min(self.stop, end)
        )


SortKey = Callable[[Any], Any]
"""Maps a value to one that can be compared with all others, or raises `TypeError` if it has the wrong type."""

_ORDERED_TYPES: Final[dict[type, Any]] = {
    inspect.BoolType: bool,
    inspect.IntType: int,
    inspect.FloatType: float | int,
    inspect.StrType: str,
    inspect.BytesType: bytes,
    inspect.UUIDType: UUID,
    inspect.TimeDeltaType: timedelta,
}


def make_sort_key(info: inspect.Type) -> SortKey:
    """Return the sort key for the values of a type.

    Python cannot compare every two valid values, such as None with a number, or a naive with an aware `datetime`. An
    index must accept every row, including those that were stored before it was declared.

    Raises:
        TypeError: The type has no order.
    """
    match info:
        case inspect.Metadata():
            return make_sort_key(info.type)
        case inspect.UnionType(types=(inspect.NoneType(), other) | (other, inspect.NoneType())):
            sort_key = make_sort_key(other)
            return lambda value: () if value is None else (sort_key(value),)
        case inspect.EnumType(cls=cls):
            return lambda value: _require(value, cls).value
        case inspect.LiteralType():
            return lambda value: () if value is None else (type(value).__name__, _require(value, int | str))
        case inspect.DateTimeType():
            return lambda value: value if _require(value, datetime).tzinfo else value.replace(tzinfo=UTC)
        case inspect.DateType():
            return lambda value: _require(value, date).toordinal()
        case inspect.DecimalType():
            return lambda value: Decimal("Infinity") if Decimal(_require(value, Decimal | int)).is_nan() else value
    if (python_type := _ORDERED_TYPES.get(type(info))) is None:
        raise TypeError("its values have no order")
    return lambda value: _require(value, python_type)


def _require(value: Any, python_type: Any) -> Any:
    if not isinstance(value, python_type):
        raise TypeError(f"{value!r} cannot be compared with the indexed values")
    return value
