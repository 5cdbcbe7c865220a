"""Detection of a cluster that has been restored or recreated. See `paxos_twisted.common.incarnation`."""

import logging
from typing import Final

RECOVERED: Final = "recovered"
"""The error code of requests and subscriptions that a new incarnation has ended."""

_log = logging.getLogger(__name__)


def describe_recovery(incarnation: str) -> str:
    """Return the error message for a cluster that is now in `incarnation`."""
    return f"the cluster was restored or recreated as incarnation {incarnation!r}, so earlier writes may have been lost"


class IncarnationTracker:
    """The latest incarnation that any of a client's pools has seen."""

    def __init__(self) -> None:
        self.latest = ""
        self.has_results = False
        """Whether the caller has received any result or event that a recovery could invalidate."""
        self.is_unreported = False
        """Whether a recovery has yet to be reported by a failed request."""

    def observe(self, incarnation: str) -> None:
        """Record the incarnation in a node's handshake."""
        if incarnation > self.latest:
            is_recovery = self.has_results and self.latest != ""
            self.is_unreported = is_recovery
            self.latest = incarnation
            if is_recovery:
                _log.warning("%s", describe_recovery(incarnation))

    def is_outdated(self, incarnation: str) -> bool:
        """Return whether `incarnation` has been superseded."""
        return "" < incarnation < self.latest
