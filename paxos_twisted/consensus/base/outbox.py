"""Buffer for engine output that delays messages until the writes they depend on are durable.

A message reveals what its sender has promised or voted for. If it left before the write, the sender could crash, forget
the vote and vote differently after its restart, while a peer still counts the first vote toward a quorum.
"""

from collections import deque
from collections.abc import Callable, Container
from typing import Any

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Output
from paxos_twisted.consensus.records import Record

DEFERRED_CALLBACKS_MAX = 4
"""Number of `after_sending` callbacks that may wait.

The driver postpones them with `take_output(urgent_only=True)` while it has votes to send, and a busy node always has.
"""


class Outbox:
    """Accumulator for an engine's records and messages. Writes are numbered as in `Output`.

    Args:
        immediate_types: The message types that are safe to send before the sender's earlier writes are durable.
    """

    def __init__(self, immediate_types: Container[type]) -> None:
        self._immediate_types = immediate_types
        self.output = Output(1)
        self.durable_write_no = 0
        """The number of the last durable write."""
        self.last_write_ms = 0
        """Engine time of the last write."""
        self._deferred_callbacks: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._durable_callbacks: deque[tuple[int, Callable[[Any], None], Any]] = deque()

    @property
    def required_write_no(self) -> int:
        """The write that a message sent now depends on: the one being assembled, or else the last one submitted."""
        return self.output.write_no if self.output.records else self.output.write_no - 1

    def persist(self, record: Record) -> None:
        """Append a record to the next write."""
        self.output.records.append(record)

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Queue a message. It waits until all records so far are durable, unless its type is exempt [rule 49]."""
        if type(message) in self._immediate_types:
            self.send_now(receivers, message)
        else:
            self.send_after(receivers, message)

    def send_now(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Queue a message that does not wait for the disk, whatever its type."""
        if receivers:
            self.output.sends.append((receivers, message))

    def send_after(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Queue a message to be sent once all records so far are durable, whatever its type."""
        required_write_no = self.required_write_no
        if required_write_no <= self.durable_write_no:
            self.send_now(receivers, message)
        elif receivers:
            self.output.sends_after.append((required_write_no, receivers, message))

    def when_durable[ArgT](self, callback: Callable[[ArgT], None], argument: ArgT) -> None:
        """Schedule `callback(argument)` for when all records so far are durable, typically to count a local vote."""
        self._durable_callbacks.append((self.required_write_no, callback, argument))

    def after_sending[ArgT](self, callback: Callable[[ArgT], None], argument: ArgT) -> None:
        """Schedule `callback(argument)` for when the output so far has been taken, so that peers need not wait for it.

        This is how a node sends a message to itself. As with any message, other inputs may come first, and it may also
        be handled at once. The protocol tolerates both, so the engine's handlers need not run these callbacks first.
        """
        self._deferred_callbacks.append((callback, argument))
        if len(self._deferred_callbacks) > DEFERRED_CALLBACKS_MAX:
            self.run_deferred()

    def run_deferred(self) -> None:
        """Run the `after_sending` callbacks in order, including any that they schedule."""
        while self._deferred_callbacks:
            callback, argument = self._deferred_callbacks.popleft()
            callback(argument)

    def run_durable_callbacks(self) -> None:
        """Run the `when_durable` callbacks whose writes have completed."""
        while self._durable_callbacks and self._durable_callbacks[0][0] <= self.durable_write_no:
            _, callback, argument = self._durable_callbacks.popleft()
            callback(argument)

    def on_persisted(self, write_no: int) -> None:
        """Mark writes up to `write_no` as durable."""
        assert write_no < self.output.write_no
        self.durable_write_no = max(self.durable_write_no, write_no)

    @property
    def has_output(self) -> bool:
        """Whether there is output to take, or a callback to run."""
        if self._deferred_callbacks or not self.output.is_empty():
            return True
        return bool(self._durable_callbacks) and self._durable_callbacks[0][0] <= self.durable_write_no

    def take(self, now_ms: int) -> Output:
        """Return and clear the pending output."""
        output = self.output
        output.is_partial = bool(self._deferred_callbacks)
        if output.records:
            self.last_write_ms = now_ms
            self.output = Output(output.write_no + 1)
        else:
            self.output = Output(output.write_no)
        return output
