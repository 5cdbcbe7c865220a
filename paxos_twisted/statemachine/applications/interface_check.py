"""The check that a user's direct subclass of `StateMachine` inherits from the optional interfaces that it uses.

The node calls `redact` only on a `Redacts`, and gives the time only to a `Timestamped`. A class that has such a member
without its interface would run, but expose data or compute other results from the same log.
"""

import ast
from collections.abc import Iterator, Mapping
from typing import Final

from paxos_twisted.statemachine.applications.fingerprint import is_custom, read_code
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

_INTERFACE_BY_MEMBER: Final = {
    name: interface
    for interface in (ChecksUsers, Hosted, Metered, Recoverable, Redacts, TrimsResults, Upgradable, UsesLocalClock)
    for name in vars(interface)
    if not name.startswith("_")
}

_INTERFACE_BY_FLAG: Final = {
    "has_deadlines": HasDeadlines,
    "has_exact_quota": HasExactQuota,
    "has_watches": Watchable,
    "requires_leader": RequiresLeader,
    "uses_time": Timestamped,
}
"""The attributes by which a class may try to turn an interface on."""


def check_interfaces(cls: type[StateMachine]) -> None:
    """Check one version of a state machine.

    Raises:
        TypeError: It uses a member of an interface from which it does not inherit. The message has the edit to make.
    """
    if not is_custom(cls):
        return
    used = set(_find_used_members(cls))
    missing = _find_missing(cls, used, _INTERFACE_BY_MEMBER)
    if not missing:  # Otherwise, `__init__` may fail for lack of a member.
        instance = cls()  # A flag may be a property, or `__init__` may set it.
        flags = {flag for flag in _INTERFACE_BY_FLAG if getattr(instance, flag, False)}
        missing = _find_missing(cls, flags, _INTERFACE_BY_FLAG)
    if missing:
        interfaces = ", ".join(dict.fromkeys(interface.__name__ for interface in missing.values()))
        raise TypeError(
            f"class {cls.__name__} uses {', '.join(missing)}, so it must inherit from {interfaces}. Import that from "
            "paxos_twisted.statemachine.optional, and list it among the base classes, in the place of StateMachine if "
            "that is one. If a name means something else in your class, rename it instead"
        )
    # Inheriting from `Timestamped` is not the remedy here, because the same log would then have other results.
    for name, value in {"time_ms": 0, **dict.fromkeys(_INTERFACE_BY_FLAG, False)}.items():
        if name in used and not hasattr(instance, name) and not _is_assigned(cls, name):
            raise TypeError(f"class {cls.__name__} reads {name}, which it does not have; define `{name} = {value}`")


def _find_missing(cls: type, names: set[str], interfaces: Mapping[str, type]) -> dict[str, type]:
    """Return those of the names that belong to an interface that the class lacks."""
    return {name: each for name, each in interfaces.items() if name in names and not issubclass(cls, each)}


def _find_used_members(cls: type) -> Iterator[str]:
    """Yield the names that the user's classes define, or access on `self` or `super()`."""
    for base in filter(is_custom, cls.__mro__):
        yield from vars(base)
    yield from (access.attr for access in _find_accesses(cls))


def _is_assigned(cls: type, name: str) -> bool:
    return any(access.attr == name and isinstance(access.ctx, ast.Store) for access in _find_accesses(cls))


def _find_accesses(cls: type) -> Iterator[ast.Attribute]:
    names = {base.__name__ for base in cls.__mro__ if is_custom(base)}
    for tree in read_code(cls).sources.values():
        for definition in ast.walk(tree):
            if isinstance(definition, ast.ClassDef) and definition.name in names:
                for node in ast.walk(definition):
                    match node:
                        case ast.Attribute(value=ast.Name(id="self") | ast.Call(func=ast.Name(id="super"))):
                            yield node
