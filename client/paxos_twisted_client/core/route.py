"""The route on which sessions and subscriptions reach the cluster."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from paxos_twisted_client.core.connection import NodeConnection
from paxos_twisted_client.core.rejections import RejectionTimer
from paxos_twisted_client.core.retry_gate import RetryGate


@dataclass(slots=True)
class Route:
    """The result of leader discovery, which the pool writes and its sessions and subscriptions read."""

    discover: Callable[[], None]
    """Starts leader discovery if there is no connection."""
    explain_delay: Callable[[int], str]
    """Describes the connection errors since a time in nanoseconds."""
    rejection_timer: RejectionTimer
    """Determines when to leave a node that rejects requests. Sessions report their results to it."""
    retry_gate: RetryGate[Any]
    """Holds back the requests that keep failing in the same way, while one of them retries."""
    current: NodeConnection | None = None
    """The open connection to the presumed leader."""
