"""Optional interfaces of a `StateMachine`, as in hashicorp/raft.

A state machine opts in by inheriting from one. The node checks for each with `isinstance` where it would use it.
A user's class that has a member of an interface without inheriting from it is refused.
"""

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

from paxos_twisted.common.principal import OPERATOR
from paxos_twisted.statemachine.failures import ApplicationFailed
from paxos_twisted.statemachine.state_machine import StateMachine, get_union_members
from paxos_twisted.statemachine.topics import TopicDirectory
from paxos_twisted.statemachine.users import UserTable

# Life cycle


class Upgradable(StateMachine):
    """A state machine with versions. Each subclass with a higher `version` can succeed it in a running cluster."""

    def take_over(self, previous: StateMachine) -> None:
        """Take the rows of an earlier version, which must not be used afterward. New tables keep their initial rows."""
        old_tables = {table.name: table for table in previous.tables()}
        for table in self.tables():
            if (old := old_tables.get(table.name)) is not None:
                table.replace_contents(old if old.row_type == table.row_type else table.convert(old))

    def on_upgrade(self, previous_version: int) -> None:
        """Adjust the tables after `take_over` and `rebuild_indexes`, at the same point in every replica's log."""
        return


class Recoverable(StateMachine):
    """A state machine that must know when its history has been broken."""

    def on_recovery(self, time_ms: int) -> None:
        """Adjust the tables after a restore, import or forced recovery, which may have lost acknowledged writes.

        Use this to advance counters whose values must never be issued twice, such as fencing tokens. It runs before
        the first operation of the new incarnation, and must be deterministic. An exception stops the node.

        Args:
            time_ms: The Unix time of the recovery. It is the same on all replicas, and differs each time that a backup
                is restored.
        """
        return

    def on_import(self) -> None:
        """Adjust rows that were imported from JSON Lines. An export has no users, so their IDs will be reused."""
        return


class Hosted(StateMachine):
    """A state machine for which the node checks operations, reports failures, names users and serves topics."""

    has_nested_operations: ClassVar[bool] = False
    """Whether an operation may be nested arbitrarily deep, so that nodes must check its depth before proposing it."""

    on_failure: Callable[[ApplicationFailed], object] = staticmethod(lambda failure: None)
    """Receives the exceptions that the state machine has handled itself."""

    get_user_name: Callable[[int], str] = staticmethod(lambda user_id: OPERATOR)
    """Returns the name of a user ID."""

    topics: TopicDirectory | None = None
    """The topics to which clients can subscribe, or None if there are none."""

    @property
    def client_operations(self) -> Mapping[str, Sequence[Any]]:
        """The operation types that clients may send, by their name in CamelCase. By default, all of them.

        A name has several types, oldest first, if later versions of the application have changed its signature.
        """
        return _name_operations(self)


class Derived(Hosted):
    """A state machine that is derived from an `Application`, whose code the node cannot trust."""

    definition: ClassVar[type]
    """The class of the application."""


# Results and users


class TrimsResults(StateMachine):
    """A state machine whose writes can have results that are too large to keep for retries."""

    @abstractmethod
    def retain_result(self, result: Any) -> Any:
        """Return the value to store for retries of a write.

        Args:
            result: A value returned by `apply`, which is the reply to the first attempt.

        Returns:
            An instance of `result_type` of at most a few hundred bytes.
        """
        return result


class Redacts(StateMachine):
    """A state machine whose results have parts that only some users may see."""

    @abstractmethod
    def result_permissions(self, op: Any) -> Sequence[str]:
        """Return the permissions needed to see the full result of `op`.

        Args:
            op: The operation.

        Returns:
            Permissions that are all required. A user who lacks one gets the result from `redact`.
        """
        return ()

    @abstractmethod
    def redact(self, op: Any, result: Any) -> Any:
        """Remove the parts of a result that require `result_permissions`.

        Args:
            op: The operation.
            result: Its full result.

        Returns:
            The instance of `result_type` to send instead.
        """
        return result


