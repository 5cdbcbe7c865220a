"""Members that a new version of an application adds to an `Enum`.

An `Enum` cannot be subclassed, so the member has to be added to the class that the earlier versions use too. Those
versions must still behave as they did without it, because nodes with the old and the new file run them side by side.
The new version therefore lists the member in `added_enum_members`, and for all earlier versions:

- the fingerprint and the schema omit it,
- a call that contains it is rejected before it enters the log, and
- their methods do not find it when they iterate over the `Enum` or look up a value.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from enum import Enum
from typing import Any, Final

import msgspec

_LOOKUP_TABLES: Final = ("_member_names_", "_member_map_", "_value2member_map_")
"""The attributes in which an `Enum` finds its members."""


def find_later_members(cls: type[Any]) -> list[Enum]:
    """Return the members that the later versions of an application add.

    Raises:
        TypeError: `added_enum_members` contains something else than members of an `Enum`.
    """
    members: list[Enum] = []
    pending = [cls]
    while pending:
        subclass = pending.pop()
        pending += subclass.__subclasses__()
        added = vars(subclass).get("added_enum_members", ())
        if not (isinstance(added, tuple) and all(isinstance(member, Enum) for member in added)):
            raise TypeError(f"{subclass.__name__}.added_enum_members must be a tuple such as (Kind.EQUITY,)")
        if getattr(subclass, "version", 1) > getattr(cls, "version", 1):
            members += added
    return members


def is_among(member: object, members: Collection[Enum]) -> bool:
    """Return whether `member` is one of `members`. Unlike `in`, this tells a `StrEnum` member from an equal string."""
    return any(member is other for other in members)


class HiddenMembers:
    """Members that are to be absent from their `Enum`s while a method of an earlier version runs."""

    def __init__(self, members: Collection[Enum]) -> None:
        self._depth = 0
        self._replacements: list[tuple[type[Enum], str, Any, Any]] = []  # (class, attribute, complete, reduced)
        for cls in dict.fromkeys(map(type, members)):
            # msgspec caches the members when it first meets the class, which must not be while some are hidden.
            msgspec.msgpack.Decoder(cls)
            for attribute in _LOOKUP_TABLES:
                complete = getattr(cls, attribute)
                reduced: Any
                if isinstance(complete, list):
                    reduced = [name for name in complete if not is_among(getattr(cls, name), members)]
                else:
                    reduced = {key: member for key, member in complete.items() if not is_among(member, members)}
                self._replacements.append((cls, attribute, complete, reduced))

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
