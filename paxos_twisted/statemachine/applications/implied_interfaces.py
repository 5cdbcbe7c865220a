"""The optional interfaces of a user's direct subclass of `StateMachine`.

In version 0.5.0, `StateMachine` itself had the members of all optional interfaces. A class that was written for it
overrides `redact` or sets `uses_time` without inheriting from an interface. If the node ignored those members, it would
expose data, or compute other results from the same log. Asking the user for an edit would change the fingerprint.

Loading such a class therefore adds the interfaces to its bases. Once version 0.5.0 is no longer supported, a release
can delete this module and refuse these classes instead.
"""

import inspect
from collections.abc import Sequence
from typing import Any, Final

from paxos_twisted.statemachine.applications.fingerprint import is_custom
from paxos_twisted.statemachine.optional import (
    ChecksUsers,
    HasDeadlines,
    HasExactQuota,
    Hosted,
    Metered,
    Recoverable,
    Redacts,
    RequiresLeader,
    Timestamped,
    TrimsResults,
    Upgradable,
    UsesLocalClock,
    Watchable,
)
from paxos_twisted.statemachine.state_machine import StateMachine
from paxos_twisted.statemachine.users import UserTable


class _FormerStateMachine(ChecksUsers, Hosted, Metered, Recoverable, Redacts, TrimsResults, Upgradable, UsesLocalClock):
    """`StateMachine` as in version 0.5.0. These interfaces have no effect until a class uses one of their members."""

    time_ms: int = 0

    # A class may read these flags. `has_deadlines` is missing because it would hide the one of `HasDeadlines`.
    has_exact_quota = False
    has_watches = False
    requires_leader = False
    uses_time = False

    def retain_result(self, result: Any) -> Any:
        return result

    def attach_users(self, users: UserTable) -> None:
        return

    def result_permissions(self, op: Any) -> Sequence[str]:
        return ()

    def redact(self, op: Any, result: Any) -> Any:
        return result

    def due_operations(self, now_ms: int) -> Sequence[Any]:
        return ()


_IMPLIED_BY_FLAG: Final = {
    "has_deadlines": HasDeadlines,
    "has_exact_quota": HasExactQuota,  # It must precede its own base, `RequiresLeader`.
    "has_watches": Watchable,
    "requires_leader": RequiresLeader,
    "uses_time": Timestamped,
}


def add_implied_interfaces(newest_class: type[StateMachine]) -> None:
    """Let each version of a custom state machine inherit from the interfaces that it had in version 0.5.0."""
    lineage = [cls for cls in newest_class.__mro__ if issubclass(cls, StateMachine) and is_custom(cls)]

    # A class may list some of the interfaces itself, in an order that contradicts that of `_FormerStateMachine`.
    for cls in lineage:
        bases = tuple(base for base in cls.__bases__ if base not in _FormerStateMachine.__bases__)
        cls.__bases__ = bases if any(issubclass(base, StateMachine) for base in bases) else (*bases, StateMachine)

    # Mixins get the base too. It then follows all of the user's classes, and its defaults hide none of their members.
    for cls in reversed(lineage):
        cls.__bases__ = tuple(_FormerStateMachine if base is StateMachine else base for base in cls.__bases__)
        _add_base(cls, _FormerStateMachine)  # This is for a subclass of a built-in state machine.

    # A flag may be a property, or `__init__` may set it, so only an instance can tell. The most derived class of a
    # version is the only one that must be able to create one.
    complete = [cls for cls in reversed(lineage) if hasattr(cls, "op_type") and not inspect.isabstract(cls)]
    for cls in {cls.version: cls for cls in complete}.values():
        instance = cls()
        for flag, interface in _IMPLIED_BY_FLAG.items():
            if getattr(instance, flag, False):
                _add_base(cls, interface)


def _add_base(cls: type, new_base: type) -> None:
    """Add a base unless the class has it, behind the state machines that it inherits from."""
    if new_base in cls.__mro__:  # `issubclass` would cache a negative answer, and repeat it after the change.
        return
    bases = cls.__bases__
    position = 1 + max(index for index, base in enumerate(bases) if issubclass(base, StateMachine))
    cls.__bases__ = (*bases[:position], new_base, *bases[position:])
