"""The limits within which code may access a table.

Every table has a scope, which it consults before each access. Tables get their scope from whatever replicates them:

- The tables of an `Application` share a `MethodScope`, which follows the running method's declaration.
- Other replicated tables, such as the bank's or the users, are `UNRESTRICTED`.
- Until then, a table is `UNREGISTERED`, and no method may write to it. Nothing would replicate or undo that write.

While an application's `__init__` runs, new tables report to a `ConstructionScope`, which is how they are found.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Final, Protocol

from paxos_twisted.common.limits import QUERY_SECONDS_MAX
from paxos_twisted.statemachine.failures import QUERY_TIMEOUT_TEXT, QueryTimeoutError
from paxos_twisted.statemachine.rules import LATEST_RULES, LENIENT_RULES, STRICT_FORMAT, Rules

CHECK_INTERVAL_S: Final = 0.01
"""The resolution of a `QueryTimer`."""


class ScopedTable(Protocol):
    """What a scope needs to know about a table."""

    name: str
    shared: bool


class Allowance(Protocol):
    """Something that a method can run out of: a `QueryTimer` or a `StackReserve`."""

    def check(self) -> None:
        """Raise an exception if it is used up."""


class QueryTimer:
    """The time limit of one query. A node does nothing else meanwhile, so a long query would depose its leader.

    The longest interval between two checks does not count. It may be a pause of the whole process, for which a fast
    query must not be rejected.

    Args:
        clock: Returns a monotonic time in seconds.
    """

    __slots__ = ("_checked_s", "_clock", "_longest_interval_s", "_started_s", "has_expired")

    def __init__(self, clock: Callable[[], float]) -> None:
        self.has_expired = False
        self._clock = clock
        self._started_s = self._checked_s = clock()
        self._longest_interval_s = 0.0

    def check(self) -> None:
        """Raise `QueryTimeoutError` if the time is up."""
        now_s = self._clock()
        interval_s = now_s - self._checked_s
        if interval_s >= CHECK_INTERVAL_S:
            self._checked_s = now_s
            self._longest_interval_s = max(self._longest_interval_s, interval_s)
            self.has_expired = now_s - self._started_s - self._longest_interval_s > QUERY_SECONDS_MAX
        if self.has_expired:
            raise QueryTimeoutError(QUERY_TIMEOUT_TEXT)


class Scope:
    """A scope that permits everything. For speed, a table calls the checks only if the flags ask for it."""

    __slots__ = ("allowance", "checks_reads", "checks_writes", "keys", "method", "rules")

    def __init__(self, rules: Rules) -> None:
        self.rules = rules
        self.checks_reads = False
        self.checks_writes = False
        self.keys: tuple[Any, ...] | None = None
        """The permitted keys or first elements of keys, or None for all."""
        self.allowance: Allowance | None = None
        """What to check at each access, if anything."""
        self.method = ""
        """The name of the running method, for error messages."""

    def check_key(self, table: ScopedTable, key: Any) -> None:
        """Raise an exception unless a row may be read."""

    def check_write(self, table: ScopedTable, key: Any) -> None:
        """Raise an exception unless a row may be written."""

    def check_all(self, table: ScopedTable) -> None:
        """Raise an exception unless all rows may be read."""


class MethodScope(Scope):
    """The rows that the running method of an `Application` may access.

    EPaxos orders commands by their declared keys, so replicas would diverge if one accessed another row. The check
    applies with every engine, so that a mistake shows at once.
    """

    __slots__ = ("is_read_only",)

    def __init__(self) -> None:
        super().__init__(LATEST_RULES)
        self.is_read_only = False

    def enter(self, method: str, keys: tuple[Any, ...] | None, is_read_only: bool) -> None:
        """Restrict access until `leave` is called."""
        self.method = method
        self.keys = keys
        self.is_read_only = is_read_only
        self.checks_reads = keys is not None or self.allowance is not None
        self.checks_writes = is_read_only or self.checks_reads

    def leave(self) -> None:
        """Permit all access."""
        self.keys = None
        self.is_read_only = False
        self.checks_reads = self.checks_writes = self.allowance is not None

    def limit(self, allowance: Allowance | None) -> None:
        """Check an allowance at each access from now on, or stop doing so."""
        self.allowance = allowance
        self.enter(self.method, self.keys, self.is_read_only)

    def check_key(self, table: ScopedTable, key: Any) -> None:
        if self.allowance is not None:
            self.allowance.check()
        if (
            self.keys is not None
            and (key[0] if type(key) is tuple and key else key) not in self.keys
            and not table.shared
        ):
            raise RuntimeError(
                f"{self.method} accesses row {key!r} of {table.name!r}, but its keys and topics are {self.keys}"
            )

    def check_write(self, table: ScopedTable, key: Any) -> None:
        if self.is_read_only:
            raise RuntimeError(f"{self.method} must not modify {table.name!r}, because it is not a command")
        if table.shared and self.keys is not None:
            raise RuntimeError(f"{self.method} declares keys or topics, so it cannot modify the shared {table.name!r}")
        self.check_key(table, key)

    def check_all(self, table: ScopedTable) -> None:
        if self.allowance is not None:
            self.allowance.check()
        if self.keys is not None and not table.shared:
            raise RuntimeError(f"{self.method} declares keys or topics, so it cannot access all of {table.name!r}")


class _UnregisteredScope(Scope):
    """The scope of the tables that nothing replicates."""

    __slots__ = ()

    def __init__(self) -> None:
        super().__init__(LATEST_RULES)
        self.checks_writes = True

    @property
    def rules(self) -> Rules:
        """The rules of the method that uses the table, which may have created it as a local variable."""
        return get_running_rules()

    @rules.setter
    def rules(self, rules: Rules) -> None:
        """Ignore the initial value."""

    def check_write(self, table: ScopedTable, key: Any) -> None:
        scope = running_scope.get()
        # An exception in `rebuild_indexes` would stop the node, and what it computes need not be replicated.
        if scope is not None and scope.rules.isolates_methods and scope.method != "rebuild_indexes":
            raise RuntimeError(
                f"{scope.method} cannot write to {table.name!r}, which is not replicated; create that table in "
                "__init__, with a name that no other table has"
            )


class ConstructionScope(Scope):
    """The scope of the tables that an application's `__init__` creates, until it returns."""

    __slots__ = ("accesses", "created")

    def __init__(self, rules: Rules = LENIENT_RULES) -> None:  # The cluster's format is not known yet.
        super().__init__(rules)
        self.checks_reads = self.checks_writes = True
        self.created: list[Any] = []
        """The tables and topics, in order of creation."""
        self.accesses: Counter[str] = Counter()
        """The number of reads and writes of each table."""

    def check_key(self, table: ScopedTable, key: Any) -> None:
        self.accesses[table.name] += 1

    def check_write(self, table: ScopedTable, key: Any) -> None:
        self.accesses[table.name] += 1

    def check_all(self, table: ScopedTable) -> None:
        self.accesses[table.name] += 1


