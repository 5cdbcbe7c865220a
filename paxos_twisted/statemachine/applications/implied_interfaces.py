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


class _FormerDefaults(StateMachine):
    """The defaults of version 0.5.0 for the members that an interface now leaves abstract, or that a class may read."""

    time_ms: int = 0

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


_ALWAYS_IMPLIED: Final = (
    _FormerDefaults,
    ChecksUsers,
    Hosted,
    Metered,
    Recoverable,
    Redacts,
    TrimsResults,
    Upgradable,
    UsesLocalClock,
)
"""The bases that have no effect until a class overrides or reads one of their members."""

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
    # A later version may list some of these interfaces itself. Python would reject it if its predecessor then got them
    # in another order.
    for cls in lineage:
        cls.__bases__ = tuple(base for base in cls.__bases__ if base not in _ALWAYS_IMPLIED) or (StateMachine,)
    for cls in reversed(lineage):
        if not hasattr(cls, "op_type"):  # This is a base class, not a version.
            continue
        _add_bases(cls, _ALWAYS_IMPLIED)
        # A flag may be a property, or `__init__` may set it, so only an instance can tell.
        is_version = cls is newest_class or not inspect.isabstract(cls)
        if is_version and (instance := _try_to_create(cls)) is not None:
            _add_bases(cls, [base for flag, base in _IMPLIED_BY_FLAG.items() if getattr(instance, flag, False)])


def _try_to_create(cls: type[StateMachine]) -> StateMachine | None:
    """Return an instance, or None for a base class whose `__init__` needs arguments."""
    try:
        inspect.signature(cls).bind()
    except TypeError:
        return None
    return cls()


def _add_bases(cls: type, wanted: Sequence[type]) -> None:
    """Add the bases that a class lacks, behind its own, whose members must keep their precedence."""
    # `issubclass` would cache its answer, and later repeat that the class lacks the base.
    if missing := [base for base in wanted if base not in cls.__mro__]:
        bases = cls.__bases__
        position = bases.index(StateMachine) if StateMachine in bases else len(bases)
        cls.__bases__ = (*bases[:position], *missing, *bases[position:])
