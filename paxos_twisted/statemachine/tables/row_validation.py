"""Validation of untrusted table rows, such as those that `paxosctl restore` imports from JSON lines."""

from collections.abc import Iterator
from typing import Any, Final, Protocol, runtime_checkable

from paxos_twisted.statemachine.tables.table import Table

COUNTER_MAX: Final = 2**62
"""Maximum imported position, counter or timestamp. It leaves headroom for growth within 64 bits."""

InvalidRow = tuple[Table[Any, Any], Any, str]
"""A (table, key, error message) tuple."""


@runtime_checkable
class RowValidator(Protocol):
    """An application whose rows have constraints beyond their types."""

    def find_invalid_rows(self) -> Iterator[InvalidRow]:
        """Yield the rows that no sequence of operations could have produced.

        The caller consumes only the first one, and does so before calling `rebuild_indexes`.
        """
        ...


def are_valid_counters(*numbers: int) -> bool:
    """Return whether all numbers are in range for a position, counter or timestamp."""
    return all(0 <= number <= COUNTER_MAX for number in numbers)
