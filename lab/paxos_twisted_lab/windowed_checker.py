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
from paxos_twisted.cli.check_history import check_recorded

BUDGET_STEPS: Final = 2_000_000
"""Step budget per window. It allows a few seconds, while a typical window takes milliseconds."""

AnyOperation = Operation[Any, Any]
AnyHistory = History[Any, Any]


class WindowVerdict(NamedTuple):
    """The result of checking one window."""

    outcome: Outcome
    operations: int
    text: list[str]
    """Lines that explain the outcome, or an empty list if the check passed."""


class Judge:
    """A linearizability checker for consecutive windows of a history.

    If the application's model can infer the state from reads, each window is prefixed with the final reads of the
    previous one. Otherwise, it is prefixed with the entire earlier history.
    """

    def __init__(self, application: str, *, is_new: bool = True) -> None:
        """Create the checker. `is_new` means that the cluster's state is initially empty."""
        self.checked = 0
        """Total number of operations checked."""
        self._app = APPLICATIONS[application]
        self._is_known = is_new
        self._before: list[AnyOperation] = []

    def check(self, history: AnyHistory, readings: Sequence[AnyOperation]) -> WindowVerdict:
        """Check a window that ends with `final_reads`, which must cover the whole state."""
        rules = self._app.rules(fresh=self._is_known)
        whole = self._with_before(history)
        verdict = check_recorded(rules, whole, BUDGET_STEPS)
        self.checked += len(history.operations)
        self._is_known &= not rules.learns
        if verdict.outcome is not Outcome.VIOLATION:
            self._before = list(readings if rules.learns else whole.operations)
        text = [] if verdict.outcome is Outcome.OK else explain(verdict, whole, rules)
        return WindowVerdict(verdict.outcome, len(history.operations), text)

    def keep_evidence(self, folder: Path, history: AnyHistory) -> None:
        """Save a window and its prefix, to be rechecked with `paxosctl check-history --initial-state any`."""
        lines = write_history(self._with_before(history), self._app.rules())
        (folder / "history.jsonl").write_bytes(b"".join(lines))

    def _with_before(self, history: AnyHistory) -> AnyHistory:
        """Return the window preceded by the operations carried over from earlier windows."""
        whole: AnyHistory = History()
        append(whole, [*self._before, *history.operations])
        return whole


def append(whole: AnyHistory, operations: Sequence[AnyOperation]) -> None:
    """Copy operations into `target`. Recording all invocations first keeps simultaneous events concurrent."""
    for one in operations:
        whole.invoke(one.process, one.client, one.seq, one.op, one.call)
    for one in operations:
        if one.outcome == "ok":
            whole.ok(one.process, one.client, one.seq, one.result, one.end or 0)
        elif one.outcome == "fail":
            whole.fail(one.process, one.client, one.seq, one.reason, one.end or 0)
        elif one.outcome == "unknown":
            whole.unknown(one.process, one.client, one.seq, one.reason, one.end or 0)
