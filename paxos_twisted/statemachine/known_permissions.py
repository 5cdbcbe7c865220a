"""The check that a permission can allow something, so that a misspelled one is not granted.

A *form* describes the permissions that an application can require, in the syntax of `str.format`. In
"account {number:d}", the placeholder stands for an integer. In "read {key}", it stands for any text that neither starts
nor ends with white space.

A node runs the check before it proposes a change of a user. Applying the change never does, because a log may contain
permissions that were granted without it.
"""

import re
from collections.abc import Collection, Sequence
from string import Formatter
from typing import Final

from paxos_twisted.statemachine.users import ALL_PERMISSIONS, CLUSTER_PERMISSIONS

UNKNOWN_PERMISSION: Final = re.compile(r"permission (\d+) is unknown")
"""The start of the error of `check_permissions`. Its group is the permission's position, counted from 1."""

_INTEGER: Final = re.compile("0|(-|%2D)?[1-9][0-9]*")  # `PermissionTemplate` escapes the sign if "-" is the separator.
_TEXT: Final = re.compile(r"\S(.*\S)?", re.DOTALL)
_ANYTHING: Final = re.compile(".*", re.DOTALL)


def check_permissions(permissions: Sequence[str], forms: Collection[str] | None, held: Collection[str] = ()) -> None:
    """Check that each permission is one of the cluster's, or covers one that the application can require.

    Args:
        permissions: The permissions to grant.
        forms: The application's forms, or None if they are unknown.
        held: The permissions that the user already has, and may keep.

    Raises:
        ValueError: A permission is unknown. The message does not quote it, because it may be a misplaced secret.
    """
    if forms is None:
        return
    accepted = (*CLUSTER_PERMISSIONS, ALL_PERMISSIONS, "*", *held)
    for position, permission in enumerate(permissions, 1):
        if permission not in accepted and not any(_covers(permission, form) for form in forms):
            choices = dict.fromkeys([*map(_describe, forms), *CLUSTER_PERMISSIONS, ALL_PERMISSIONS])
            raise ValueError(f"permission {position} is unknown to this cluster; expected one of: {', '.join(choices)}")


def _covers(permission: str, form: str) -> bool:
    """Return whether `permission` has the form or, if it ends with a wildcard, is the start of one that has."""
    is_prefix = permission.endswith("*")
    # These are the ends of the text that the form's parts so far can leave over. One regular expression could not match
    # a prefix, and would backtrack for a long time between several placeholders.
    rests = {permission.removesuffix("*")}
    for literal, field, specification, conversion in Formatter().parse(form):
        if is_prefix and any(literal.startswith(rest) for rest in rests):
            return True
        rests = {rest.removeprefix(literal) for rest in rests if rest.startswith(literal)}
        if field is None:
            continue
        pattern = _INTEGER if specification == "d" else _ANYTHING if specification or conversion else _TEXT
        # The wildcard may stand for the rest of a value, which a digit can complete in every case.
        if is_prefix and any(pattern.fullmatch(f"{rest}1") for rest in rests):
            return True
        rests = _skip_values(rests, pattern)
    return "" in rests


def _skip_values(rests: Collection[str], pattern: re.Pattern[str]) -> set[str]:
    """Return the texts that remain if any one value is removed from the start of any of `rests`."""
    longest = max(rests, key=len, default="")  # The others are ends of it.
    starts = sorted(len(longest) - len(rest) for rest in rests)
    return {
        longest[end:]
        for end in range(len(longest) + 1)
        if any(pattern.fullmatch(longest, start, end) for start in starts if start <= end)
    }


def _describe(form: str) -> str:
    """Write a form as the documentation does, such as "account NUMBER"."""
    return "".join(literal + (field or "").upper() for literal, field, _, _ in Formatter().parse(form))
