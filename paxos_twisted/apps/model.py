"""Sequential specifications that the linearizability checker uses to validate histories."""

from abc import ABC, abstractmethod
from collections.abc import Hashable, Sequence
from functools import cached_property
from typing import Any, Literal, Protocol, runtime_checkable

import msgspec

from paxos_twisted.apps.struct_json import StructDecoder, to_json
from paxos_twisted.statemachine.applications.adapter import get_state_machine_class
from paxos_twisted.statemachine.applications.application import Application
from paxos_twisted.statemachine.state_machine import StateMachine, get_union_members

State = tuple[Hashable, ...]
"""The values of an operation's keys, in the order returned by `Model.keys`."""

Outcome = Literal["open", "ok", "fail", "unknown"]


class NotCheckedError(Exception):
    """A model cannot tell whether a history is correct. The message gives the reason."""


class Operation[Op, Result](msgspec.Struct, gc=False):
    """A client request in a history, from invocation to completion."""

    process: int
    client: int
    seq: int
    op: Op
    call: int
    """The invocation time in nanoseconds, on a clock shared by all processes."""
    outcome: Outcome = "open"
    end: int | None = None
    """The completion time, or None if pending. An operation with an unknown outcome may take effect after this time."""
    result: Result | None = None
    """The application's result, set only if the outcome is "ok"."""
    reason: str = ""
    """The client's error code for a failed or unknown outcome."""
    source: int = 0
    """The index of the history file that contains the operation."""
    call_line: int = 0
    """The line number of the invocation, or 0 for an in-memory history."""
    end_line: int = 0


class Model[Op, Result](Protocol):
    """A sequential specification whose state maps keys to values.

    An indivisible object has one key, while a bank has one per account. Narrower footprints make the search space
    smaller. [Horn & Kroening 2015: P-compositionality]
    """

    def keys(self, op: Op, result: Result | None) -> tuple[Hashable, ...]:
        """Return the distinct keys that `op` reads or writes.

        Args:
            op: The operation.
            result: The observed result, or None to cover every possible result.
        """
        ...

    def initial_value(self, key: Hashable) -> Hashable:
        """Return the value of `key` at the start of the history."""
        ...

    def step(self, state: State, op: Op, result: Result | None) -> State | None:
        """Deterministically apply `op` to `state`.

        Args:
            state: The current values of `keys(op, result)`.
            op: The operation.
            result: The observed result, or None if there was no reply, in which case any result is accepted.

        Returns:
            The new values, or None if `op` cannot return `result` in this state.
        """
        ...

    def is_read(self, op: Op, result: Result | None) -> bool:
        """Return whether `op` leaves every possible state unchanged.

        A read can still reveal a value that the model treats as unknown, in which case `step` returns a refined state.

        Args:
            op: The operation.
            result: The observed result, or None to cover every possible result.
        """
        ...

    def decompose(self, op: Op, result: Result | None) -> Sequence[tuple[Op, Result | None]] | None:
        """Project `op` onto its keys, producing at most one weaker single-key operation per key.

        The checker relies on this guarantee: in any state where `op` returns `result`, each projection applied to its
        key alone returns its own result and changes that key as `op` does, and no other key changes. If the projected
        history is not linearizable, the full history therefore is not either.

        Args:
            op: The operation.
            result: The observed result, or None if there was no reply.

        Returns:
            (operation, result) pairs, or None if `op` cannot be decomposed.
        """
        ...


@runtime_checkable
class PreparableModel(Protocol):
    """A model that needs the entire history to determine which keys an operation touches."""

    def prepare(self, operations: Sequence[Operation[Any, Any]]) -> None:
        """Inspect the history. The checker calls this before every search."""
        ...


@runtime_checkable
class RankedModel(Protocol):
    """A model in which some operations have only one valid order, such as successful bids."""

    def rank(self, op: Any, result: Any) -> int | None:
        """Return the operation's position in a forced order, or None if it is unconstrained.

        Of two ranked operations on the same key, the lower-ranked one can never take effect after the higher-ranked
        one, regardless of the rest of the history. Only single-key operations with a known result may be ranked.
        """
        ...


@runtime_checkable
class OverwritingModel(Protocol):
    """A model with writes that reveal nothing about the previous value, such as puts."""

    def is_overwrite(self, op: Any, result: Any) -> bool:
        """Return whether `op` accesses one key, can return `result` in every state, and always leaves the same value.

        Without this knowledge, the search is exponential in the number of such operations that overlap.
        """
        ...


