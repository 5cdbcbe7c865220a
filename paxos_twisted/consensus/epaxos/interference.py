"""Access sets and the interference relation between instances. [EP 4.1; rule 60]

Interference is symmetric and conservative. Two commands interfere if they share a key that either one writes, if they
come from the same client, or if either is a barrier. A batch accesses the union of its commands' keys.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from paxos_twisted.protocol.command import Command, Own, Series, array_of, request_type
from paxos_twisted.statemachine.application import Application, Footprint

Key = Any
"""A key from `Application.footprint`, or `(client_id,)` for a session. The tuple keeps the two kinds distinct."""


class Access(msgspec.Struct, frozen=True, gc=False):
    """The keys that an instance reads and writes."""

    reads: frozenset[Key] = frozenset()
    """Keys that are read but not written."""
    writes: frozenset[Key] = frozenset()
    """Keys that are written, including the session keys of the commands' clients."""
    reads_all: bool = False
    """Whether the instance reads every application key."""
    writes_all: bool = False
    """Whether the instance interferes with every instance other than a no-op."""
    writes_some: bool = False
    """Whether the instance writes an application key, as opposed to only session keys."""

    def interferes(self, other: "Access") -> bool:
        """Return whether the execution order of the two instances matters."""
        if self.is_nothing or other.is_nothing:
            return False
        if self.writes_all or other.writes_all:
            return True
        if (self.reads_all and other.writes_some) or (other.reads_all and self.writes_some):
            return True
        return not (
            self.writes.isdisjoint(other.writes)
            and self.writes.isdisjoint(other.reads)
            and self.reads.isdisjoint(other.writes)
        )

    @property
    def is_nothing(self) -> bool:
        """Whether nothing is accessed, as with a no-op."""
        return not (self.reads or self.writes or self.reads_all or self.writes_all)

    @property
    def keys(self) -> frozenset[Key]:
        """All explicitly listed keys."""
        return self.reads | self.writes


NOTHING: Final = Access()
EVERYTHING: Final = Access(writes_all=True, writes_some=True)

Footprints = Callable[[bytes, int], "list[Access]"]
"""A function from `(body, count)` to the access set of each command.

It raises `msgspec.DecodeError` unless the body contains exactly `count` valid commands.
"""


def footprints_of(application: Application) -> Footprints:
    """Build a function that decodes the access sets of an application's commands."""
    command_type = request_type(application.op_type, application.series_type)
    decoder: msgspec.msgpack.Decoder[list[Command[Any] | Series[Any] | Own | None]] = msgspec.msgpack.Decoder(
        list[command_type | Own | None]  # type: ignore[valid-type]
    )
    decode = decoder.decode

    def access(command: Command[Any] | Series[Any] | Own) -> Access:
        try:
            if isinstance(command, Command):
                return _access(command.client, application.footprint(command.op))
            if isinstance(command, Series):
                footprints = application.footprints_of_series(command.ops)
                return joined([_access(command.client, footprint) for footprint in footprints])
        except Exception:
            return EVERYTHING  # Make all replicas run the failing command in the same order.
        return EVERYTHING

    def look(body: bytes, count: int) -> list[Access]:
        return [NOTHING if command is None else access(command) for command in decode(array_of(body, count))]

    return look


def _access(client: int, footprint: Footprint) -> Access:
    me = (client,)
    if footprint.everything:
        if footprint.writes:
            return EVERYTHING
        return Access(writes=frozenset((me,)), reads_all=True)
    if footprint.writes:
        return Access(writes=frozenset((me, *footprint.keys)), writes_some=bool(footprint.keys))
    return Access(reads=frozenset(footprint.keys), writes=frozenset((me,)))


def joined(accesses: Sequence[Access]) -> Access:
    """Return the union of the access sets."""
    # An OpBatch can be padded with thousands of no-ops.
    accesses = [access for access in accesses if access is not NOTHING]
    if not accesses:
        return NOTHING
    if len(accesses) == 1:
        return accesses[0]
    if any(access.writes_all for access in accesses):
        return EVERYTHING
    writes = frozenset().union(*(access.writes for access in accesses))
    reads = frozenset().union(*(access.reads for access in accesses)) - writes
    return Access(
        reads,
        writes,
        any(access.reads_all for access in accesses),
        False,
        any(access.writes_some for access in accesses),
    )
