"""What all library calls have in common."""

from collections.abc import Callable
from typing import Any


class BaseCall:
    """The outcome of a call, for which an adapter waits."""

    started_ns = 0
    """The time from which the deadline counts."""
    timeout_s: float | None = None
    """The time limit, if it differs from that of the pool."""
    is_done = False
    result: Any = None
    error: Exception | None = None
    on_done: Callable[[], object] | None = None

    def finish(self, result: Any = None, error: Exception | None = None) -> None:
        """Record the outcome and notify the adapter, unless the call has ended or been canceled."""
        if not self.is_done:
            self.is_done = True
            self.result = result
            self.error = error
            if self.on_done is not None:
                self.on_done()
