"""Exceptions raised by the client library."""


class RejectedError(Exception):
    """The request was not applied and never will be, so it is safe to retry."""

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(f"not applied: {text}")
        self.reason = reason
        """A machine-readable error code, such as "funds", "exists" or "timeout"."""


class OutcomeUnknownError(Exception):
    """The request was sent, but no reply arrived in time.

    It may have been applied, or may still be. A retry can apply it twice unless both attempts use the same idempotency
    key and arguments.
    """

    def __init__(self, text: str) -> None:
        super().__init__(f"the request may or may not have been applied: {text}")
