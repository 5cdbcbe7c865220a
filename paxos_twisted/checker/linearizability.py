"""Staged linearizability checker. See `docs/linearizability.md`.

The problem is NP-complete [Gibbons & Korach 1997], so the search runs in stages of increasing cost:

1. *lazy* tries only a few operations with unknown outcomes. Success proves linearizability. Failure proves a
   violation only if nothing was pruned.
2. *parts* checks the projection of the history onto a few keys, using the model's weaker per-key operations.
   Failure proves a violation and yields a short counterexample.
3. *wider* raises the limits of the lazy stage, and *complete* removes them.

The budget counts model steps instead of time, so the verdict is the same on every host.
"""

from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Generic

from paxos_twisted.apps.model import Model, Op, Operation, Prepared, Result
from paxos_twisted.checker.history import History
from paxos_twisted.checker.search import COMPLETE, Budget, BudgetExhausted, Dead, Level, Search, Task
from paxos_twisted.checker.verdict import Outcome, Reached, Verdict, Violation

BUDGET_STEPS = 10_000_000
"""Default step budget: 30 to 60 seconds on one core. A typical history needs a few steps per operation."""

LAZY = Level(slack=0, unseen_max=3, nodes_max=5_000, width=256)
WIDER = Level(slack=1, unseen_max=6, nodes_max=100_000, width=8_192)

SHORTEN_STEPS = 200_000
SHORTEN_KEYS_MAX = 16
"""Maximum number of keys to try removing from a counterexample. Shrinking does not count against the budget."""

FAILED_SHOWN = 4
"""Maximum number of failed operations in an explanation."""


def check_linearizable(
    model: Model[Op, Result], history: History[Op, Result], budget: int = BUDGET_STEPS
) -> Verdict[Op, Result]:
    """Search for a linearization of `history`, using at most `budget` steps of `model`.

    An operation with an unknown outcome may take effect at any time after its invocation, or never. A failed operation
    never takes effect.
    """
    return _Check(model, history, budget).run()


