"""The rules by which an application's commands run, as far as they depend on the cluster's format version.

Each difference can change the outcome of a logged command. A log must therefore be replayed by the rules of its own
format, and a cluster must keep those until its upgrade is finalized, or its old and new nodes would diverge.

This module lists all differences between format 8 (version 0.5.0), format 9 (0.6.0) and format 10. Once a format is no
longer supported, delete the flags that it lacks, and treat them as true.
"""

from typing import Final, NamedTuple

STRICT_FORMAT: Final = 9
"""The first format that checks values and isolates methods."""


class Rules(NamedTuple):
    """The rules that a format enforces."""

    stores_values_exactly: bool
    """A row, an event or the call of a timer is rejected if it would lose a field or is nested too deeply, and so is a
    key that would be converted. Otherwise, fields are dropped and keys are converted silently."""
    isolates_methods: bool
    """A method has a fixed recursion limit and `decimal` context. It cannot write to an unregistered table, or change
    a helper object."""
    replicates_indirect_tables: bool
    """Every table that `__init__` creates is replicated. Otherwise, only those that are attributes of the application.
    See `applications.indirect_tables`."""
    runs_upgrade_hooks: bool
    """`on_upgrade` runs when its version becomes active. Otherwise, the tables get no writes from it unless a
    command calls it."""
    has_new_operations: bool
    """A table can be reversed, `scan` takes more than a start, and `replace` accepts a dataclass."""
    has_savepoints: bool
    """A command that another one has called undoes its own effects if it raises an exception."""
    continues_positions: bool
    """`Topic.positions` of an empty topic ends at the position of its next event, instead of at 0."""
    charges_timers: bool
    """A timer's writes count against the quota of the user who set it. Otherwise, they are charged to nobody, and
    no quota stops a timer."""
    measures_rows: bool
    """The state quota of a custom application counts the size of the rows, in addition to their number."""
    separates_permissions: bool
    """Arguments in permissions are escaped, and an application cannot name a permission of the cluster."""
    records_schema: bool
    """An application's version includes the digest of its schema, which a harmless edit must then keep."""

    # Format 10 adds the following.

    keeps_classes: bool = False
    """A value of another class than the declared one is refused, also as the key of a lookup. Otherwise, it is
    converted if its encoding fits, and the lookup finds nothing."""
    has_stack_budget: bool = False
    """Every command has the same stack, and an overflow is a failure of the command. Otherwise, it stops the node."""
    distrusts_host: bool = False
    """A failed import stops the node, and the caller of a command that raises `OSError` learns no outcome. Otherwise,
    both are reported as rejections."""


LATEST_RULES: Final = Rules(*[True] * len(Rules._fields))
STRICT_RULES: Final = LATEST_RULES._replace(**Rules._field_defaults)
LENIENT_RULES: Final = Rules(*[False] * len(Rules._fields))


def get_rules(format_version: int) -> Rules:
    """Return the rules of a cluster format."""
    if format_version > STRICT_FORMAT:
        return LATEST_RULES
    return STRICT_RULES if format_version == STRICT_FORMAT else LENIENT_RULES
