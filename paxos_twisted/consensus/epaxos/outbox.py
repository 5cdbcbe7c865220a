"""What a replica says to the others and hears of itself. "Persist, then promise" is the `Outbox`; here are besides the
count of messages and the silence of a replica that has forgotten something (see `silence`)."""

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.epaxos.messages import Ask, Census, Message
from paxos_twisted.consensus.outbox import Outbox


class Voice(Outbox):
    """The output of one replica. `counters["messages"]` counts what is sent."""

    def __init__(self, counters: dict[str, int], *, is_silent: bool) -> None:
        super().__init__()
        self.is_silent = is_silent
        """Only questions leave."""
        self._counters = counters

    def send(self, receivers: tuple[NodeId, ...], message: Message) -> None:
        """Send at once."""
        if self.is_silent and not isinstance(message, Ask | Census):
            return
        self._counters["messages"] += len(receivers)
        super().send(receivers, message)

    def send_after(self, receivers: tuple[NodeId, ...], message: Message) -> None:
        """Send when everything gathered so far is durable."""
        assert not self.is_silent
        if self.gate > self.persisted:  # else `send` counts it
            self._counters["messages"] += len(receivers)
        super().send_after(receivers, message)
