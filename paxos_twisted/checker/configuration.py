"""What the linearization search keeps between events: pending operations, configurations and its budget."""

from collections.abc import Hashable
from typing import NamedTuple

from paxos_twisted.apps.model import State

Cuts = tuple[int, ...]
"""For each key, the time of its latest overwrite, or 0 if no operation that awaits its response is older.

Operations that were invoked before that time can still be placed in front of the overwrite. See `extension`.
"""

Config = tuple[State, int, Cuts]
"""The values of some keys, a bitmask of the pending operations that are already linearized, and the keys' cuts."""


class Task[Op, Result](NamedTuple):
    """An operation to linearize."""

    op: Op
    result: Result | None
    """The observed result, or None if the outcome is unknown."""
    origin: int
    """Index of the history operation that this task was derived from."""


class BudgetExhaustedError(Exception):
    """The search has used up its step budget."""


class Budget:
    """A counter of remaining search steps, which serves as a deterministic time limit."""

    __slots__ = ("remaining",)

    def __init__(self, steps: int) -> None:
        self.remaining = steps

    def consume(self, steps: int) -> None:
        """Deduct `steps` from the budget.

        Raises:
            BudgetExhaustedError: Fewer than `steps` steps remain.
        """
        self.remaining -= steps
        if self.remaining < 0:
            raise BudgetExhaustedError


class PendingOp[Op, Result]:
    """An invoked operation that is not yet linearized in every configuration."""

    __slots__ = (
        "bit",
        "duplicate_of",
        "invoked_at",
        "is_read",
        "is_retired",
        "keys",
        "known_steps",
        "op",
        "overwrite",
        "rank",
        "result",
        "task_id",
    )

    def __init__(
        self, task_id: int, task: Task[Op, Result], keys: tuple[Hashable, ...], bit: int, is_read: bool
    ) -> None:
        self.task_id = task_id
        self.op = task.op
        self.result = task.result
        self.keys = keys
        self.bit = bit
        self.is_read = is_read
        self.invoked_at = 0
        """The time of the invocation, counted in events."""
        self.overwrite: State | None = None
        """The state that the operation leaves behind whatever it finds, if it is an overwrite."""
        self.known_steps: dict[State, State | None] | None = None
        """The results of `Model.step` so far, if overwrites make it likely that the same states are tried again."""
        self.is_retired = False
        """Whether the operation is linearized in every configuration."""
        self.rank: int | None = None
        """Position in the order required by a `RankedModel` model, or None if the operation is unranked."""
        self.duplicate_of: PendingOp[Op, Result] | None = None
        """An identical unknown operation that was invoked earlier. By symmetry, that one is linearized first."""


class VisitedSet:
    """A set of visited configurations, which also covers the configurations that they dominate."""

    __slots__ = ("_budget", "_unknown_bits", "_unknown_masks")

    def __init__(self, unknown_bits: list[int], budget: Budget) -> None:
        self._unknown_bits = sum(unknown_bits)
        self._unknown_masks: dict[Config, list[int]] = {}
        self._budget = budget

    def add_if_new(self, values: State, linearized: int, cuts: Cuts) -> bool:
        """Add a configuration and return True, unless a visited configuration equals or dominates it."""
        unknown_mask = linearized & self._unknown_bits
        visited_masks = self._unknown_masks.get((values, linearized ^ unknown_mask, cuts))
        if visited_masks is None:
            self._unknown_masks[values, linearized ^ unknown_mask, cuts] = [unknown_mask]
            return True
        self._budget.consume(len(visited_masks) >> 4)
        if any(other & unknown_mask == other for other in visited_masks):
            return False
        visited_masks.append(unknown_mask)
        return True
