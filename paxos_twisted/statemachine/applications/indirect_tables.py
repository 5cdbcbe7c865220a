"""The tables that an application's `__init__` creates, but that are not its attributes.

Version 0.5.0 refused most ways to hold such a table, but overlooked some, such as a closure or a local variable. It
then did not replicate the table, and it cannot load a snapshot that has one. These tables therefore join the replicated
state only when the upgrade is finalized. Once format 8 is no longer supported, delete this module.
"""

from typing import Any

from paxos_twisted.statemachine.tables.scope import UNREGISTERED, Scope
from paxos_twisted.statemachine.tables.table import Table


class IndirectTables:
    """The indirect tables of one application, which start out as a part of the replicated state."""

    def __init__(self, tables: list[Table[Any, Any]]) -> None:
        self.tables = tables
        self.are_replicated = True
        self._initial_rows = [list(table.items()) for table in tables]

    def leave_state(self) -> None:
        """Stop checking and undoing the writes to the tables."""
        self.are_replicated = False
        for table in self.tables:
            table.scope = UNREGISTERED
            table.undo_log = None
        self._reset()

    def join_state(self, scope: Scope, replicated: Table[Any, Any]) -> None:
        """Give the tables the scope of the application's methods, and the settings of a table that is `replicated`."""
        self.are_replicated = True
        for table in self.tables:
            table.scope = scope
            table.undo_log = replicated.undo_log
            table.shard_rows = replicated.shard_rows
        self._reset()

    def _reset(self) -> None:
        """Restore the rows that `__init__` wrote.

        No snapshot has held later writes, so each replica has only those since its last restart. If it kept them, the
        replicas would start the new format with different states.
        """
        for table, rows in zip(self.tables, self._initial_rows, strict=True):
            initial = table.make_empty()
            for key, row in rows:
                initial[key] = row
            table.replace_contents(initial)
