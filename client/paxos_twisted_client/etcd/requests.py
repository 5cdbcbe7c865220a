"""Key ranges, errors and retries, for both the program's calls and the background tasks."""

import logging
from collections.abc import Awaitable, Callable
from typing import Any, Final

from paxos_twisted.apps.etcd import errors
from paxos_twisted.apps.etcd import operations as ops
from paxos_twisted_client.core.executor import Call, OperationCall, SleepCall
from paxos_twisted_client.core.watch_feed import WatchCall
from paxos_twisted_client.exceptions import LeaseLostError, OutcomeUnknownError, PaxosError, make_rejection

Perform = Callable[[Call], Awaitable[None]]
KeyRange = tuple[bytes, bytes]

RETRY_DELAY_S: Final = 0.1
"""Delay before a failed call is repeated. The pool backs off within each call."""

_TRANSIENT_REASONS: Final = ("timeout", "expired", "overloaded", "disk-full")
_REASONS: Final = {
    errors.COMPACTED: "compacted",
    errors.PERMISSION_DENIED: "forbidden",
    errors.LEASE_EXISTS: "exists",
    errors.FUTURE_REVISION: "future-revision",
}

_log = logging.getLogger(__name__)


def encode_key(key: str) -> bytes:
    """Encode a key as UTF-8. As in file names, surrogates stand for the bytes of a binary key."""
    if not isinstance(key, str):
        raise TypeError(f"key must be a string, got {key!r}")
    return key.encode(errors="surrogateescape")


def decode_key(key: bytes) -> str:
    """Undo `encode_key`."""
    return key.decode(errors="surrogateescape")


def make_range(prefix: str, start: str = "", end: str = "") -> KeyRange:
    """Return the range of the keys with a prefix, from `start` and, if `end` is set, before it."""
    stem = encode_key(prefix).rstrip(b"\xff")
    ends = encode_key(end), stem and stem[:-1] + bytes([stem[-1] + 1])
    return max(encode_key(prefix), encode_key(start), b"\0"), min(filter(None, ends), default=ops.OPEN_END)


def convert_failure(result: Any) -> PaxosError | None:
    """Return the exception for a result, or None if it is not a failure."""
    if not isinstance(result, ops.Failure):
        return None
    if result == errors.RESULT_DISCARDED:
        return OutcomeUnknownError("the first reply was lost, and was too large for the cluster to retain")
    if result == errors.LEASE_NOT_FOUND:
        return LeaseLostError("the lease has expired or was revoked")
    default = "limit" if result.code == errors.Code.RESOURCE_EXHAUSTED else "invalid"
    return make_rejection(_REASONS.get(result, default), result.message.removeprefix("etcdserver: "))


async def sleep(perform: Perform, delay_s: float) -> None:
    """Wait, or raise `ClientClosedError`."""
    await perform(call := SleepCall(delay_s))
    if call.error is not None:
        raise call.error


async def execute_until_done(perform: Perform, op: ops.EtcdOp) -> OperationCall:
    """Repeat an idempotent operation through outages. Return the call that succeeded, or raise a permanent error."""
    while True:
        await perform(call := OperationCall(op))
        if (error := call.error or convert_failure(call.result)) is None:
            return call
        await _back_off(perform, error)


async def wait_for_changes(perform: Perform, call: WatchCall) -> WatchCall:
    """Repeat a watch through outages. Return the call that has events, or raise a permanent error."""
    while True:
        await perform(call)
        if call.error is None:
            return call
        if getattr(call.error, "reason", "") == "forbidden":  # The node may lag, so a read must confirm this.
            await execute_until_done(perform, ops.Range(*call.range, count_only=True))
            await sleep(perform, RETRY_DELAY_S)
        else:
            await _back_off(perform, call.error)
        call = WatchCall(*call.range, call.cursor, call.incarnation, call.open_revision, consumer=call.consumer)


async def _back_off(perform: Perform, error: Exception) -> None:
    if not (isinstance(error, OutcomeUnknownError) or getattr(error, "reason", "") in _TRANSIENT_REASONS):
        raise error
    await sleep(perform, RETRY_DELAY_S)
    _log.warning("retrying: %s", error)
