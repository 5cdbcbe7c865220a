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

from paxos_twisted.apps.model import Model, NotCheckedError, Operation, PreparableModel
from paxos_twisted.checker.configuration import Budget, BudgetExhaustedError, Task
from paxos_twisted.checker.history import History
from paxos_twisted.checker.search import COMPLETE, DeadEnd, Search, SearchLimits
from paxos_twisted.checker.verdict import Configuration, Outcome, Verdict, Violation

BUDGET_STEPS = 10_000_000
"""Default step budget: 30 to 60 seconds on one core. A typical history needs a few steps per operation."""

LAZY = SearchLimits(slack=0, unknown_max=3, nodes_max=5_000, width=256)
WIDER = SearchLimits(slack=1, unknown_max=6, nodes_max=100_000, width=8_192)

SHRINK_STEPS = 200_000
SHRINK_KEYS_MAX = 16
"""Maximum number of keys to try removing from a counterexample. Shrinking does not count against the budget."""

FAILED_OPERATIONS_SHOWN = 4
"""Maximum number of failed operations in an explanation."""


def check_linearizable[Op, Result](
    model: Model[Op, Result], history: History[Op, Result], budget: int = BUDGET_STEPS
) -> Verdict[Op, Result]:
    """Search for a linearization of `history`, using at most `budget` steps of `model`.

    An operation with an unknown outcome may take effect at any time after its invocation, or never. A failed operation
    never takes effect.
    """
    checker = _StagedChecker(model, history, budget)
    try:
        return checker.run()
    except NotCheckedError as error:
        return Verdict(Outcome.NOT_CHECKED, "model", checker.steps_used, reason=str(error))


