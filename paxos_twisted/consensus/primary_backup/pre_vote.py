"""Pre-vote tracking and rejoin backoff for view changes. Times are in engine time."""

from random import Random

from paxos_twisted.common.types import NodeId
from paxos_twisted.consensus.primary_backup.messages import Canvass, Support
from paxos_twisted.consensus.primary_backup.view import Epoch

RETRY_MS = 20
"""Initial backoff after a failed pre-vote. It doubles, with jitter, up to the failure detector's timeout."""

RETURN_MS_MAX = 10_000
"""Maximum time before a flapping node may rejoin the view."""

CALM_MS = 30_000
"""Time since a node's last removal after which its backoff is reset."""


class Succession:
    """The state of this node's current pre-vote."""

    def __init__(self, node: NodeId, quorum_size: int, rng: Random) -> None:
        self.node = node
        self.quorum_size = quorum_size
        self._rng = rng
        self._campaign = rng.getrandbits(31)  # Random, so that replies from before a restart do not match.
        self._granted: set[NodeId] = set()
        self._deadline_ms: int | None = None
        self._failures = 0
        self.next_ms = 0
        """The earliest time for the next pre-vote."""

    @property
    def is_asking(self) -> bool:
        """Whether a pre-vote is in progress."""
        return self._deadline_ms is not None

    def ask(self, epoch: Epoch, takes_over: bool, now_ms: int, patience_ms: int) -> Canvass:
        """Start a pre-vote that expires after `timeout_ms`, and return the request to broadcast."""
        self._campaign += 1
        self._granted = {self.node}
        self._deadline_ms = now_ms + patience_ms
        return Canvass(self.node, self._campaign, epoch, takes_over)

    def is_won(self, answer: Support | None = None) -> bool:
        """Count `reply`, if given, and return True once per pre-vote when a majority has granted it."""
        if self._deadline_ms is None:
            return False
        if answer is not None and answer.campaign == self._campaign and answer.granted:
            self._granted.add(answer.sender)
        if len(self._granted) < self.quorum_size:
            return False
        self._deadline_ms = None
        return True

    def is_over(self, now_ms: int) -> bool:
        """Return whether the pending pre-vote has timed out."""
        return self._deadline_ms is not None and now_ms >= self._deadline_ms

    def fail(self, now_ms: int, ceiling_ms: int) -> None:
        """Abandon the pre-vote and schedule a retry with exponential backoff and jitter."""
        self._deadline_ms = None
        backoff = min(RETRY_MS << min(self._failures, 10), ceiling_ms)
        self._failures += 1
        self.next_ms = now_ms + backoff + self._rng.randrange(backoff)

    def end(self) -> None:
        """Cancel any pending pre-vote and clear the backoff."""
        self._deadline_ms = None
        self._failures = 0
        self.next_ms = 0


class Returns:
    """Exponential backoff for nodes that are repeatedly removed from the view.

    A node that crashed may rejoin immediately. One that timed out may be on an unreliable link, and each view change
    costs a pause and a log record.
    """

    def __init__(self, pause_ms: int) -> None:
        self.pause_ms = pause_ms
        # Tuples of (count, last removal time, earliest rejoin time).
        self._left: dict[NodeId, tuple[int, int, int]] = {}

    def on_left(self, node: NodeId, now_ms: int) -> None:
        """Record that `node` was removed for being slow or unresponsive."""
        times, left_ms, _ = self._left.get(node, (0, 0, 0))
        if now_ms - left_ms > CALM_MS:
            times = 0
        pause = 0 if times == 0 else min(self.pause_ms << (times - 1), RETURN_MS_MAX)
        self._left[node] = (min(times + 1, 16), now_ms, now_ms + pause)

    def may_return(self, node: NodeId, now_ms: int) -> bool:
        """Return whether the backoff for `node` has elapsed."""
        return node not in self._left or now_ms >= self._left[node][2]
