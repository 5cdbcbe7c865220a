"""An outbox that counts messages and suppresses them during corruption recovery."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import (
    IMMEDIATE_TYPES,
    FetchCommits,
    HighestInstanceQuery,
    HighestInstanceReply,
    Message,
)
from paxos_twisted.consensus.outbox import Outbox

COUNTERS = (
    "fast", "slow", "recovered", "recovered_noop", "reproposals", "recoveries", "recoveries_failed",
    "thrifty_fallbacks", "executed", "messages",
)  # fmt: skip


class EPaxosOutbox(Outbox):
    """The outbox of an EPaxos replica, which also collects its metric counters."""

    def __init__(self, *, is_abstaining: bool) -> None:
        super().__init__(IMMEDIATE_TYPES)
        self.is_abstaining = is_abstaining
        """Whether to drop all messages except `FetchCommits` and those of corruption recovery."""
        self.counters: dict[str, int] = dict.fromkeys(COUNTERS, 0)
        """Event counts since startup, for metrics."""

    def send(self, receivers: tuple[NodeId, ...], message: Message) -> None:
        """Queue a message, unless it is suppressed because the replica is abstaining."""
        if self.is_abstaining and not isinstance(message, FetchCommits | HighestInstanceQuery | HighestInstanceReply):
            return
        self.counters["messages"] += len(receivers)
        super().send(receivers, message)
