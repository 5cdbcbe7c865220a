"""Members that a new version of an application adds to an `Enum`.

An `Enum` cannot be subclassed, so the member has to be added to the class that the earlier versions use too. Those
versions must still behave as they did without it, because nodes with the old and the new file run them side by side.
The new version therefore lists the member in `added_enum_members`, and for all earlier versions:

- the fingerprint and the schema omit it,
- a call that contains it is rejected before it enters the log, and
- their methods do not find it when they iterate over the `Enum` or look up a value.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from enum import Enum, Flag
from typing import Any

import msgspec


def find_later_members(cls: type[Any]) -> list[Enum]:
    """Return the members that the later versions of an application add."""
    members: list[Enum] = []
    pending = [cls]
    while pending:
        subclass = pending.pop()
        pending += subclass.__subclasses__()
        if getattr(subclass, "version", 1) > getattr(cls, "version", 1):
            members += vars(subclass).get("added_enum_members", ())
    return members


def allow_hiding(cls: type[Any]) -> None:
    """Make msgspec ask an `Enum` each time for the members that a version of an application has added.

    msgspec remembers the members of an `Enum` when it first meets it. It would then decode a hidden member, as when a
    method stores its value in a row, where a node with the old file raises an error. The added members are therefore
    kept from that cache, and found through `_missing_` while they are not hidden.

    Raises:
        TypeError: `added_enum_members` contains something other than members of an `Enum`, or a member of a `Flag`.
    """
    added = cls.added_enum_members
    if not (isinstance(added, tuple) and all(isinstance(member, Enum) for member in added)):
        raise TypeError(f"{cls.__name__}.added_enum_members must be a tuple such as (Kind.EQUITY,)")
    for member in added:
        if isinstance(member, Flag):  # It would remain in the masks and in the combinations that a `Flag` caches.
            raise TypeError(f"a version cannot add a member to the Flag {type(member).__name__}; define a new Flag")
    with HiddenMembers([member for base in cls.__mro__ for member in vars(base).get("added_enum_members", ())]).hide():
        for enum_class in dict.fromkeys(map(type, added)):
            with suppress(AttributeError):
                type.__delattr__(enum_class, "__msgspec_cache__")
            msgspec.msgpack.Decoder(enum_class)
            _look_up_missing_values(enum_class)


def _look_up_missing_values(enum_class: type[Enum]) -> None:
    find_otherwise = enum_class._missing_

    def find(cls: type[Enum], value: Any) -> Any:
        member = cls._value2member_map_.get(value) if isinstance(value, int | str) else None
        return find_otherwise(value) if member is None else member

    type.__setattr__(enum_class, "_missing_", classmethod(find))


def is_among(member: object, members: Collection[Enum]) -> bool:
    """Return whether `member` is one of `members`. Unlike `in`, this tells a `StrEnum` member from an equal string."""
    return any(member is other for other in members)


def _reduce_lookup_tables(cls: type[Enum], hidden: Collection[Enum]) -> dict[str, Any]:
    """Return the attributes in which an `Enum` finds its members, as they would be without the hidden ones."""
    names = [name for name in cls._member_names_ if not is_among(getattr(cls, name), hidden)]
    tables: dict[str, Any] = {"_member_names_": names}
    for attribute in ("_member_map_", "_value2member_map_"):
        tables[attribute] = {
            key: member for key, member in getattr(cls, attribute).items() if not is_among(member, hidden)
        }
    hidden_values = [member.value for member in hidden if type(member) is cls]
    for attribute in ("_hashable_values_", "_unhashable_values_"):  # The `in` operator searches these.
        tables[attribute] = [value for value in getattr(cls, attribute) if value not in hidden_values]
    return tables


class HiddenMembers:
    """Members that are to be absent from their `Enum`s while a method of an earlier version runs."""

    def __init__(self, members: Collection[Enum]) -> None:
        self._depth = 0
        self._replacements: list[tuple[type[Enum], str, Any, Any]] = []  # (class, attribute, complete, reduced)
        for cls in dict.fromkeys(map(type, members)):
            for attribute, reduced in _reduce_lookup_tables(cls, members).items():
                self._replacements.append((cls, attribute, getattr(cls, attribute), reduced))

    @contextmanager
    def hide(self) -> Iterator[None]:
        """Remove the members for the duration of a block. Such blocks may be nested."""
        self._depth += 1
        for cls, attribute, _, reduced in self._replacements:
            type.__setattr__(cls, attribute, reduced)
        try:
            yield
        finally:
            self._depth -= 1
            for cls, attribute, complete, _ in () if self._depth else self._replacements:
                type.__setattr__(cls, attribute, complete)
