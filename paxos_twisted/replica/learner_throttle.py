"""Log retention and backpressure for learners that fetch a snapshot and then the log tail.

The tail retains the runs that a learner still needs. Clients are throttled once they have written `TAIL_BYTES_MAX` plus
half the bytes sent to the learner, so it catches up by the argument in `paxos_twisted.replica.catch_up_throttle`.

A slow or unresponsive learner causes no throttling, and is dropped once twice that allowance has been written. The tail
therefore grows by at most 2 * `TAIL_BYTES_MAX` plus the size of the state.
"""

from collections.abc import Iterable, Iterator

from paxos_twisted.common.limits import LIMITS, TAIL_BYTES_MAX
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.replica.catch_up_throttle import HELP_MS


class _Learner:
    """Traffic counters since a learner was last caught up or its snapshot was started."""

    def __init__(self, slot: Slot, now_ms: int) -> None:
        self.slot = slot  # The learner needs all later slots.
        self.written_bytes = 0
        self.given_bytes = 0
        self.helped_until_ms = now_ms + HELP_MS

    @property
    def allowed_bytes(self) -> int:
        return TAIL_BYTES_MAX + self.given_bytes // 2


class Learners:
    """Tracker of learner progress that decides what to retain and when to throttle clients."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._of: dict[NodeId, _Learner] = {}

    def begin(self, node: NodeId, slot: Slot) -> None:
        """Start tracking a learner that will need the log after `slot`."""
        self._of[node] = _Learner(slot, self.now_ms)

    def give_state(self, node: NodeId, slot: Slot, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Wrap the chunks of the snapshot at `slot` to count them as the learner consumes them."""
        self.begin(node, slot)
        learner = self._of[node]

        def counted(piece: bytes) -> bytes:
            self._count(learner, len(piece))
            return piece

        return map(counted, pieces)

    def on_given(self, node: NodeId, slot: Slot, size: int) -> None:
        """Record that a learner has reached `slot` and is being sent `size` more bytes."""
        learner = self._of.setdefault(node, _Learner(slot, self.now_ms))
        if slot > learner.slot:  # Do not count retransmissions.
            learner.slot = slot
            self._count(learner, size)

    def _count(self, learner: _Learner, size: int) -> None:
        if learner.given_bytes % LIMITS.slowest_bytes + size >= LIMITS.slowest_bytes:
            learner.helped_until_ms = self.now_ms + HELP_MS
        learner.given_bytes += size

    def on_written(self, size: int) -> None:
        """Record that the tail grew by `size` bytes, and drop learners that are too far behind."""
        for node, learner in list(self._of.items()):
            learner.written_bytes += size
            if learner.written_bytes > 2 * learner.allowed_bytes:
                del self._of[node]

    @property
    def needed(self) -> Slot | None:
        """The slot after which the log must be retained, or None if there are no learners."""
        return min((learner.slot for learner in self._of.values()), default=None)

    @property
    def are_outrun(self) -> bool:
        """Whether clients are writing faster than an active learner can catch up."""
        return any(
            learner.written_bytes >= learner.allowed_bytes and self.now_ms < learner.helped_until_ms
            for learner in self._of.values()
        )
