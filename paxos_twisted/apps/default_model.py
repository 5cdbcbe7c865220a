"""The fallback checker model: an unreplicated instance of the application's own state machine.

This model can verify linearizability and exactly-once execution. It cannot find bugs in the state machine itself,
and cannot check one whose results depend on more than the history.

That includes an application that uses `context`. A history contains neither the proposers' times nor the timers, and
guessing them would produce false verdicts. The simulator knows the log, so it checks such applications in full.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

import msgspec

from paxos_twisted.apps.model import CheckerModel, NotCheckedError, Operation, State
from paxos_twisted.statemachine.applications.adapter import ApplicationAdapter
from paxos_twisted.statemachine.state_machine import StateMachine

GLOBAL_KEY: Final = "everything"
"""The single key used when the history cannot be partitioned by key."""

ANY: Final = None
"""The unknown state of a cluster that was in use before the history began."""


class StateMachineModel(CheckerModel[Any, Any]):
    """A model in which each key's value is the encoded tables of a state machine containing only that key."""

    infers_initial_state = False

    def __init__(self, factory: Callable[[], StateMachine], *, fresh: bool = True) -> None:
        self._machine = factory()
        self.application = type(self._machine)
        super().__init__(fresh=fresh)
        self._is_partitioned = False
        tables = [list[table.wire_type] for table in self._machine.tables()]  # type: ignore[name-defined]
        self._decode = msgspec.msgpack.Decoder(tuple[tuple(tables)]).decode  # type: ignore[misc]
        self._encode = msgspec.msgpack.Encoder().encode
        self._loaded_rows = self._empty_rows = self._dump_rows()

    def prepare(self, operations: Sequence[Operation[Any, Any]]) -> None:
        """Partition the state by key if every operation touches exactly one, which makes the search much faster."""
        footprints = [self._machine.footprint(operation.op) for operation in operations]
        self._is_partitioned = all(len(footprint.keys) == 1 and not footprint.everything for footprint in footprints)

    def keys(self, op: Any, result: Any) -> tuple[Hashable, ...]:
        return self._machine.footprint(op).keys if self._is_partitioned else (GLOBAL_KEY,)

    def initial_value(self, key: Hashable) -> Hashable:
        return self._empty_rows if self.fresh else ANY

    def step(self, state: State, op: Any, result: Any) -> State | None:
        """Load `state` into the state machine, apply `op` and compare the result.

        Raises:
            NotCheckedError: The result depends on something that the history does not show.
        """
        (rows,) = state
        if rows is ANY:
            raise NotCheckedError("the default model needs a history that starts with an empty cluster")
        if rows != self._loaded_rows:
            self._load_rows(rows)
        try:
            actual = self._machine.apply(op, 0)
        except Exception:  # A cluster would roll back and reject the operation.
            self._check_context()
            self._load_rows(rows)
            return state if result is None else None
        self._check_context()
        self._loaded_rows = self._dump_rows()
        # A history in JSON cannot tell some values apart, such as 1 and "1" as keys of an untyped dictionary.
        is_match = result in (None, actual) or msgspec.json.encode(actual) == msgspec.json.encode(result)
        return (self._loaded_rows,) if is_match else None

    def _check_context(self) -> None:
        if isinstance(self._machine, ApplicationAdapter) and self._machine.has_used_context:
            raise NotCheckedError("the application uses the time, timers or the user, which a history does not record")

    def is_read(self, op: Any, result: Any) -> bool:
        return self._machine.is_read(op)

    def format_value(self, key: Hashable, value: Hashable) -> str:
        if not isinstance(value, bytes):
            return f"{key} is unknown"
        return f"{key} contains {', '.join(str(row) for table in self._decode(value) for row in table) or 'nothing'}"

    def _dump_rows(self) -> bytes:
        return self._encode([table.pack_rows(list(table.items())) for table in self._machine.tables()])

    def _load_rows(self, rows: Any) -> None:
        for table, entries in zip(self._machine.tables(), self._decode(rows), strict=True):
            table.replace_contents(table.make_empty())
            for key, row in entries:
                table.load_row(key, row)
        self._machine.rebuild_indexes()
        self._loaded_rows = rows
