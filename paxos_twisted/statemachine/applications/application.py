"""The interface of a custom application: a class whose methods are its commands and queries.

`paxos_twisted.statemachine.applications.adapter` runs such a class as a `StateMachine`.
"""

import dataclasses
import inspect
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from functools import cached_property, wraps
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, Protocol, dataclass_transform, overload
from weakref import WeakKeyDictionary

import msgspec

from paxos_twisted.statemachine.applications.context import Context
from paxos_twisted.statemachine.enums import allow_hiding
from paxos_twisted.statemachine.state_machine import MetricSpec
from paxos_twisted.statemachine.tables.scope import require_new_operations
from paxos_twisted.statemachine.users import ALL_PERMISSIONS

OPTIONS_ATTRIBUTE: Final = "__paxos_options__"
"""The attribute of a function in which `command` and `query` store its `MethodOptions`."""


@dataclass_transform(frozen_default=True)
class Record(msgspec.Struct, array_like=True, frozen=True):
    """Base class for immutable rows, events, arguments and results. Declare fields as in a dataclass.

    The encoding consists of the field values in order. To add a field after deployment, see `Table.extend_rows`.
    """


@dataclass_transform(frozen_default=True)
class Message(
    msgspec.Struct, array_like=True, tag=True, tag_field="paxos.type", frozen=True, forbid_unknown_fields=True
):
    """Like `Record`, but the encoding includes the class name, so that a union can contain several such classes."""

    @property
    def is_declined(self) -> bool:
        """Whether metrics and exit codes treat this result as a failure. Unlike `Rejected`, it undoes nothing."""
        return False


def replace[Row](row: Row, /, **changes: Any) -> Row:
    """Return a copy of a `Record` or a dataclass with other values for some fields.

    Args:
        row: The original.
        **changes: The new values, by field name.

    Raises:
        TypeError: The class has no such field.
    """
    if isinstance(row, msgspec.Struct):
        return msgspec.structs.replace(row, **changes)
    require_new_operations("replacing fields of a dataclass")
    return dataclasses.replace(row, **changes)  # type: ignore[type-var]


