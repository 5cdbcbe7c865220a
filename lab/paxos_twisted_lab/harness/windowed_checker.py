"""Incremental linearizability checking for unbounded histories.

A *window* is the history between two quiescent points, at each of which the whole state was read. Those reads end one
window and establish the initial state of the next. A lost, duplicated or reordered request is therefore detected in its
own window, and the time and memory per check stay bounded.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from paxos_twisted.apps.model import Operation
from paxos_twisted.apps.registry import APPLICATIONS
from paxos_twisted.checker.explain import explain
from paxos_twisted.checker.history import History, write_history
from paxos_twisted.checker.verdict import Outcome
from paxos_twisted.cli.check_history import check_loaded_history
from paxos_twisted.common.output_file import replace_file

BUDGET_STEPS: Final = 2_000_000
"""Step budget per window. It allows a few seconds, while a typical window takes milliseconds."""

AnyOperation = Operation[Any, Any]
AnyHistory = History[Any, Any]


class WindowVerdict(NamedTuple):
    """The result of checking one window."""

    outcome: Outcome
    operations: int
    explanation: list[str]
    """Lines that explain the outcome, or an empty list if the check passed."""


class WindowedChecker:
    """A linearizability checker for consecutive windows of a history.

    If the application's model can infer the state from reads, each window is prefixed with the final reads of the
    previous one. Otherwise, it is prefixed with the entire earlier history.
    """

    def __init__(self, application: str, *, is_new: bool = True) -> None:
        """Create the checker. `is_new` means that the cluster's state is initially empty."""
        self.checked = 0
        """Total number of operations checked."""
        self._app = APPLICATIONS[application]
        self._starts_empty = is_new
        self._prefix: list[AnyOperation] = []
        self._not_checked: list[str] = []  # The explanation, once the model has given up.

    def check(self, history: AnyHistory, final_reads: Sequence[AnyOperation]) -> WindowVerdict:
        """Check a window that ends with `final_reads`, which must cover the whole state."""
        if self._not_checked:
            return WindowVerdict(Outcome.NOT_CHECKED, len(history.operations), self._not_checked)
        model = self._app.make_model(fresh=self._starts_empty)
        combined = self._prepend_prefix(history)
        verdict = check_loaded_history(model, combined, BUDGET_STEPS)
        if verdict.outcome is Outcome.NOT_CHECKED:
            self._not_checked = explain(verdict, combined, model)
        else:
            self.checked += len(history.operations)
        self._starts_empty &= not model.infers_initial_state
        if verdict.outcome is not Outcome.VIOLATION:
            self._prefix = list(final_reads if model.infers_initial_state else combined.operations)
        explanation = [] if verdict.outcome is Outcome.OK else explain(verdict, combined, model)
        return WindowVerdict(verdict.outcome, len(history.operations), explanation)

    def save_history(self, path: Path, history: AnyHistory) -> None:
        """Save a window and its prefix, to be rechecked with `paxosctl check-history --initial-state any`."""
        lines = write_history(self._prepend_prefix(history), self._app.make_model())
        replace_file(path, b"".join(lines))

    def _prepend_prefix(self, history: AnyHistory) -> AnyHistory:
        """Return the window preceded by the operations carried over from earlier windows."""
        combined: AnyHistory = History()
        append_operations(combined, [*self._prefix, *history.operations])
        return combined


def append_operations(target: AnyHistory, operations: Sequence[AnyOperation]) -> None:
    """Copy operations into `target`. Recording all invocations first keeps simultaneous events concurrent."""
    for operation in operations:
        target.invoke(operation.process, operation.client, operation.seq, operation.op, operation.call)
    for operation in operations:
        if operation.outcome == "ok":
            target.ok(operation.process, operation.client, operation.seq, operation.result, operation.end or 0)
        elif operation.outcome == "fail":
            target.fail(operation.process, operation.client, operation.seq, operation.reason, operation.end or 0)
        elif operation.outcome == "unknown":
            target.unknown(operation.process, operation.client, operation.seq, operation.reason, operation.end or 0)