class ChecksUsers(StateMachine):
    """A state machine with permissions that depend on the state."""

    @abstractmethod
    def attach_users(self, users: UserTable) -> None:
        """Receive the user table, with which `apply` can check permissions that depend on the state.

        Args:
            users: The replicated users. The application must not modify them.
        """


class Watchable(StateMachine):
    """A state machine whose key ranges clients can watch. An extension of the server serves the watches."""


# Costs and order


class Metered(StateMachine):
    """A state machine whose operations have costs that depend on the state."""

    extra_cost: int = 0
    """A local running total, to which `apply` adds the part of a result's cost that `cost` cannot predict.

    The node measures the time that `apply` takes, but sees the time for encoding only after a batch. It therefore ends
    a batch of reads once this has grown by `Limits.batch_cost`.
    """

    def has_variable_cost(self, op: Any) -> bool:
        """Return whether the result of `op` can be so large that it must be encoded before the next command.

        This is used only if `cost` is overridden.

        Args:
            op: The operation.

        Returns:
            False by default.
        """
        return False


class RequiresLeader(StateMachine):
    """A state machine that needs a total order, so that configurations with a leaderless engine are rejected."""


class HasExactQuota(RequiresLeader):
    """A state machine whose quota is checked before every operation, instead of periodically.

    This is for operations that can add megabytes. It needs a `size` that takes constant time.
    """


# Time. Applications never read a wall clock; the proposing node writes the time into the log entry.


class Timestamped(StateMachine):
    """A state machine whose commands carry a timestamp. See `TimedCommand`."""

    time_ms: int = 0
    """The Unix time of the operation that is being applied."""


class HasDeadlines(StateMachine):
    """A state machine for which the nodes propose operations when they are due."""

    has_deadlines: bool = True
    """Whether this instance has any. Otherwise, the nodes need not poll."""

    @abstractmethod
    def due_operations(self, now_ms: int) -> Sequence[Any]:
        """Return the operations whose deadline has passed, for the node to propose.

        This is called every 100 ms, and sees only the applied state. If it returns more operations than the node
        proposes at once, it is called again as soon as those are applied. An operation may be proposed repeatedly or by
        several nodes, so it must be idempotent.

        Args:
            now_ms: The cluster time in Unix milliseconds.

        Returns:
            Hashable instances of `op_type`.
        """
        return ()


class UsesLocalClock(StateMachine):
    """A state machine that measures durations on its own node, such as those of leases."""

    local_clock: Callable[[], float] = staticmethod(lambda: 0.0)
    """The node's monotonic clock in seconds, for timers behind `due_operations`. Writes must not depend on it."""

    def on_outage(self) -> None:
        """Restart timers that are based on `local_clock`, because clients may have been unable to write.

        A node with a leader-based engine calls this at startup, when the leader changes, and on every tick while it is
        out of contact with a quorum. It must be fast and must not modify the tables.
        """
        return


def has_deadlines(application: StateMachine) -> bool:
    """Return whether the nodes must poll `due_operations`."""
    return isinstance(application, HasDeadlines) and application.has_deadlines


def has_nested_operations(application: StateMachine) -> bool:
    """Return whether the depth of an operation must be checked before it is decoded or encoded."""
    return isinstance(application, Hosted) and application.has_nested_operations


def get_definition(application: StateMachine) -> type | None:
    """Return the `Application` from which a state machine is derived, if any."""
    return application.definition if isinstance(application, Derived) else None


def get_topics(application: StateMachine) -> TopicDirectory | None:
    """Return the topics to which clients can subscribe, or None if there are none."""
    return application.topics if isinstance(application, Hosted) else None


def get_client_operations(application: StateMachine) -> Mapping[str, Sequence[Any]]:
    """Return the operation types that command lines and generators use. See `Hosted.client_operations`."""
    return application.client_operations if isinstance(application, Hosted) else _name_operations(application)


def _name_operations(application: StateMachine) -> Mapping[str, Sequence[Any]]:
    return {struct.__name__: [struct] for struct in get_union_members(application.op_type)}
