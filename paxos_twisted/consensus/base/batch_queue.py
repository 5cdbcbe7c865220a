"""A leader's queue of commands that are waiting for window capacity."""

from collections import deque

from paxos_twisted.consensus.engine import Batch
from paxos_twisted.protocol.command import split_run


class BatchQueue:
    """A queue that merges and splits batches into runs that fit the window.

    Args:
        alpha: The maximum number of slots in a run.
        run_bytes: The maximum size of a run that has more than one batch.
    """

    def __init__(self, alpha: int, run_bytes: int) -> None:
        self.alpha = alpha
        self.run_bytes = run_bytes
        self.count = 0
        """The number of queued commands."""
        self._queue: deque[Batch] = deque()

    def add(self, batch: Batch) -> None:
        """Queue client commands."""
        self._queue.append(batch)
        self.count += batch.count

    def take(self, free_slots: int) -> Batch | None:
        """Dequeue a run of at most `free_slots` commands, or return None if the queue is empty."""
        bodies: list[bytes] = []
        size = 0
        slots = 0
        while self._queue and slots < free_slots:
            batch = self._queue[0]
            if bodies and size + len(batch.body) > self.run_bytes:
                break
            self._queue.popleft()
            if batch.count > free_slots - slots:
                self._split_and_requeue(batch, free_slots - slots)
                batch = self._queue.popleft()
            bodies.append(batch.body)
            size += len(batch.body)
            slots += batch.count
        self.count -= slots
        if not bodies:
            return None
        return Batch(bodies[0] if len(bodies) == 1 else b"".join(bodies), slots)

    def _split_and_requeue(self, batch: Batch, first_count: int) -> None:
        """Requeue a batch as one part of `first_count` commands followed by parts of up to `alpha`."""
        commands = split_run(batch.body, batch.count)
        starts = [0, *range(first_count, batch.count, self.alpha)]
        stops = [*starts[1:], batch.count]
        for start, stop in zip(reversed(starts), reversed(stops), strict=True):
            self._queue.appendleft(Batch(b"".join(commands[start:stop]), stop - start))

    def drain(self) -> list[Batch]:
        """Remove and return all queued batches."""
        batches = list(self._queue)
        self._queue.clear()
        self.count = 0
        return batches
