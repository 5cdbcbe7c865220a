"""The tables that an application's `__init__` creates, but that are not its attributes.

Format 8 does not replicate such a table, which may be in a closure, a local variable or an object with `__slots__`. Two
rules follow.

1. The logs and snapshots of format 8 are loaded with these tables left out of the replicated state.
2. Such a table never joins the state by itself. Each replica has only the writes since its last restart, and the
   application may use the table in ways that a replicated one forbids. If `rebuild_indexes` fills it, for example,
   every node would stop at the finalization. The user must decide, in a new version that makes the table an attribute
   or does without it.

Once format 8 is no longer supported, delete this module.
"""

from collections.abc import Mapping
from typing import Any

from paxos_twisted.statemachine.applications.attributes import is_stateful, list_tables
from paxos_twisted.statemachine.rules import get_rules
from paxos_twisted.statemachine.tables.scope import UNREGISTERED, Scope
from paxos_twisted.statemachine.tables.table import Table, UndoEntry, roll_back


class IndirectTables:
    """The indirect tables of one application.

    Args:
        tables: The tables, which start out as a part of the replicated state.
        attributes: The application's attributes.
        scope: The scope of the application's methods.
        template: A table that is always replicated, and so has the current undo log and shard size.
    """

    def __init__(
        self, tables: list[Table[Any, Any]], attributes: Mapping[str, Any], scope: Scope, template: Table[Any, Any]
    ) -> None:
        self.tables = tables
        self._holders = [name for name, value in attributes.items() if tables and _is_ordinary_helper(value)]
        self._scope = scope
        self._template = template
        self._are_replicated = True
        self._initial_rows: list[UndoEntry] = [(table, key, row) for table in tables for key, row in table.items()]

    def follow_rules(self) -> None:
        """Check and undo the writes to the tables only if the scope's rules replicate them."""
        are_replicated = self._scope.rules.replicates_indirect_tables
        for table in self.tables:
            table.scope = self._scope if are_replicated else UNREGISTERED
            table.undo_log = self._template.undo_log if are_replicated else None
            table.shard_rows = self._template.shard_rows
        if self._are_replicated and not are_replicated:
            # A node that joins has emptied all tables to make room for a snapshot, before it learns the format. That
            # snapshot will not refill these tables, and the other nodes still have the rows that `__init__` wrote.
            roll_back(self._initial_rows.copy())
        self._are_replicated = are_replicated

    def describe_misplaced_table(self) -> str:
        """Return why the class cannot be the one that has written data in format 8, or "" if it can.

        Suppose that an edit turns `self.accounts = Table(...)` into `self.shards = [Table(...)]`. That is harmless
        in a later format, but format 8 would no longer replicate the table, and a restart would lose its rows. The
        original class is not available for a comparison, but no release has created a cluster of format 8 for a class
        with an ordinary helper.
        """
        if not self._holders:
            return ""
        return f"keeps a table in {self._holders[0]}, but format 8 replicates only the tables that are attributes"

    def describe_obstacle(self, active: IndirectTables | None, old_format: int, new_format: int) -> str:
        """Return why a cluster must not switch to the version that has these tables, or "" if it may.

        Args:
            active: The tables of the version that runs now, or None if that is a built-in application.
            old_format: The format in which the cluster runs now.
            new_format: The format in which it would run.
        """
        if get_rules(old_format).replicates_indirect_tables:
            return ""
        if not get_rules(new_format).replicates_indirect_tables:
            problem = self.describe_misplaced_table()
            return problem and f"__init__ {problem}; assign it to an attribute until you finalize the upgrade"
        existing = [] if active is None else [table.name for table in active.tables]
        if kept := [table.name for table in self.tables if table.name in existing]:
            return (
                f"the table {kept[0]!r} is not an attribute, so format 8 did not replicate it; define a new "
                "version whose __init__ assigns it to an attribute, or does not create it"
            )
        return ""


def _is_ordinary_helper(value: Any) -> bool:
    """Return whether a value holds tables in a collection or a `__dict__`, as opposed to `__slots__` or a closure."""
    is_ordinary = isinstance(value, tuple) or type(value).__hash__ is None or hasattr(value, "__dict__")
    return is_ordinary and is_stateful(value) and not list_tables(value)
