"""The lifecycle that all services of a node share.

    recovering ──> serving <──> reconfiguring
         └────────────┴──────────────┴──> draining ──> stopped

A node whose database is deleted or replaced becomes `stranded`. It leaves the cluster, but keeps running until it is
stopped, because its memory may hold the last copy of the state.

A fatal error leads from any state to `failed`, which is final.
"""

from collections.abc import Callable
from enum import Enum
from typing import Final

from twisted.logger import Logger, LogLevel
from twisted.python.failure import Failure

from paxos_twisted.common.types import NodeId

log = Logger()


class NodeState(Enum):
    """A phase in the life of a node process."""

    RECOVERING = "recovering"
    SERVING = "serving"
    RECONFIGURING = "reconfiguring"
    STRANDED = "stranded"
    DRAINING = "draining"
    STOPPED = "stopped"
    FAILED = "failed"


_SUCCESSORS: Final = {
    NodeState.RECOVERING: (NodeState.SERVING, NodeState.DRAINING),
    NodeState.SERVING: (NodeState.RECONFIGURING, NodeState.DRAINING),
    NodeState.RECONFIGURING: (NodeState.SERVING, NodeState.DRAINING),
    NodeState.STRANDED: (NodeState.DRAINING,),
    NodeState.DRAINING: (NodeState.STOPPED,),
}


class Lifecycle:
    """The current state of a node, and the fatal error that ended it, if any."""

    def __init__(self, node: NodeId) -> None:
        self.state = NodeState.RECOVERING
        self.failure = ""
        """The fatal error that stopped the node, or an empty string."""
        self.files_lost = ""
        """What has happened to the node's database, or an empty string."""
        self.on_stranded: Callable[[], object] = lambda: None
        self._node = node
        self._failure_observers: list[Callable[[str], object]] = []

    @property
    def is_terminating(self) -> bool:
        """Whether the node is stranded, has begun to shut down or has failed, so that it must start nothing new."""
        return self.state in (NodeState.STRANDED, NodeState.DRAINING, NodeState.STOPPED, NodeState.FAILED)

    def advance(self, state: NodeState) -> None:
        """Enter `state`, unless shutdown or a failure has made it unreachable."""
        if state in _SUCCESSORS.get(self.state, ()):
            self.state = state
        else:
            assert self.is_terminating, f"a {self.state.value} node cannot become {state.value}"

    def strand(self, files_lost: str) -> None:
        """Take the node out of the cluster because its database was deleted or replaced."""
        self.files_lost = files_lost
        if not self.is_terminating:
            self.state = NodeState.STRANDED
            self.on_stranded()

    def add_failure_observer(self, observer: Callable[[str], object]) -> None:
        """Have `observer` called with the reason for a failure, after the observers added earlier."""
        self._failure_observers.append(observer)

    def fail(self, reason: str, failure: Failure | None = None) -> None:
        """Stop the node after a fatal error. Only the first error is reported."""
        if self.state is NodeState.FAILED:
            return
        self.state = NodeState.FAILED
        self.failure = reason
        if failure is None:
            log.critical("stopping node {node}: {reason}", node=self._node, reason=reason)
        else:
            log.failure("stopping node {node}: {reason}", failure, LogLevel.critical, node=self._node, reason=reason)
        for observer in self._failure_observers:
            observer(reason)
