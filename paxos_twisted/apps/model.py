"""What the checker must know of an application: which part of the state an operation touches, what it does there."""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from functools import cached_property
from typing import Any, Generic, Literal, Protocol, TypeVar, runtime_checkable

import msgspec

from paxos_twisted.apps.struct_json import StructReader, to_json
from paxos_twisted.statemachine.application import Application, members

Op = TypeVar("Op")
Result = TypeVar("Result")

State = tuple[Hashable, ...]
"""The values of some keys, in the order in which `Model.keys` names them."""

Outcome = Literal["open", "ok", "fail", "unknown"]


class Operation(msgspec.Struct, Generic[Op, Result], gc=False):
    """One request of one client, from its first sending to its end."""

    process: int
    client: int
    seq: int
    op: Op
    call: int
    """Time of the invocation, nanoseconds of a clock that all processes share."""
    outcome: Outcome = "open"
    end: int | None = None
    """Time of the answer; None while there is none. The end of an unknown operation is not a bound for its effect."""
    result: Result | None = None
    """Only when the outcome is ok."""
    reason: str = ""
    """Why it failed or is unknown, in the client's words."""
    source: int = 0
    """Number of the file that it came from."""
    call_line: int = 0
    """Line of the invocation; 0 in a history recorded in memory."""
    end_line: int = 0


class Model(Protocol[Op, Result]):
    """A sequential specification whose state is a map from keys to values.

    An object that cannot be taken apart has one key; a bank has one per account. The more an operation's footprint
    says, the less the search has to try. [Horn & Kroening 2015: P-compositionality]
    """

    def keys(self, op: Op, result: Result | None) -> tuple[Hashable, ...]:
        """The keys that `op` reads or writes when it ends with `result` (None: with any result); no key twice."""
        ...

    def initial(self, key: Hashable) -> Hashable:
        """The value of `key` before the first operation."""
        ...

    def step(self, state: State, op: Op, result: Result | None) -> State | None:
        """Execute `op` where its keys have the values `state`. Deterministic.

        Returns:
            The values afterwards, or None when `op` would not have answered `result` there. A `result` of None stands
            for an answer that nobody saw: any answer is right.
        """
        ...

    def is_read(self, op: Op, result: Result | None) -> bool:
        """Whether `op` never changes anything when it ends with `result` (None: with any result), in no state.

        It may still teach something, where a model keeps a value open: `step` then returns another state.
        """
        ...

    def parts(self, op: Op, result: Result | None) -> Sequence[tuple[Op, Result | None]] | None:
        """What `op` looks like to somebody who sees a single key: at most one weaker operation per key, on that key.

        A promise that the checker relies on: wherever `op` answers `result`, each part, executed on its key alone,
        answers its result and changes that key as `op` does; and no other key is changed. So a history of parts that
        is not linearizable proves that the whole is not. None: `op` cannot be taken apart like this.
        """
        ...


@runtime_checkable
class Prepared(Protocol):
    """A model that must see the whole history before it can say which keys an operation touches."""

    def prepare(self, operations: Sequence[Operation[Any, Any]]) -> None:
        """Look at all operations. Called before a search, each time."""
        ...


@runtime_checkable
class Ranked(Protocol):
    """A model that knows operations which can take effect in one order only, like bids that were the highest."""

    def rank(self, op: Any, result: Any) -> int | None:
        """Of two operations that have a rank and the same key, the higher one leaves no place for the lower one behind
        it, whatever else happens in this history. Only what has a single key and a known result may have a rank."""
        ...


class Rules(ABC, Generic[Op, Result]):
    """What the checker needs of an application: a `Model`, and how operations and results look in history files and in
    sentences. Where they are plain structs, nothing need be said of the latter."""

    application: type[Application]

    learns: bool = True
    """Where the state may have been any when the history began, the first look at a key is believed. False: nothing is
    known for ever, so a long run must be judged from its beginning on."""

    def __init__(self, *, fresh: bool = True) -> None:
        """`fresh`: there was no state when the history began. Otherwise it may have been any."""
        self.fresh = fresh

    # See `Model`.

    @abstractmethod
    def keys(self, op: Op, result: Result | None) -> tuple[Hashable, ...]:
        """See `Model.keys`."""

    @abstractmethod
    def initial(self, key: Hashable) -> Hashable:
        """See `Model.initial`."""

    @abstractmethod
    def step(self, state: State, op: Op, result: Result | None) -> State | None:
        """See `Model.step`."""

    @abstractmethod
    def is_read(self, op: Op, result: Result | None) -> bool:
        """See `Model.is_read`."""

    def parts(self, op: Op, result: Result | None) -> Sequence[tuple[Op, Result | None]] | None:
        """See `Model.parts`. What has one key only is its own part."""
        return ((op, result),) if len(self.keys(op, result)) == 1 else None

    def misfit(self, op: Op, result: Result) -> str | None:
        """Why `result` is no answer to `op` in any state, as the end of a sentence; None when there is such a state."""
        return None

    # In files.

    @cached_property
    def _ops(self) -> StructReader[Any]:
        return StructReader(*members(self.application.op_type))

    @cached_property
    def _results(self) -> StructReader[Any]:
        return StructReader(*members(self.application.result_type))

    def read_op(self, raw: bytes) -> Op:
        """Decode the JSON of an operation.

        Raises:
            msgspec.DecodeError: it is not one.
        """
        op: Op = self._ops.read(raw)
        return op

    def read_result(self, raw: bytes) -> Result:
        """Decode the JSON of a result.

        Raises:
            msgspec.DecodeError: it is not one.
        """
        result: Result = self._results.read(raw)
        return result

    def write_op(self, op: Op) -> dict[str, object]:
        """The operation as JSON."""
        return to_json(op)  # type: ignore[arg-type]

    def write_result(self, result: Result) -> dict[str, object]:
        """The result as JSON."""
        return to_json(result)  # type: ignore[arg-type]

    # In sentences.

    def say_op(self, op: Op) -> str:
        """The operation as a person would type it, e.g. "deposit 17 100"."""
        return _listed(to_json(op))  # type: ignore[arg-type]

    def say_result(self, op: Op, result: Result) -> str:
        """The answer in a few words, e.g. "balance 250"."""
        return _listed(to_json(result))  # type: ignore[arg-type]

    def say_value(self, key: Hashable, value: Hashable) -> str:
        """What a key holds, e.g. "account 17 holds 250"."""
        return f"{key}: {value}"


def _listed(line: dict[str, object]) -> str:
    return " ".join(str(value) for value in line.values() if value not in (None, ""))