class _StagedChecker[Op, Result]:
    def __init__(self, model: Model[Op, Result], history: History[Op, Result], budget: int) -> None:
        self.model = model
        self.operations = history.operations
        if isinstance(model, PreparableModel):
            model.prepare(history.operations)
        self.events = history.events()
        self.budget = budget
        self.steps_used = 0
        self.last_failure: _FailedSearch[Op, Result] | None = None
        """The most recent search that ran out of configurations, if any."""
        self._events_by_key: dict[Hashable, list[int]] = {}

    def run(self) -> Verdict[Op, Result]:
        for name, stage, budget_divisor in (
            ("lazy", self._make_full_stage(LAZY), 2),
            ("parts", self._check_projections, 2),
            ("wider", self._make_full_stage(WIDER), 2),
            ("complete", self._make_full_stage(COMPLETE), 1),
        ):
            outcome = stage((self.budget - self.steps_used) // budget_divisor)
            if outcome is Outcome.VIOLATION:
                return self._build_violation_verdict(name)
            if outcome is Outcome.OK:
                return Verdict(outcome, name, self.steps_used)
        return Verdict(
            Outcome.UNKNOWN, name, self.steps_used, self._describe(self.last_failure) if self.last_failure else None
        )

    def _make_full_stage(self, limits: SearchLimits) -> Callable[[int], Outcome]:
        def stage(max_steps: int) -> Outcome:
            tasks = [Task(operation.op, operation.result, i) for i, operation in enumerate(self.operations)]
            try:
                dead_end = self._search(tasks, self.events, limits, max_steps)
            except BudgetExhaustedError:
                return Outcome.UNKNOWN
            if dead_end is None:
                return Outcome.OK
            self.last_failure = _FailedSearch(dead_end, tasks, is_projection=False)
            return Outcome.UNKNOWN if dead_end.pruned else Outcome.VIOLATION

        return stage

    def _check_projections(self, max_steps: int) -> Outcome:
        """Look for a violation in projections onto a few keys, starting with the keys where the lazy stage failed."""
        step_limit = self.steps_used + max_steps
        suspect_keys = self.last_failure.dead_end.keys if self.last_failure is not None else ()
        events_by_key = self._index_events_by_key()
        other_keys = [key for key in events_by_key if key not in suspect_keys]
        groups: list[Sequence[Hashable]] = [[key] for key in suspect_keys]
        if len(suspect_keys) > 1:
            groups.append(suspect_keys)
        groups.extend([key] for key in other_keys)
        all_conclusive = True
        for keys in groups:
            failure, is_conclusive = self._check_projection(keys, (step_limit - self.steps_used) // 4)
            if failure is not None:
                self.last_failure = failure
                return Outcome.VIOLATION
            all_conclusive &= is_conclusive
        return Outcome.OK if all_conclusive and self._is_single_key_history() else Outcome.UNKNOWN

    def _build_violation_verdict(self, stage: str) -> Verdict[Op, Result]:
        """Build the verdict for a violation, spending a bounded effort on shrinking the counterexample."""
        assert self.last_failure is not None
        failure = self.last_failure
        steps = self.steps_used
        if not failure.is_projection:
            failure = self._check_projection(failure.dead_end.keys, SHRINK_STEPS)[0] or failure
        if failure.is_projection:
            failure = self._shrink(failure)
        return Verdict(Outcome.VIOLATION, stage, steps, self._describe(failure))

    def _shrink(self, failure: _FailedSearch[Op, Result]) -> _FailedSearch[Op, Result]:
        """Remove keys from the counterexample as long as the violation persists."""
        for key in failure.dead_end.keys[:SHRINK_KEYS_MAX]:
            remaining_keys = [other for other in failure.dead_end.keys if other != key]
            if remaining_keys:
                failure = self._check_projection(remaining_keys, SHRINK_STEPS)[0] or failure
        return failure

    def _check_projection(
        self, keys: Sequence[Hashable], max_steps: int
    ) -> tuple[_FailedSearch[Op, Result] | None, bool]:
        """Check the projection of the history onto `keys`.

        Returns:
            The failed search if there is a violation (otherwise None), and whether the check was conclusive.
        """
        events_by_key = self._index_events_by_key()
        key_set = set(keys)
        tasks: list[Task[Op, Result]] = []
        events: list[int] = []
        task_ids_by_event: dict[int, range] = {}
        for position in sorted({position for key in keys for position in events_by_key[key]}):
            event = self.events[position]
            if event >= 0:
                start = len(tasks)
                projected = self._project(event, key_set)
                if projected is None:
                    return None, False
                tasks.extend(projected)
                task_ids_by_event[event] = range(start, len(tasks))
                events.extend(task_ids_by_event[event])
            else:
                events.extend(~task_id for task_id in task_ids_by_event[~event])
        try:
            dead_end = self._search(tasks, events, COMPLETE, max_steps)
        except BudgetExhaustedError:
            return None, False
        return (None if dead_end is None else _FailedSearch(dead_end, tasks, is_projection=True)), True

    def _project(self, index: int, key_set: set[Hashable]) -> list[Task[Op, Result]] | None:
        """Project an operation onto `key_set`, or return None if the model cannot decompose it."""
        op, result = self.operations[index].op, self.operations[index].result
        keys = self.model.keys
        if key_set.issuperset(keys(op, result)):
            return [Task(op, result, index)]
        parts = self.model.decompose(op, result)
        return None if parts is None else [Task(*part, index) for part in parts if key_set.issuperset(keys(*part))]

    def _search(
        self, tasks: Sequence[Task[Op, Result]], events: Sequence[int], limits: SearchLimits, max_steps: int
    ) -> DeadEnd[Op, Result] | None:
        budget = Budget(max_steps)
        try:
            return Search(self.model, tasks, budget, limits).run(events)
        finally:
            self.steps_used += max_steps - max(budget.remaining, 0)

    def _index_events_by_key(self) -> dict[Hashable, list[int]]:
        """Map each key to the indexes in `events` of the operations that access it."""
        if not self._events_by_key:
            for position, event in enumerate(self.events):
                operation = self.operations[event if event >= 0 else ~event]
                for key in self.model.keys(operation.op, operation.result):
                    self._events_by_key.setdefault(key, []).append(position)
        return self._events_by_key

    def _is_single_key_history(self) -> bool:
        """Return whether every operation accesses exactly one key, so that keys can be checked independently."""
        return all(len(self.model.keys(operation.op, operation.result)) == 1 for operation in self.operations)

    def _describe(self, failure: _FailedSearch[Op, Result]) -> Violation[Op, Result]:
        dead_end, tasks = failure.dead_end, failure.tasks
        target = tasks[dead_end.task_id].origin
        return Violation(
            operation=self.operations[target],
            keys=dead_end.keys,
            configurations=[
                Configuration(values, self._resolve_operations(tasks, task_ids))
                for values, task_ids in dead_end.configs
            ],
            concurrent=sorted(self._resolve_operations(tasks, dead_end.concurrent), key=_is_unknown),
            linearized=self._resolve_operations(tasks, dead_end.linearized),
            failed=self._find_failed_operations(set(dead_end.keys), self.operations[target])[-FAILED_OPERATIONS_SHOWN:],
            is_projection=failure.is_projection,
        )

    def _find_failed_operations(
        self, keys: set[Hashable], target: Operation[Op, Result]
    ) -> list[Operation[Op, Result]]:
        end = target.call if target.end is None else target.end
        return [
            operation
            for operation in self.operations
            if operation.outcome == "fail"
            and operation.call <= end
            and not keys.isdisjoint(self.model.keys(operation.op, None))
        ]

    def _resolve_operations(
        self, tasks: Sequence[Task[Op, Result]], task_ids: Iterable[int]
    ) -> list[Operation[Op, Result]]:
        return [self.operations[tasks[task_id].origin] for task_id in task_ids]


class _FailedSearch[Op, Result]:
    """A search that ran out of configurations, together with its input."""

    def __init__(
        self, dead_end: DeadEnd[Op, Result], tasks: Sequence[Task[Op, Result]], *, is_projection: bool
    ) -> None:
        self.dead_end = dead_end
        self.tasks = tasks
        self.is_projection = is_projection


def _is_unknown[Op, Result](operation: Operation[Op, Result]) -> bool:
    return operation.result is None
