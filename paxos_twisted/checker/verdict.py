"""Result types of the linearizability checker."""

from collections.abc import Hashable, Sequence
from enum import Enum
from typing import NamedTuple

from paxos_twisted.apps.model import Operation, State

INCOMPLETE_STAGE = "input"
"""The `Verdict.stage` of a history that has no violation, but lacks events or has no result to check."""


class Outcome(Enum):
    """The checker's conclusion about a history."""

    OK = "ok"
    """A linearization was found."""
    VIOLATION = "violation"
    """No linearization exists."""
    UNKNOWN = "unknown"
    """The step budget ran out before the checker reached a conclusion, or the history lacks evidence."""
    NOT_CHECKED = "not checked"
    """The model cannot decide this history, with any budget."""


class Configuration[Op, Result](NamedTuple):
    """A possible state of the system, given all earlier responses."""

    values: State
    """The values of `Violation.keys`."""
    linearized: Sequence[Operation[Op, Result]]
    """Operations that have taken effect in this configuration but not in all others."""


class Violation[Op, Result](NamedTuple):
    """A counterexample to linearizability."""

    operation: Operation[Op, Result]
    """The first operation whose response no ordering of the operations on `keys` explains."""
    keys: tuple[Hashable, ...]
    configurations: Sequence[Configuration[Op, Result]]
    """The simplest of the configurations that were possible just before the response."""
    concurrent: Sequence[Operation[Op, Result]]
    """Operations that could have preceded `operation`: those in flight, then those with unknown outcomes."""
    linearized: Sequence[Operation[Op, Result]]
    """The most recent operations on `keys` that have taken effect in every configuration."""
    failed: Sequence[Operation[Op, Result]]
    """The most recent failed operations on `keys` that were invoked before the response."""
    is_projection: bool
    """Whether the projection of the history onto `keys` is enough to show the violation."""


class Verdict[Op, Result](NamedTuple):
    """The result of checking a history."""

    outcome: Outcome
    stage: str
    """The last stage that ran: a search stage (lazy, parts, wider or complete), or the initial result validation."""
    steps: int
    """Number of model steps used."""
    violation: Violation[Op, Result] | None = None
    findings: tuple[str, ...] = ()
    """Messages about invalid results, from `paxos_twisted.checker.result_validation`."""
    reason: str = ""
    """Why the history was not checked."""
