"""New nodes that fetch the state from this one, and then the tail of its log. What they still need stays in the tail;
and if clients write faster than they can follow, clients wait a little.

Clients may write TAIL_BYTES_MAX, and half as much as a learner was given. So it arrives, for the reason that
`paxos_twisted.replica.catch_up_throttle` gives. Nobody waits for one that is slow or silent. When twice as much was
written, it is given up: so the tail never grows by more than twice TAIL_BYTES_MAX, and as much as the state.
"""

from collections.abc import Iterable, Iterator

from paxos_twisted.common.limits import LIMITS, TAIL_BYTES_MAX
from paxos_twisted.common.types import NodeId, Slot
from paxos_twisted.replica.catch_up_throttle import HELP_MS


class _Learner:
    """What has happened since it had everything, or since its picture was taken."""

    def __init__(self, slot: Slot, now_ms: int) -> None:
        self.slot = slot  # it needs all behind this one
        self.written_bytes = 0
        self.given_bytes = 0
        self.helped_until_ms = now_ms + HELP_MS

    @property
    def allowed_bytes(self) -> int:
        return TAIL_BYTES_MAX + self.given_bytes // 2


class Learners:
    """How far they are. Times are the driver's, in milliseconds."""

    def __init__(self) -> None:
        self.now_ms = 0
        self._of: dict[NodeId, _Learner] = {}

    def begin(self, node: NodeId, slot: Slot) -> None:
        """A learner gets everything up to this slot, and will ask for what is behind it."""
        self._of[node] = _Learner(slot, self.now_ms)

    def give_state(self, node: NodeId, slot: Slot, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """The pieces of the state after a slot, counted as the learner takes them."""
        self.begin(node, slot)
        learner = self._of[node]

        def counted(piece: bytes) -> bytes:
            self._count(learner, len(piece))
            return piece

        return map(counted, pieces)

    def on_given(self, node: NodeId, slot: Slot, size: int) -> None:
        """A learner has everything up to this slot, and gets so many bytes of what is behind it."""
        learner = self._of.setdefault(node, _Learner(slot, self.now_ms))
        if slot > learner.slot:  # what is given twice counts once
            learner.slot = slot
            self._count(learner, size)

    def _count(self, learner: _Learner, size: int) -> None:
        if learner.given_bytes % LIMITS.slowest_bytes + size >= LIMITS.slowest_bytes:
            learner.helped_until_ms = self.now_ms + HELP_MS
        learner.given_bytes += size

    def on_written(self, size: int) -> None:
        """So many bytes were added to the tail."""
        for node, learner in list(self._of.items()):
            learner.written_bytes += size
            if learner.written_bytes > 2 * learner.allowed_bytes:
                del self._of[node]

    @property
    def needed(self) -> Slot | None:
        """All behind this slot has to stay; None: nothing."""
        return min((learner.slot for learner in self._of.values()), default=None)

    @property
    def are_outrun(self) -> bool:
        """Clients write too fast for one of them."""
        return any(
            learner.written_bytes >= learner.allowed_bytes and self.now_ms < learner.helped_until_ms
            for learner in self._of.values()
        )
