"""The interface through which a node runs an application.

The bank, key-value and etcd applications implement it directly. For the others, it is derived from an `Application`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, ClassVar, NamedTuple, get_args

from paxos_twisted.common.format_version import LATEST_FORMAT
from paxos_twisted.common.limits import ROW_OVERHEAD_BYTES
from paxos_twisted.statemachine.tables.table import Table
from paxos_twisted.statemachine.users import ALL_PERMISSIONS


class Footprint(NamedTuple):
    """The keys that an operation accesses.

    If the order of two operations matters, their footprints must share a key that at least one of them writes.
    """

    keys: tuple[int | str, ...] = ()
    writes: bool = True
    """Whether the operation may write the keys, as opposed to only reading them."""
    everything: bool = False
    """Whether the operation accesses all keys, including those not listed."""


class MetricSpec(NamedTuple):
    """The declaration of a Prometheus metric derived from the application state."""

    name: str
    """Metric name, such as "chat_rooms". A name ending in "_total" is a counter; any other is a gauge."""
    description: str
    label: str = ""
    """Label name, or "" for an unlabeled metric. A labeled metric has one sample for each of `values`."""
    values: tuple[str, ...] = ()


class StateMachine(ABC):
    """Base class of deterministic state machines.

    The same operations in the same order must produce the same state and results on every replica. `apply` may
    therefore depend only on its arguments and the tables. It must not use clocks, randomness, set iteration order,
    floating point, or behavior that varies between Python versions (`repr`, `str.isprintable`, `casefold`).

    Report expected failures as results with error codes, and leave messages to the client. An exception is treated as a
    bug: every replica rolls the operation back (see `Table`) and rejects it.

    Subclasses must set `op_type` and `result_type`, and implement `apply`. Everything else has a default. What only
    some state machines need, such as time, is in `paxos_twisted.statemachine.optional`.
    """

    name: str
    """The name in the cluster configuration, such as "bank" or "kv". A custom application is named after its file."""

    op_type: Any
    """The type of `Command.op`: a msgspec struct or a tagged union of structs, without sets."""

    result_type: Any
    """The type returned by `apply`. Results must match it exactly, because a snapshot restores them as that type."""

    version: ClassVar[int] = 1
    """The version of the behavior. See `optional.Upgradable`."""

    harmless_edits: ClassVar[Mapping[str, str]] = {}
    """See `Application.harmless_edits`."""

    format: int = LATEST_FORMAT
    """The cluster format version. See `paxos_twisted.common.format_version`.

    Built-in applications make changed behavior conditional on this value. Custom applications use `version`.
    """

    @abstractmethod
    def apply(self, op: Any, client: int) -> Any:
        """Execute one operation.

        Args:
            op: An instance of `op_type`.
            client: The ID of the session that sent it.

        Returns:
            An instance of `result_type`, never None.
        """

    def tables(self) -> Iterable[Table[Any, Any]]:
        """Return the tables that make up the entire replicated state, always in the same order.

        The default is every `Table` attribute, in the order in which `__init__` assigns them. Snapshots identify
        tables by position.
        """
        return [value for value in vars(self).values() if isinstance(value, Table)]

    def rebuild_indexes(self) -> None:
        """Recompute derived data after a snapshot was installed or an operation was rolled back.

        The outcome must be the same as if the current rows had been written by `apply`.
        """
        return

    def release_indexes(self) -> None:
        """Free derived data after the tables were emptied to make room for a snapshot.

        An index would otherwise keep the old rows in memory. No operation runs until the snapshot is loaded and
        `rebuild_indexes` has been called. By default, this rebuilds the indexes from the empty tables.
        """
        # The application may rely on a row that every real state has. Its indexes then stay until the next rebuild.
        with suppress(Exception):
            self.rebuild_indexes()

    def op_name(self, op: Any) -> str:
        """Return the name of `op` for metrics and histories, such as "deposit".

        Args:
            op: An instance of `op_type`.

        Returns:
            One of `op_names`. The default is the lowercase class name.
        """
        return type(op).__name__.lower()

    def describe(self, op: Any) -> str:
        """Describe an operation for display.

        Args:
            op: The operation.

        Returns:
            Text such as "deposit 50 into account 17", or "" to use the command-line syntax.
        """
        return ""

    @property
    def op_names(self) -> tuple[str, ...]:
        """All names that `op_name` can return."""
        return tuple(struct.__name__.lower() for struct in get_union_members(self.op_type))

    def outcome(self, result: Any) -> str:
        """Classify a result for metrics.

        Args:
            result: A value returned by `apply`.

        Returns:
            "ok" if the operation succeeded, or "rejected" if the application declined it.
        """
        return "ok"

    # Permissions. The operator has all permissions; `paxosctl user list` shows those of other users.

    permission_forms: Sequence[str] = ()
    """All permissions that it can require, such as "read {key}" or, for an integer, "account {number:d}".

    Nodes refuse to grant others. If a class overrides a method that requires permissions, but not this attribute, its
    permissions count as unknown, and any can be granted.
    """

    def required_permissions(self, op: Any) -> Sequence[str]:
        """Return the permissions needed to execute `op`. They must not depend on the state.

        Args:
            op: The operation.

        Returns:
            Permissions that are all required. If there are none, any user may execute it. The default is
            `ALL_PERMISSIONS`.
        """
        return (ALL_PERMISSIONS,)

    # Admission control. Batches are limited by the total cost of their operations.

    def cost(self, op: Any) -> int:
        """Estimate the worst-case cost of `op` and its reply, for admission control.

        This is called several times per command. It must be fast and depend only on `op`.

        Args:
            op: The operation.

        Returns:
            The cost as a multiple of a typical command (about 10 µs). The default is 1.
        """
        return 1

    # Quotas. When disk space or a quota runs out, only operations that do not grow the state are accepted.

    def may_grow_state(self, op: Any) -> bool:
        """Return whether `op` could grow the state, based on `op` alone. Reads and deletes cannot.

        Args:
            op: An instance of `op_type`.

        Returns:
            By default, True unless the type of `op` is in `read_types`.
        """
        return type(op) not in self.read_types

    def would_grow_state(self, op: Any) -> bool:
        """Return whether `op` would grow the current state.

        This is called only when a quota is exhausted. It may read the tables but must not modify them.

        Args:
            op: An instance of `op_type`.

        Returns:
            The result of `may_grow_state` by default.
        """
        return self.may_grow_state(op)

    def size(self) -> int:
        """Return the accounted size of the state in bytes, for quota enforcement.

        It must depend only on the rows. It is called periodically and should take no more than about 0.1 ms.
        """
        return ROW_OVERHEAD_BYTES * sum(map(len, self.tables()))

    # Interference. Leaderless engines order two commands only if their footprints conflict.

    def footprint(self, op: Any) -> Footprint:
        """Return the keys that `op` may read or write. They must not depend on the state.

        Overestimating is safe. Operations that write the same row must share a key, even if they commute.

        Args:
            op: The operation.

        Returns:
            The footprint. The default conflicts with every other operation.
        """
        return Footprint(everything=True)

    # Reads. They can bypass the log (see `paxos_twisted.replica.requests.reads`), and must not write to any table.

    read_types: tuple[type, ...] = ()
    """The read-only operation types.

    Their results can be large, so they are not cached even when a read goes through the log. A retry is executed again.
    This is still linearizable, because a client retries only if it has not seen the first result.
    """

    def is_read(self, op: Any) -> bool:
        """Return whether `op` is read-only.

        Args:
            op: An instance of `op_type`.

        Returns:
            Whether the type of `op` is in `read_types`.
        """
        return type(op) in self.read_types

    # Metrics. To bound cardinality, never use client-supplied values as labels.

    metrics: tuple[MetricSpec, ...] = ()
    """The metrics that the application exports."""

    def collect_metrics(self) -> Sequence[float | Mapping[str, int]]:
        """Return the current metric values. This runs on every scrape and must be fast for any state size.

        Returns:
            One entry for each of `metrics`, in order: a number, or a mapping from label value to number.
        """
        return ()


def get_union_members(union_type: Any) -> tuple[type[Any], ...]:
    """Return the members of a union type, or a one-element tuple for any other type."""
    return get_args(union_type) or (union_type,)


def get_cost_function(application: StateMachine) -> Callable[[Any], int] | None:
    """Return the application's `cost` method, or None if it is not overridden and every cost is 1."""
    return application.cost if type(application).cost is not StateMachine.cost else None