class CheckerModel[Op, Result](ABC):
    """Base class for an application's `Model`, with JSON conversion and formatting.

    The default conversion and formatting methods work for operations and results that are plain structs.
    """

    application: type[Application] | type[StateMachine]

    infers_initial_state: bool = True
    """Whether the first observation of a key determines its unknown initial value.

    If false, unknown values stay unknown, so a long history must be checked from its start.
    """

    def __init__(self, *, fresh: bool = True) -> None:
        """Initialize the model.

        Args:
            fresh: True if the state was empty at the start of the history, False if it is unknown.
        """
        self.fresh = fresh

    # Sequential specification

    @abstractmethod
    def keys(self, op: Op, result: Result | None) -> tuple[Hashable, ...]:
        """Return the distinct keys that `op` reads or writes, as specified by `Model.keys`.

        Args:
            op: The operation.
            result: The operation's result, or None if its outcome is unknown.

        Returns:
            The keys, in the order in which `step` receives their values.
        """

    @abstractmethod
    def initial_value(self, key: Hashable) -> Hashable:
        """Return the value of `key` at the start of the history.

        Args:
            key: A key returned by `keys`.

        Returns:
            A hashable value, in the representation that `step` uses.
        """

    @abstractmethod
    def step(self, state: State, op: Op, result: Result | None) -> State | None:
        """Apply an operation to the model, as specified by `Model.step`.

        Args:
            state: The values of the operation's keys before it runs, in the order of `keys`.
            op: The operation.
            result: The operation's result, or None if its outcome is unknown.

        Returns:
            The values after `op`, or None if `result` is impossible in `state`.
        """

    @abstractmethod
    def is_read(self, op: Op, result: Result | None) -> bool:
        """Return whether `op` leaves every possible state unchanged, as specified by `Model.is_read`.

        Args:
            op: The operation.
            result: The operation's result, or None if its outcome is unknown.

        Returns:
            True only if `op` changes no state in which it can return `result`.
        """

    def decompose(self, op: Op, result: Result | None) -> Sequence[tuple[Op, Result | None]] | None:
        """Project `op` onto its keys, as specified by `Model.decompose`. The default handles single-key operations.

        Args:
            op: The operation.
            result: The operation's result, or None if its outcome is unknown.

        Returns:
            At most one `(operation, result)` pair per key, or None if `op` cannot be decomposed.
        """
        return ((op, result),) if len(self.keys(op, result)) == 1 else None

    def validate_result(self, op: Op, result: Result) -> str | None:
        """Check that `op` can return `result` in at least one state.

        Args:
            op: The operation.
            result: The operation's result.

        Returns:
            None if it can. Otherwise, an explanation that completes a sentence whose subject is the operation.
        """
        return None

    # JSON conversion

    @cached_property
    def _op_decoder(self) -> StructDecoder[Any]:
        return StructDecoder(*get_union_members(get_state_machine_class(self.application).op_type))

    @cached_property
    def _result_decoder(self) -> StructDecoder[Any]:
        return StructDecoder(*get_union_members(get_state_machine_class(self.application).result_type))

    def decode_op(self, raw: bytes) -> Op:
        """Decode an operation from JSON.

        Args:
            raw: The JSON text, encoded as UTF-8.

        Returns:
            The decoded operation.

        Raises:
            msgspec.DecodeError: `raw` is not a valid operation.
        """
        op: Op = self._op_decoder.read(raw)
        return op

    def decode_result(self, raw: bytes) -> Result:
        """Decode a result from JSON.

        Args:
            raw: The JSON text, encoded as UTF-8.

        Returns:
            The decoded result.

        Raises:
            msgspec.DecodeError: `raw` is not a valid result.
        """
        result: Result = self._result_decoder.read(raw)
        return result

    def op_to_json(self, op: Op) -> dict[str, object]:
        """Convert an operation to a JSON object that `decode_op` accepts.

        Args:
            op: The operation.

        Returns:
            A JSON-serializable dictionary.
        """
        return to_json(op)  # type: ignore[arg-type]

    def result_to_json(self, result: Result) -> dict[str, object]:
        """Convert a result to a JSON object that `decode_result` accepts.

        Args:
            result: The operation's result.

        Returns:
            A JSON-serializable dictionary.
        """
        return to_json(result)  # type: ignore[arg-type]

    # Formatting

    def format_op(self, op: Op) -> str:
        """Format an operation in command-line syntax, such as "deposit 17 100".

        Args:
            op: The operation.

        Returns:
            Text for reports. The default joins the values of the operation's JSON object.
        """
        return _join_values(to_json(op))  # type: ignore[arg-type]

    def format_result(self, op: Op, result: Result) -> str:
        """Summarize a result, such as "balance 250".

        Args:
            op: The operation.
            result: The operation's result.

        Returns:
            Text for reports. The default joins the values of the result's JSON object.
        """
        return _join_values(to_json(result))  # type: ignore[arg-type]

    def format_value(self, key: Hashable, value: Hashable) -> str:
        """Describe a key's value, such as "account 17 has balance 250".

        Args:
            key: A key returned by `keys`.
            value: The key's value in the model.

        Returns:
            Text for reports. The default is the key and the value, separated by a colon.
        """
        return f"{key}: {value}"


def _join_values(fields: dict[str, object]) -> str:
    return " ".join(str(value) for value in fields.values() if value not in (None, ""))
