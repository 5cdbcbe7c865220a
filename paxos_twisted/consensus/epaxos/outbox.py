"""An outbox that counts messages."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.base.outbox import Outbox
from paxos_twisted.consensus.epaxos.messages import IMMEDIATE_TYPES, Message

COUNTERS = (
    "fast", "slow", "recovered", "recovered_noop", "reproposals", "recoveries", "recoveries_failed",
    "thrifty_fallbacks", "executed", "messages",
)  # fmt: skip


class EPaxosOutbox(Outbox):
    """The outbox of an EPaxos replica, which also collects its metric counters."""

    def __init__(self) -> None:
        super().__init__(IMMEDIATE_TYPES)
        self.counters: dict[str, int] = dict.fromkeys(COUNTERS, 0)
        """Event counts since startup, for metrics."""

    def send(self, receivers: tuple[NodeId, ...], message: Message) -> None:
        """Count and queue a message."""
        self.counters["messages"] += len(receivers)
        super().send(receivers, message)
