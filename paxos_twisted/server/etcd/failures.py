"""The failures that arise outside the state machine. Clients match on both etcd's status code and its message."""

from typing import Final

from paxos_twisted.apps.etcd.errors import Code, RpcError
from paxos_twisted.apps.etcd.operations import Failure
from paxos_twisted.server.etcd.calls import Call, TentativeError

TOO_LARGE: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: request is too large")
TOO_MANY_REQUESTS: Final = Failure(Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")
NO_SPACE: Final = Failure(Code.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded")
NO_LEADER: Final = Failure(Code.UNAVAILABLE, "etcdserver: no leader")
TIMED_OUT: Final = Failure(Code.UNAVAILABLE, "etcdserver: request timed out")
STOPPED: Final = Failure(Code.UNAVAILABLE, "etcdserver: server stopped")
BEHIND: Final = Failure(Code.UNAVAILABLE, "etcdserver: this node is not ready; try another one")
NO_CREDENTIALS: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: user name is empty")
INVALID_TOKEN: Final = Failure(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
LOGIN_FAILED: Final = Failure(Code.INVALID_ARGUMENT, "etcdserver: authentication failed, invalid user ID or password")
AUTH_DISABLED: Final = Failure(Code.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
LOCK_KEY_LOST: Final = Failure(Code.UNKNOWN, "mutex: session is expired")

_ALTERNATIVES: Final = {
    "auth": "use `paxosctl user`; authentication is enabled whenever TLS is",
    "member": "use `paxosctl member`",
    "snapshot": "use `paxosctl backup`",
    "hash": "use `paxosctl verify`",
    "leader": "use `paxosctl move-leader`",
    "downgrade": "see `paxosctl upgrade`",
    "/v2": "use the v3 API",
}
"""Advice for unsupported methods, by a part of their gRPC or JSON path. The first match applies."""


def describe_unimplemented(path: str) -> str:
    """Return the error message for an unsupported gRPC or JSON gateway path."""
    matches = (advice for part, advice in _ALTERNATIVES.items() if part in path[:100].lower())
    return f"Paxos-Twisted does not implement this method; {next(matches, 'see its etcd compatibility table')}"


def make_internal(detail: str) -> Failure:
    """Build the failure for an unexpected condition."""
    return Failure(Code.INTERNAL, f"etcdserver: {detail}")


def make_error(failure: Failure) -> RpcError:
    """Build the exception with which a handler fails its call."""
    return RpcError(Code(failure.code), failure.message)


def make_tentative(failure: Failure) -> TentativeError:
    """Build the exception for a failure that may be due to outdated state."""
    return TentativeError(Code(failure.code), failure.message)


def fail_call(call: Call, failure: Failure) -> None:
    """End a call with a failure."""
    call.finish(Code(failure.code), failure.message)