class Savepoints(Protocol):
    """The runner of commands that another command calls."""

    def run_nested(self, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Call a function, and undo its effects if it raises an exception."""


class Application:
    """Base class of replicated applications.

    Create the state in `__init__`, as `Table`s and `Topic`s, and mark methods with `command` or `query`. Every replica
    runs the same commands, so they may depend only on their arguments, the tables and `context`. They must not use
    clocks, randomness, files, the network or the iteration order of a set.
    """

    name: ClassVar[str]
    """The name in the cluster configuration. The default is the name of the file."""

    version: ClassVar[int] = 1
    """The version of the application's behavior.

    Nodes refuse to run a class that was edited after a cluster started to use it. To change the behavior, define a
    subclass with a higher version, which takes effect when the upgrade is finalized.
    """

    harmless_edits: ClassVar[Mapping[str, str]] = {}
    """Edits that affect neither results nor state, as a mapping from recorded fingerprint to current fingerprint.

    The error message about edited code contains the entry to add. Such an edit cannot change a type or a parameter.
    """

    added_enum_members: ClassVar[tuple[Enum, ...]] = ()
    """The members that this version has added to an `Enum`. The earlier versions do not see them."""

    context: Context
    """The caller, the time and the timers. It is not available in `__init__`."""

    def rebuild_indexes(self) -> None:
        """Recompute derived data from the tables, at startup and after a snapshot or a rollback.

        Use this only for what `Table.add_index` cannot express, such as a total.

        Commands may modify only those attributes that this method assigns, and must leave them as it would. If one of
        them is mutable, it also runs after every `Rejected`. A method that declares keys must not use what other keys
        contribute to them. An exception stops the node.

        Before a snapshot is loaded, it also runs on empty tables to free the old data. An exception is then ignored.
        """

    def on_upgrade(self) -> None:
        """Fill or convert the tables when the cluster reaches the version whose class defines this method.

        It runs once, between the same two commands on every replica, and the nodes do nothing else meanwhile. A new
        cluster runs that of each version on its empty tables, and so does a cluster that skips versions, so do not call
        `super()`. The `context` is not available. If it raises an exception, its writes are undone, the failure is
        logged and counted, and the new version becomes active nevertheless. A version whose hook fails even on empty
        tables is refused.
        """

    def on_recovery(self) -> None:
        """Adjust the tables after a restore, import or forced recovery, which may have lost acknowledged writes.

        Use this to advance counters whose values must never be issued twice, such as fencing tokens. `context.now_ms`
        is the time of the recovery, which differs each time that a backup is restored. An exception stops the node.
        """

    def on_import(self) -> None:
        """Adjust rows that were imported from JSON Lines."""

    _on_assignment: Callable[[str], object] = staticmethod(lambda name: None)
    _savepoints: Savepoints | None = None

    def __init_subclass__(cls, **kwargs: Any) -> None:
        """Prepare a new version of an application."""
        super().__init_subclass__(**kwargs)
        if "added_enum_members" in vars(cls):
            allow_hiding(cls)
        # The override of a command needs a savepoint too, but need not repeat the decorator.
        for name, function in list(vars(cls).items()):
            if inspect.isfunction(function) and not hasattr(function, OPTIONS_ATTRIBUTE):
                inherited = (getattr(vars(base).get(name), OPTIONS_ATTRIBUTE, None) for base in cls.__mro__[1:])
                if any(options is not None and not options.is_query for options in inherited):
                    setattr(cls, name, _add_savepoint(function))

    if not TYPE_CHECKING:  # Type checkers would accept any attribute.

        def __setattr__(self, name: str, value: object) -> None:
            self._on_assignment(name)
            object.__setattr__(self, name, value)


class MetricsProvider:
    """An optional base class for applications that export Prometheus metrics."""

    metrics: ClassVar[tuple[MetricSpec, ...]] = ()
    """The metrics. To bound their number, never use values from clients as labels."""

    @cached_property
    def counts(self) -> Counter[str]:
        """Counters that methods may increment. They are not replicated, so only `collect_metrics` may read them."""
        return Counter()

    def collect_metrics(self) -> Sequence[float | Mapping[str, int]]:
        """Return the current values. This runs on every scrape and must be fast for any state size.

        Returns:
            One entry for each of `metrics`, in order. Each is a number, or a mapping from label value to number.
        """
        return ()


class QuotaPolicy:
    """An optional base class for applications that refine how quotas apply to them."""

    def measure_content(self) -> int:
        """Return the bytes that count against the state quota, beyond a fixed amount for each row.

        Unless you override this method, that is the size of the encoded keys and rows.

        The result must depend only on the rows. It is needed often, so maintain it like an index.
        """
        return 0

    def would_grow_state(self, method: str, arguments: Mapping[str, Any]) -> bool:
        """Return whether to reject a command while a quota is exhausted. This must not modify the tables.

        Args:
            method: The name of a command that is not declared with `grows=False`.
            arguments: Its arguments, by name.
        """
        return True


class MethodOptions(NamedTuple):
    """The arguments of `command` or `query`."""

    is_query: bool
    keys: tuple[str, ...]
    topics: tuple[str, ...]
    permissions: tuple[str, ...]
    cost: int | Callable[[Any], int]
    grows: bool = False
    is_internal: bool = False
    is_default: bool = False
    """Whether the decorator was used without parentheses."""


Strings = str | Sequence[str]


@overload
def command[Function: Callable[..., Any]](function: Function, /) -> Function: ...
@overload
def command[Function: Callable[..., Any]](
    *,
    internal: bool = False,
    permissions: Strings = ALL_PERMISSIONS,
    keys: Strings = (),
    topics: Strings = (),
    cost: int | Callable[[Any], int] = 1,
    grows: bool = True,
) -> Callable[[Function], Function]: ...
def command(
    function: Any = None,
    /,
    *,
    internal: bool = False,
    permissions: Strings = ALL_PERMISSIONS,
    keys: Strings = (),
    topics: Strings = (),
    cost: int | Callable[[Any], int] = 1,
    grows: bool = True,
) -> Any:
    """Mark a method that may change the state. Its parameters and its return value need type annotations.

    If it raises an exception, its effects are undone, even if another command has called it and catches the exception.

    Args:
        function: The method, if the decorator is used without options.
        internal: Whether only timers run it. Clients cannot.
        permissions: What the caller needs, such as "account {number}", in which arguments are substituted. With `()`,
            any user may call it. By default, only users who have all permissions may.
        keys: The parameters that identify the rows that it accesses, so that EPaxos need not order commands with
            different keys. Each is an `int`, a `str`, a `UUID` or a sequence of them. The method can then access only
            rows whose key, or first element of the key, is one of those values. By default, it conflicts with every
            other method.
        topics: With `keys`, the names of the topics that it accesses, in which arguments are substituted.
        cost: Its duration as a multiple of 10 µs, for admission control. This may be a function of an object that has
            the arguments as attributes.
        grows: Whether it can enlarge the state. If not, it still works when a quota or the disk is full.
    """
    options = MethodOptions(False, _to_tuple(keys), _to_tuple(topics), _to_tuple(permissions), cost, grows, internal)
    return _decorate(function, options)


@overload
def query[Function: Callable[..., Any]](function: Function, /) -> Function: ...
@overload
def query[Function: Callable[..., Any]](
    *,
    permissions: Strings = ALL_PERMISSIONS,
    keys: Strings = (),
    topics: Strings = (),
    cost: int | Callable[[Any], int] = 1,
) -> Callable[[Function], Function]: ...
def query(
    function: Any = None,
    /,
    *,
    permissions: Strings = ALL_PERMISSIONS,
    keys: Strings = (),
    topics: Strings = (),
    cost: int | Callable[[Any], int] = 1,
) -> Any:
    """Mark a method that only reads. It is linearizable, but runs on one replica and needs no log entry.

    A query that still accesses a table after 0.4 seconds is rejected with the reason "too-slow".

    Args:
        function: The method, if the decorator is used without options.
        permissions: As for `command`.
        keys: As for `command`.
        topics: As for `command`.
        cost: As for `command`.
    """
    return _decorate(function, MethodOptions(True, _to_tuple(keys), _to_tuple(topics), _to_tuple(permissions), cost))


def _to_tuple(strings: Strings) -> tuple[str, ...]:
    return (strings,) if isinstance(strings, str) else tuple(strings)


def _decorate(function: Any, options: MethodOptions) -> Any:
    def mark(method: Any) -> Any:
        if not callable(method) or isinstance(method, staticmethod):
            raise TypeError(f"@command and @query apply to ordinary methods, and take options by keyword: {method!r}")
        if not options.is_query:
            method = _add_savepoint(method)
        setattr(method, OPTIONS_ATTRIBUTE, options._replace(is_default=function is not None))
        return method

    return mark if function is None else mark(function)


_WITHOUT_SAVEPOINT: Final[WeakKeyDictionary[Any, Any]] = WeakKeyDictionary()


def _add_savepoint(function: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(function)
    def run_nested(self: Any, /, *args: Any, **kwargs: Any) -> Any:
        savepoints = getattr(self, "_savepoints", None)
        if savepoints is None:  # The application is still being constructed, or a test uses it without a cluster.
            return function(self, *args, **kwargs)
        return savepoints.run_nested(function, (self, *args), kwargs)

    _WITHOUT_SAVEPOINT[run_nested] = function
    return run_nested


def remove_savepoint(function: Callable[..., Any]) -> Any:
    """Return a command as it was defined. The outermost call needs no savepoint, because it is undone as a whole."""
    return _WITHOUT_SAVEPOINT.get(function, function) if inspect.isfunction(function) else function
