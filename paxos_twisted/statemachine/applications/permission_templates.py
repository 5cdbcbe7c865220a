"""The permissions that an application's methods and topics require, such as "account {number}"."""

import re
from collections.abc import Collection, Mapping
from itertools import pairwise
from string import Formatter
from typing import Any, Final

from paxos_twisted.statemachine.users import ALL_PERMISSIONS, CLUSTER_PERMISSIONS

_formatter: Final = Formatter()


class PermissionTemplate:
    """A permission in which arguments are substituted, with the syntax of `str.format`.

    An argument must stay within its placeholder. Under "doc {team}/{name}", the holder of "doc red/*" could otherwise
    reach the documents of the team "red/ops". The character that follows a placeholder is therefore percent-encoded in
    its argument, so that this team's documents require "doc red%2Fops/...".
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self._parts = list(_formatter.parse(text))  # (preceding text, field, format specification, conversion)
        following = [literal[:1] for literal, *_ in self._parts[1:]]
        self._escapes = [_make_escapes(character) for character in (*following, "")]
        self._needs_escapes = any(
            escapes and part[1] is not None for part, escapes in zip(self._parts, self._escapes, strict=False)
        )

    def format(self, arguments: Mapping[str, Any], is_escaped: bool) -> str:
        """Return the permission that a call with the given arguments requires."""
        if not (is_escaped and self._needs_escapes):
            return self.text.format_map(arguments)
        pieces = []
        for (literal, field, specification, conversion), escapes in zip(self._parts, self._escapes, strict=True):
            pieces.append(literal)
            if field is not None:
                value = _formatter.convert_field(arguments[field], conversion)
                pieces.append(format(value, specification or "").translate(escapes))
        return "".join(pieces)

    def to_form(self, integers: Collection[str]) -> str:
        """Return this as one of `StateMachine.permission_forms`, given the names of the integer arguments."""
        pieces = []
        for literal, field, specification, conversion in self._parts:
            pieces.append(escape_braces(literal))
            if specification or conversion:  # It can turn the argument into any text, including padding.
                pieces.append(f"{{{field}!s}}")
            elif field is not None:
                pieces.append(f"{{{field}:d}}" if field in integers else f"{{{field}}}")
        return "".join(pieces)

    def describe_ambiguity(self) -> str:
        """Return why granting this permission could grant something else as well, or "" if it cannot."""
        if any(not after[0] and None not in (before[1], after[1]) for before, after in pairwise(self._parts)):
            return f"the permission {self.text!r} needs a separator between its placeholders"
        pattern = "".join(re.escape(literal) + ("" if field is None else ".*") for literal, field, _, _ in self._parts)
        reserved = CLUSTER_PERMISSIONS if self.text == ALL_PERMISSIONS else (*CLUSTER_PERMISSIONS, ALL_PERMISSIONS)
        for permission in reserved:
            if re.fullmatch(pattern, permission):
                return (
                    f"the permission {self.text!r} can be {permission!r}, which also grants a right over the cluster; "
                    f"use another name, such as {'app ' + self.text!r}"
                )
        return ""


def escape_braces(text: str) -> str:
    """Return the template that stands for `text` itself."""
    return text.replace("{", "{{").replace("}", "}}")


def _make_escapes(separator: str) -> dict[int, str]:
    """Return the translation table for an argument that `separator` follows. The last one needs none."""
    characters = (separator, "%") if separator else ()
    return {ord(character): "".join(f"%{byte:02X}" for byte in character.encode()) for character in characters}
