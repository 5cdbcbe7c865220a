"""Rows that come from outside (`paxosctl restore` of lines) may be any. An application says which it cannot have."""

from collections.abc import Iterator
from typing import Any, Final, Protocol, runtime_checkable

from paxos_twisted.statemachine.table import Table

COUNT_MAX: Final = 2**62
"""A position, a counter or a time: it can go on growing, and still fits 64 bits."""

WrongRow = tuple[Table[Any, Any], Any, str]
"""A table, a key, and what is wrong with that row."""


@runtime_checkable
class ChecksRows(Protocol):
    """An application whose rows need more than their types."""

    def wrong_rows(self) -> Iterator[WrongRow]:
        """Those that no operations can have left. Only the first one is asked for, before `derive`."""
        ...


def are_counts(*numbers: int) -> bool:
    """Whether each can be a position, a counter or a time."""
    return all(0 <= number <= COUNT_MAX for number in numbers)
