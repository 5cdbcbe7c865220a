"""The EPaxos state stored in a snapshot: the executed set and the conflict index."""

from collections.abc import Iterable

import msgspec

from paxos_twisted.common.types import Slot
from paxos_twisted.consensus.epaxos.conflicts import ConflictIndex, SavedIndex
from paxos_twisted.consensus.epaxos.instance import Grid
from paxos_twisted.consensus.epaxos.messages import Deps


class Executed(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A set of executed instances. It can have gaps, because non-interfering instances execute out of order."""

    prefix: tuple[Slot, ...]
    """The end of each log's contiguous executed prefix."""
    above: tuple[tuple[Slot, ...], ...]
    """Each log's executed slots after the prefix, in ascending order."""

    @property
    def highest(self) -> Deps:
        """The highest executed slot in each log."""
        return tuple(above[-1] if above else prefix for prefix, above in zip(self.prefix, self.above, strict=True))

    def holds(self, replica: int, slot: Slot) -> bool:
        """Return whether the instance is in the set."""
        return slot <= self.prefix[replica] or slot in self.above[replica]

    def covers(self, other: "Executed") -> bool:
        """Return whether this set is a superset of `other`."""
        return all(
            other_prefix <= prefix or set(range(prefix + 1, other_prefix + 1)) <= set(above)
            for prefix, above, other_prefix in zip(self.prefix, self.above, other.prefix, strict=True)
        ) and all(self.holds(replica, slot) for replica, above in enumerate(other.above) for slot in above)


class Part(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The engine state that accompanies the application state in a snapshot."""

    executed: Executed
    highest: tuple[Slot, ...]
    """The highest slot seen in each log. Its command leader resumes after that slot."""
    index: SavedIndex


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Part)


def executed_of(grid: Grid) -> Executed:
    """Return the current set of executed instances."""
    return Executed(grid.executed, tuple(tuple(sorted(column.above)) for column in grid.columns))


def nothing(n: int) -> Executed:
    """Return an empty set for `n` replicas."""
    return Executed((-1,) * n, ((),) * n)


def encode_part(grid: Grid, index: ConflictIndex) -> bytes:
    """Serialize the current engine state."""
    return _encoder.encode(Part(executed_of(grid), grid.highest, index.saved()))


def inherited(n: int) -> Part:
    """Build the engine state for data that comes from a backup or the previous epoch.

    The data counts as slot 0 of every log, and all instances depend on it. A replica that loses the snapshot therefore
    detects a gap instead of starting from an empty state.
    """
    start = (0,) * n
    index = ConflictIndex(n)
    index.promise(start)
    return Part(Executed(start, ((),) * n), start, index.saved())


def decode_part(part: bytes, n: int) -> Part:
    """Deserialize the engine state. Empty `data` yields `inherited_snapshot_state`.

    Raises:
        ValueError: The data is malformed or is not for `n` replicas.
    """
    if not part:
        return inherited(n)
    try:
        found = _decoder.decode(part)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ValueError(f"the engine's part of the snapshot does not decode: {error}") from error
    vectors: Iterable[tuple[object, ...]] = (
        found.executed.prefix, found.executed.above, found.highest, found.index.floor, found.index.promised,
        found.index.blind,
    )  # fmt: skip
    if any(len(vector) != n for vector in vectors):
        raise ValueError(f"the engine's part of the snapshot is not of a cluster of {n} replicas")
    return found
