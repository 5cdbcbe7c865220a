"""The rules of an application that has written down none: what its state machine does when nobody replicates it.

That shows whether a cluster is one machine to its clients, and whether each request is done once. It does not show
whether the state machine is right.
"""

from collections.abc import Callable, Hashable, Sequence
from typing import Any, Final

import msgspec

from paxos_twisted.apps.model import Operation, Rules, State
from paxos_twisted.statemachine.application import Application

EVERYTHING: Final = "everything"
"""The one key of an application whose operations do not name one key each."""

ANY: Final = None
"""Nobody knows: the cluster was in use before the history began. Then every answer is right."""


class RulesOfStateMachine(Rules[Any, Any]):
    """A key's value is all rows of a state machine that knows of this key only, encoded."""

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
        """See whether each operation touches one key, and says so in its footprint. Then the search is much faster."""
        footprints = [self._machine.footprint(operation.op) for operation in operations]
        self._is_by_key = all(len(one.keys) == 1 and not one.everything for one in footprints)

    def keys(self, op: Any, result: Any) -> tuple[Hashable, ...]:
        """The key, or everything."""
        return self._machine.footprint(op).keys if self._is_by_key else (EVERYTHING,)

    def initial(self, key: Hashable) -> Hashable:
        """No rows."""
        return self._empty if self.fresh else ANY

    def step(self, state: State, op: Any, result: Any) -> State | None:
        """Lay the rows into the state machine, and let it work."""
        (rows,) = state
        if rows is ANY:
            return state
        if rows != self._held:
            self._lay(rows)
        try:
            got = self._machine.apply(op, 0)
        except Exception:  # a cluster refuses it, and it leaves no trace
            self._lay(rows)
            return state if result is None else None
        self._held = self._rows()
        return None if result is not None and got != result else (self._held,)

    def is_read(self, op: Any, result: Any) -> bool:
        """The state machine says so."""
        return self._machine.is_read(op)

    def say_value(self, key: Hashable, value: Hashable) -> str:
        """Its rows."""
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
