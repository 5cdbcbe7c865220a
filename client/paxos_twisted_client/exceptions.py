"""Exceptions raised by the client library."""

from typing import Any


class PaxosError(Exception):
    """Base class for the library's errors. They can be pickled, and so can be raised in a process pool."""

    def __reduce__(self) -> tuple[Any, ...]:
        # The default passes the formatted message to the constructor, whose parameters differ among subclasses.
        return _restore_error, (type(self), self.args), self.__dict__


def _restore_error(error_type: type[PaxosError], args: tuple[Any, ...]) -> PaxosError:
    return error_type.__new__(error_type, *args)


class ConfigurationError(PaxosError, ValueError):
    """The cluster configuration, the credentials or an option of `connect` is invalid."""


class RejectedError(PaxosError):
    """The request was not applied and never will be, so it is safe to retry."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(f"not applied: {text}")
        self.reason = reason
        """A machine-readable error code, such as "funds", "exists" or "timeout"."""


class DeclinedError(RejectedError):
    """A method of the application raised `Rejected`. The `reason` is the application's own, never the cluster's."""


class CompareFailedError(RejectedError):
    """A compare-and-set found that the key is missing or has a different value."""


class KeyExistsError(RejectedError):
    """A key could not be created because it already exists."""


class InsufficientFundsError(RejectedError):
    """A withdrawal or transfer exceeds the account's balance."""


class IdempotencyKeyReusedError(RejectedError):
    """The idempotency key was first used for a different operation or with different arguments."""


class UnavailableError(RejectedError):
    """The request timed out without taking effect, for example because no leader was reachable."""


class CompactedError(RejectedError):
    """A watch, listing or subscription needs history that has been discarded. Read the state again, and go on."""


class LockTimeoutError(RejectedError):
    """A lock or leadership is taken, and has not become free in time. An outage raises `UnavailableError` instead."""


class LockCanceledError(RejectedError):
    """The wait for a lock or leadership was ended by its `cancel` method."""


class ClientClosedError(RejectedError):
    """The client is closed, or belongs to another event loop."""


class OutcomeUnknownError(PaxosError):
    """The request was sent, but no reply arrived in time, or it failed in a way that may differ between nodes.

    It may have been applied, or may still be. A retry can apply it twice unless both attempts use the same idempotency
    key and arguments.
    """

    def __init__(self, text: str) -> None:
        super().__init__(f"the request may or may not have been applied: {text}")


class ClusterRecoveredError(PaxosError):
    """The cluster was restored or recreated, so earlier results, positions and idempotency keys may be invalid.

    The client remains usable. This is not a `RejectedError`, so that retry loops do not hide the loss of data.
    """

    def __init__(self, text: str, *, may_be_applied: bool = False) -> None:
        super().__init__(text + ("; this request may or may not have been applied" if may_be_applied else ""))
        self.may_be_applied = may_be_applied
        """Whether the request was sent before the recovery, so that the recovered state may include its effect."""


class LeaseLostError(PaxosError):
    """A lease has ended, or may soon end, because it was not renewed."""


class LockLostError(LeaseLostError):
    """A lock or leadership is no longer held. A guarded write that raises this was not applied."""


_REJECTION_TYPES: dict[str, type[RejectedError]] = {
    "canceled": LockCanceledError,
    "closed": ClientClosedError,
    "compacted": CompactedError,
    "different": CompareFailedError,
    "exists": KeyExistsError,
    "funds": InsufficientFundsError,
    "key-reused": IdempotencyKeyReusedError,
    "timeout": UnavailableError,
}


def make_rejection(reason: str, text: str) -> RejectedError:
    """Create the most specific `RejectedError` for the error code `reason`, with `text` as its message."""
    return _REJECTION_TYPES.get(reason, RejectedError)(reason, text)


def make_closed_error() -> RejectedError:
    """Create the error for a call on a closed client."""
    return make_rejection("closed", "the client was closed")
