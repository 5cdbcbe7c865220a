"""The tables that an application's `__init__` creates, but that are not its attributes.

Version 0.5.0 refused most ways to hold such a table, but overlooked some, such as a closure, a local variable or an
object with `__slots__`. It then did not replicate the table, and it cannot load a snapshot that has one. Two rules
follow.

1. Format 8 runs only the classes that version 0.5.0 would load, and runs them as that did. It leaves indirect tables
   out of the replicated state.
2. Such a table never joins the state by itself. Each replica has only the writes since its last restart, and the
   application may use the table in ways that a replicated one forbids. If `rebuild_indexes` fills it, for example,
   every node would stop at the finalization. The user must decide, in a new version that makes the table an attribute
   or does without it.

Once format 8 is no longer supported, delete this module.
"""

from collections import Counter
from typing import Any

from paxos_twisted.statemachine.applications.attributes import CheckedAttributes
from paxos_twisted.statemachine.rules import STRICT_FORMAT, get_rules
from paxos_twisted.statemachine.tables.scope import UNREGISTERED, Scope
from paxos_twisted.statemachine.tables.table import Table, UndoEntry, roll_back


class IndirectTables:
    """The indirect tables of one application.

    Args:
        tables: The tables, which start out as a part of the replicated state.
        attributes: What the check of the application's attributes has found.
        scope: The scope of the application's methods.
        template: A table that is always replicated, and so has the current undo log and shard size.
    """

    def __init__(
        self, tables: list[Table[Any, Any]], attributes: CheckedAttributes, scope: Scope, template: Table[Any, Any]
    ) -> None:
        self.tables = tables
        self._attributes = attributes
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

    def describe_harmful_edit(self) -> str:
        """Return why the class cannot be a harmless edit of one that has run in format 8, or "" if it can.

        Suppose that an edit turns `self.accounts = Table(...)` into `self.shards = [Table(...)]`. That is harmless
        in a later format, but format 8 would no longer replicate the table, and a restart would lose its rows. The
        original class is not available for a comparison, but it cannot have had what version 0.5.0 refused.
        """
        if not (names := self._attributes.formerly_refused):
            return ""
        return (
            f"now keeps a table in {names[0]}. That is not a harmless edit for data from version 0.5.0, whose format "
            "replicates only the tables that are attributes"
        )

    def describe_obstacle(self, active: IndirectTables | None, old_format: int, new_format: int) -> str:
        """Return why a cluster must not switch to the version that has these tables, or "" if it may.

        Args:
            active: The tables of the version that runs now, or None if that is a built-in application.
            old_format: The format in which the cluster runs now.
            new_format: The format in which it would run.
        """
        names = Counter(table.name for table in self.tables)
        existing = [] if active is None else [table.name for table in active.tables]
        if not get_rules(new_format).replicates_indirect_tables:
            if added := [name for name in names if name not in existing]:
                return f"the table {added[0]!r} needs format {STRICT_FORMAT}; upgrade all nodes first"
            if refused := self._attributes.formerly_refused:
                return f"the attribute {refused[0]} needs format {STRICT_FORMAT}; upgrade all nodes first"
            return ""
        kept = [name for name in names if name in existing]
        if kept and not get_rules(old_format).replicates_indirect_tables:
            return (
                f"the table {kept[0]!r} is not an attribute, so version 0.5.0 did not replicate it; define a new "
                "version whose __init__ assigns it to an attribute, or does not create it"
            )
        if repeated := [name for name, count in names.items() if count > 1]:
            return f"the names of tables and topics must be unique, but several are named {repeated[0]!r}"
        return self._attributes.formerly_overlooked_problem
