"""Validation of untrusted table rows, such as those that `paxosctl restore` imports from JSON lines."""

from collections.abc import Iterator
from typing import Any, Final, Protocol, runtime_checkable

from paxos_twisted.statemachine.table import Table

COUNT_MAX: Final = 2**62
"""Maximum imported position, counter or timestamp. It leaves headroom for growth within 64 bits."""

WrongRow = tuple[Table[Any, Any], Any, str]
"""A (table, key, error message) tuple."""


@runtime_checkable
class ChecksRows(Protocol):
    """An application whose rows have constraints beyond their types."""

    def wrong_rows(self) -> Iterator[WrongRow]:
        """Yield the rows that no sequence of operations could have produced.

        The caller consumes only the first one, and does so before calling `rebuild_indexes`.
        """
        ...


def are_counts(*numbers: int) -> bool:
    """Return whether all numbers are in range for a position, counter or timestamp."""
    return all(0 <= number <= COUNT_MAX for number in numbers)
