"""The pace at which a node works off a backlog of due operations, such as many timers with one deadline."""

from collections.abc import Collection, Hashable, Sequence
from typing import Final

from paxos_twisted.common.limits import DUE_OPERATIONS_MAX

BATCH_S: Final = 0.05
"""The time that one batch should take to apply. A client's command waits for at most one batch."""

FIRST_BATCH_SIZE: Final = 16
"""The size of a batch whose operations have not been timed yet."""


class DuePacer:
    """Limiter that keeps one batch of operations in flight, and sizes each by the time that the previous one took."""

    def __init__(self) -> None:
        self._batch_size = FIRST_BATCH_SIZE
        self._unapplied: set[Hashable] = set()
        self._has_backlog = False
        self._timed_count = 0
        self._timed_s = 0.0

    @property
    def has_unapplied(self) -> bool:
        """Whether a batch is in flight."""
        return bool(self._unapplied)

    def select[Op: Hashable](self, due: Sequence[Op], waiting: Collection[Op]) -> list[Op]:
        """Return the operations to propose now.

        Args:
            due: The operations that are due, most urgent first.
            waiting: Those of them that were proposed so recently that they must not be proposed again.
        """
        if not due:  # The next backlog may consist of much slower operations.
            self._batch_size = FIRST_BATCH_SIZE
        self._unapplied.intersection_update(waiting)  # The others were lost, or another node's proposal was faster.
        candidates = [op for op in due if op not in waiting]
        selected = candidates[: max(self._batch_size - len(self._unapplied), 0)]
        self._unapplied.update(selected)
        # An application lists only the first operations, so a full list may hide more.
        self._has_backlog = len(selected) < len(candidates) or len(due) >= DUE_OPERATIONS_MAX
        return selected

    def on_applied(self, ops: Sequence[Hashable], seconds: float) -> bool:
        """Record that proposed operations took `seconds` to apply, and return whether the next batch should follow.

        Without a backlog, it waits for the regular poll. A timer that always sets itself again would otherwise keep
        the cluster fully busy.
        """
        self._unapplied.difference_update(ops)
        self._timed_count += len(ops)
        self._timed_s += seconds
        if self._unapplied:
            return False
        affordable = BATCH_S * self._timed_count / self._timed_s if self._timed_s else DUE_OPERATIONS_MAX
        self._batch_size = max(min(int(affordable), DUE_OPERATIONS_MAX), 1)
        self._timed_count = 0
        self._timed_s = 0.0
        return self._has_backlog
