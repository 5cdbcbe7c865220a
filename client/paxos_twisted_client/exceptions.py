"""Exceptions raised by the client library."""


class PaxosError(Exception):
    """Base class for errors that describe the outcome of a request."""


class RejectedError(PaxosError):
    """The request was not applied and never will be, so it is safe to retry."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(f"not applied: {text}")
        self.reason = reason
        """A machine-readable error code, such as "funds", "exists" or "timeout"."""


class CompareFailedError(RejectedError):
    """A compare-and-set found that the key is missing or has a different value."""


class KeyExistsError(RejectedError):
    """A key could not be created because it already exists."""


class InsufficientFundsError(RejectedError):
    """A withdrawal or transfer exceeds the account's balance."""


class UnavailableError(RejectedError):
    """The request timed out without taking effect, for example because no leader was reachable."""


class OutcomeUnknownError(PaxosError):
    """The request was sent, but no reply arrived in time.

    It may have been applied, or may still be. A retry can apply it twice unless both attempts use the same idempotency
    key and arguments.
    """

    def __init__(self, text: str) -> None:
        super().__init__(f"the request may or may not have been applied: {text}")


_REJECTION_TYPES: dict[str, type[RejectedError]] = {
    "different": CompareFailedError,
    "exists": KeyExistsError,
    "funds": InsufficientFundsError,
    "timeout": UnavailableError,
}


def make_rejection(reason: str, text: str) -> RejectedError:
    """Create the most specific `RejectedError` for the error code `reason`, with `text` as its message."""
    return _REJECTION_TYPES.get(reason, RejectedError)(reason, text)
