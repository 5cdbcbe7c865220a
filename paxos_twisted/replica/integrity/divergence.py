"""Background hashing of the state, which replicas compare to detect divergence.

Digests are comparable only if they cover the same commands. Idle replicas reach such a point by themselves. Under
continuous load, a replica proposes a `HashCheckpoint`, at which all of them take a copy-on-write view of their state.
Either way, they hash one chunk per tick and publish the digest in their `ProgressReport`.

A replica is fenced if a majority of all members agree on a digest other than its own. A mere mismatch does not show who
is wrong, and stopping both sides would let one replica take down a correct majority. While no majority agrees, neither
side sends its state to others, because a copy would break the tie arbitrarily.
"""

from collections import Counter
from collections.abc import Callable

from paxos_twisted.common.types import NO_SLOT, NodeId, Slot
from paxos_twisted.consensus.engine import PartialOrderEngine
from paxos_twisted.replica.apply_queue import ApplyQueue
from paxos_twisted.replica.catch_up.state_transfer import ProgressReport
from paxos_twisted.replica.config import ReplicaConfig
from paxos_twisted.statemachine.replicated_state import ReplicatedState
from paxos_twisted.statemachine.snapshot_format import SnapshotBuilder

IDLE_THRESHOLD_MS = 1000
"""Time for which the state must be unchanged before it is hashed."""

COOLDOWN_PER_CHUNK_MS = 400
"""Minimum time between checkpoints for each chunk of the state. A chunk takes a few milliseconds, or 1% of this."""

STAGGER_DIVISOR = 20
"""Each replica waits longer than the previous one by the interval divided by this, so that usually one proposes."""


def hash_executed_set(node: NodeId, engine: PartialOrderEngine | None, apply_queue: ApplyQueue) -> str:
    """Return an identifier of the set of applied commands, or "" if the applied slot determines it."""
    if engine is None:
        return ""
    return f"node {node} is applying" if apply_queue.command_count else engine.executed_set_hash()


