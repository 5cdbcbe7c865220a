"""Ranges of keys, and a total order for the values of a row's field."""

from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any, Final, NamedTuple
from uuid import UUID

from paxos_twisted.statemachine.values.parts import Alternatives, Constants, Part, Scalar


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

_ORDERED_CLASSES: Final = (bool, int, str, bytes, UUID, timedelta)


def make_sort_key(part: Part) -> SortKey:
    """Return the sort key for the values of a type.

    Python cannot compare every two valid values, such as None with a number, or a naive with an aware `datetime`. An
    index must accept every row, including those that were stored before it was declared.

    Raises:
        TypeError: The type has no order.
    """
    if isinstance(part, Alternatives):
        others = [member for member in part.members if member.cls is not NoneType]
        if len(others) == 1:
            sort_key = make_sort_key(others[0])
            return lambda value: () if value is None else (sort_key(value),)
    if isinstance(part, Constants):
        return lambda value: () if value is None else (type(value).__name__, _require(value, int | str))
    cls = part.cls
    if isinstance(part, Scalar) and issubclass(cls, Enum):
        return lambda value: _require(value, cls).value
    if cls is datetime:
        return lambda value: value if _require(value, datetime).tzinfo else value.replace(tzinfo=UTC)
    if cls is date:
        return lambda value: _require(value, date).toordinal()
    if cls is Decimal:
        return lambda value: Decimal("Infinity") if Decimal(_require(value, Decimal | int)).is_nan() else value
    if cls is float:
        return lambda value: _require(value, float | int)
    if cls in _ORDERED_CLASSES:
        return lambda value: _require(value, cls)
    raise TypeError("its values have no order")


def _require(value: Any, python_type: Any) -> Any:
    if not isinstance(value, python_type):
        raise TypeError(f"{value!r} cannot be compared with the indexed values")
    return value