# These are context variables because a process can run several nodes, each in its own thread.

running_scope: Final[ContextVar[MethodScope | None]] = ContextVar("running_scope", default=None)
"""The scope of the custom application whose code is running, if any."""

_construction: Final[ContextVar[ConstructionScope | None]] = ContextVar("construction", default=None)

UNRESTRICTED: Final = Scope(LENIENT_RULES)
RESTORING: Final = Scope(LENIENT_RULES)
"""The scope of a table that gets back rows that it once had. They may predate a rule or a unique index."""
UNREGISTERED: Final = _UnregisteredScope()


def get_running_rules() -> Rules:
    """Return the rules for the running code. Outside of a custom application, they are the latest."""
    scope = running_scope.get()
    return LATEST_RULES if scope is None else scope.rules


def require_new_operations(name: str) -> None:
    """Raise `TypeError` if an operation must fail as it did in version 0.5.0, whose log may contain that failure."""
    if not get_running_rules().has_new_operations:
        raise TypeError(f"{name} is available once the upgrade to format {STRICT_FORMAT} has been finalized")


@contextmanager
def constructing(scope: ConstructionScope | None) -> Iterator[None]:
    """Report the tables and topics that this thread creates to `scope`, or to nobody."""
    token = _construction.set(scope)
    try:
        yield
    finally:
        _construction.reset(token)


def register(container: object) -> Scope:
    """Report a new table or topic to the application that is being constructed, if any, and return its scope."""
    if (scope := _construction.get()) is None:
        return UNREGISTERED
    scope.created.append(container)
    return scope