class DivergenceDetector:
    """Hasher of the local state, which also compares its latest digest with those of the peers.

    For hashing on demand, see `paxos_twisted.server.epoch.state_hash`.

    Args:
        config: Identifies this node and its peers, and provides the checkpoint interval.
        state: The state to hash.
        executed_set_hash: Returns an identifier of the set of applied commands, or "" if the applied slot determines
            it.
    """

    def __init__(self, config: ReplicaConfig, state: ReplicatedState, executed_set_hash: Callable[[], str]) -> None:
        self.slot = NO_SLOT
        """The slot of `digest`, or `NO_SLOT` for a checkpoint whose slot differs between replicas."""
        self.digest = ""
        self.table_digests: dict[int, bytes] = {}
        self.executed_set_hash = ""
        self.comparisons = 0
        """Number of peer digests compared so far."""
        self.disputing_peers: list[NodeId] = []
        """The peers whose state last differed from this node's, unless a majority agrees with this node."""
        self._state = state
        self._get_executed_set_hash = executed_set_hash
        self._config = config
        self._interval_ms = config.limits.hash_checkpoint_interval_ms
        self._builder: SnapshotBuilder | None = None
        self._checkpoint = ""  # Nonce of the checkpoint that is being hashed, if any.
        self._chunk_count = 0
        self._checkpoint_due_ms: int | None = None
        self._peer_digests: dict[NodeId, str] = {}  # For the same commands as `digest`.
        self._has_matched: dict[NodeId, bool] = {}  # The outcome of the latest comparison with each peer.
        self._idle_slot = NO_SLOT
        self._hashed_idle_slot = NO_SLOT
        self._idle_since_ms = 0

    def on_checkpoint(self, nonce: str, slot: Slot) -> None:
        """Start hashing the current state, abandoning any unfinished digest."""
        self._builder = SnapshotBuilder(self._state, slot)
        self._checkpoint = nonce
        self._chunk_count = 0

    def on_tick(self, now_ms: int) -> bool:
        """Hash the next chunk, and return whether the caller should propose a checkpoint."""
        if self._builder is not None and self._builder.is_abandoned:
            self._builder = None
            self._checkpoint = ""
        applied = self._state.applied
        has_changed = applied != self._idle_slot
        if has_changed:
            self._idle_slot = applied
            self._idle_since_ms = now_ms
        if self._checkpoint:
            self._hash_chunk()
        elif has_changed:
            # An idle digest is labeled with the set of executed commands when it is finished. If hashing continued, the
            # digest of the old state would get the label of the new one, and correct EPaxos replicas would disagree.
            self._builder = None
            return self._poll_checkpoint_timer(now_ms)
        elif self._hashed_idle_slot != applied and now_ms - self._idle_since_ms >= IDLE_THRESHOLD_MS:
            self._builder = self._builder or self._state.begin_snapshot()
            self._hash_chunk()
        return False

    def detect_mismatch(self, peer: ProgressReport) -> bool:
        """Return whether a peer reports a different digest for the same commands. Each pair is compared once."""
        # Correct replicas have different digests whenever one is ahead, and with EPaxos even at the same slot, which
        # only counts the commands. Comparing those would let a majority fence a node that is merely lagging.
        is_comparable = self.digest and (peer.slot, peer.executed_set_hash) == (self.slot, self.executed_set_hash)
        if not is_comparable or peer.sender in self._peer_digests:
            return False
        self._peer_digests[peer.sender] = peer.digest
        self.comparisons += 1
        self._has_matched[peer.sender] = peer.digest == self.digest
        has_majority = 1 + sum(self._has_matched.values()) > len(self._config.addresses) // 2
        self.disputing_peers = [] if has_majority else [node for node, same in self._has_matched.items() if not same]
        return not self._has_matched[peer.sender]

    def find_differing_tables(self, peer: ProgressReport) -> tuple[str, ...]:
        """Return the names of the tables that differ, given a report for which `detect_mismatch` returned True."""
        ours = self.table_digests
        theirs = peer.table_digests
        return tuple(table.name for key, table in self._state.tables().items() if ours.get(key) != theirs.get(key))

    @property
    def is_outvoted(self) -> bool:
        """Whether a majority of the members have reported one digest that differs from this node's."""
        votes = Counter(digest for digest in self._peer_digests.values() if digest != self.digest)
        return max(votes.values(), default=0) > len(self._config.addresses) // 2

    def _poll_checkpoint_timer(self, now_ms: int) -> bool:
        """Return whether the timer has expired. It starts at the first change after a digest or an expiry."""
        if self._checkpoint_due_ms is None:
            rank = sorted(self._config.addresses).index(self._config.node)
            self._checkpoint_due_ms = now_ms + self._interval_ms + rank * self._interval_ms // STAGGER_DIVISOR
        if now_ms < self._checkpoint_due_ms:
            return False
        self._checkpoint_due_ms = None
        return bool(self._config.peers)

    def _hash_chunk(self) -> None:
        builder = self._builder
        assert builder is not None
        if builder.next_chunk() is not None:
            self._chunk_count += 1
            return
        self.slot = builder.slot
        self.digest = builder.digest()
        self.table_digests = builder.table_digests()
        if self._checkpoint:
            self.executed_set_hash = f"checkpoint {self._checkpoint}"
            cooldown_ms = COOLDOWN_PER_CHUNK_MS * self._chunk_count
            self._interval_ms = max(self._config.limits.hash_checkpoint_interval_ms, cooldown_ms)
        else:
            self.executed_set_hash = self._get_executed_set_hash()
            self._hashed_idle_slot = builder.slot
        self._builder = None
        self._checkpoint = ""
        self._checkpoint_due_ms = None
        # These digests cover earlier commands. Against the new digest, they would look like a majority that disagrees.
        self._peer_digests.clear()
