"""The metrics of client requests, and their labels."""

from collections.abc import Mapping
from typing import Protocol

from twisted.logger import Logger

from paxos_twisted.protocol.client import (
    NoLeader,
    Redirect,
    Reply,
    RequestRejected,
)
from paxos_twisted.statemachine.failures import format_failure

_log = Logger()


class DurationHistogram(Protocol):
    """A histogram of durations in seconds."""

    def observe(self, value: float, count: int = 1) -> None:
        """Record `count` observations of `value`."""
        ...


class ClientMetrics(Protocol):
    """The metrics that the client port updates."""

    client_requests: dict[tuple[str, str], int]
    """Reply counts by (operation, outcome)."""
    client_redirects: dict[str, int]
    """Redirect counts by trigger: "connect" or "request"."""
    subscriptions: int
    subscription_events: int
    application_failures: dict[str, int]
    """Application exception counts by activity."""

    @property
    def client_request_duration(self) -> Mapping[str, DurationHistogram]:
        """Histograms of the time from a request's arrival to its result, by operation."""
        ...


def classify_error(reply: Reply) -> str:
    """Return the metrics' outcome label for a reply that carries no result."""
    match reply:
        case RequestRejected(reason="overloaded"):
            return "overloaded"
        case RequestRejected(reason="disk-full"):
            return "disk_full"
        case RequestRejected():
            return "failed"
        case Redirect():
            return "redirected"
        case NoLeader():
            return "no_leader"
        case _:
            return "unknown"


def report_application_error(metrics: ClientMetrics, error: Exception, context: object) -> None:
    """Count and log an exception from an application hook that inspects a request or result."""
    metrics.application_failures["reply"] += 1
    _log.error("application raised an exception (reply): {text}", text=format_failure(error, context))
