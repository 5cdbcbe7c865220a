"""Buffer for engine output that delays messages until the writes they depend on are durable."""

from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.engine import Output
from paxos_twisted.consensus.records import Record

Subject = TypeVar("Subject")


class Outbox:
    """Accumulator for an engine's records and messages. Writes are numbered as in `Output`."""

    def __init__(self) -> None:
        self.out = Output(1)
        self.persisted = 0
        """The number of the last durable write."""
        self.wrote_ms = 0
        """Engine time of the last write."""
        self._writing: deque[tuple[int, int]] = deque()  # Pairs of (write_no, start time).
        self._own: deque[tuple[int, Callable[[Any], None], Any]] = deque()

    @property
    def gate(self) -> int:
        """The write that a message sent now depends on: the one being assembled, or else the last one submitted."""
        return self.out.write_no if self.out.records else self.out.write_no - 1

    def persist(self, record: Record) -> None:
        """Append a record to the next write."""
        self.out.records.append(record)

    def send(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Queue a message that does not wait for the disk."""
        if receivers:
            self.out.sends.append((receivers, message))

    def send_after(self, receivers: tuple[NodeId, ...], message: Any) -> None:
        """Queue a message to be sent once all records so far are durable."""
        gate = self.gate
        if gate <= self.persisted:
            self.send(receivers, message)
        elif receivers:
            self.out.sends_after.append((gate, receivers, message))

    def when_durable(self, action: Callable[[Subject], None], subject: Subject) -> None:
        """Schedule `callback(argument)` for when all records so far are durable, typically to count a local vote."""
        self._own.append((self.gate, action, subject))

    def hear_self(self) -> None:
        """Run the `when_durable` callbacks whose writes have completed."""
        while self._own and self._own[0][0] <= self.persisted:
            _, action, subject = self._own.popleft()
            action(subject)

    def on_persisted(self, write_no: int) -> None:
        """Mark writes up to `write_no` as durable."""
        assert write_no < self.out.write_no
        self.persisted = max(self.persisted, write_no)
        while self._writing and self._writing[0][0] <= write_no:
            self._writing.popleft()

    def lag_ms(self, now_ms: int) -> int:
        """Return the age of the oldest pending write, or 0 if there is none."""
        return now_ms - self._writing[0][1] if self._writing else 0

    def take(self, now_ms: int) -> Output:
        """Return and clear the pending output."""
        out = self.out
        if out.records:
            self.wrote_ms = now_ms
            self._writing.append((out.write_no, now_ms))
            self.out = Output(out.write_no + 1)
        else:
            self.out = Output(out.write_no)
        return out
