"""The fallback checker model: an unreplicated instance of the application's own state machine.

This model can verify linearizability and exactly-once execution. It cannot find bugs in the state machine itself.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

import msgspec

from paxos_twisted.apps.model import Operation, Rules, State
from paxos_twisted.statemachine.application import Application

EVERYTHING: Final = "everything"
"""The single key used when the history cannot be partitioned by key."""

ANY: Final = None
"""The unknown state of a cluster that was in use before the history began. It accepts every result."""


class RulesOfStateMachine(Rules[Any, Any]):
    """A model in which each key's value is the encoded tables of a state machine containing only that key."""

    learns = False

    def __init__(self, make: Callable[[], Application], *, fresh: bool = True) -> None:
        self._machine = make()
        self.application = type(self._machine)
        super().__init__(fresh=fresh)
        self._is_by_key = False
        tables = [list[table.row_type] for table in self._machine.tables()]  # type: ignore[name-defined]
        self._decode = msgspec.msgpack.Decoder(tuple[tuple(tables)]).decode  # type: ignore[misc]
        self._encode = msgspec.msgpack.Encoder().encode
        self._held = self._empty = self._rows()

    def prepare(self, operations: Sequence[Operation[Any, Any]]) -> None:
        """Partition the state by key if every operation touches exactly one, which makes the search much faster."""
        footprints = [self._machine.footprint(operation.op) for operation in operations]
        self._is_by_key = all(len(one.keys) == 1 and not one.everything for one in footprints)

    def keys(self, op: Any, result: Any) -> tuple[Hashable, ...]:
        return self._machine.footprint(op).keys if self._is_by_key else (EVERYTHING,)

    def initial(self, key: Hashable) -> Hashable:
        return self._empty if self.fresh else ANY

    def step(self, state: State, op: Any, result: Any) -> State | None:
        """Load `state` into the state machine, apply `op` and compare the result."""
        (rows,) = state
        if rows is ANY:
            return state
        if rows != self._held:
            self._lay(rows)
        try:
            got = self._machine.apply(op, 0)
        except Exception:  # A cluster would roll back and reject the operation.
            self._lay(rows)
            return state if result is None else None
        self._held = self._rows()
        return None if result is not None and got != result else (self._held,)

    def is_read(self, op: Any, result: Any) -> bool:
        return self._machine.is_read(op)

    def say_value(self, key: Hashable, value: Hashable) -> str:
        if not isinstance(value, bytes):
            return f"{key} may be anything"
        return f"{key} holds {', '.join(str(row) for table in self._decode(value) for row in table) or 'nothing'}"

    def _rows(self) -> bytes:
        return self._encode([list(table.items()) for table in self._machine.tables()])

    def _lay(self, rows: Any) -> None:
        for table, held in zip(self._machine.tables(), self._decode(rows), strict=True):
            table.take_over(table.like())
            for key, row in held:
                table.writable(key)[key] = row
        self._machine.derive()
        self._held = rows
