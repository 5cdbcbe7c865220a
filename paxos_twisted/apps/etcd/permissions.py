"""The permissions that etcd operations require: "read KEY" and "write KEY", or "read PREFIX*" and "write PREFIX*".

The native port and the etcd port both get them from this module, for operations, watches and locks.
"""

import re
from typing import Final

from paxos_twisted.apps.etcd.locks import make_lock_key
from paxos_twisted.apps.etcd.operations import (
    OPEN_END,
    Compact,
    Compare,
    DeleteRange,
    EtcdOp,
    Expire,
    Nested,
    Purge,
    Put,
    Range,
    Sweep,
    Txn,
)
from paxos_twisted.statemachine.users import ALL_PERMISSIONS

_SIGNIFICANT_BYTES: Final = 1024
"""Number of leading bytes of a key that are considered. No permission is this long."""

_UNNAMEABLE: Final = re.compile("[*\udc80-\udcff]")
"""Invalid UTF-8, and the asterisk, which a permission cannot distinguish from a wildcard."""


def format_permission(action: str, key: bytes, range_end: bytes = b"") -> str:
    """Return the narrowest permission to "read" or "write" all keys in a range."""
    # The key after the empty one is `OPEN_END`, so that range has all keys instead of one.
    is_single_key = not range_end or (range_end == key + b"\0" and range_end != OPEN_END)
    prefix = key if is_single_key else find_covering_prefix(key, range_end)
    text, *rest = _UNNAMEABLE.split(prefix[:_SIGNIFICANT_BYTES].decode(errors="surrogateescape"), maxsplit=1)
    is_exact = is_single_key and not rest and len(key) <= _SIGNIFICANT_BYTES
    return f"{action} {text}" if is_exact else f"{action} {text}*"


def list_permissions(op: EtcdOp | Compare | Nested) -> tuple[str, ...]:
    """Return the permissions that `op` requires. Those for the keys of a lease are checked during execution."""
    match op:
        case Range() | Compare():
            return (_format_for_operation("read", op.key, op.range_end),)
        case Put() | DeleteRange():
            range_end = op.range_end if isinstance(op, DeleteRange) else b""
            actions = ("read", "write") if op.prev_kv else ("write",)
            return tuple(_format_for_operation(action, op.key, range_end) for action in actions)
        case Txn():
            return tuple(dict.fromkeys(permission for part in op.flatten() for permission in list_permissions(part)))
        case Compact() | Expire() | Sweep() | Purge():
            return (ALL_PERMISSIONS,)
        case _:
            return ()


def list_watch_permissions(key: bytes, range_end: bytes) -> tuple[str, ...]:
    """Return the permissions that a watch of a range requires."""
    return (format_permission("read", key, range_end),)


def list_lock_permissions(name: bytes, lease_id: int) -> tuple[str, ...]:
    """Return the permissions that a request to the Lock or Election service requires to contend with a lease."""
    return format_permission("read", name + b"/", name + b"0"), format_permission(
        "write", make_lock_key(name, lease_id)
    )


def _format_for_operation(action: str, key: bytes, range_end: bytes) -> str:
    # An operation on the empty key is invalid with any permission. Version 0.5.0 took this range for a single key, and
    # its logs must replay with the same one of those two errors.
    return format_permission(action, key, b"" if (key, range_end) == (b"", OPEN_END) else range_end)


def find_covering_prefix(key: bytes, range_end: bytes) -> bytes:
    """Return a prefix of all keys in a range, such as "a/" for the range from "a/x" to "a0"."""
    if range_end == OPEN_END:
        return b""
    length_max = min(len(key), len(range_end), _SIGNIFICANT_BYTES)
    length = next((index for index in range(length_max) if key[index] != range_end[index]), length_max)
    is_prefix_end = len(range_end) == length + 1 <= len(key) and range_end[length] == key[length] + 1
    return key[: length + is_prefix_end]
