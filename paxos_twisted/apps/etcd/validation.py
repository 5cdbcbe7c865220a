"""Checks of key-value requests that do not depend on the state, in the order in which etcd makes them."""

from collections.abc import Sequence
from typing import Final

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd.errors import RequestError
from paxos_twisted.apps.etcd.limits import KEY_BYTES_MAX, TXN_OPS_MAX, TXN_PARTS_MAX
from paxos_twisted.apps.etcd.operations import (
    EMPTY_STEP,
    DeleteRange,
    Nested,
    NestedTxn,
    Put,
    Range,
    ReadTxn,
    SortOrder,
    SortTarget,
    Step,
    Txn,
)

_SORT_ORDERS: Final = frozenset(map(int, SortOrder))
_SORT_TARGETS: Final = frozenset(map(int, SortTarget))


def validate_step(step: Range | Put | DeleteRange) -> None:
    """Raise `RequestError` if a request is invalid."""
    if not step.key:
        raise RequestError(errors.EMPTY_KEY)
    if type(step) is Put:
        if step.ignore_value and step.value:
            raise RequestError(errors.VALUE_PROVIDED)
        if step.ignore_lease and step.lease:
            raise RequestError(errors.LEASE_PROVIDED)
        if len(step.key) > KEY_BYTES_MAX:
            raise RequestError(errors.KEY_TOO_LARGE)
    elif type(step) is Range and not (step.sort_order in _SORT_ORDERS and step.sort_target in _SORT_TARGETS):
        raise RequestError(errors.INVALID_SORT_OPTION)


def count_parts(txn: Txn) -> int:
    """Return the number of comparisons and steps. If it exceeds `TXN_PARTS_MAX`, the result is a lower bound."""
    count = len(txn.compare) + len(txn.success) + len(txn.failure)
    if not txn.nested:
        return count
    for nested in txn.nested[:TXN_PARTS_MAX]:
        count += len(nested.compare) + len(nested.success) + len(nested.failure)
    return max(count, len(txn.nested))


def is_oversized(op: object) -> bool:
    """Return whether `op` is a transaction that fails because of its size, and is too large to traverse."""
    return isinstance(op, Txn) and count_parts(op) > TXN_PARTS_MAX


def validate_txn(txn: Txn) -> None:
    """Raise `RequestError` if any branch is invalid. A valid transaction is a tree of at most `TXN_OPS_MAX` levels."""
    if count_parts(txn) > TXN_PARTS_MAX:
        raise RequestError(errors.TOO_MANY_OPS)
    if type(txn) is ReadTxn and txn.has_writes:
        raise RequestError(errors.MALFORMED_TXN)
    _validate_level(txn, dict(enumerate(txn.nested)) if txn.nested else {}, TXN_OPS_MAX)
    for branch in (txn.success, txn.failure):
        if len(branch) > 1 or txn.nested:
            _collect_writes(branch, txn.nested)


def _validate_level(txn: Txn | NestedTxn, unreferenced: dict[int, NestedTxn], max_ops: int) -> None:
    ops = max(len(txn.compare), len(txn.success), len(txn.failure))
    if ops > max_ops:
        raise RequestError(errors.TOO_MANY_OPS)
    for compare in txn.compare:
        if not compare.key:
            raise RequestError(errors.EMPTY_KEY)
    for step in txn.success + txn.failure:
        if not isinstance(step, Nested):
            validate_step(step)
        elif step.index in unreferenced:
            _validate_level(unreferenced.pop(step.index), unreferenced, max_ops - ops)
        else:
            raise RequestError(errors.KEY_NOT_FOUND if step == EMPTY_STEP else errors.MALFORMED_TXN)


def _collect_writes(
    branch: Sequence[Step], nested: Sequence[NestedTxn]
) -> tuple[set[bytes], list[tuple[bytes, bytes]]]:
    """Return the keys that a branch may put and the ranges that it may delete, rejecting a key that is written twice.

    Like etcd, this overlooks open-ended deletes, and a nested delete that follows a nested put.
    """
    puts: set[bytes] = set()
    deletes = [(step.key, step.range_end or step.key + b"\0") for step in branch if type(step) is DeleteRange]

    def add_puts(keys: set[bytes]) -> None:
        if puts & keys or any(start <= key < end for start, end in deletes for key in keys):
            raise RequestError(errors.DUPLICATE_KEY)
        puts.update(keys)

    for step in branch:
        if type(step) is Nested:
            success_puts, success_deletes = _collect_writes(nested[step.index].success, nested)
            failure_puts, failure_deletes = _collect_writes(nested[step.index].failure, nested)
            add_puts(success_puts | failure_puts)
            deletes += success_deletes + failure_deletes
    keys = [step.key for step in branch if type(step) is Put]
    if len(distinct_keys := set(keys)) < len(keys):
        raise RequestError(errors.DUPLICATE_KEY)
    add_puts(distinct_keys)
    return puts, deletes
