"""The failures of etcd operations. Clients match on both the status code and the message."""

from enum import IntEnum
from typing import Final

from paxos_twisted.apps.etcd.limits import (
    KEPT_VALUE_BYTES_MAX,
    KEY_BYTES_MAX,
    LEASE_KEYS_MAX,
    RESULT_BYTES_MAX,
    SCANNED_KEYS_MAX,
)
from paxos_twisted.apps.etcd.operations import Failure


class Code(IntEnum):
    """A gRPC status code."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


EMPTY_KEY: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: key is not provided")
KEY_NOT_FOUND: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: key not found")
VALUE_PROVIDED: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: value is provided")
LEASE_PROVIDED: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: lease is provided")
TOO_MANY_OPS: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")
DUPLICATE_KEY: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request")
INVALID_SORT_OPTION: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: invalid sort option")
COMPACTED: Final = Failure(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision has been compacted")
FUTURE_REVISION: Final = Failure(Code.OUT_OF_RANGE, "etcdserver: mvcc: required revision is a future revision")
LEASE_NOT_FOUND: Final = Failure(Code.NOT_FOUND, "etcdserver: requested lease not found")
LEASE_EXISTS: Final = Failure(Code.FAILED_PRECONDITION, "etcdserver: lease already exists")
LEASE_TTL_TOO_LARGE: Final = Failure(Code.OUT_OF_RANGE, "etcdserver: too large lease TTL")
PERMISSION_DENIED: Final = Failure(Code.PERMISSION_DENIED, "etcdserver: permission denied")

RESULT_DISCARDED: Final = Failure(Code.UNAVAILABLE, "etcdserver: request timed out")
"""The reply to a retry of a write whose result was too large to retain. Clients treat the outcome as unknown.

This is the only failure after which the state may have changed.
"""

# The remaining failures do not exist in etcd.

MALFORMED_TXN: Final = Failure(
    Code.INVALID_ARGUMENT, "etcdserver: invalid nested txn index, or write in a read-only txn"
)
KEY_TOO_LARGE: Final = Failure(Code.INVALID_ARGUMENT, f"etcdserver: key is longer than {KEY_BYTES_MAX} bytes")
TOO_MANY_SCANNED: Final = Failure(
    Code.RESOURCE_EXHAUSTED, f"etcdserver: request examines more than {SCANNED_KEYS_MAX} keys; use smaller ranges"
)
KEPT_VALUES_TOO_LARGE: Final = Failure(
    Code.RESOURCE_EXHAUSTED,
    f"etcdserver: ignore_value applies to more than {KEPT_VALUE_BYTES_MAX} bytes; use fewer puts",
)
RESULT_TOO_LARGE: Final = Failure(
    Code.RESOURCE_EXHAUSTED, f"etcdserver: response exceeds {RESULT_BYTES_MAX} bytes; use a limit or smaller ranges"
)
TOO_MANY_LEASES: Final = Failure(Code.RESOURCE_EXHAUSTED, "etcdserver: too many leases; revoke or share some")
LEASE_FULL: Final = Failure(
    Code.RESOURCE_EXHAUSTED, f"etcdserver: lease already has {LEASE_KEYS_MAX} keys; use another lease"
)


class RequestError(Exception):
    """A request failed. The state machine reverts its writes and returns `failure` as the result."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure.message)
        self.failure = failure


class RpcError(Exception):
    """A call failed with a gRPC status."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