class _Check(Generic[Op, Result]):
    def __init__(self, model: Model[Op, Result], history: History[Op, Result], budget: int) -> None:
        self.model = model
        self.operations = history.operations
        if isinstance(model, Prepared):
            model.prepare(history.operations)
        self.events = history.events()
        self.budget = budget
        self.spent = 0
        self.dead: _Found[Op, Result] | None = None
        """The most recent search that ran out of configurations, if any."""
        self._touching: dict[Hashable, list[int]] = {}

    def run(self) -> Verdict[Op, Result]:
        for name, stage, share in (
            ("lazy", self._whole(LAZY), 2),
            ("parts", self._parts, 2),
            ("wider", self._whole(WIDER), 2),
            ("complete", self._whole(COMPLETE), 1),
        ):
            outcome = stage((self.budget - self.spent) // share)
            if outcome is Outcome.VIOLATION:
                return self._violation(name)
            if outcome is Outcome.OK:
                return Verdict(outcome, name, self.spent)
        return Verdict(Outcome.UNKNOWN, name, self.spent, self._describe(self.dead) if self.dead else None)

    def _whole(self, level: Level) -> Callable[[int], Outcome]:
        def stage(allowance: int) -> Outcome:
            tasks = [Task(operation.op, operation.result, i) for i, operation in enumerate(self.operations)]
            try:
                dead = self._search(tasks, self.events, level, allowance)
            except BudgetExhausted:
                return Outcome.UNKNOWN
            if dead is None:
                return Outcome.OK
            self.dead = _Found(dead, tasks, restricted=False)
            return Outcome.UNKNOWN if dead.cut else Outcome.VIOLATION

        return stage

    def _parts(self, allowance: int) -> Outcome:
        """Look for a violation in projections onto a few keys, starting with the keys where the lazy stage failed."""
        stop = self.spent + allowance
        suspects = self.dead.dead.keys if self.dead is not None else ()
        touching = self._touching_keys()
        others = [key for key in touching if key not in suspects]
        groups: list[Sequence[Hashable]] = [[key] for key in suspects]
        if len(suspects) > 1:
            groups.append(suspects)
        groups.extend([key] for key in others)
        complete = True
        for keys in groups:
            found, proved = self._restricted(keys, (stop - self.spent) // 4)
            if found is not None:
                self.dead = found
                return Outcome.VIOLATION
            complete &= proved
        return Outcome.OK if complete and self._is_by_key() else Outcome.UNKNOWN

    def _violation(self, stage: str) -> Verdict[Op, Result]:
        """Build the verdict for a violation, spending a bounded effort on shrinking the counterexample."""
        assert self.dead is not None
        found = self.dead
        steps = self.spent
        if not found.restricted:
            found = self._restricted(found.dead.keys, SHORTEN_STEPS)[0] or found
        if found.restricted:
            found = self._shorten(found)
        return Verdict(Outcome.VIOLATION, stage, steps, self._describe(found))

    def _shorten(self, found: "_Found[Op, Result]") -> "_Found[Op, Result]":
        """Remove keys from the counterexample as long as the violation persists."""
        for key in found.dead.keys[:SHORTEN_KEYS_MAX]:
            fewer = [other for other in found.dead.keys if other != key]
            if fewer:
                found = self._restricted(fewer, SHORTEN_STEPS)[0] or found
        return found

    def _restricted(self, keys: Sequence[Hashable], allowance: int) -> "tuple[_Found[Op, Result] | None, bool]":
        """Check the projection of the history onto `keys`.

        Returns:
            The failed search if there is a violation (otherwise None), and whether the check was conclusive.
        """
        touching = self._touching_keys()
        inside = set(keys)
        tasks: list[Task[Op, Result]] = []
        events: list[int] = []
        tasks_of: dict[int, range] = {}
        for at in sorted({at for key in keys for at in touching[key]}):
            event = self.events[at]
            if event >= 0:
                start = len(tasks)
                seen = self._inside(event, inside)
                if seen is None:
                    return None, False
                tasks.extend(seen)
                tasks_of[event] = range(start, len(tasks))
                events.extend(tasks_of[event])
            else:
                events.extend(~number for number in tasks_of[~event])
        try:
            dead = self._search(tasks, events, COMPLETE, allowance)
        except BudgetExhausted:
            return None, False
        return (None if dead is None else _Found(dead, tasks, restricted=True)), True

    def _inside(self, index: int, inside: set[Hashable]) -> list[Task[Op, Result]] | None:
        """Project an operation onto `key_set`, or return None if the model cannot decompose it."""
        op, result = self.operations[index].op, self.operations[index].result
        keys = self.model.keys
        if inside.issuperset(keys(op, result)):
            return [Task(op, result, index)]
        parts = self.model.parts(op, result)
        return None if parts is None else [Task(*part, index) for part in parts if inside.issuperset(keys(*part))]

    def _search(
        self, tasks: Sequence[Task[Op, Result]], events: Sequence[int], level: Level, allowance: int
    ) -> Dead[Op, Result] | None:
        budget = Budget(allowance)
        try:
            return Search(self.model, tasks, budget, level).run(events)
        finally:
            self.spent += allowance - max(budget.left, 0)

    def _touching_keys(self) -> dict[Hashable, list[int]]:
        """Map each key to the indexes in `events` of the operations that access it."""
        if not self._touching:
            for at, event in enumerate(self.events):
                operation = self.operations[event if event >= 0 else ~event]
                for key in self.model.keys(operation.op, operation.result):
                    self._touching.setdefault(key, []).append(at)
        return self._touching

    def _is_by_key(self) -> bool:
        """Return whether every operation accesses exactly one key, so that keys can be checked independently."""
        return all(len(self.model.keys(operation.op, operation.result)) == 1 for operation in self.operations)

    def _describe(self, found: "_Found[Op, Result]") -> Violation[Op, Result]:
        dead, tasks = found.dead, found.tasks
        target = tasks[dead.number].origin
        return Violation(
            operation=self.operations[target],
            keys=dead.keys,
            reached=[Reached(values, self._origins(tasks, numbers)) for values, numbers in dead.configs],
            open=sorted(self._origins(tasks, dead.open), key=_is_unknown),
            placed=self._origins(tasks, dead.placed),
            failed=self._failed(set(dead.keys), self.operations[target])[-FAILED_SHOWN:],
            restricted=found.restricted,
        )

    def _failed(self, keys: set[Hashable], target: Operation[Op, Result]) -> list[Operation[Op, Result]]:
        end = target.call if target.end is None else target.end
        return [
            operation
            for operation in self.operations
            if operation.outcome == "fail"
            and operation.call <= end
            and not keys.isdisjoint(self.model.keys(operation.op, None))
        ]

    def _origins(self, tasks: Sequence[Task[Op, Result]], numbers: Iterable[int]) -> list[Operation[Op, Result]]:
        return [self.operations[tasks[number].origin] for number in numbers]


class _Found(Generic[Op, Result]):
    """A search that ran out of configurations, together with its input."""

    def __init__(self, dead: Dead[Op, Result], tasks: Sequence[Task[Op, Result]], *, restricted: bool) -> None:
        self.dead = dead
        self.tasks = tasks
        self.restricted = restricted


def _is_unknown(operation: Operation[Op, Result]) -> bool:
    return operation.result is None
