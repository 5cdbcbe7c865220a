"""Log retention and backpressure for learners that fetch a snapshot and then the log tail.

The tail retains the runs that a learner still needs. Clients are throttled once they have written `TAIL_BYTES_MAX` plus
half the bytes sent to the learner, so it catches up by the argument in
`paxos_twisted.replica.catch_up.catch_up_throttle`.

A slow or unresponsive learner causes no throttling, and is dropped once twice that allowance has been written. The tail
therefore grows by at most 2 * `TAIL_BYTES_MAX` plus the size of the state.
"""

from collections.abc import Iterable, Iterator

from paxos_twisted.common.limits import LIMITS, TAIL_BYTES_MAX
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.replica.catch_up.catch_up_throttle import TRANSFER_WINDOW_MS


class _LearnerProgress:
    """Traffic counters since a learner was last caught up or its snapshot was started."""

    def __init__(self, slot: Slot, now_ms: int) -> None:
        self.slot = slot  # The learner needs all later slots.
        self.written_bytes = 0
        self.sent_bytes = 0
        self.active_until_ms = now_ms + TRANSFER_WINDOW_MS

    @property
    def allowed_bytes(self) -> int:
        return TAIL_BYTES_MAX + self.sent_bytes // 2


class LearnerThrottle:
    """Tracker of learner progress that decides what to retain and when to throttle clients."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._learners: dict[NodeId, _LearnerProgress] = {}

    def track(self, node: NodeId, slot: Slot) -> None:
        """Start tracking a learner that will need the log after `slot`."""
        self._learners[node] = _LearnerProgress(slot, self.now_ms)

    def track_snapshot(self, node: NodeId, slot: Slot, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Wrap the chunks of the snapshot at `slot` to count them as the learner consumes them."""
        self.track(node, slot)
        learner = self._learners[node]

        def count_chunk(chunk: bytes) -> bytes:
            self._record_sent(learner, len(chunk))
            return chunk

        return map(count_chunk, chunks)

    def on_sent(self, node: NodeId, slot: Slot, size: int) -> None:
        """Record that a learner has reached `slot` and is being sent `size` more bytes."""
        learner = self._learners.setdefault(node, _LearnerProgress(slot, self.now_ms))
        if slot > learner.slot:  # Do not count retransmissions.
            learner.slot = slot
            self._record_sent(learner, size)

    def _record_sent(self, learner: _LearnerProgress, size: int) -> None:
        if learner.sent_bytes % LIMITS.min_transfer_bytes + size >= LIMITS.min_transfer_bytes:
            learner.active_until_ms = self.now_ms + TRANSFER_WINDOW_MS
        learner.sent_bytes += size

    def on_written(self, size: int) -> None:
        """Record that the tail grew by `size` bytes, and drop learners that are too far behind."""
        for node, learner in list(self._learners.items()):
            learner.written_bytes += size
            if learner.written_bytes > 2 * learner.allowed_bytes:
                del self._learners[node]

    @property
    def retain_after(self) -> Slot | None:
        """The slot after which the log must be retained, or None if there are no learners."""
        return min((learner.slot for learner in self._learners.values()), default=None)

    @property
    def should_throttle(self) -> bool:
        """Whether clients are writing faster than an active learner can catch up."""
        return any(
            learner.written_bytes >= learner.allowed_bytes and self.now_ms < learner.active_until_ms
            for learner in self._learners.values()
        )
