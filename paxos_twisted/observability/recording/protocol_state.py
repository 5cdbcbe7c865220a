"""Samples of the Multi-Paxos and primary-backup variables that the web UI displays.

Sampling only reads an engine. In particular, it never calls `RunMap.slice`, which splits runs in place.
"""

from collections.abc import Callable
from typing import Final

import msgspec

from paxos_twisted.common.types import NO_ROUND, Role
from paxos_twisted.consensus.engine import Engine
from paxos_twisted.consensus.multipaxos.proposer import Proposer
from paxos_twisted.consensus.multipaxos.replica import MultiPaxos
from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
from paxos_twisted.consensus.primary_backup.view import ViewRole

RECENT_SLOTS: Final = 4
"""The number of slots in a sample of a node's votes or log."""

PHASE1_SLOTS_MAX: Final = 32
"""The maximum number of slots in a sample of phase 1."""

SlotValue = tuple[int, int, int]
"""A slot, the round or view of its value, and the value's index in `Recording.values` (-1 if it is withheld)."""

ValueIndexer = Callable[[bytes, int, int], int]
"""Maps an encoded run, its length and a position in it to an index in `Recording.values`."""


class PaxosState(msgspec.Struct, frozen=True, tag="paxos"):
    """A node's proposer, acceptor and learner variables."""

    crnd: int
    """The round in which the node proposes or last ran phase 1, or -1."""
    rnd: int
    adu: int
    quorum: int
    votes: list[SlotValue]


class Phase1State(msgspec.Struct, frozen=True, tag="phase1"):
    """The promises that a proposer has counted, which report votes in the undecided slots `[first, stop)`."""

    crnd: int
    quorum: int
    is_done: bool
    first: int
    stop: int
    sampled_stop: int
    """The slot from which `promises` omits votes."""
    promises: dict[int, list[SlotValue]]


class BackupState(msgspec.Struct, frozen=True, tag="backup"):
    """A primary-backup node's view and log."""

    view: int
    members: tuple[int, ...]
    """The primary, then its backups."""
    role: ViewRole
    adu: int
    entries: list[SlotValue]
    acked: dict[int, int]
    """On a primary, the last slot acknowledged by each node that a commit requires."""
    start: int = 0
    """On a primary, the first slot that is not known to be committed in an earlier view."""


ProtocolState = PaxosState | Phase1State | BackupState


class ProtocolSampler:
    """Sampler of one node. Without `index_value`, the samples contain no client data."""

    def __init__(self, index_value: ValueIndexer = lambda body, count, position: -1) -> None:
        self._index_value = index_value
        self._state: ProtocolState | None = None
        self._phase1_key: tuple[int, int, bool] | None = None

    def sample(self, engine: Engine, *, force: bool = False) -> list[ProtocolState]:
        """Return the states that changed since the last call. With `force`, always include the node's variables."""
        changes: list[ProtocolState] = []
        state: ProtocolState
        if isinstance(engine, MultiPaxos):
            state = self._sample_paxos(engine)
            proposer = engine.proposer
            key = proposer.crnd, len(proposer.promises), proposer.phase1_done
            if proposer.promises and key != self._phase1_key:
                changes.append(self._sample_phase1(proposer, state.quorum))
            self._phase1_key = key
        elif isinstance(engine, PrimaryBackup):
            state = self._sample_backup(engine)
        else:
            return []
        if force or state != self._state:
            self._state = state
            changes.append(state)
        return changes

    def _sample_paxos(self, engine: MultiPaxos) -> PaxosState:
        acceptor = engine.acceptor
        votes = [
            (slot, vote.vrnd, self._index_value(vote.vval, vote.count, slot - vote.slot))
            for slot in _select_slots(engine.adu, acceptor.votes.stop)
            if (vote := acceptor.votes.find(slot))
        ]
        # A proposer starts out with its node's ID as `crnd`, also after a restart. Only the first leader of an epoch
        # uses that round.
        crnd = engine.proposer.crnd
        if crnd == engine.node and engine.role == Role.FOLLOWER:
            crnd = NO_ROUND
        return PaxosState(crnd, acceptor.rnd, engine.adu, len(engine.members) // 2 + 1, votes)

    def _sample_phase1(self, proposer: Proposer, quorum: int) -> Phase1State:
        first = proposer.adu + 1
        reported = {node: promise.votes for node, promise in proposer.promises.items()}
        stop = max([first, *(votes[-1].slot + votes[-1].count for votes in reported.values() if votes)])
        sampled_stop = min(stop, first + PHASE1_SLOTS_MAX)
        promises: dict[int, list[SlotValue]] = {
            node: [
                (slot, vote.vrnd, self._index_value(vote.vval, vote.count, slot - vote.slot))
                for vote in votes
                for slot in range(max(vote.slot, first), min(vote.slot + vote.count, sampled_stop))
            ]
            for node, votes in reported.items()
        }
        return Phase1State(proposer.crnd, quorum, proposer.phase1_done, first, stop, sampled_stop, promises)

    def _sample_backup(self, engine: PrimaryBackup) -> BackupState:
        entries = [
            (slot, entry.view_number, self._index_value(entry.body, entry.count, slot - entry.slot))
            for slot in _select_slots(engine.adu, engine.log.entries.stop)
            if (entry := engine.log.entries.find(slot))
        ]
        acked: dict[int, int] = {}
        start = 0
        if (primary := engine.primary) is not None:
            start = primary.announced_start
            acked = {peer: primary.followers[peer].acked for peer in sorted(primary.required)}
            acked[engine.node] = primary.acked
        return BackupState(engine.view.number, engine.view.members, engine.role, engine.adu, entries, acked, start)


def _select_slots(adu: int, stop: int) -> range:
    """Return the `RECENT_SLOTS` slots to display: those after `adu`, or the last before `stop` if too few follow."""
    first = max(min(adu + 1, stop - RECENT_SLOTS), 0)
    return range(first, first + RECENT_SLOTS)
