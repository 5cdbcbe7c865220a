"""The EPaxos state stored in a snapshot: the executed set, the conflict index and the recent commits."""

from collections.abc import Iterable

import msgspec

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex, IndexSnapshot
from paxos_twisted.consensus.epaxos.instance import InstanceSpace
from paxos_twisted.consensus.epaxos.messages import Commit, Deps


class ExecutedSet(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A set of executed instances. It can have gaps, because non-interfering instances execute out of order."""

    prefix: tuple[Slot, ...]
    """The end of each log's contiguous executed prefix."""
    above: tuple[tuple[Slot, ...], ...]
    """Each log's executed slots after the prefix, in ascending order."""

    @property
    def highest(self) -> Deps:
        """The highest executed slot in each log."""
        return tuple(above[-1] if above else prefix for prefix, above in zip(self.prefix, self.above, strict=True))

    def contains(self, replica: int, slot: Slot) -> bool:
        """Return whether the instance is in the set."""
        return slot <= self.prefix[replica] or slot in self.above[replica]

    def covers(self, other: ExecutedSet) -> bool:
        """Return whether this set is a superset of `other`."""
        return all(
            other_prefix <= prefix or set(range(prefix + 1, other_prefix + 1)) <= set(above)
            for prefix, above, other_prefix in zip(self.prefix, self.above, other.prefix, strict=True)
        ) and all(self.contains(replica, slot) for replica, above in enumerate(other.above) for slot in above)


class SnapshotState(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The engine state that accompanies the application state in a snapshot."""

    executed: ExecutedSet
    highest: tuple[Slot, ...]
    """The highest slot seen in each log. Its command leader resumes after that slot."""
    index: IndexSnapshot
    commits: tuple[Commit, ...]
    """The executed instances that are not yet compactable. A replica that starts from the snapshot retains them."""


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(SnapshotState)


def get_executed_set(instances: InstanceSpace) -> ExecutedSet:
    """Return the current set of executed instances."""
    return ExecutedSet(instances.executed, tuple(tuple(sorted(log.executed_above)) for log in instances.logs))


def empty_executed_set(n: int) -> ExecutedSet:
    """Return an empty set for `n` replicas."""
    return ExecutedSet((-1,) * n, ((),) * n)


def encode_snapshot_state(instances: InstanceSpace, index: ConflictIndex, commits: tuple[Commit, ...]) -> bytes:
    """Serialize the current engine state."""
    return _encoder.encode(SnapshotState(get_executed_set(instances), instances.highest, index.snapshot(), commits))


def inherited_snapshot_state(n: int) -> SnapshotState:
    """Build the engine state for data that comes from a backup or the previous epoch.

    The data counts as slot 0 of every log, and all instances depend on it. A replica that lacks the snapshot therefore
    detects a gap instead of starting from an empty state.
    """
    start = (0,) * n
    index = ConflictIndex(n)
    index.promise(start)
    return SnapshotState(ExecutedSet(start, ((),) * n), start, index.snapshot(), ())


def decode_snapshot_state(data: bytes, n: int) -> SnapshotState:
    """Deserialize the engine state. Empty `data` yields `inherited_snapshot_state`.

    Raises:
        ValueError: The data is malformed or is not for `n` replicas.
    """
    if not data:
        return inherited_snapshot_state(n)
    try:
        state = _decoder.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(f"cannot decode the snapshot's engine state: {error}") from error
    vectors: Iterable[tuple[object, ...]] = (
        state.executed.prefix, state.executed.above, state.highest, state.index.floor, state.index.promised,
        *(commit.deps for commit in state.commits),
    )  # fmt: skip
    if any(len(vector) != n for vector in vectors):
        raise ValueError(f"the snapshot's engine state is not for a cluster of {n} replicas")
    return state
