"""A history without end is judged window after window.

A *window* is everything between two moments at which no request is under way and everything was just read. The readings
are its last operations, and begin the next window; so a lost, doubled or reordered request is found in its own window,
and memory and effort stay bounded, however long it goes on.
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
"""For one window: seconds, where it usually takes milliseconds."""

AnyOperation = Operation[Any, Any]
AnyHistory = History[Any, Any]


class WindowVerdict(NamedTuple):
    """What came of one window."""

    outcome: Outcome
    operations: int
    text: list[str]
    """Why, when it is not ok."""


class Judge:
    """Judges window after window.

    The rules of an application take the first look at a thing as it comes, which is one of the readings before. So the
    state is known from there on. Where they cannot, a window begins with all that was before it.
    """

    def __init__(self, application: str, *, is_new: bool = True) -> None:
        """`is_new`: nobody has used the cluster before."""
        self.checked = 0
        """Operations in all windows."""
        self._app = APPLICATIONS[application]
        self._is_known = is_new  # the state at the beginning of what is checked: nothing
        self._before: list[AnyOperation] = []

    def check(self, history: AnyHistory, readings: Sequence[AnyOperation]) -> WindowVerdict:
        """Judge a window. `readings`, its last operations, have read everything."""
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
        """Write down a window, and what was known before it. `paxosctl check-history --start any` judges it again."""
        lines = write_history(self._with_before(history), self._app.rules())
        (folder / "history.jsonl").write_bytes(b"".join(lines))

    def _with_before(self, history: AnyHistory) -> AnyHistory:
        """The window, behind what was before it."""
        whole: AnyHistory = History()
        append(whole, [*self._before, *history.operations])
        return whole


def append(whole: AnyHistory, operations: Sequence[AnyOperation]) -> None:
    """Take operations into a history. Who was under way at the same time stays so."""
    for one in operations:
        whole.invoke(one.process, one.client, one.seq, one.op, one.call)
    for one in operations:
        if one.outcome == "ok":
            whole.ok(one.process, one.client, one.seq, one.result, one.end or 0)
        elif one.outcome == "fail":
            whole.fail(one.process, one.client, one.seq, one.reason, one.end or 0)
        elif one.outcome == "unknown":
            whole.unknown(one.process, one.client, one.seq, one.reason, one.end or 0)
